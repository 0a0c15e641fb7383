"""The errors that plug-ins raise."""

from nodegate.common.errors import *  # noqa: F403
