"""The data model for plug-ins."""

from nodegate.common.model import *  # noqa: F403
