"""Access control for the admin API, the dashboard and the owners' page. `docs/concepts/security.md` lists what each
role may do. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from enum import Enum, StrEnum
from hmac import compare_digest

from nodegate.errors import Refused
from nodegate.model import Intent, Node


class Right(Enum):
    """A permission that covers all nodes, as opposed to a volunteer's rights over their own node."""

    METRICS = "read the metrics"
    LOOK = "see nodes, clients, events and alerts"
    OWNERS = "see who the owners of registered nodes are"
    CHANGE = "change nodes, policies, API keys, bans, silences and registrations"


class Role(StrEnum):
    """A user's role, which determines their permissions. It follows from the API token or dashboard password that they
    present."""

    OPERATOR = "operator"
    VIEWER = "viewer"
    METRICS = "metrics"

    def may(self, right: Right) -> bool:
        return right in _RIGHTS[self]


_RIGHTS = {
    Role.OPERATOR: frozenset(Right),
    Role.VIEWER: frozenset({Right.LOOK}),
    Role.METRICS: frozenset({Right.METRICS}),
}


def role_of(token: str, tokens: Mapping[Role, str]) -> Role | None:
    """Look up a token's role with constant-time comparisons; None for an invalid token."""
    presented = token.encode("utf-8", "replace")
    return next(
        (role for role, expected in tokens.items() if compare_digest(presented, expected.encode())), None
    )


PASSWORD_ROLES = (Role.OPERATOR, Role.VIEWER)
"""The roles that can log in to the dashboard."""


def api_right(path: str) -> Right:
    """The permission that an admin API path requires. Only the metrics have a permission of their own; all other
    paths are for operators."""
    if path in {"/metrics", "/metrics/haproxy"}:
        return Right.METRICS
    return Right.CHANGE


# A volunteer may put a node back into service if they drained or removed it themselves. If an operator did, only an
# operator can: neither the owner's page nor registering the node again overrides the operator's decision.


def with_owner_intent(node: Node, intent: Intent) -> Node:
    """Apply an intent chosen by the node's owner. Raises Refused if that would override an operator."""
    if stopped_by_operator(node) and intent is not Intent.REMOVE:
        done = "paused" if node.intent is Intent.DRAIN else "removed"
        raise Refused(f"The operator of this fleet has {done} your node.")
    return replace(node, intent=intent, by_owner=intent is not Intent.SERVE)


def stopped_by_operator(node: Node) -> bool:
    return node.intent is not Intent.SERVE and not node.by_owner


def operator_override(node: Node | None, weight: int | None) -> str:
    """Describe how an operator has overridden a volunteer's registered node; empty if no operator has.

    - `node`: None if the node was deleted.
    - `weight`: the weight that the registration page assigned; None once an operator has set another.
    """
    if node is None or stopped_by_operator(node):
        if node is not None and node.intent is Intent.DRAIN:
            return "an operator has drained this node"
        return "an operator has removed this node"
    if node.weight != weight or node.tier != 1 or node.maxconn is not None:
        return "an operator has changed this node's traffic settings"
    return ""
