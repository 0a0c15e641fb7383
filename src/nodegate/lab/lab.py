"""The public import path of `nodegate.tools.lab.lab`."""

from nodegate.tools.lab.lab import *  # noqa: F403
