"""Routes each call to the nodes that offer its method, in pools where the setting `provider.methods` limits some nodes
to certain methods."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache

from nodegate.model import Node, Provider, Routing, by_pool
from nodegate.model.lanes import LaneConfig, Lanes, backend_name
from nodegate.model.runtime_maps import METHOD_SERVERS

MAX_SERVERS = 32
"""Maximum number of servers that HAProxy's map lists as offering one method. The list must fit into one command on
HAProxy's runtime socket."""


def nodes_for_lane(nodes: Sequence[Node], config: LaneConfig) -> Sequence[Node]:
    """Return the nodes that serve any of a lane's methods. If none does, return all nodes that take reads, so that
    clients get a refusal that names the method."""
    serving = [node for node in nodes if any(_serves(node.provider, method) for method in config.methods)]
    return serving or [node for node in nodes if not node.transactions_only]


def method_entries(nodes: Iterable[Node], lanes: Lanes, outcome: Routing) -> dict[str, str]:
    """Return the HAProxy map entries that list, for a method, the servers whose providers offer it. A method gets an
    entry only if at least two nodes of its lane do not offer it. If only one node lacks the method, a call that is
    routed there is simply retried, and any other node can serve it."""
    entries = {}
    for pool, members in by_pool(nodes).items():
        if sum(node.provider is not None and bool(node.provider.methods) for node in members) <= 1:
            continue
        for lane, config in lanes.get(pool, {}).items():
            if config.history:
                continue
            servers = [
                (server, node.provider)
                for node in members
                if (server := outcome.servers.get((backend_name(pool, lane), node.id)))
                and server.is_up
                and server.weight
            ]
            for method in config.methods:
                serving = [server for server, provider in servers if _serves(provider, method)]
                if serving and len(servers) - len(serving) > 1:
                    best = [server for server in serving if not server.backup] or serving
                    names = sorted(server.host or server.name for server in best)
                    entries[f"{METHOD_SERVERS}{pool}/{method}"] = ",".join(names[:MAX_SERVERS])
    return entries


@lru_cache(maxsize=65_536)
def _serves(provider: Provider | None, method: str) -> bool:
    return provider is None or provider.serves(method)
