"""The admin API's JSON documents about events, alerts, silences and notification channels."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

from pydantic import Field

from nodegate.model.actor import Actor
from nodegate.views.models import View

SeverityWord = Literal["info", "warning", "critical"]


class EventRow(View):
    """One entry of the gateway's event log."""

    id: int = Field(description="increasing; pass it as `after` to get later events")
    at: str
    kind: str
    severity: SeverityWord
    subject: str = Field(description="such as node/ID, pool/NAME, client/ADDRESS")
    text: str
    data: Mapping[str, Any]
    actor: Actor | None = Field(
        None, description="who made the change; null: this event is not an audit entry"
    )


class EventsDocument(View):
    """Entries of the gateway's event log, such as a node going down, oldest first."""

    events: tuple[EventRow, ...]
    last: int = Field(description="the response is complete up to this id: pass it as `after` next time")


class AlertRow(View):
    """An alert: the state of one alerting rule for one subject, such as a node or a pool."""

    rule: str
    subject: str
    severity: SeverityWord
    state: Literal["pending", "firing", "ended"] = Field(
        description="pending: its condition has not held long enough yet; ended: resolved, about to be sent"
    )
    text: str
    value: float
    since: str = Field(description="when its condition began to hold")
    fired_at: str | None
    told_at: str | None = Field(description="when it was last sent to the channels; null: never")
    told_by: str = Field("", description="the other gateway of the cluster that sent it; empty: this one")
    silenced_until: str | None
    muted: bool = Field(description="suppressed by another alert with the same cause")
    advice: str = Field("", description="what to do about it")
    next: str = Field("", description="the command that shows more")


class RuleRow(View):
    """An active alert rule."""

    name: str
    on: tuple[str, ...]
    severity: SeverityWord
    above: float | None
    below: float | None
    hold_seconds: float
    clear_seconds: float
    group_seconds: float
    repeat_seconds: float
    subjects: tuple[str, ...]
    pools: tuple[str, ...]
    node_kinds: tuple[str, ...]
    channels: tuple[str, ...]
    mutes: tuple[str, ...]


class SilenceRow(View):
    """Suppresses alerts whose rule and subject match these patterns, until it expires."""

    id: int
    rule: str
    subject: str
    until: str
    reason: str
    gateway: str = Field("", description="the gateway that created it and can end it; empty: this one")


class ChannelRow(View):
    """A notification channel. Addresses and secrets are not shown."""

    name: str
    kind: str
    severity: SeverityWord
    waiting: int = Field(description="alerts queued for sending")
    failing_since: str | None
    error: str
    delivered: int = Field(description="since the daemon started")
    dropped: int = Field(description="since the daemon started: refused, or waited too long")
    last_at: str | None


class AlertsDocument(View):
    """The state of alerting: the current alerts, the rules that raise them, the silences, and the notification
    channels."""

    alerts: tuple[AlertRow, ...]
    silences: tuple[SilenceRow, ...]
    channels: tuple[ChannelRow, ...]
    rules: tuple[RuleRow, ...]


class TestRow(View):
    """The result of a test alert."""

    __test__ = False

    channel: str
    ok: bool
    text: str


class TestsDocument(View):
    """The results of sending a test alert directly through each channel, bypassing the queue of pending
    notifications."""

    __test__ = False

    results: tuple[TestRow, ...]
