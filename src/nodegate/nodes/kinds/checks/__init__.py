"""The requests with which the nodes of a pool are compared, by kind. Pure; see `nodegate.core.health.consensus`.

Each check is a conversation with one node, whose options include those that its probes have learned. Whatever a node
does not return is left out of the result: errors are no evidence here."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from nodegate.common.model import BlockReport, Node
from nodegate.nodes.kinds.adapter import Conversation
from nodegate.nodes.kinds.checks import beacon, evm, iota

BLOCK_CHECKS: Final[Mapping[str, Callable[[Node, Sequence[int]], Conversation[BlockReport]]]] = {
    "evm": evm.blocks,
    "beacon": beacon.blocks,
    "rebased": iota.checkpoints,
    "rebased-graphql": iota.graphql_checkpoints,
    "rebased-grpc": iota.grpc_checkpoints,
    "hornet": iota.hornet_milestones,
    "iri": iota.iri_milestone,
}
