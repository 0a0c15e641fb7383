"""Aliases for nodes whose ids would reveal their addresses to clients. Pure."""

from __future__ import annotations

import hmac
import re
from functools import lru_cache

_PORT = r"-(?:[89][0-9]|[1-9][0-9]{2,4})(?:-[0-9a-f]{8})?$"

_ADDRESS = re.compile(
    r"(?<![0-9.])(?:[0-9]{1,3}\.){3}[0-9]{1,3}(?![0-9.])"
    rf"|^(?:[\w-]+\.)+[\w-]+{_PORT}"
    rf"|^(?:[23][0-9a-f]{{3}}|f[cd][0-9a-f]{{2}}|fe80)(?:-[0-9a-f]{{1,4}}){{1,7}}{_PORT}"
)
"""What tells an address in an id: an IPv4 address, or a host with a port behind it, as in those that nodegate makes
(`settings.default_id`). People who number their nodes rarely get to 80."""


@lru_cache(
    maxsize=65_536
)  # a fleet's worth: a map with all of them is written after each change of a single server
def alias(name: str, key: str) -> str:
    """What strangers may call the node of the server `name` (`Server.name`): its id, or where that tells an address, a name
    that only `key` leads back from."""
    node_id = name.partition(":")[0]
    if _ADDRESS.search(node_id) is None:
        return node_id
    return f"node-{hmac.digest(key.encode(), node_id.encode(), 'sha256').hex()[:10]}"
