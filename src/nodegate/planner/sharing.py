"""Assigns pools and weights to the HTTP routes from service discovery, which several services may share.

Each node belongs to its service's pool, which is enough for a route to all nodes of that pool. A route to nodes of
several pools, to part of a pool, or to the same nodes with other weights gets an extra pool, with copies of those nodes
(guests) that have their own weights. If one route's targets need different actions, such as stripping a path prefix,
they get separate pools, between which HAProxy distributes the route's requests randomly.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace

from nodegate.base.memo import CallMemo
from nodegate.model import FleetHealth, Intent, Inventory, Node, Status
from nodegate.model.routes import PlacedRoute, Route, RouteActions, Target, Variant, by_node, shares, weights

MAX_NAME_CHARS = 63


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedRoutes:
    """The HTTP routes from service discovery, each with the pool that serves it, and the nodes of all pools."""

    inventory: Inventory
    """The inventory, plus the copies of nodes for routes that need a pool of their own."""
    routes: tuple[PlacedRoute, ...] | None = None
    """The routes with their pools; None if the registry does not supply routes."""


@dataclass(slots=True)
class _Group:
    """The nodes behind one route that can share a pool, because they are of the same kind and their requests need the
    same actions, such as stripping a path prefix."""

    route: Route
    kind: str
    treatment: RouteActions
    targets: tuple[Target, ...]
    shared: dict[str, float]
    """Each node's current share of the route's requests, by id."""
    usual: dict[str, int]
    """By node id, the weight that the route would give each node if all were serving. These weights, not the current
    ones, decide whether the route needs a pool of its own, so that a failing node does not add or remove pools."""
    out: bool
    """True if none of the group's nodes is serving."""
    pool: str = ""


@dataclass(slots=True)
class _Pools:
    """The working state while routes are assigned to pools."""

    nodes: dict[str, Node]
    own: dict[str, set[str]] = field(default_factory=dict)
    """The node ids of each service's own pool."""
    usual: dict[str, dict[str, int]] = field(default_factory=dict)
    """By pool and node id, the weights that apply while all nodes serve. The first route that is assigned to a
    service's pool sets them; a later route that needs other weights gets an extra pool."""
    weights: dict[str, dict[str, int]] = field(default_factory=dict)
    """The current weights, by pool and node id."""
    names: dict[tuple[object, ...], str] = field(default_factory=dict)
    """The names of the pools created for routes, by the targets and weights that each serves."""


def assign_route_pools(inventory: Inventory, fleet_health: FleetHealth, memo: CallMemo) -> SharedRoutes:
    """Map each route to pools, and add a pool of node copies where no service's own pool fits. Nodes that are not
    serving are ignored when the other nodes' shares are computed."""
    if inventory.routes is None:
        return SharedRoutes(inventory=inventory, routes=None)
    if not inventory.routes:
        return SharedRoutes(inventory=inventory, routes=())
    down = {name for name, health in fleet_health.nodes.items() if health.status is Status.DOWN}
    nodes, routes = memo.call(_assign, inventory.nodes, inventory.routes, down)
    return SharedRoutes(inventory=replace(inventory, nodes=nodes), routes=routes)


def _assign(
    declared: Sequence[Node], unsorted: Sequence[Route], down: Set[str]
) -> tuple[tuple[Node, ...], tuple[PlacedRoute, ...]]:
    nodes = {node.id: node for node in declared}
    out = {name for name, node in nodes.items() if node.intent is not Intent.SERVE} | down
    pools = _Pools(nodes=nodes)
    for node in declared:
        pools.own.setdefault(node.pool, set()).add(node.id)
    routes = sorted(unsorted, key=lambda route: (route.host, route.path))
    groups = [_groups(route, nodes, out) for route in routes]
    for group in (group for each in groups for group in each):
        group.pool = _pool_for(group, pools)
    weighed = []
    for node in declared:
        weight = pools.weights.get(node.pool, {}).get(node.id, node.weight)
        weighed.append(node if weight == node.weight else replace(node, weight=weight))
    guests = [
        replace(nodes[name], pool=pool, weight=weight)
        for pool, each in pools.weights.items()
        if pool not in pools.own
        for name, weight in each.items()
    ]
    placed = tuple(_place_route(route, each) for route, each in zip(routes, groups, strict=True) if each)
    return (*weighed, *guests), placed


def _groups(route: Route, nodes: Mapping[str, Node], out: Set[str]) -> list[_Group]:
    # A target matches only a node of its own pool: the same id in another pool is a different node.
    targets = [
        target
        for target in route.targets
        if (node := nodes.get(target.node_id)) is not None and node.pool == target.pool
    ]
    grouped: dict[tuple[str, str], list[tuple[Target, float, float]]] = {}
    for target, share, usual in zip(targets, shares(targets, out), shares(targets), strict=True):
        grouped.setdefault((nodes[target.node_id].kind, target.treatment.id), []).append(
            (target, share, usual)
        )
    groups = []
    for (kind, _), each in sorted(grouped.items()):
        alike, shared, full = (tuple(part) for part in zip(*each, strict=True))
        groups.append(
            _Group(
                route=route,
                kind=kind,
                treatment=alike[0].treatment,
                targets=alike,
                shared=by_node(alike, shared),
                usual=weights(by_node(alike, full)),
                out=all(target.node_id in out for target in alike),
            )
        )
    return groups


def _pool_for(group: _Group, pools: _Pools) -> str:
    """Return the pool for a group of route targets: their nodes' own pool if it has exactly these nodes and weights,
    otherwise an extra pool with copies of the nodes."""
    members = {target.node_id for target in group.targets}
    owners = {pools.nodes[name].pool for name in members}
    wanted = weights(group.shared)
    if len(owners) == 1:
        (owner,) = owners
        if pools.own[owner] == members and pools.usual.setdefault(owner, group.usual) == group.usual:
            pools.weights.setdefault(owner, wanted)
            return owner
    # Routes with the same nodes and weights reuse one extra pool. Look it up by everything that determines these
    # weights.
    all_targets = frozenset((item.node_id, item.weight, item.part) for item in group.route.targets)
    signature = (frozenset(members), all_targets, group.kind)
    name = pools.names.get(signature)
    if name is None:
        name = pools.names[signature] = _new_name(group, owners, pools)
        pools.weights[name] = wanted
    return name


def _new_name(group: _Group, owners: Iterable[str], pools: _Pools) -> str:
    """Name the extra pool that a route needs. The name depends only on the services and the route, so that node
    churn causes no reload."""
    owners = sorted(owners)
    plain = ".".join(owners)
    taken = {*pools.own, *pools.weights}
    if len(owners) > 1 and len(plain) <= MAX_NAME_CHARS and plain not in taken:
        return plain
    source = group.route.host + group.route.path
    digest = hashlib.sha256(f"{source} {group.treatment.id} {group.kind}".encode()).hexdigest()[:8]
    return f"{plain[: MAX_NAME_CHARS - 9]}.{digest}"


def _place_route(route: Route, groups: list[_Group]) -> PlacedRoute:
    """Map a route to pools, each with its share of the requests. A pool without a serving node is left out while
    another has one."""
    alive = [group for group in groups if not group.out] or groups
    totals = [sum(group.shared.values()) for group in alive]
    # If no target has a weight, the pools get equal shares.
    if not sum(totals):
        totals = [1] * len(alive)
    grand_total = sum(totals)
    variants = tuple(
        Variant(pool=group.pool, treatment=group.treatment, share=total / grand_total)
        for group, total in zip(alive, totals, strict=True)
        if total
    )
    return PlacedRoute(host=route.host, path=route.path, variants=variants)
