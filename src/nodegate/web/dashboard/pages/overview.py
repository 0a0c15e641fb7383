"""Overview: pools, events, requests, errors, refusals and latency; for an empty gateway, how to add a node."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from nicegui import ui
from nicegui.element import Element

from nodegate.common.model import Instant, Intent, Status
from nodegate.core.views.formats import iso, span
from nodegate.core.views.models import PoolRow
from nodegate.monitoring import history as past
from nodegate.monitoring.alerting.condition import Fault
from nodegate.monitoring.alerting.remedies import REMEDIES
from nodegate.monitoring.telemetry.events import Event
from nodegate.web.dashboard import actions
from nodegate.web.dashboard.charts import POINTS, chart, sparkline
from nodegate.web.dashboard.dialogs import ask_confirmation
from nodegate.web.dashboard.elements import (
    ROOT,
    button,
    card,
    link,
    node_page,
    note,
    status_label,
    subject_page,
    tag,
)
from nodegate.web.dashboard.formats import Zone, ms, number, rate
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.hub import LiveData

STATUSES = ("up", "degraded", "down", "unknown")
DRAINING = "draining"
MAX_EVENTS = 8
MAX_RULES = 7
"""Only the rules with the most refusals get a line in the chart."""


async def build(frame: Frame) -> None:
    _problems(frame)
    empty_state = _empty_state(frame)
    with ui.element("div") as filled:
        with ui.element("div").classes("cards"):
            _pools(frame)
            _figures(frame)
            with card("Latest events", "half"):
                _events(frame)
                with ui.element("p").classes("soft"):
                    link("All events", f"{ROOT}/events")
            _charts(frame)
        note("Charts show the last hour. It is kept in memory and lost with a restart; "
            "for a longer history use Prometheus.")  # fmt: skip

    def show(data: LiveData) -> None:
        is_empty = data.snapshot.inventory is not None and not data.rows
        empty_state.set_visibility(is_empty)
        filled.set_visibility(not is_empty)

    frame.on_update(show)


def problem_page(fault: Fault) -> str:
    """The page with details and controls for a problem; "" if there is none."""
    page = subject_page(fault.subject, fault.signal)
    status = fault.signal.removeprefix("node-")
    return f"{page}&status={status}" if fault.subject.startswith("pool/") and status in STATUSES else page


def _problems(frame: Frame) -> None:
    with ui.element("div").props('role="alert"'):
        box = ui.element("ul").classes("faults problems").props('aria-label="Problems"')
    frame.on_list(box, lambda data: data.faults, partial(_problem, frame))


def _problem(frame: Frame, fault: Fault) -> None:
    text, page = frame.zone.text(fault.text), problem_page(fault)
    if page:
        link(text, page)
    else:
        tag("strong", text)
    if fault.signal in REMEDIES:
        tag("span", REMEDIES[fault.signal].advice).classes("advice")
    if fault.signal == "nodes-lost" and frame.may_write:
        button("Restore them", lambda: _settle(frame, restore=True))
        button("Remove them", lambda: _settle(frame, restore=False))


async def _settle(frame: Frame, *, restore: bool) -> None:
    if restore or await ask_confirmation(
        frame, "Remove these nodes?", "They are drained and deleted on all gateways.", "Remove them"
    ):
        await frame.run(actions.settle_loss, restore=restore)


def _empty_state(frame: Frame) -> Element:
    with card("No node yet") as box:
        tag("p", "This gateway has no node to send requests to.")
        if frame.may_write:
            with ui.element("p"):
                link("Add the first node", f"{ROOT}/add").classes("main")
            with ui.element("p"):
                tag("span", "Or by command: ")
                tag("code", "nodegate nodes add http://192.0.2.1:14265")
        addresses = ", ".join(frame.context.settings.gateway.client_addresses)
        note(f"Clients then send their requests to {addresses}.")
    return box


def _figures(frame: Frame) -> None:
    history = frame.context.history
    wanted: tuple[tuple[str, str, Callable[[float | None], str]], ...] = (
        ("Requests/s to nodes", past.REQUESTS, rate),
        ("Errors per second", past.ERRORS, rate),
        ("Refusals per second", past.REFUSALS, rate),
        ("p99 latency", f"{past.LATENCY}/p99", ms),
    )
    figures = {}
    for title, name, formatter in wanted:
        with card(title, "quarter"):
            figures[name] = ui.label("-").classes("figure"), formatter
            if name in {past.ERRORS, past.REFUSALS}:
                link("Which, and why", f"{ROOT}/search")
            sparkline(frame, name, title)

    def show(data: LiveData) -> None:
        for name, (figure, formatter) in figures.items():
            figure.set_text(formatter(history.latest(name)))

    frame.on_update(show)


def _charts(frame: Frame) -> None:
    history = frame.context.history

    def draw(title: str, names: Callable[[Instant], Mapping[str, str]], *size: str, unit: float = 1) -> None:
        def lines(since: Instant) -> dict[str, Sequence[past.Point]]:
            return {
                label: history.series(name, since=since, points=POINTS)
                for label, name in names(since).items()
            }

        with card(title, *size):
            chart(frame, title, lines, unit=unit)

    traffic = {"requests": past.REQUESTS, "errors": past.ERRORS}
    latency = {f"p{percent}": f"{past.LATENCY}/p{percent}" for percent in (50, 90, 99)}
    nodes = {word: f"{past.NODES}/{word}" for word in STATUSES}
    draw("Requests to nodes, and errors, per second", lambda since: traffic, "half")
    draw("Latency in milliseconds", lambda since: latency, "half", unit=1000)
    draw("Refusals per second, by rule", lambda since: _rules(history, since), "half")
    draw("Nodes by status", lambda since: nodes)


def _rules(history: past.History, since: Instant) -> dict[str, str]:
    """The series of all refusals, and of the rules that refused most since then."""
    sums = {}
    for name in history.names():
        if name.startswith(f"{past.REFUSALS}/"):
            sums[name] = sum(point.value for point in history.series(name, since=since, points=60))
    top_rules = sorted((name for name, total in sums.items() if total > 0), key=lambda name: -sums[name])
    rules = {name.removeprefix(f"{past.REFUSALS}/"): name for name in top_rules[:MAX_RULES]}
    return {"all": past.REFUSALS, **rules}


def _pools(frame: Frame) -> None:
    with card("Pools"):
        box = ui.element("div").classes("pools")
        subscriptions = ui.label("").classes("soft")
    drawn: dict[str, _Pool] = {}

    def show(data: LiveData) -> None:
        pools = data.status.pools
        if [pool.name for pool in pools] != list(drawn):
            box.clear()
            drawn.clear()
            with box:
                drawn.update({pool.name: _Pool(pool.name) for pool in pools})
        draining = Counter(
            (row["pool"], row["status"]) for row in data.rows.values() if row["intent"] is not Intent.SERVE
        )
        for pool in pools:
            drawn[pool.name].show(pool, {status: draining[pool.name, status] for status in Status})
        service = data.status.subscriptions
        subscriptions.set_text("" if service is None else f"Subscriptions: {service.text}")

    frame.on_update(show)


def pool_text(pool: PoolRow) -> str:
    parts = [f"{number(pool.serving)} of {pool.nodes:,} nodes serve"]
    if pool.height is not None:
        parts.append(f"height {pool.height:,}")
    if pool.height_age_seconds is not None:
        # In steps of 10 seconds, so that the text does not change at each update.
        old = pool.height_age_seconds // 10 * 10
        parts.append(f"reached {span(old)} ago" if old else "reached just now")
    return ", ".join(parts)


class _Pool:
    """One pool: a bar of its nodes by status, and its height."""

    def __init__(self, name: str) -> None:
        with ui.element("div"):
            with tag("h3"):
                link(name, subject_page(f"pool/{name}"))
            with ui.element("div").classes("bar").props('aria-hidden="true"'):
                self._bars = {word: ui.element("div").classes(f"b-{word}") for word in (*STATUSES, DRAINING)}
            with ui.element("div").classes("legend"):
                self._counts = {word: status_label("", word) for word in (*STATUSES, DRAINING)}
            self._text = ui.label("").classes("soft")

    def show(self, pool: PoolRow, draining: Mapping[Status, int]) -> None:
        """Show the pool; nodes that are drained or removed, by their status, count as draining only."""
        counts = {status.value: getattr(pool, status) - draining[status] for status in Status}
        counts[DRAINING] = sum(draining.values())
        for word, count in counts.items():
            self._bars[word].style(f"width: {100 * count / max(1, pool.nodes):.1f}%")
            self._counts[word].set_text(f"{count:,} {word}")
            self._counts[word].set_visibility(count > 0)
        self._text.set_text(pool_text(pool))


def _events(frame: Frame) -> None:
    box = ui.element("ul").classes("news").props('tabindex="0" aria-label="Events, newest first"')
    none, history = ui.label("Nothing has happened yet.").classes("soft"), frame.context.history
    frame.on_update(lambda data: none.set_visibility(not history.events()))
    frame.on_list(box, lambda data: history.events()[: -MAX_EVENTS - 1 : -1], partial(_event, frame.zone))


def _event(zone: Zone, event: Event) -> None:
    tag("time", zone.clock(event.at)).props(f'datetime="{iso(event.at)}"')
    status_label(event.severity.value)
    with ui.element("div"):
        about, _, name = event.subject.partition("/")
        text = tag("span", zone.text(event.text))
        if about == "node":
            text.set_text(f"{text.text} ")
            link("show", node_page(name)).props["aria-label"] = f"show {name}"
