"""Adds a second node, called a *companion*, for the gRPC API of each IOTA Rebased node that serves both JSON-RPC and
gRPC. Companions are derived on each read and never stored, so they always match their JSON-RPC nodes. Pure."""

from __future__ import annotations

from dataclasses import replace
from urllib.parse import urlsplit

from nodegate.base.chains import COMPANION_KIND, PRIMARY_KIND
from nodegate.base.text.spelling import says_no
from nodegate.model import OWNER_LABEL, Inventory, Node, Source
from nodegate.model.companions import LABEL, companion_name, url_at_port
from nodegate.model.trust import owner_of
from nodegate.settings.checks import checked_url
from nodegate.settings.companions import companion_pools, serving_pool
from nodegate.settings.sections import Settings

MAX_PORT = 65_535


def with_companions(inventory: Inventory, settings: Settings) -> Inventory:
    """Return the inventory with an extra node for the gRPC API of each IOTA Rebased node that serves both JSON-RPC and
    gRPC. If such a node cannot be created, an error is added to the inventory's `faults`."""
    pools = companion_pools(settings)
    if not pools:
        return inventory
    nodes = {node.id: node for node in inventory.nodes}
    faults = []
    for node in inventory.nodes:
        if (pool := serving_pool(settings, node.pool, node.kind)) != node.pool:
            nodes[node.id] = replace(node, pool=pool)
        elif pool in pools and node.kind == PRIMARY_KIND and not says_no(node.labels.get(LABEL, "no")):
            try:
                companion = _companion(node)
                if nodes.setdefault(companion.id, companion) is not companion:
                    raise ValueError(f"another node has the id {companion.id!r}; remove that")
            except ValueError as error:
                faults.append(f"node {node.id!r}: its gRPC is not served: {error}")
    ordered = tuple(nodes[name] for name in sorted(nodes))
    return replace(inventory, nodes=ordered, faults=(*inventory.faults, *faults))


def _companion(node: Node) -> Node:
    """Build the extra node for the gRPC API of `node`, an IOTA Rebased JSON-RPC node. Raises ValueError."""
    if node.paid_plan is not None:
        raise ValueError(
            "both APIs would get the provider's whole quota; add its gRPC as a node with its own limits"
        )
    labels = {name: value for name, value in node.labels.items() if name != LABEL}
    if node.is_third_party:
        labels[OWNER_LABEL] = owner_of(node)
    return replace(
        node,
        id=companion_name(node.id),
        url=_url(node),
        kind=COMPANION_KIND,
        pool=companion_name(node.pool),
        source=Source.COMPANION,
        ownership=node.effective_ownership,
        options={},
        labels=labels,
    )


def _url(node: Node) -> str:
    text = node.labels[LABEL]
    if text.isascii() and text.isdigit() and 0 < int(text) <= MAX_PORT:
        return url_at_port(node.url, int(text))
    if "://" in text and not urlsplit(url := checked_url(text)).path:
        return url
    raise ValueError(f"the label {LABEL} must be a port, such as 50051, or a URL without a path")
