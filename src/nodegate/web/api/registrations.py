"""`/api/v1/registrations`: the operator's side of the registration page."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Depends, Query
from pydantic import Field

from nodegate.common.errors import Refused
from nodegate.context import Registrations
from nodegate.core.views.registrations import (
    RegistrationBanRow,
    RegistrationBansDocument,
    RegistrationRow,
    RegistrationsDocument,
    RegistrationsEnded,
)
from nodegate.web.api.bodies import Body, StrictRoute
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented
from nodegate.web.api.intents import log_intent

_responses = documented(
    {
        403: "there is no portal",
        404: "there is no such registration or ban",
        409: "the registration is not in a state in which this can be done",
        422: "that is no state, or neither an e-mail address, @domain, IP address nor network",
        503: "the portal's store or the registry cannot be reached",
    }
)


class Rejection(Body):
    """Why a node is not taken."""

    reason: str = Field("", max_length=500, description="for the owner, who gets it by mail")


class NewRegistrationBan(Body):
    """Who may not register any more."""

    subject: str = Field(max_length=260, description="e-mail address, @domain, IP address or network")
    reason: str = Field("", max_length=500, description="for the owners, who get it by mail")


router = APIRouter(prefix="/api/v1/registrations", tags=["registrations"], route_class=StrictRoute)


async def portal_of(context: Context) -> Registrations:
    if context.registrations is None:
        raise Refused("there is no registration page: set portal.listen in nodegate.toml and restart")
    return context.registrations


Portal = Annotated[Registrations, Depends(portal_of)]


@router.get("", summary="All registrations", responses=_responses(403, 422, 503))
async def list_registrations(
    portal: Portal, state: Annotated[str | None, Query(max_length=20, description="only this state")] = None
) -> RegistrationsDocument:
    """Who wants to add which node and how far that is, and how the mails go."""
    return await portal.listed(state)


@router.post("/{id}/approve", summary="Let a waiting node join", responses=_responses(403, 404, 409, 503))
async def approve(portal: Portal, id: str) -> RegistrationRow:
    """The node is declared; its owner gets a mail."""
    row = await portal.approve(id)
    log_intent(f"registration {row.id} of {row.url} was approved", registration=row.id)
    return row


@router.post("/{id}/reject", summary="Reject a node", responses=_responses(403, 404, 409, 503))
async def reject(portal: Portal, id: str, rejection: Rejection) -> RegistrationRow:
    """A waiting node does not join, an active one is removed; its owner gets a mail."""
    row = await portal.reject(id, rejection.reason)
    log_intent(f"registration {row.id} of {row.url} was rejected", registration=row.id)
    return row


@router.get("/bans", summary="Who may not register", responses=_responses(403, 503))
async def list_bans(portal: Portal) -> RegistrationBansDocument:
    """All bans, the oldest first."""
    return await portal.bans()


@router.post("/bans", summary="Ban somebody", status_code=201, responses=_responses(403, 422, 503))
async def ban(portal: Portal, new: NewRegistrationBan) -> RegistrationsEnded:
    """What they have registered ends; owners get a mail, later forms no answer."""
    ended = await portal.ban(new.subject, new.reason)
    log_intent(f"{ended.ban.subject} may not register any more", subject=ended.ban.subject)
    return ended


@router.delete("/bans/{subject:path}", summary="Lift a ban", responses=_responses(403, 404, 422, 503))
async def unban(portal: Portal, subject: str) -> RegistrationBanRow:
    """They may register again; what ended does not come back by itself."""
    row = await portal.unban(subject)
    log_intent(f"{row.subject} may register again", subject=row.subject)
    return row
