"""The dashboard's actions: the admin API's own functions, with undo."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Concatenate, ParamSpec, TypeVar

from nodegate.base.documents import parse
from nodegate.base.text.formats import plural, span
from nodegate.components import GatewayContext
from nodegate.errors import Conflict, NotFound, Refused
from nodegate.haproxy.runtime.tables import client_network
from nodegate.model import Intent
from nodegate.model.access import Right
from nodegate.model.actor import Actor, ActorType
from nodegate.monitoring.telemetry.audit import acting
from nodegate.nodes.records.node import document_of
from nodegate.ports import system_clock
from nodegate.web.api import events, intents, registrations
from nodegate.web.api.events import NewSilence
from nodegate.web.api.nodes import resolve_loss
from nodegate.web.api.policy import put_policy
from nodegate.web.api.registrations import Rejection
from nodegate.web.dashboard.hub import WAITING, Hub
from nodegate.web.dashboard.sessions import Session

log = logging.getLogger("nodegate.dashboard")
P = ParamSpec("P")
T = TypeVar("T")

APPLY_TIMEOUT = 2.0
"""Seconds to wait until the daemon has applied a change, so that the page shows it at once."""

ACTOR = "by an operator in the dashboard"
"""The actor in the log. Operators share a password, so their names are unknown."""

_INTENT_MESSAGES = {
    Intent.SERVE: "{} is set to serve",
    Intent.DRAIN: "{} is draining: no new requests, those in flight finish",
    Intent.REMOVE: "{} is draining and will then be removed",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionResult:
    """The outcome of an operator's action in the dashboard.

    - `text`: a sentence that says what was done.
    - `undo`: the function that reverts the action; None if there is nothing to undo.
    - `warning`: names the cluster's gateways that have not confirmed the change.
    """

    text: str
    undo: Callable[[GatewayContext], Awaitable[ActionResult]] | None = None
    warning: str | None = None


async def perform(
    hub: Hub,
    session: str,
    action: Callable[Concatenate[GatewayContext, P], Awaitable[T]],
    *args: P.args,
    **named: P.kwargs,
) -> T:
    """Run a dashboard action on behalf of a session. Raises Refused if the session has ended or is read-only. The
    action's own errors are passed on."""
    address = require_operator(hub, session).address
    with acting(Actor(ActorType.OPERATOR, via="dashboard", address=address)):
        return await action(hub.context, *args, **named)


def require_operator(hub: Hub, session: str) -> Session:
    """Return the session with this id if it may make changes, and restart its idle timeout. Raises Refused if it has
    ended or is read-only."""
    known = hub.sessions.get(session, hub.now())
    if known is None:
        raise Refused("your session has ended; log in again")
    if not known.role.may(Right.CHANGE):
        raise Refused("your session is read-only")
    hub.sessions.change(session, used=hub.now())
    return known


async def change_node(context: GatewayContext, node_id: str, changes: Mapping[str, object]) -> ActionResult:
    """Change a node's fields in the registry, passing on any error of `intents.change`. The result's undo function
    raises Conflict if somebody has changed the node again since."""
    before = intents.require_node((await context.registry.read()).nodes, node_id)
    after = await intents.change(context, node_id, changes, None, by=ACTOR)
    await intents.wait_until_applied(context, after, within=APPLY_TIMEOUT)
    if after == before:
        return ActionResult(text=f"{node_id} is already set that way")

    async def undo(context: GatewayContext) -> ActionResult:
        previous = {name: getattr(before, name) for name in changes}
        try:
            stored = await intents.change(context, node_id, previous, after.version, by=ACTOR)
        except NotFound:
            # The node has been removed in the meantime: add it again as it was.
            stored = await intents.declare(context, document_of(before), by=ACTOR)
        except Conflict as error:
            raise Conflict(f"{node_id} was not reverted: somebody else has changed it since") from error
        await intents.wait_until_applied(context, stored, within=APPLY_TIMEOUT)
        return ActionResult(text=f"{node_id} was reverted")

    return ActionResult(text=_description(node_id, changes), undo=undo)


