"""`/api/v1/registrations`: the operator's side of the registration page."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Depends, Query
from pydantic import Field

from nodegate.components import Registrations
from nodegate.errors import Refused
from nodegate.views.registrations import (
    RegistrationBanRow,
    RegistrationBansDocument,
    RegistrationRow,
    RegistrationsDocument,
    RegistrationsEnded,
    page_elsewhere,
)
from nodegate.web.api.bodies import Body, StrictRoute
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented
from nodegate.web.api.intents import log_intent

_responses = documented(
    {
        403: "there is no portal",
        404: "there is no such registration or ban",
        409: "the registration's state does not allow this",
        422: "not a valid state, or not an e-mail address, @domain, IP address, network or owner",
        503: "the portal's store or the registry cannot be reached",
    }
)


class Rejection(Body):
    """The reason for rejecting a node."""

    reason: str = Field("", max_length=500, description="for the owner, who gets it by mail")


class NewRegistrationBan(Body):
    """The subject to ban from registering."""

    subject: str = Field(
        max_length=260, description="e-mail address, @domain, IP address, network, or a node's `owner`"
    )
    reason: str = Field("", max_length=500, description="for the owners, who get it by mail")


router = APIRouter(prefix="/api/v1/registrations", tags=["registrations"], route_class=StrictRoute)


async def portal_of(context: Context) -> Registrations:
    if context.registrations is None:
        raise Refused(
            page_elsewhere(context.gateways())
            or "there is no registration page: set portal.listen in nodegate.toml and restart"
        )
    return context.registrations


Portal = Annotated[Registrations, Depends(portal_of)]


@router.get("", summary="All registrations", responses=_responses(403, 422, 503))
async def list_registrations(
    portal: Portal, state: Annotated[str | None, Query(max_length=20, description="only this state")] = None
) -> RegistrationsDocument:
    """Each registration with its owner, node and state, oldest first, and the status of email delivery. Like all
    routes for registrations, it returns 403 if there is no registration page."""
    return await portal.listed(state)


@router.post("/{id}/approve", summary="Approve a waiting node", responses=_responses(403, 404, 409, 503))
async def approve(portal: Portal, id: str) -> RegistrationRow:
    """Adds the node of a waiting registration to its pool, and notifies its owner by mail."""
    row = await portal.approve(id)
    log_intent(f"registration {row.id} of {row.url} was approved", registration=row.id)
    return row


@router.post("/{id}/reject", summary="Reject a node", responses=_responses(403, 404, 409, 503))
async def reject(portal: Portal, id: str, rejection: Rejection) -> RegistrationRow:
    """Ends a registration, and notifies its owner by mail. A node that is waiting for approval does not join, and an
    active one is removed."""
    row = await portal.reject(id, rejection.reason)
    log_intent(f"registration {row.id} of {row.url} was rejected", registration=row.id)
    return row


@router.get("/bans", summary="Registration bans", responses=_responses(403, 503))
async def list_bans(portal: Portal) -> RegistrationBansDocument:
    """All bans, the oldest first."""
    return await portal.bans()


@router.post("/bans", summary="Ban from registering", status_code=201, responses=_responses(403, 422, 503))
async def ban(portal: Portal, new: NewRegistrationBan) -> RegistrationsEnded:
    """Bans an owner, a mail domain or a network from registering. The registrations that the ban covers are ended, and
    their owners get a mail. Later submissions are ignored."""
    ended = await portal.ban(new.subject, new.reason)
    log_intent(f"{ended.ban.subject} may not register any more", subject=ended.ban.subject)
    return ended


@router.delete("/bans/{subject:path}", summary="Lift a ban", responses=_responses(403, 404, 422, 503))
async def unban(portal: Portal, subject: str) -> RegistrationBanRow:
    """Lets a banned owner, mail domain or network register again. Registrations that the ban has ended are not
    restored."""
    row = await portal.unban(subject)
    log_intent(f"{row.subject} may register again", subject=row.subject)
    return row
