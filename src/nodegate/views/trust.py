"""Notes for `nodegate status` about trust settings, such as a node's ownership, that the operator should state
explicitly."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import islice

from nodegate.health.formats import listed
from nodegate.model import Intent, Node
from nodegate.settings.ownership import label_faults
from nodegate.settings.sections import ClusterSettings

MAX_NAMED_NODES = 10

_HOW_TO_STATE = (
    "state the ownership with `nodegate nodes set ID --ownership own`, or `third-party`; "
    "for a node from a file or a source, set `ownership` there"
)


def trust_notes(nodes: Collection[Node], cluster: ClusterSettings) -> Iterator[str]:
    for node, message, _ in islice(label_faults(nodes), MAX_NAMED_NODES):
        yield f"node {node.id}: {message}"
    if names := [node.id for node in nodes if _is_third_party_by_labels(node)]:
        yield (
            "only their labels mark these nodes as third parties', which are not trusted: "
            f"{listed(names, limit=MAX_NAMED_NODES)}; {_HOW_TO_STATE}"
        )
    if names := [node.id for node in nodes if _is_third_party_by_address(node)]:
        yield (
            "only a pinned address marks these nodes as third parties', which are not trusted: "
            f"{listed(names, limit=MAX_NAMED_NODES)}; {_HOW_TO_STATE}"
        )
    if cluster.peers and cluster.peers_ca and "forward_clients" not in cluster.model_fields_set:
        yield (
            "any holder of a certificate from cluster.peers_ca can send requests in a client's name; "
            "set cluster.forward_clients to true if only gateways have one, and otherwise to false"
        )


def _is_third_party_by_labels(node: Node) -> bool:
    return node.ownership is None and node.address is None and node.has_third_party_labels


def _is_third_party_by_address(node: Node) -> bool:
    """Return whether a node counts as a third party only because its settings pin its IP address, with no ownership or
    label that says so.

    Nodes from the registration page have pinned addresses too, but they also have their owner's label.
    """
    is_implied = node.ownership is None and not node.has_third_party_labels
    return node.is_third_party and is_implied and node.intent is not Intent.REMOVE
