"""Converts Consul's service instances to nodes and routes."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field, replace

from nodegate.common.memo import Memo
from nodegate.common.model import Node
from nodegate.common.routes import Route, Target, weights
from nodegate.common.settings.fabio import FabioSettings
from nodegate.nodes.catalog import CatalogKey, Instance
from nodegate.nodes.fabio.instance import Draft, as_name, is_relevant, read_instance


@dataclass(frozen=True, slots=True, kw_only=True)
class CatalogNodes:
    """The nodes and routes of a catalogue. `instance_keys` maps node ids to their instances; `registers` are aliases
    for the gateway to register in Consul. Each message in `faults` starts with the service and the instance."""

    nodes: tuple[Node, ...] = ()
    instance_keys: Mapping[str, CatalogKey] = field(default_factory=dict)
    routes: tuple[Route, ...] = ()
    faults: tuple[str, ...] = ()
    registers: tuple[str, ...] = ()


@dataclass(slots=True)
class ConversionCache:
    """Memoised results of the previous conversion; valid only for the same settings."""

    drafts: Memo[CatalogKey, Draft] = field(default_factory=Memo)
    nodes: Memo[str, Node] = field(default_factory=Memo)
    targets: Memo[str, tuple[Target, ...]] = field(default_factory=Memo)
    routes: Memo[tuple[str, str], Route] = field(default_factory=Memo)


def convert_instances(
    instances: Iterable[Instance], settings: FabioSettings, cache: ConversionCache | None = None
) -> CatalogNodes:
    """Convert the instances that `is_relevant` selects to nodes and routes. Updates `cache`.

    An error in one tag affects no other tag or service. An instance that fails Consul's checks stays a node with
    `Node.failing` set, so that the safety checks can weigh it; with `settings.strict` it is omitted, as in Fabio.
    Maintenance mode is an operator's decision, so such a node is drained."""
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
"""The values from which a node is built, and by which it is memoised: draft, id, pool and weight."""


def _assign_ids(drafts: Mapping[CatalogKey, Draft]) -> tuple[dict[str, CatalogKey], dict[str, _NodeInputs]]:
    """Assign each node a unique id, and each tagged node a pool of its kind. Return instance keys and inputs by id."""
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
    """Make the id unique: instance ids are unique only within one Consul node."""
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
