"""Converts Consul's service instances to nodes and routes."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field, replace

from nodegate.base.memo import Memo
from nodegate.model import Node
from nodegate.model.routes import Route, Target, weights
from nodegate.nodes.catalog import CatalogKey, Instance
from nodegate.nodes.fabio.instance import Draft, as_name, is_relevant, read_instance
from nodegate.settings.fabio import FabioSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class CatalogNodes:
    """The nodes and routes derived from Consul's catalogue.

    `instance_keys` maps each node's id to its service instance. `registers` are the service names under which
    `register=NAME` options ask the gateway to register in Consul. `faults` are error messages, each starting with the
    service and the instance.
    """

    nodes: tuple[Node, ...] = ()
    instance_keys: Mapping[str, CatalogKey] = field(default_factory=dict)
    routes: tuple[Route, ...] = ()
    faults: tuple[str, ...] = ()
    registers: tuple[str, ...] = ()


@dataclass(slots=True)
class ConversionCache:
    """The results of the last conversion of Consul's service instances to nodes and routes, so that unchanged instances
    are not converted again. Reuse it only with the same settings."""

    drafts: Memo[CatalogKey, Draft] = field(default_factory=Memo)
    nodes: Memo[str, Node] = field(default_factory=Memo)
    targets: Memo[str, tuple[Target, ...]] = field(default_factory=Memo)
    routes: Memo[tuple[str, str], Route] = field(default_factory=Memo)


def convert_instances(
    instances: Iterable[Instance], settings: FabioSettings, cache: ConversionCache | None = None
) -> CatalogNodes:
    """Convert Consul's service instances to nodes and routes, skipping those without nodegate's meta or routing tags.
    Updates `cache`.

    An error in one tag affects no other tag or service. An instance that fails Consul's checks stays a node with
    `Node.failing` set, so that safety checks such as the panic threshold can overrule the failure. With
    `settings.strict` it is omitted instead, as in Fabio. An instance in Consul's maintenance mode is drained.
    """
    if cache is None:
        cache = ConversionCache()
    ordered = {
        (instance.node, instance.id): instance
        for instance in sorted(instances, key=lambda item: (item.service, item.node, item.id))
        if is_relevant(instance, settings)
    }
    drafts = cache.drafts.renew(
        {key: (instance,) for key, instance in ordered.items()},
        lambda instance: read_instance(instance, settings),
    )
    keys, inputs = _assign_ids(drafts)
    nodes = cache.nodes.renew(
        inputs, lambda draft, name, pool, weight: replace(draft.node, id=name, pool=pool, weight=weight)
    )
    targets = cache.targets.renew(
        {name: (drafts[key], nodes[name]) for name, key in keys.items()},
        lambda draft, node: tuple(
            replace(tag.target, node_id=node.id, pool=node.pool, kind=node.kind, part=draft.part or 0)
            for tag in draft.routing
        ),
    )
    return CatalogNodes(
        nodes=tuple(nodes[name] for name in sorted(nodes)),
        instance_keys=keys,
        routes=_routes(((drafts[key], targets[name]) for name, key in keys.items()), cache),
        faults=tuple(fault for draft in drafts.values() for fault in draft.faults),
        registers=tuple(sorted({name for key in keys.values() for name in drafts[key].registers})),
    )


_NodeInputs = tuple[Draft, str, str, int]
"""The inputs for building a node, which also show whether a cached node is still valid: the preliminary node (`Draft`),
and its final id, pool and weight."""


def _assign_ids(drafts: Mapping[CatalogKey, Draft]) -> tuple[dict[str, CatalogKey], dict[str, _NodeInputs]]:
    """Give each preliminary node in `drafts` its final id, pool and weight. Return two maps by node id: the keys of the
    service instances, and the values for building the nodes.

    A node defined by tags moves to the pool `POOL.KIND` if the pool that it asks for has another kind.
    """
    keys: dict[str, CatalogKey] = {}
    inputs: dict[str, _NodeInputs] = {}
    pools: dict[str, dict[str, int]] = {}
    kinds: dict[str, str] = {}
    for key, draft in drafts.items():
        if (node := draft.node) is None:
            continue
        pool = node.pool
        name = _unique_id(keys, node.id, key)
        if draft.part is not None:
            if kinds.setdefault(pool, node.kind) != node.kind:
                pool = f"{pool[: 62 - len(node.kind)]}.{node.kind}"
                kinds.setdefault(pool, node.kind)
            pools.setdefault(pool, {})[name] = draft.part
        keys[name] = key
        inputs[name] = (draft, name, pool, node.weight)
    # Scale the weights from Consul or the tags to HAProxy's range, per pool.
    for pool, parts in pools.items():
        inputs |= {name: (inputs[name][0], name, pool, weight) for name, weight in weights(parts).items()}
    return keys, inputs


def _unique_id(taken: Container[str], wanted: str, key: CatalogKey) -> str:
    """Return the node id `wanted`, or if it is `taken`, that id extended by the Consul node's name from `key`. Ids can
    collide because Consul keeps instance ids unique only within one Consul node."""
    if wanted not in taken:
        return wanted
    candidate = as_name(f"{wanted[:40]}-{key[0]}")
    number = 2
    while candidate in taken:
        candidate = f"{candidate[:58]}-{number}"
        number += 1
    return candidate


def _routes(found: Iterable[tuple[Draft, tuple[Target, ...]]], cache: ConversionCache) -> tuple[Route, ...]:
    """The routes in order of host and path."""
    routes: dict[tuple[str, str], list[Target]] = {}
    for draft, targets in found:
        for tag, target in zip(draft.routing, targets, strict=True):
            routes.setdefault((tag.host, tag.path), []).append(target)
    inputs = {
        (host, path): (host, path, tuple(sorted(each, key=lambda target: target.command, reverse=True)))
        for (host, path), each in sorted(routes.items())
    }
    made = cache.routes.renew(inputs, lambda host, path, each: Route(host=host, path=path, targets=each))
    return tuple(made.values())
