"""nodegate.toml and NODEGATE_* as typed settings.

Unknown keys and contradictory settings are errors: a file that loads also runs.
"""

from nodegate.settings.alerts import *  # noqa: F403
from nodegate.settings.cache import *  # noqa: F403
from nodegate.settings.checks import *  # noqa: F403
from nodegate.settings.fabio import *  # noqa: F403
from nodegate.settings.load import *  # noqa: F403
from nodegate.settings.mail import *  # noqa: F403
from nodegate.settings.nodes import *  # noqa: F403
from nodegate.settings.pools import *  # noqa: F403
from nodegate.settings.registry import *  # noqa: F403
from nodegate.settings.sections import *  # noqa: F403
