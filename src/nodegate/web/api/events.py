"""`/api/v1/events` and `/api/v1/alerts`: events, alerts, silences and channels."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from nodegate.base.text.formats import span
from nodegate.model import Instant, Seconds
from nodegate.monitoring.alerting import store
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.views.events import AlertsDocument, EventsDocument, SilenceRow, TestsDocument
from nodegate.web.api.bodies import Body, StrictRoute
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented
from nodegate.web.api.intents import log_intent, require_node

MAX_WAIT_SECONDS = 60.0

_responses = documented(
    {
        404: "there is no such channel, silence or node",
        503: "the event log cannot be read or written",
    }
)


class NeighbourReport(Body):
    """A neighbour's state, as reported by a watcher on the node."""

    node: str = Field(max_length=128, description="id of the node whose neighbour it is")
    neighbour: str = Field(max_length=256, pattern=r"^[!-~]+$", description="its address, or its identity")
    dead: bool = Field(description="false when it is active again")
    quiet: Annotated[float, Field(strict=False)] | None = Field(None, ge=0, description="seconds inactive")


class NewSilence(Body):
    """The alerts to silence, and the duration."""

    rule: str = Field("*", max_length=128, description="pattern of the rule's name, such as node-*")
    subject: str = Field("*", max_length=256, description="pattern of the subject, such as node/eu-1")
    seconds: Annotated[float, Field(strict=False)] = Field(ge=1, le=86_400 * 365)
    reason: str = Field("", max_length=200, description="shown in the list of silences")


class NewTest(Body):
    """The channel to test; null tests all."""

    channel: str | None = None


router = APIRouter(prefix="/api/v1", tags=["events"], route_class=StrictRoute)


@router.get("/events", summary="The event log", responses=_responses(503))
async def list_events(
    context: Context,
    after: Annotated[
        int | None, Query(ge=0, description="only events with a greater id, the oldest of them first")
    ] = None,
    wait: Annotated[
        float, Query(ge=0, le=MAX_WAIT_SECONDS, description="seconds to wait for the first one")
    ] = 0.0,
    since: Annotated[float | None, Query(ge=0, description="seconds since the epoch")] = None,
    kind: Annotated[list[Kind] | None, Query(description="only these kinds; repeatable")] = None,
    node: Annotated[str | None, Query(max_length=128, description="only about this node")] = None,
    subject: Annotated[str | None, Query(max_length=256, description="only about this subject")] = None,
    actor: Annotated[
        str | None,
        Query(max_length=128, description="only changes by this type or name of actor; `any`: by all"),
    ] = None,
    limit: Annotated[int, Query(ge=1, le=store.MAX_ROWS)] = 100,
) -> EventsDocument:
    """Events, oldest first: the newest `limit` that match the filters, or with `after` the next ones.
    To follow the log, poll with `wait`, passing each response's `last` as `after`."""
    if node is not None:
        subject = f"node/{node}"
    query = store.Query(
        after=after or 0,
        first=after is not None,
        since=None if since is None else Instant(since),
        kinds=tuple(one.value for one in kind or ()),
        subject=subject,
        actor=actor,
        limit=limit,
    )
    return await context.alerting.events(query, Seconds(wait))


@router.post(
    "/events/neighbours",
    summary="A node's neighbour died or came back",
    status_code=204,
    responses=_responses(404, 503),
)
async def report_neighbour(context: Context, report: NeighbourReport) -> None:
    """Records an event that a node's neighbour is dead or active again, which can raise an alert. The gateway cannot
    observe this itself, so a watcher on the node reports it."""
    node = require_node(context.snapshot().nodes, report.node)
    silence = ""
    if report.dead and report.quiet is not None:
        silence = f": nothing new for {span(report.quiet)}"
    state = f"is dead{silence}" if report.dead else "is active again"
    event_kind = Kind.NEIGHBOUR_DEAD if report.dead else Kind.NEIGHBOUR_BACK
    neighbour_event = event(
        context.clock.now(),
        event_kind,
        f"node/{node.id}",
        f"{report.neighbour}, a neighbour of {node.id}, {state}",
        pool=node.pool,
        neighbour=report.neighbour,
        quiet=report.quiet,
    )
    context.alerting.emit(neighbour_event)


@router.get("/alerts", summary="Alerts, silences and channels", responses=_responses(503))
async def list_alerts(context: Context) -> AlertsDocument:
    """All alerts, silences and channels, and the active rules."""
    return await context.alerting.document()


@router.post("/alerts/test", summary="Test the channels", responses=_responses(404, 503))
async def test_channels(context: Context, new: NewTest) -> TestsDocument:
    """Send a test alert immediately, through one channel or all, and report the results."""
    return await context.alerting.test(new.channel)


@router.post(
    "/alerts/silences", summary="Silence alerts for a while", status_code=201, responses=_responses(503)
)
async def add_silence(context: Context, new: NewSilence) -> SilenceRow:
    """Stops sending the alerts whose rule and subject match the given patterns, for the given duration. They stay
    listed."""
    row = await context.alerting.silence(new.rule, new.subject, new.seconds, new.reason)
    text = f"alerts {row.rule} of {row.subject} are silenced until {row.until}"
    reason = new.reason or None
    log_intent(text, reason=reason)
    context.audit(Kind.SILENCE, f"silence/{row.id}", text, reason=reason, new=row.model_dump())
    return row


@router.delete(
    "/alerts/silences/{id}", summary="End a silence", status_code=204, responses=_responses(404, 503)
)
async def end_silence(context: Context, id: int) -> None:
    """Ends a silence early, so that the alerts that it covered are sent again."""
    row = await context.alerting.unsilence(id)
    text = f"silence {id} was ended"
    log_intent(text)
    context.audit(Kind.SILENCE, f"silence/{id}", text, old=row and row.model_dump())
