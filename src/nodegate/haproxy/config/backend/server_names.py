"""HAProxy's server names and numeric ids, and how logs and responses map them back to node ids.

In pools that send each node its own Host header, that header is the server's name (`http-send-name-header`). In other
pools the name is the node id. A map translates names to node ids.

Sticky sessions hash each client to a server's numeric id. So a node must have the same numeric id everywhere: in all
lanes, across reloads and restarts, and on other gateways.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from zlib import crc32

from nodegate.haproxy.config.language.syntax import section_name
from nodegate.haproxy.config.service_routes.maps import Services
from nodegate.haproxy.contract.paths import NODES, map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model import Server
from nodegate.model.lanes import pool_and_lane
from nodegate.model.node_alias import alias
from nodegate.settings.sections import GatewaySettings, Settings


def named_pools(settings: Settings, pools: Iterable[str], services: Services | None) -> frozenset[str]:
    """Return those of `pools` in which each node gets its own host name in the Host header. Pools behind Fabio-style
    service routes are excluded, because the routes determine their Host header."""
    others = services.pools if services is not None else frozenset()
    return frozenset(
        name
        for name in pools
        if name not in others
        and settings.pool(name).upstream_host is None
        and not settings.pool(name).preserve_host
    )


def server_name(server: Server) -> str:
    """The server's name in HAProxy. Raises Unsafe if HAProxy would not accept it."""
    return section_name(server.host or server.name)


def node_keys(backend: str, name: str) -> tuple[str, str]:
    """Return the two keys under which HAProxy's map from server names to node ids lists a server. A gateway with
    several pools looks up `NAME/POOL`, because pools may share server names. One with a single pool looks up `NAME`."""
    return f"{name}/{pool_and_lane(backend)[0]}", name


def has_aliases(gateway: GatewaySettings) -> bool:
    return gateway.node_alias and bool(gateway.node_header)


def node_entries(backend: str, name: str, node_id: str, key: str | None) -> dict[str, str]:
    """Return the entries that map the server `name` to its node id. If the secret `key` is given, a further entry maps
    it to the node's alias, the pseudonym that clients see instead of the id."""
    entries = dict.fromkeys(node_keys(backend, name), node_id)
    if key is None:
        return entries
    return {**entries, f"{node_keys(backend, name)[0]}@": alias(node_id, key)}


def alias_sample(pool: str) -> str:
    return f"srv_name,concat(/{pool}@),map_str({map_reference(NODES)})"


def node_sample(pools: Sequence[str], named: Set[str]) -> str:
    """Return the sample expression for the id of the request's node.

    - `named`: the pools whose servers are named by their Host header, and so need a map lookup.
    """
    if not named:
        return "srv_name"
    # With a single pool, the map key omits the pool, because building a key costs as much as looking it up.
    pool_suffix = "" if len(pools) == 1 else f",concat(/,{Var.POOL})"
    return f"srv_name{pool_suffix},map_str({map_reference(NODES)})"


MAX_SERVER_ID = 2**20 - 1
"""The highest numeric server id. HAProxy's consistent hash ring uses only 20 bits of an id."""


def server_ids(names: Iterable[str], taken: Mapping[int, str] | None = None) -> dict[str, int]:
    """Numeric ids for the servers `names`, hashed from each name. `taken` maps the ids in use to their names.

    If a name hashes to an id that is in use, it gets the next free one. Among 1,000 nodes, expect at most one such
    collision.
    """
    holders = dict(taken or {})
    ids: dict[str, int] = {}
    for name in sorted(set(names)):
        number = crc32(name.encode()) % MAX_SERVER_ID + 1
        while holders.setdefault(number, name) != name:
            number = number % MAX_SERVER_ID + 1
        ids[name] = number
    return ids
