"""The admin API's documents about the nodes that volunteers have submitted on the registration page."""

from __future__ import annotations

from pydantic import Field

from nodegate.views.cluster import GatewaysDocument
from nodegate.views.models import View


class RegistrationRow(View):
    """One node that its owner registered."""

    id: str
    state: str = Field(
        description="unconfirmed, waiting (for approval), approved, active, left, removed, rejected or banned"
    )
    email: str
    url: str
    address: str = Field(description="the verified IP address; no other one is contacted")
    kind: str
    pool: str
    node: str | None = Field(description="id of the node, once it is in the registry")
    reason: str = Field(description="why it ended, or needs approval")
    created_at: str | None
    confirmed_at: str | None
    ended_at: str | None
    proven_seconds: float = Field(description="total time served, which counts towards its probation")
    weight: int | None = Field(description="the weight that the portal last assigned")
    paused: bool = Field(description="its owner has paused it")
    capacity: int | None = Field(None, description="calls per second, if its owner used `nodegate join`")


class MailsView(View):
    """The delivery status of the e-mails that the registration page sends."""

    waiting: int = Field(description="mails that the server has not accepted yet")
    oldest_seconds: float | None = Field(description="how long the oldest has waited")
    error: str = Field(description="the last error; empty if there is none")
    given_up: tuple[str, ...] = Field(description="permanently rejected mails, one sentence each")


class RegistrationsDocument(View):
    """All registrations, oldest first."""

    registrations: tuple[RegistrationRow, ...]
    mails: MailsView


def without_owners(document: RegistrationsDocument) -> RegistrationsDocument:
    """Remove the owners' identities, for users who may not see them."""
    mails = document.mails
    if mails.given_up:
        mails = mails.model_copy(update={"given_up": (f"mails given up: {len(mails.given_up)}",)})
    rows = tuple(row.model_copy(update={"email": ""}) for row in document.registrations)
    return RegistrationsDocument(registrations=rows, mails=mails)


def page_elsewhere(cluster: GatewaysDocument) -> str:
    """Return a message that names the other gateways with a registration page; "" if none is known."""
    places = [
        f"{row.name} ({row.address}{'' if row.alive else ', down'})"
        for row in cluster.gateways
        if row.registration_page and not row.this
    ]
    if not places:
        return ""
    return f"the registration page is on the gateway {' and on '.join(places)}: manage registrations there"


class RegistrationBanRow(View):
    """A ban that keeps an e-mail address, a domain or a network from registering nodes."""

    subject: str = Field(description="e-mail address, @domain, or network")
    reason: str
    at: str | None


class RegistrationBansDocument(View):
    """All bans that keep e-mail addresses, domains or networks from registering nodes."""

    bans: tuple[RegistrationBanRow, ...]


class RegistrationsEnded(View):
    """The ids of the volunteers' node registrations that were ended by a new ban."""

    ban: RegistrationBanRow
    ended: tuple[str, ...]
    further_bans: tuple[RegistrationBanRow, ...] = Field((), description="the owner's other addresses")
    drained: tuple[str, ...] = Field((), description="the owner's nodes that have no registration")
