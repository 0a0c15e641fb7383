"""Chooses the beacon nodes that may serve validator clients."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from nodegate.base.chains import has_trait
from nodegate.model import Node, NodeHealth, Ownership
from nodegate.model.standby import may_serve, unused_backups
from nodegate.model.validators import VALIDATORS_FEATURE


def validator_nodes(pool: Sequence[Node], health: Mapping[str, NodeHealth]) -> list[Node]:
    """Return the nodes of a pool that get validator registrations and build blocks: the operator's own, and those whose
    option `features` lists `validators`. In a pool without own nodes, the first tier's providers take their place.

    A node of unknown ownership is included, because it may be the operator's, and excluding it could cost block
    proposals. But such a node is left out while it is an unused backup and another chosen node can serve. It may belong
    to a provider, who should not learn of the operator's validators needlessly.
    """
    candidates = [node for node in pool if has_trait(node.kind, "registrations") and not node.is_third_party]
    own = [node for node in candidates if node.effective_ownership is Ownership.OWN]
    ids = {node.id for node in own or (node for node in candidates if node.tier == 1)}
    ids |= {node.id for node in pool if VALIDATORS_FEATURE in node.declared_features}
    unknown = {node.id for node in candidates if node.effective_ownership is None}
    ids |= unknown - {node.id for node in unused_backups(pool, health)}
    if not any(may_serve(node, health.get(node.id)) for node in pool if node.id in ids):
        ids |= unknown
    return [node for node in pool if node.id in ids]
