"""Re-exports `nodegate.common.ports` under the import path of earlier releases, which plug-ins use."""

from nodegate.common.ports import *  # noqa: F403
