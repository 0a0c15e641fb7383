"""Which nodes may serve validators, and whether they have the validators' registrations."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from nodegate.common.model.inventory import Node

VALIDATORS_FEATURE = "validators"
"""The feature of the lanes for registrations and block production. Nodes do not report it: see `validator_nodes`."""


class RegistrationState(StrEnum):
    """Whether a node has the registrations that the gateway has stored."""

    CURRENT = "current"
    PENDING = "pending"  # they are being sent, or will be when the node responds
    FAILED = "failed"
    EXCLUDED = "excluded"  # not a node for validators


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRegistrations:
    """`detail` says what is stored, or why the node does not have it."""

    state: RegistrationState
    detail: str


def validator_nodes(pool: Sequence[Node]) -> list[Node]:
    """The nodes of a pool that get registrations and build blocks: the operator's own, and those that declare the
    feature. An operator who has no own node in the pool has chosen the providers of the first tier."""
    chosen = [node for node in pool if node.kind == "beacon" and not node.is_third_party]
    own = [node for node in chosen if not node.is_provider]
    ids = {node.id for node in own or (node for node in chosen if node.tier == 1)}
    return [node for node in pool if node.id in ids or VALIDATORS_FEATURE in node.declared_features]
