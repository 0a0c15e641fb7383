"""Aliases for nodes whose ids would reveal their addresses to clients. Pure."""

from __future__ import annotations

import hmac
import re

from nodegate.common.memo import fleet_cache

_PORT = r"-(?:[89][0-9]|[1-9][0-9]{2,4})(?:-[0-9a-f]{8})?$"

_ADDRESS = re.compile(
    r"(?<![0-9.])(?:[0-9]{1,3}\.){3}[0-9]{1,3}(?![0-9.])"
    rf"|^(?:[\w-]+\.)+[\w-]+{_PORT}"
    rf"|^(?:[23][0-9a-f]{{3}}|f[cd][0-9a-f]{{2}}|fe80)(?:-[0-9a-f]{{1,4}}){{1,7}}{_PORT}"
)
"""Matches an id that reveals an address: an IPv4 address, or a host followed by a port as in generated ids
(`settings.default_id`). Ports start at 80, which hand-numbered nodes rarely reach."""


@fleet_cache  # called for every server whenever one changes, because the whole map is rewritten
def alias(name: str, key: str) -> str:
    """The public name for a `Server.name`: the node's id, or its HMAC with `key` if the id reveals an address."""
    node_id = name.partition(":")[0]
    if _ADDRESS.search(node_id) is None:
        return node_id
    return f"node-{hmac.digest(key.encode(), node_id.encode(), 'sha256').hex()[:10]}"
