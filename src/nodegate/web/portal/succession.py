"""Decides which earlier registrations a volunteer's gateway replaces when it joins again, and which of an operator's
measures against them still apply. Pure."""

from __future__ import annotations

import hmac
from collections.abc import Callable, Collection, Iterable, Mapping

from nodegate.model import Node
from nodegate.model.access import stopped_by_operator
from nodegate.nodes.joining.messages import MAX_EARLIER_KEYS, membership_proof
from nodegate.policy.values import key_hash
from nodegate.web.portal.records import OPEN, Predecessor, Registration


def parse_earlier(text: str) -> dict[str, str]:
    """Parse a join request's list of the gateway's previous API keys, which has space-separated `NAME:PROOF` items.
    Return, by key name, the proof that the gateway issued that key."""
    return dict(word.rpartition(":")[::2] for word in text.split()[:MAX_EARLIER_KEYS])


def is_proof(registration: Registration, proof: str) -> bool:
    grant = registration.grant
    if grant is None or not grant.secret:
        return False
    expected = membership_proof(grant.name, key_hash(grant.secret.encode()))
    return hmac.compare_digest(expected.encode(), proof.encode())


def replaces(new: Registration, old: Registration, proof: str) -> bool:
    """Whether a gateway's `new` registration replaces the `old` one, which must be open and in the same pool.

    `proof` must show that the gateway issued the old API key, unless both have the same e-mail address. That address's
    owner must confirm the new registration, and could remove the old one anyway.
    """
    return old.state in OPEN and old.pool == new.pool and (old.mailbox == new.mailbox or is_proof(old, proof))


def related(
    new: Registration, predecessors: Iterable[Predecessor], stored: Iterable[Registration]
) -> list[Registration]:
    """Return the confirmed registrations in `stored` that may belong to the same volunteer's gateway as `new`. They are
    the `predecessors` that it claims, and all other gateways of the same owner."""
    if new.grant is None:
        return []
    named = {each.registration.id for each in predecessors}
    return [
        other
        for other in stored
        if other.grant is not None
        and other.confirmed_at is not None
        and other.id != new.id
        and (other.id in named or other.owner == new.owner)
    ]


def inherited_objection(
    earlier: Collection[Registration], nodes: Mapping[str, Node], held: Callable[[Registration], str]
) -> str:
    """Return why a returning gateway needs approval: an operator has acted against one of its `earlier` registrations.
    This keeps it from evading that by changing its address. Return "" if no operator has.

    `held` returns the operator's measure against an ended registration, or "". It is ignored if another of the
    registrations has joined since.
    """
    admitted = max((each.joined_at or 0.0 for each in earlier), default=0.0)
    for each in earlier:
        node = nodes.get(each.node_id or "")
        if each.state in OPEN and node is not None and stopped_by_operator(node):
            return f"an operator has drained the owner's node {each.url}"
        if each.ended_at is not None and each.ended_at >= admitted and (reason := held(each)):
            return f"{reason} at its earlier address {each.url}"
    return ""
