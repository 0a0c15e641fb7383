"""Released alias of `nodegate.common.ports`, for plug-ins."""

from nodegate.common.ports import *  # noqa: F403
