"""nodegate.toml and NODEGATE_* as typed settings.

Unknown keys and contradictory settings are errors: a file that loads also runs.
"""

from nodegate.common.settings.alerts import *  # noqa: F403
from nodegate.common.settings.cache import *  # noqa: F403
from nodegate.common.settings.checks import *  # noqa: F403
from nodegate.common.settings.fabio import *  # noqa: F403
from nodegate.common.settings.load import *  # noqa: F403
from nodegate.common.settings.mail import *  # noqa: F403
from nodegate.common.settings.nodes import *  # noqa: F403
from nodegate.common.settings.pools import *  # noqa: F403
from nodegate.common.settings.registry import *  # noqa: F403
from nodegate.common.settings.sections import *  # noqa: F403
