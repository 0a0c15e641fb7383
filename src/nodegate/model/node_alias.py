"""Aliases for nodes whose ids would reveal their addresses to clients. Pure."""

from __future__ import annotations

import hmac
import re

from nodegate.base.memo import fleet_cache

_PORT = r"-(?:[89][0-9]|[1-9][0-9]{2,4})(?:-[0-9a-f]{8})?$"

_ADDRESS = re.compile(
    r"(?<![0-9.])(?:[0-9]{1,3}\.){3}[0-9]{1,3}(?![0-9.])"
    rf"|^(?:[\w-]+\.)+[\w-]+{_PORT}"
    rf"|^(?:[23][0-9a-f]{{3}}|f[cd][0-9a-f]{{2}}|fe80)(?:-[0-9a-f]{{1,4}}){{1,7}}{_PORT}"
)
"""Matches a node id that reveals the node's address. Such an id contains an IPv4 address, or has the form `HOST-PORT`
that `settings.default_id` generates. Only numbers from 80 count as ports, so that hand-numbered ids such as `eu.node-3`
do not match."""


@fleet_cache  # called for every server whenever one changes, because the whole map is rewritten
def alias(name: str, key: str) -> str:
    """The name under which clients see the node of the HAProxy server `name`. It is the node's id, unless that reveals
    an address. In that case it is an HMAC of the id, with the secret `key`."""
    node_id = name.partition(":")[0]
    if _ADDRESS.search(node_id) is None:
        return node_id
    return f"node-{hmac.digest(key.encode(), node_id.encode(), 'sha256').hex()[:10]}"
