"""Released alias of `nodegate.common.errors`, for plug-ins."""

from nodegate.common.errors import *  # noqa: F403
