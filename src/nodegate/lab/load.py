"""The public import path of `nodegate.tools.lab.load`."""

from nodegate.tools.lab.load import *  # noqa: F403
