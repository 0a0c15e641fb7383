"""The interfaces that plug-ins implement."""

from nodegate.common.ports import *  # noqa: F403
