"""The portal's stored values. Frozen; times are Instants."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.model import Instant, Seconds

ZERO_SECONDS = Seconds(0.0)
EPOCH = Instant(0.0)


class State(StrEnum):
    UNCONFIRMED = "unconfirmed"  # awaits confirmation by mail; the address is not reserved yet
    WAITING = "waiting"  # confirmed, and an operator has to approve it
    APPROVED = "approved"  # accepted; its node is written to the registry as soon as possible
    ACTIVE = "active"  # its node is in the registry
    LEFT = "left"  # its owner removed it
    REMOVED = "removed"  # down for too long, or an operator removed the node
    REJECTED = "rejected"  # an operator rejected it
    BANNED = "banned"  # an operator banned its owner or its address


OPEN = (State.WAITING, State.APPROVED, State.ACTIVE)
"""States in which a registration occupies its address."""
NOT_ENDED = (*OPEN, State.UNCONFIRMED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """An API key of the owner's gateway, and the calls per second that the pool may send with it."""

    name: str
    secret: str = field(repr=False)
    capacity: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Registration:
    """An owner's request to add one node, and its state until the node is removed.

    - `counted_as`: the IP `address` as the per-address limits count it; for IPv6, its /64 network.
    - `node_id`, `joined_at`: set once the node is in the registry.
    - `weight`: the weight that the portal last wrote to the registry.
    - `out_since`: when the node went down.
    - `told_at`: when its owner was told that it is down or, before confirmation, when the link was mailed.
    """

    id: str
    email: str
    url: str
    address: str
    counted_as: str
    kind: str
    pool: str
    state: State
    created_at: Instant
    reason: str = ""
    node_id: str | None = None
    confirmed_at: Instant | None = None
    joined_at: Instant | None = None
    ended_at: Instant | None = None
    proven: Seconds = ZERO_SECONDS
    weight: int | None = None
    out_since: Instant | None = None
    told_at: Instant | None = None
    grant: Grant | None = None
    """The API key from `nodegate join`, if any. It proves that the owner controls the address."""

    @property
    def mailbox(self) -> str:
        """The owner's e-mail address in lower case. Access to a registration requires exactly this address, not a
        variant such as `name+tag@`."""
        return self.email.lower()

    @property
    def owner(self) -> str:
        return owner_address(self.email)

    @property
    def mail_domain(self) -> str:
        return self.mailbox.rpartition("@")[2]


@dataclass(frozen=True, slots=True, kw_only=True)
class Predecessor:
    """An earlier registration that a volunteer's gateway claims as its own when it joins again.

    If the claim `is_proven`, the new registration replaces the earlier one, and inherits its node's `owner` label. If
    not, the new one inherits only an operator's measures against the earlier one, such as a ban.
    """

    registration: Registration
    is_proven: bool
    owner: str = ""


def owner_address(email: str) -> str:
    """Normalise an e-mail address to identify its owner for limits, bans and votes. The result must not grant access:
    at some domains, `a+b@` and `a@` are different mailboxes."""
    name, _, domain = email.lower().rpartition("@")
    name = name.partition("+")[0] or name
    if domain in {"gmail.com", "googlemail.com"}:
        return f"{name.replace('.', '')}@gmail.com"
    return f"{name}@{domain}"


class MailKind(StrEnum):
    """The kinds of mails; each has a template of that name."""

    CONFIRM = "confirm"
    KNOWN = "known"  # your node is registered already: here is the link to its page
    TAKEN = "taken"  # this address is registered by somebody else
    WAITING = "waiting"
    WELCOME = "welcome"
    OWNER = "owner"
    OUT = "out"
    BACK = "back"
    REMOVED = "removed"
    REJECTED = "rejected"
    SUSPENDED = "suspended"


@dataclass(frozen=True, slots=True, kw_only=True)
class Mail:
    """A queued mail. Its text is rendered when it is sent, so that its link's lifetime starts then."""

    kind: MailKind
    recipient: str
    registration: str
    created_at: Instant
    detail: str = ""
    id: int = 0
    tries: int = 0
    next_at: Instant = EPOCH
    error: str = ""


def mail_to(registration: Registration, kind: MailKind, now: Instant, detail: str = "") -> Mail:
    return Mail(
        kind=kind,
        recipient=registration.email,
        registration=registration.id,
        created_at=now,
        detail=detail,
    )
