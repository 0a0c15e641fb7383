"""What HAProxy calls the servers of nodes, and how its logs and answers get back to the nodes' ids.

In pools whose nodes get their own names, a server is called by the Host header that its node gets (`http-send-name-header`);
in others by the node's id. A map has the ids.

Numeric ids are HAProxy's own: it hashes clients to them, so a node has the same one wherever it stands, in all lanes, after a reload or a
restart, and on other gateways.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from zlib import crc32

from nodegate.common.model import Server
from nodegate.common.model.lanes import pool_and_lane
from nodegate.common.node_alias import alias
from nodegate.common.settings import GatewaySettings, Settings
from nodegate.haproxy.config.language.syntax import section_name
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import NODES, map_reference
from nodegate.haproxy.config.service_routes.maps import Services


def named_pools(settings: Settings, pools: Iterable[str], services: Services | None) -> frozenset[str]:
    """Those of `pools` whose nodes get their own names. Services get what Fabio would send them."""
    others = services.pools if services is not None else frozenset()
    return frozenset(
        name
        for name in pools
        if name not in others
        and settings.pool(name).upstream_host is None
        and not settings.pool(name).preserve_host
    )


def server_name(server: Server) -> str:
    """The server's name. Raises Unsafe for one that HAProxy would not take as such."""
    return section_name(server.host or server.name)


def node_keys(backend: str, name: str) -> tuple[str, str]:
    """The map's keys for the server `name`: with its pool, since two may have servers of one name, and without, for a
    gateway with one pool."""
    return f"{name}/{pool_and_lane(backend)[0]}", name


def has_aliases(gateway: GatewaySettings) -> bool:
    """Whether clients are told by its alias which node answered."""
    return gateway.node_alias and bool(gateway.node_header)


def node_entries(backend: str, name: str, node_id: str, key: str | None) -> dict[str, str]:
    """The map's entries for the server `name`. With `key` the node has an alias."""
    entries = dict.fromkeys(node_keys(backend, name), node_id)
    return entries if key is None else {**entries, f"{node_keys(backend, name)[0]}@": alias(node_id, key)}


def alias_sample(pool: str) -> str:
    """The alias of the node of `pool` that was asked, as a sample."""
    return f"srv_name,concat(/{pool}@),map_str({map_reference(NODES)})"


def node_sample(pools: Sequence[str], named: Set[str]) -> str:
    """The id of the node that was asked, as a sample. `pools` are those of the gateway, `named` those whose nodes get
    their own names."""
    if not named:
        return "srv_name"
    # Putting a key together costs as much as looking it up.
    place = "" if len(pools) == 1 else f",concat(/,{Var.POOL})"
    return f"srv_name{place},map_str({map_reference(NODES)})"


HIGHEST = 2**20 - 1
"""The highest numeric id: HAProxy's ring looks at 20 bits of one."""


def server_ids(names: Iterable[str], taken: Mapping[int, str] | None = None) -> dict[str, int]:
    """The ids of the servers `names`, each made from the name. `taken` has the names of those that run by their ids.

    Who comes to an id that is another's takes the next free one: among 1,000 nodes that happens to one, if at all.
    """
    holders = dict(taken or {})
    ids: dict[str, int] = {}
    for name in sorted(set(names)):
        number = crc32(name.encode()) % HIGHEST + 1
        while holders.setdefault(number, name) != name:
            number = number % HIGHEST + 1
        ids[name] = number
    return ids
