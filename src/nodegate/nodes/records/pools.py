"""Pool membership rules: one kind per pool, duplicate nodes, last nodes, and default paths and routes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Hashable, Iterable, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter

from nodegate.base.net.addresses import url_host_port, url_path
from nodegate.errors import Fault
from nodegate.model import Intent, Inventory, Node, Source, Status
from nodegate.settings.companions import name_fault, serving_pool
from nodegate.settings.pools import routes_of
from nodegate.settings.sections import Settings

_FILE_NODE_VOTES = 1_000_000
"""A pool's default path is the one that most of its nodes have. In that count, a node from nodegate.toml counts as this
many nodes, so that it outvotes all others."""

LAST_NODE_GRACE_SECONDS = 600.0
"""Seconds for which a pool's last nodes are kept after service discovery stops listing them. They usually return, or a
replacement is starting. If they cannot serve, clients should get the error for an empty pool, not that for an unknown
one."""

StatusOf = Callable[[Node], Status]
"""A function that returns a node's health status, as probed at its present URL. It returns DOWN for a node that must
not get requests."""


def still_needed(delisted: Sequence[Node], listed: Iterable[Node], status_of: StatusOf) -> list[Node]:
    """Select the nodes that keep serving although service discovery no longer lists them (`delisted`). They do so while
    they are not down and their pool has no healthy `listed` node, as after reading a half-written file."""
    candidates = [
        node for node in delisted if node.intent is Intent.SERVE and status_of(node) is not Status.DOWN
    ]
    if not candidates:
        return []
    served = {node.pool for node in listed if node.intent is Intent.SERVE and status_of(node).is_healthy}
    return [node for node in candidates if node.pool not in served]


def conflicts(node: Node, inventory: Inventory, settings: Settings, *, file: str = "node") -> Fault | None:
    """Return the reason why `node` cannot join its pool, or None if it can.

    All nodes of a pool must have one kind, because HAProxy may send a request to any of them. If the node would create
    a new pool, that pool's default routes must not belong to another pool. A node that already exists with the same
    pool, kind and URL is not checked again.
    """
    others = [other for other in inventory.nodes if other.id != node.id]
    known = next((other for other in inventory.nodes if other.id == node.id), None)
    if known is not None and (known.pool, known.kind, known.url) == (node.pool, node.kind, node.url):
        return None
    if fault := name_fault(settings, node.pool):
        return _fault(file, "pool", fault)
    node = replace(node, pool=serving_pool(settings, node.pool, node.kind))
    pool = settings.pool(node.pool)
    kinds = Counter(other.kind for other in others if other.pool == node.pool)
    # If the pool already mixes kinds, take the most common one: `enforce_pool_kinds` drops nodes of a deviating kind.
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
    """A value that is equal for two nodes if they are duplicates: the same endpoint in the same pool. Nodes with
    different API keys or headers are not duplicates, because they may use different accounts."""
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
    """Group the ids of `nodes` by endpoint, so that duplicates share a list. Nodes that are being removed are left
    out."""
    names: dict[Hashable, list[str]] = {}
    for node in nodes:
        if node.intent is not Intent.REMOVE:
            names.setdefault(endpoint_key(node), []).append(node.id)
    return names


def upstream_paths(nodes: Iterable[Node], before: Mapping[str, str]) -> dict[str, str]:
    """Choose each pool's default URL path. Requests to nodes with that path need no extra work in HAProxy.

    A pool keeps its previous default, from `before`, while any node has that path, because a change needs an HAProxy
    reload. Otherwise it gets the most common path of its nodes from nodegate.toml, or else of all its nodes.
    """
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for node in nodes:
        if node.key is None:  # a node with an API key never uses its pool's default path
            weight = _FILE_NODE_VOTES if node.source is Source.FILE else 1
            counts[node.pool][url_path(node.url)] += weight
    chosen = {}
    for pool, paths in counts.items():
        if before.get(pool) in paths:
            chosen[pool] = before[pool]
        else:
            chosen[pool] = max(sorted(paths), key=paths.__getitem__)
    return chosen


def without_reserved_pools(inventory: Inventory, settings: Settings) -> Inventory:
    """Drop the nodes that a registry or source lists in a pool with a reserved name, adding an error for each pool."""
    faults = {pool: name_fault(settings, pool) for pool in {node.pool for node in inventory.nodes}}
    if not any(faults.values()):
        return inventory
    nodes = tuple(node for node in inventory.nodes if not faults[node.pool] or node.intent is Intent.REMOVE)
    found = sorted(f"{fault}. Its nodes are ignored" for fault in faults.values() if fault)
    return replace(inventory, nodes=nodes, faults=(*inventory.faults, *found))


def enforce_pool_kinds(
    inventory: Inventory, settings: Settings, before: Mapping[str, str], known: Container[str]
) -> tuple[Inventory, dict[str, str]]:
    """Drop the nodes whose kind differs from their pool's, adding an error for each. Return the new inventory and each
    pool's kind. Nodes that are being removed are kept, since they get no requests.

    Anyone who registers a Consul service can name any kind and pool. Such a node must not change a pool's kind, which
    determines the pool's firewall and how its nodes are compared. Among competing kinds, the order of preference is:
    1. the kind in the pool's settings;
    2. a kind of its nodes from nodegate.toml;
    3. a kind that this gateway supports (`known`);
    4. the pool's previous kind, from `before`;
    5. a kind of its nodes that were added to the registry;
    6. the kind of most of its nodes.
    """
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
    """If `pool` is new and one of its default routes already belongs to another pool, return that route and the other
    pool's name; otherwise None. `present` are the pools that have nodes."""
    if pool in present or pool in settings.pools:
        return None
    wanted = routes_of(pool, settings.pool(pool))
    for owner in sorted({*settings.pools, *present}):
        for route in routes_of(owner, settings.pool(owner)):
            if route in wanted:
                return route, owner
    return None
