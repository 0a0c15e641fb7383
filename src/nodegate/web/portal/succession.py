"""Decides which earlier registrations a returning gateway replaces, and what it inherits from them. Pure."""

from __future__ import annotations

import hmac
from collections.abc import Callable, Collection, Iterable, Mapping

from nodegate.common.model import Node
from nodegate.core.access import stopped_by_operator
from nodegate.core.joining import MAX_EARLIER_KEYS, membership_proof
from nodegate.core.policy.values import key_hash
from nodegate.web.portal.records import OPEN, Predecessor, Registration


def parse_earlier(text: str) -> dict[str, str]:
    """The proofs by key name in the field `earlier`, which has `NAME:PROOF` for each key."""
    return dict(word.rpartition(":")[::2] for word in text.split()[:MAX_EARLIER_KEYS])


def is_proof(registration: Registration, proof: str) -> bool:
    grant = registration.grant
    if grant is None or not grant.secret:
        return False
    expected = membership_proof(grant.name, key_hash(grant.secret.encode()))
    return hmac.compare_digest(expected.encode(), proof.encode())


def replaces(new: Registration, old: Registration, proof: str) -> bool:
    """True if `new` replaces `old`. The same mailbox needs no proof: its owner must confirm the new registration, and
    could remove the old one anyway."""
    return old.state in OPEN and old.pool == new.pool and (old.mailbox == new.mailbox or is_proof(old, proof))


def successor_at(address: str, old: Registration, others: Iterable[Registration]) -> Registration | None:
    """The later gateway of the same mailbox at `address`, among the open registrations `others`."""
    for other in others:
        is_same_member = other.grant is not None and (other.mailbox, other.pool) == (old.mailbox, old.pool)
        if is_same_member and other.address == address and other.created_at > old.created_at:
            return other
    return None


def related(
    new: Registration, predecessors: Iterable[Predecessor], stored: Iterable[Registration]
) -> list[Registration]:
    """The confirmed registrations that may be this gateway's: those that it names, and its owner's other gateways."""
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
    """An operator's decision against one of the `earlier` registrations, which a change of address must not evade; ""
    if there is none.

    `held` returns the decision about an ended registration. That no longer counts once a later registration was
    admitted.
    """
    admitted = max((each.joined_at or 0.0 for each in earlier), default=0.0)
    for each in earlier:
        node = nodes.get(each.node_id or "")
        if each.state in OPEN and node is not None and stopped_by_operator(node):
            return f"an operator has drained the owner's node {each.url}"
        if each.ended_at is not None and each.ended_at >= admitted and (reason := held(each)):
            return f"{reason} at its earlier address {each.url}"
    return ""
