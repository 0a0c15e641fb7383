"""Overview: problems, key figures, pools with their nodes, charts and events; for an empty gateway, how to add a node."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from nicegui import ui
from nicegui.element import Element

from nodegate.base.text.formats import iso, plural, retry_cause
from nodegate.model import Instant
from nodegate.monitoring import history as past
from nodegate.monitoring.alerting.condition import Fault
from nodegate.monitoring.alerting.remedies import REMEDIES
from nodegate.monitoring.telemetry.events import Event, Severity
from nodegate.views.models import StatusDocument
from nodegate.web.dashboard import actions
from nodegate.web.dashboard.charts import chart, points_between, sparkline
from nodegate.web.dashboard.dialogs import ask_confirmation
from nodegate.web.dashboard.elements import (
    ROOT,
    button,
    card,
    link,
    note,
    page_choice,
    pool_options,
    status_label,
    subject_page,
    tag,
)
from nodegate.web.dashboard.formats import Zone, ms, percent, rate
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.hub import LiveData
from nodegate.web.dashboard.icons import icon
from nodegate.web.dashboard.pools import pool_cards
from nodegate.web.dashboard.summaries import hit_rate

STATUSES = ("up", "degraded", "down", "unknown")
MAX_PROBLEMS = 4
MAX_EVENTS = 6
MAX_PARTS = 7
"""The maximum number of lines that a chart shows beside its total, such as one for each refusal rule. The largest ones
are chosen."""
FIGURE_SECONDS = 10.0
"""Seconds over which the key figures are averaged: per-second values fluctuate too much to be read."""


async def build(frame: Frame) -> None:
    _problems(frame)
    _notes(frame)
    empty_state = _empty_state(frame)
    with ui.element("div") as filled:
        with ui.element("div").classes("tiles"):
            _figures(frame)
            _rescued_figure(frame)
            _cache_figure(frame)
        pool_cards(frame)
        subscriptions = note()
        _charts(frame)
        _events(frame)
        note("Charts cover the last hour and are reset by a restart. Use Prometheus for a longer history.")

    def show(data: LiveData) -> None:
        is_empty = data.snapshot.inventory is not None and not data.rows
        empty_state.set_visibility(is_empty)
        filled.set_visibility(not is_empty)
        relay = data.status.subscriptions
        subscriptions.set_text(
            f"Subscriptions: {relay.text}." if relay and relay.open and relay.open.total else ""
        )

    frame.on_update(show)


def problem_page(fault: Fault) -> str:
    """The page with details and controls for a problem; "" if there is none."""
    page = subject_page(fault.subject, fault.signal)
    status = fault.signal.removeprefix("node-")
    if fault.subject.startswith("pool/") and status in STATUSES:
        return f"{page}&status={status}"
    return page


def _problems(frame: Frame) -> None:
    """Add the card that lists the gateway's most severe problems. With `?problems=all` in the URL, it lists all of
    them."""
    limit = None if frame.client.request.query_params.get("problems") == "all" else MAX_PROBLEMS
    with ui.element("div").props('role="alert"'), ui.element("div").classes("card problems") as box:
        items = ui.element("ul").props('aria-label="Problems"')
        with ui.element("p").classes("more") as more:
            others = link("", f"{ROOT}/?problems=all")

    def show(data: LiveData) -> None:
        box.set_visibility(bool(data.faults))
        more.set_visibility(limit is not None and len(data.faults) > limit)
        others.set_text(f"Show all {len(data.faults):,} problems")

    def most_severe(data: LiveData) -> list[Fault]:
        return sorted(data.faults, key=lambda fault: -fault.severity.rank)[:limit]

    frame.on_update(show)
    frame.on_list(items, most_severe, partial(_problem, frame))


def _all_notes(status: StatusDocument) -> tuple[str, ...]:
    return (*status.notes, *status.missing_guarantees)


def _notes(frame: Frame) -> None:
    """The notes of `nodegate status`, such as the pools that need no API key."""
    with ui.element("div").classes("card problems") as box:
        items = ui.element("ul").props('aria-label="Notes"')
    frame.on_update(lambda data: box.set_visibility(bool(_all_notes(data.status))))
    frame.on_list(items, lambda data: _all_notes(data.status), _note)


def _note(text: str) -> None:
    with ui.element("span").classes(f"severity s-{Severity.WARNING}"):
        icon(Severity.WARNING)
    ui.label(text).classes("what")


def _problem(frame: Frame, fault: Fault) -> None:
    with ui.element("span").classes(f"severity s-{fault.severity}"):
        icon(fault.severity)
        tag("span", fault.severity).classes("unseen")
    with ui.element("div").classes("what"):
        _linked(frame.zone.text(fault.text), problem_page(fault))
        if fault.signal in REMEDIES:
            ui.label(REMEDIES[fault.signal].advice).classes("soft")
        if fault.signal == "nodes-lost" and frame.may_write:
            button("Restore them", lambda: _settle(frame, restore=True))
            button("Remove them", lambda: _settle(frame, restore=False))


def _linked(text: str, page: str) -> None:
    """Add `text` as a link to `page`, or as plain text if `page` is empty."""
    (link(text, page) if page else tag("span", text)).classes("sentence")


async def _settle(frame: Frame, *, restore: bool) -> None:
    if restore or await ask_confirmation(
        frame, "Remove these nodes?", "They are drained and deleted on all gateways.", "Remove them"
    ):
        await frame.run(actions.settle_loss, restore=restore)


def _empty_state(frame: Frame) -> Element:
    with card("No nodes yet") as box:
        tag("p", "Add a node, and this gateway starts to send requests to it.")
        if frame.may_write:
            with ui.element("p"):
                link("Add the first node", f"{ROOT}/add").classes("main")
            with ui.element("p"):
                tag("span", "Or on the command line: ")
                tag("code", "nodegate nodes add http://192.0.2.1:8545")
        addresses = ", ".join(frame.context.settings.gateway.client_addresses)
        note(f"Clients then send their requests to {addresses}.")
    return box


def _tile(title: str, page: str, caption: str) -> tuple[Element, ui.label, ui.label]:
    """A key figure whose title links to the details. Returns the tile, its value and its caption."""
    with ui.element("div").classes("card tile") as tile:
        link(title, f"{ROOT}{page}").classes("title")
        return tile, ui.label("-").classes("figure"), ui.label(caption).classes("caption")


def _figures(frame: Frame) -> None:
    wanted: tuple[tuple[str, str, str, str, Callable[[float | None], str]], ...] = (
        ("Request rate", "/nodes?nodes-sort=-share", "per second, to nodes", past.REQUESTS, rate),
        ("Errors", "/search", "per second, before retries", past.ERRORS, rate),
        ("Refused", "/policy", "per second, by the policy", past.REFUSALS, rate),
        ("Latency", "/nodes?nodes-sort=-latency_text", "99th percentile", f"{past.LATENCY}/p99", ms),
    )
    figures = {}
    for title, page, caption, name, formatter in wanted:
        tile, figure, _ = _tile(title, page, caption)
        figures[name] = figure, formatter
        with tile:
            sparkline(frame, name, title)

    def show(data: LiveData) -> None:
        for name, (figure, formatter) in figures.items():
            mean = frame.context.history.series(name, since=Instant(data.at - FIGURE_SECONDS), points=1)
            figure.set_text(formatter(mean[0].value if mean else None))

    frame.on_update(show)


def _rescued_figure(frame: Frame) -> None:
    tile, figure, caption = _tile("Successful retries", "/#rescued", "")
    with tile:
        sparkline(frame, past.RESCUED, "Successful retries")

    def show(data: LiveData) -> None:
        if (rescued := data.status.rescued) is not None:
            figure.set_text(f"{rescued.total:,}")
            reason = next(iter(rescued.reasons), None)
            caption.set_text(
                f"mostly after {retry_cause(reason)}" if reason else "without refused connections"
            )

    frame.on_update(show)


def _cache_figure(frame: Frame) -> None:
    tile, figure, caption = _tile("Cache hit rate", "/cache", "")
    with tile, ui.element("span").classes("meter"):
        bar = ui.element("span")

    def show(data: LiveData) -> None:
        share = hit_rate(data.caches.pools)
        hits = sum(cache.hits for cache in data.caches.pools)
        figure.set_text(percent(share))
        caption.set_text("no cacheable calls yet" if share is None else f"{plural(hits, 'call')} saved")
        bar.style(f"width: {share or 0:.0%}")

    frame.on_update(show)


def _charts(frame: Frame) -> None:
    """The charts of the whole gateway, or of the chosen pool."""
    history = frame.context.history
    redraws: list[Callable[[LiveData], None]] = []

    def chosen() -> past.Charts:
        if not pool():
            return history
        return history.pools.get(pool()) or past.Charts()  # the pool may be gone

    async def redraw() -> None:
        data = await frame.hub.latest()
        for show in redraws:
            show(data)

    def draw(title: str, names: Callable[[Instant], Mapping[str, str]], *, unit: float = 1) -> Element:
        def lines(since: Instant) -> dict[str, Sequence[past.Point]]:
            points = points_between(since, frame.context.clock.now())
            return {
                label: chosen().series(name, since=since, points=points)
                for label, name in names(since).items()
            }

        with card(title) as box:
            redraws.append(chart(frame, title, lines, unit=unit))
        return box

    with ui.element("div").classes("tools") as tools:
        pool = page_choice("pool", pool_options(history.pools), "Charts of", redraw)
    tools.set_visibility(len(history.pools) > 1)
    traffic = {"requests": past.REQUESTS, "errors": past.ERRORS}
    latency = {f"p{percent}": f"{past.LATENCY}/p{percent}" for percent in (50, 90, 99)}
    nodes = {word: f"{past.NODES}/{word}" for word in STATUSES}
    with ui.element("div").classes("cards"):
        draw("Requests and errors per second", lambda since: traffic)
        draw("Latency (ms)", lambda since: latency, unit=1000)
        draw("Refused requests per second, by rule", lambda since: _breakdown(chosen(), past.REFUSALS, since))
        draw("Nodes by status", lambda since: nodes)
    rescued = draw(
        "Successful retries per second, by reason", lambda since: _breakdown(chosen(), past.RESCUED, since)
    )
    with rescued:
        ui.link_target("rescued")


def _breakdown(history: past.Charts, whole: str, since: Instant) -> dict[str, str]:
    """Choose the time series for a chart, and return their names by legend label. They are the total `whole`, such as
    `refusals`, and those of its parts (`refusals/RULE`) that were largest after `since`."""
    sums = {}
    for name in history.names():
        if name.startswith(f"{whole}/"):
            sums[name] = sum(point.value for point in history.series(name, since=since, points=60))
    largest = sorted((name for name, total in sums.items() if total > 0), key=lambda name: -sums[name])
    parts = {name.removeprefix(f"{whole}/"): name for name in largest[:MAX_PARTS]}
    return {"all": whole, **parts}


def _events(frame: Frame) -> None:
    with card("Latest events", more=("All events", f"{ROOT}/events")):
        box = ui.element("ul").classes("events").props('aria-label="Events, newest first"')
        none = note("No events yet.")
    frame.on_update(lambda data: none.set_visibility(not data.events))
    frame.on_list(box, lambda data: data.events[:MAX_EVENTS], partial(_event, frame.zone))


def _event(zone: Zone, event: Event) -> None:
    tag("time", zone.clock(event.at)).props(f'datetime="{iso(event.at)}"')
    status_label(event.severity.value)
    _linked(zone.text(event.text), subject_page(event.subject))
