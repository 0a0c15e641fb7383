"""Tracks whether each beacon node has received the registrations that validator clients have sent through the
gateway."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

VALIDATORS_FEATURE = "validators"
"""The node feature that is required to receive validator registrations and to produce blocks. Nodes do not report it:
`planner.validators.validator_nodes` selects the nodes that have it."""

PREFIX = "nodegate/validators/"
"""The keys under which a cluster shares the registrations."""

MAX_KUBERNETES_BYTES = 640 * 1024
"""The size limit of the shared registrations on Kubernetes, where they share one Secret of 1 MiB with other keys."""


class RegistrationState(StrEnum):
    """Whether a beacon node has received the validator registrations that the gateway has stored."""

    CURRENT = "current"
    PENDING = "pending"  # the registrations are being sent, or will be when the node responds
    FAILED = "failed"
    EXCLUDED = "excluded"  # the node is not used for validators


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRegistrations:
    """Whether one beacon node has received the stored validator registrations. `detail` describes those registrations,
    or says why the node does not have them."""

    state: RegistrationState
    detail: str
