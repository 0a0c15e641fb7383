"""Re-exports `nodegate.common.errors` under the import path of earlier releases, which plug-ins use."""

from nodegate.common.errors import *  # noqa: F403
