"""Converts Consul's keys and services to nodes. Pure.

A node that was added through nodegate is stored as one key below `nodegate/nodes/` (its *record*), so that it can be
created, changed and deleted by compare-and-set. nodegate also registers a Consul service for it, for the use of other
programs and of Consul's checks.

A service that another program has registered becomes a node through its meta or tags. The record of such a node
supplies only its intent.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from nodegate.base.memo import Memo
from nodegate.model import Intent, Node, Source
from nodegate.nodes.catalog import CRITICAL, CatalogKey, Instance
from nodegate.nodes.fabio.instance import instance_health, is_relevant
from nodegate.nodes.fabio.nodes import CatalogNodes, ConversionCache, convert_instances
from nodegate.nodes.records.node import Records, StoredNode
from nodegate.settings.fabio import FabioSettings
from nodegate.store.recovery.store import NODES_PREFIX

RECORD_META_KEY = "nodegate-record"
"""The meta key that marks a Consul service as registered by nodegate for one of its stored nodes. Its value is the
node's id."""

EXTERNAL_SERVICE_ERROR = (
    "node {0!r} is a service that others registered in Consul: deregister it there, or drain it"
)


def check_id(service: str) -> str:
    return f"service:{service}"


@dataclass(slots=True)
class AssemblyCache:
    """The nodes last built from Consul's keys and services, so that only changed ones are built again. Reuse it only
    with the same settings."""

    others: ConversionCache = field(default_factory=ConversionCache)
    checked: Memo[str, Node] = field(default_factory=Memo)
    nodes: Memo[str, Node] = field(default_factory=Memo)


def assemble(
    records: Records,
    instances: Sequence[Instance],
    settings: FabioSettings,
    cache: AssemblyCache | None = None,
) -> CatalogNodes:
    """Build all nodes from Consul's key-value `records` and service `instances`. Updates `cache`.

    A node that nodegate has stored gets its health and maintenance state from its service in Consul. A node from a
    service that another program has registered gets its intent from its record, if it has one. Only nodes of this
    second sort appear in the result's `instance_keys`.
    """
    if cache is None:
        cache = AssemblyCache()
    services = {one.meta[RECORD_META_KEY]: one for one in instances if RECORD_META_KEY in one.meta}
    own = {
        node_id: (one.node, services.get(node_id))
        for node_id, one in records.stored.items()
        if one.node.source is not Source.SERVICE
    }
    nodes = cache.checked.renew(own, lambda node, service: _with_consul_health(node, service, settings))
    external = convert_instances(
        [one for one in instances if RECORD_META_KEY not in one.meta], settings, cache.others
    )
    errors = [
        f"{fault}; fix Consul's key {NODES_PREFIX}{node_id}, or delete it"
        for node_id, fault in records.faults.items()
    ]
    errors += external.faults
    keys: dict[str, CatalogKey] = {}
    for found in external.nodes:
        if found.id in nodes:
            errors.append(
                f"service instance {found.id!r} has the id of another node and is ignored; rename one of them"
            )
            continue
        nodes[found.id] = _with_intent(found, records.stored.get(found.id))
        keys[found.id] = external.instance_keys[found.id]
    ordered = cache.nodes.renew({name: (nodes[name],) for name in sorted(nodes)}, lambda node: node)
    return replace(external, nodes=tuple(ordered.values()), instance_keys=keys, faults=tuple(errors))


def is_node(instance: Instance, settings: FabioSettings) -> bool:
    """True if another program has registered this Consul service instance, with meta or tags that make it a node. False
    for the services that nodegate itself registers."""
    return RECORD_META_KEY not in instance.meta and is_relevant(instance, settings)


def _with_consul_health(node: Node, service: Instance | None, settings: FabioSettings) -> Node:
    """Apply to `node` the state that others have set on its Consul `service`: maintenance mode and additional checks.

    The check that nodegate registered is ignored, and so is a failure of the Consul agent. That agent runs beside the
    gateway that registered the service, not on the node's machine. Other gateways may still reach the node, and each
    gateway probes it anyway.
    """
    if service is None or any(check.status == CRITICAL for check in service.node_checks):
        return node
    others = tuple(check for check in service.checks if check.id != check_id(service.id))
    health = instance_health(replace(service, checks=others, node_checks=()), settings)
    if health.maintenance and node.intent is Intent.SERVE:
        node = replace(node, intent=Intent.DRAIN)
    return replace(node, failing=health.failing)


def _with_intent(node: Node, record: StoredNode | None) -> Node:
    """Give a node that comes from a Consul service the intent that an operator has stored in `record`. A node in
    Consul's maintenance mode stays drained."""
    if record is None or record.node.source is not Source.SERVICE:
        return node
    intent = Intent.DRAIN if node.intent is Intent.DRAIN else record.node.intent
    return replace(node, intent=intent, version=record.node.version)
