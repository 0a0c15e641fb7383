"""The public import path of `nodegate.tools.lab.remote`."""

from nodegate.tools.lab.remote import *  # noqa: F403
