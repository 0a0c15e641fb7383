"""The data model shared by all packages. All values are immutable. Pure."""

from nodegate.common.model.consensus import *  # noqa: F403
from nodegate.common.model.health import *  # noqa: F403
from nodegate.common.model.inventory import *  # noqa: F403
from nodegate.common.model.probing import *  # noqa: F403
from nodegate.common.model.responses import Responses as Responses
from nodegate.common.model.routing import *  # noqa: F403
from nodegate.common.model.times import *  # noqa: F403
from nodegate.common.model.usage import *  # noqa: F403
