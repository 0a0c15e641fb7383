"""The data model shared by all packages. All values are immutable. Pure."""

from nodegate.base.times import *  # noqa: F403
from nodegate.model.consensus import *  # noqa: F403
from nodegate.model.health import *  # noqa: F403
from nodegate.model.inventory import *  # noqa: F403
from nodegate.model.probing import *  # noqa: F403
from nodegate.model.responses import Responses as Responses
from nodegate.model.routing import *  # noqa: F403
from nodegate.model.usage import *  # noqa: F403
