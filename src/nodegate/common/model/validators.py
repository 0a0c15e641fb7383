"""Whether nodes have the validators' registrations."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

VALIDATORS_FEATURE = "validators"
"""The feature of the lanes for registrations and block production. Nodes do not report it:
`core.planner.validators.validator_nodes` selects the nodes that have it."""


class RegistrationState(StrEnum):
    """Whether a node has the registrations that the gateway has stored."""

    CURRENT = "current"
    PENDING = "pending"  # the registrations are being sent, or will be when the node responds
    FAILED = "failed"
    EXCLUDED = "excluded"  # the node is not used for validators


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRegistrations:
    """The state of the validators' registrations at one node. `detail` says what is stored, or why the node does not
    have it."""

    state: RegistrationState
    detail: str