async def ban(context: GatewayContext, client: str, seconds: float) -> ActionResult:
    """Ban a client. Raises Refused without a policy, Malformed, Unavailable."""
    previous = await context.firewall.ban_of(client_network(client))
    found = await context.bans.ban(client_network(client), seconds)
    intents.log_intent(f"{found.client} is banned for {seconds:g} s", log=log, client=found.client)

    async def undo(context: GatewayContext) -> ActionResult:
        left = 0.0 if previous is None else previous.until - system_clock(context.clock).now()
        if previous is None or left < 1:
            return await unban(context, found.client)
        await context.bans.ban(found.client, left, node=previous.node)
        intents.log_intent(f"{found.client} is banned as before", log=log, client=found.client)
        return ActionResult(
            text=f"{found.client} is banned as before, for another {span(left)}",
            warning=await context.unconfirmed(f"client/{found.client}"),
        )

    return ActionResult(
        text=f"{found.client} is banned for {plural(round(seconds / 60), 'minute')}",
        undo=undo,
        warning=await context.unconfirmed(f"client/{found.client}"),
    )


async def unban(context: GatewayContext, client: str) -> ActionResult:
    """Lift a ban. Raises NotFound, Unavailable."""
    if not await context.bans.unban(client):
        raise NotFound(f"{client} is no longer banned")
    intents.log_intent(f"{client} is no longer banned", log=log, client=client)
    return ActionResult(text=f"the ban of {client} is lifted")


async def silence(context: GatewayContext, new: NewSilence) -> ActionResult:
    """Silence alerts. Raises Unavailable."""
    row = await events.add_silence(context, new)
    return ActionResult(
        text=f"{row.rule} of {row.subject} is silenced for {span(new.seconds)}",
        undo=lambda context: unsilence(context, row.id),
    )


async def unsilence(context: GatewayContext, silence_id: int) -> ActionResult:
    """End a silence. Raises NotFound, Unavailable."""
    await events.end_silence(context, silence_id)
    return ActionResult(text="the silence is over: alerts are sent again")


async def approve(context: GatewayContext, registration: str) -> ActionResult:
    """Approve a registered node. Raises Refused without a portal, NotFound, Conflict, Unavailable."""
    row = await registrations.approve(await registrations.portal_of(context), registration)
    return ActionResult(text=f"the node {row.url} is approved")


async def reject(
    context: GatewayContext, registration: str, reason: str, *, waits: bool = False
) -> ActionResult:
    """Reject a registration, and notify its owner by mail. Raises Refused without a portal, NotFound, Conflict or
    Unavailable.

    With `waits`, raises Conflict unless the registration is still pending. That protects a node that somebody has
    approved in the meantime.
    """
    portal = await registrations.portal_of(context)
    if waits and all(row.id != registration for row in (await portal.listed(WAITING)).registrations):
        raise Conflict("this registration is no longer pending: somebody has already decided")
    row = await registrations.reject(portal, registration, Rejection(reason=reason))
    return ActionResult(text=f"the registration of {row.url} has ended")


async def settle_loss(context: GatewayContext, *, restore: bool) -> ActionResult:
    """Restore the nodes that the registry has lost, or confirm their removal. Raises Unavailable."""
    nodes = (await resolve_loss(context, restore=restore, wait=APPLY_TIMEOUT)).nodes
    return ActionResult(text=f"{plural(len(nodes), 'node')} {'restored' if restore else 'removed'}")


async def apply_policy(context: GatewayContext, kind: str, text: str) -> ActionResult:
    """Apply a policy document. Raises like `put_policy`. The undo raises Conflict if the policy has changed since."""
    before = context.policies.operator(kind)
    applied = await put_policy(context, kind, parse(text, file="document"))

    async def undo(context: GatewayContext) -> ActionResult:
        if context.policies.version(kind) != applied.version:
            raise Conflict(f"the policy of {kind} was not reverted: somebody else has changed it since")
        await put_policy(context, kind, before)
        return ActionResult(
            text=f"the policy of {kind} was reverted", warning=await context.unconfirmed(f"policy/{kind}")
        )

    return ActionResult(
        text=f"the policy of {kind} is active: {plural(len(applied.differences), 'change')}",
        undo=undo,
        warning=await context.unconfirmed(f"policy/{kind}"),
    )


def _description(node_id: str, changes: Mapping[str, object]) -> str:
    sentences = []
    if "intent" in changes:
        sentences.append(_INTENT_MESSAGES[Intent(str(changes["intent"]))].format(node_id))
    if "weight" in changes:
        sentences.append(f"the weight of {node_id} is {changes['weight']}")
    if "ownership" in changes:
        sentences.append(f"the ownership of {node_id} is {changes['ownership'] or 'not stated'}")
    if "tier" in changes:
        sentences.append(f"{node_id} is in tier {changes['tier']}")
    return "; ".join(sentences)
