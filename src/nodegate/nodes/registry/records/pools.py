"""Pool membership rules: one kind per pool, duplicate nodes, and default paths and routes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Hashable, Iterable, Mapping
from dataclasses import replace
from operator import attrgetter

from nodegate.common.addresses import url_host_port, url_path
from nodegate.common.errors import Fault
from nodegate.common.model import Intent, Inventory, Node, Source
from nodegate.common.settings import Settings, routes_of
from nodegate.common.settings.companions import serving_pool

_FILE_NODE_VOTES = 1_000_000
"""The weight of a node from nodegate.toml in the vote on its pool's default path. Any other node has 1."""


def conflicts(node: Node, inventory: Inventory, settings: Settings, *, file: str = "node") -> Fault | None:
    """Why `node` cannot join its pool, None if it can.

    A pool holds one kind, because HAProxy may send a request to any of its nodes. A pool that this node would create
    must not claim another pool's route. An existing node with the same pool, kind and URL is not checked again."""
    others = [other for other in inventory.nodes if other.id != node.id]
    known = next((other for other in inventory.nodes if other.id == node.id), None)
    if known is not None and (known.pool, known.kind, known.url) == (node.pool, node.kind, node.url):
        return None
    node = replace(node, pool=serving_pool(settings, node.pool, node.kind))
    pool = settings.pool(node.pool)
    kinds = Counter(other.kind for other in others if other.pool == node.pool)
    # In a mixed pool, use the majority's kind: `enforce_pool_kinds` drops the other nodes.
    kind = pool.kind or max(kinds, key=kinds.__getitem__, default=None)
    if kind is not None and kind != node.kind:
        return _fault(
            file,
            "kind",
            f"pool {node.pool!r} holds {kind} nodes, this one is {node.kind}; give it another pool",
        )
    if owned := _owned_route(node.pool, {other.pool for other in others}, settings):
        route, owner = owned
        return _fault(
            file, "pool", f"the route {route!r} of pool {node.pool!r} already leads to pool {owner!r}"
        )
    return None


def endpoint_key(node: Node) -> Hashable:
    """The key under which two ids are the same node. A different API key, or headers, may mean another account."""
    return (
        node.pool,
        url_host_port(node.url),
        url_path(node.url),
        node.url.partition("?")[2],
        node.address,
        node.secret.value or node.key,
        frozenset(node.headers.items()),
    )


def ids_by_endpoint(nodes: Iterable[Node]) -> dict[Hashable, list[str]]:
    """The ids of `nodes` by `endpoint_key`, except those being removed."""
    names: dict[Hashable, list[str]] = {}
    for node in nodes:
        if node.intent is not Intent.REMOVE:
            names.setdefault(endpoint_key(node), []).append(node.id)
    return names


def upstream_paths(nodes: Iterable[Node], before: Mapping[str, str]) -> dict[str, str]:
    """Each pool's default upstream path, which adds no cost per request: that of nodegate.toml's nodes, or else the
    most common. The path in `before` is kept while any node has it, because changing it needs a reload."""
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for node in nodes:
        if node.key is None:  # a node with a key always has its own path
            weight = _FILE_NODE_VOTES if node.source is Source.FILE else 1
            counts[node.pool][url_path(node.url)] += weight
    chosen = {}
    for pool, paths in counts.items():
        if before.get(pool) in paths:
            chosen[pool] = before[pool]
        else:
            chosen[pool] = max(sorted(paths), key=paths.__getitem__)
    return chosen


def enforce_pool_kinds(
    inventory: Inventory, settings: Settings, before: Mapping[str, str], known: Container[str]
) -> tuple[Inventory, dict[str, str]]:
    """Drop nodes that are not of their pool's kind, each with an error; return the inventory and the kinds by pool.

    An externally registered service can name any kind and pool. A pool's kind determines its firewall and how its
    nodes are compared, so a new node must not change it. In order of precedence, the kind is the one that is in the
    settings, that nodegate.toml's nodes have, that is `known`, that the pool had `before`, that the registry's own
    nodes have, or that most nodes have. Nodes being removed are kept, since they do not serve."""
    seen: defaultdict[str, dict[str, int]] = defaultdict(dict)
    for (pool, kind), count in Counter(map(attrgetter("pool", "kind"), inventory.nodes)).items():
        seen[pool][kind] = count
    kinds = {pool: settings.pool(pool).kind or next(iter(counts)) for pool, counts in seen.items()}
    mixed = {pool for pool, counts in seen.items() if counts.keys() != {kinds[pool]}}
    if not mixed:
        return inventory, {**before, **kinds}
    owned = {(node.pool, node.kind, node.source) for node in inventory.nodes if node.pool in mixed}
    for pool in mixed:
        ranks = {
            (
                (pool, kind, Source.FILE) not in owned,
                kind not in known,
                kind != before.get(pool),
                (pool, kind, Source.REGISTRY) not in owned,
                -count,
                kind,
            ): kind
            for kind, count in seen[pool].items()
        }
        kinds[pool] = settings.pool(pool).kind or ranks[min(ranks)]
    mismatched = [
        node for node in inventory.nodes if node.kind != kinds[node.pool] and node.intent is not Intent.REMOVE
    ]
    faults = (
        f"node {node.id!r}: pool {node.pool!r} holds {kinds[node.pool]} nodes, this one is {node.kind}; "
        "it is ignored. Give it another pool"
        for node in mismatched
    )
    dropped = {node.id for node in mismatched}
    fitting = tuple(node for node in inventory.nodes if node.id not in dropped)
    return replace(inventory, nodes=fitting, faults=(*inventory.faults, *faults)), {**before, **kinds}


def _fault(file: str, key: str, message: str) -> Fault:
    return Fault(file=file, line=None, key=key, message=message)


def _owned_route(pool: str, present: set[str], settings: Settings) -> tuple[str, str] | None:
    """A default route of `pool` that another pool already has, with that pool's name."""
    if pool in present or pool in settings.pools:
        return None
    wanted = routes_of(pool, settings.pool(pool))
    for owner in sorted({*settings.pools, *present}):
        for route in routes_of(owner, settings.pool(owner)):
            if route in wanted:
                return route, owner
    return None
