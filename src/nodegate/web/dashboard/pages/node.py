"""One node: status and reasons, history, traffic, last probe and record."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator, Sequence
from typing import Any

from nicegui import ui
from nicegui.elements.mixins.text_element import TextElement

from nodegate.base.net.addresses import host_port
from nodegate.base.text.formats import named_chain, owner_text, ownership_text
from nodegate.model import Instant, Intent
from nodegate.monitoring.history import HEIGHT, LATENCY, Point
from nodegate.settings.labels import format_labels
from nodegate.views.models import NodeDetail
from nodegate.views.nodes import node_detail, record_of
from nodegate.web.dashboard import actions
from nodegate.web.dashboard.charts import UPDATES_PER_REDRAW, chart
from nodegate.web.dashboard.dialogs import ask_change, ask_confirmation
from nodegate.web.dashboard.elements import button, card, facts, show_status, status_label, tag
from nodegate.web.dashboard.formats import Zone, height_age, number, percent, state
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid
from nodegate.web.dashboard.hub import LiveData
from nodegate.web.dashboard.neighbours import neighbours_card
from nodegate.web.dashboard.summaries import drain_effect
from nodegate.web.dashboard.tables import alert_caption, calls_card, errors_card, event_key, read_methods

EVENTS = (
    Column("at", "Time", "time"),
    Column("severity", "Severity", "status"),
    Column("text", "Description", "reasons", under=alert_caption),
)
SERVERS = (
    Column("backend", "HAProxy backend", "link"),
    Column("place", "Address", text=lambda row: host_port(row["address"], row["port"])),
    Column("state", "State"),
    Column("weight", "Weight", "number"),
    Column("sessions", "In flight", "number"),
    Column("requests", "Requests", "count"),
    Column("errors", "Errors", "count"),
)
METHODS = (
    Column("method", "Method", key="method"),
    Column("requests", "Requests", "number", key="requests"),
    Column("failed", "Failed", "number", key="failed"),
    Column("mean", "Mean latency (ms)", "number", key="mean"),
)
ERROR_RATES = (
    Column("method", "Method", key="method"),
    Column("calls", "Calls", "number", key="calls"),
    Column("errors", "Errors", "number", key="errors", under="causes_text"),
    Column("faults", "Succeeded elsewhere", "number", key="faults"),
    Column("rate", "Recent error rate", "number", text=lambda row: percent(row.error_rate), key="error_rate"),
)


async def build(frame: Frame) -> None:
    detail = node_detail(frame.context.snapshot(), frame.client.request.path_params["node_id"])
    if detail is None:
        tag("p", "There is no such node. It may have been removed, or its name is misspelt.")
        return
    node_id = detail.id  # the URL may contain its alias
    with card("Status"):
        with ui.element("div").classes("row-of"):
            status = status_label()
            reasons = ui.label("").classes("why")
            if frame.may_write:
                drain = button("Drain", lambda: _set_intent(frame, node_id, Intent.DRAIN))
                serve = button("Serve", lambda: _set_intent(frame, node_id, Intent.SERVE))
                change = button("Change", lambda: _change(frame, node_id), main=True)
        put = facts(_facts(detail, frame.zone, frame.context.clock.now()))
        evidence = tag("pre").classes("record").props('tabindex="0" aria-label="Evidence for the suspension"')

    def show(data: LiveData) -> None:
        fresh = node_detail(data.snapshot, node_id)
        if frame.may_write:
            change.set_visibility(fresh is not None)
            drain.set_visibility(fresh is not None and fresh.intent is Intent.SERVE)
            serve.set_visibility(fresh is not None and fresh.intent is not Intent.SERVE)
        if fresh is None:
            show_status(status, "gone")
            reasons.set_text("This node has been removed. Its last known state is shown.")
            traffic.show(())
            return
        show_status(status, state(dict(fresh)))
        reasons.set_text("; ".join(fresh.reasons))
        _show_evidence(evidence, fresh)
        put(_facts(fresh, frame.zone, data.at))
        traffic.show(_servers(data, fresh))
        error_rates.show(fresh.methods)

    with ui.element("div").classes("cards"):
        _charts(frame, detail)
    neighbours_card(frame, record_of(detail))
    nothing = (
        "The access log shows no HTTP error that a client got from this node. "
        "Attempts that were retried elsewhere, and JSON-RPC errors, are not listed here."
    )
    errors_card(frame, "Latest HTTP errors sent to clients", nothing, node_id)
    with card("Error rates by method"):
        error_rates = Grid(
            frame, "Error rates", "method", ERROR_RATES, key="method", empty="No JSON-RPC calls yet."
        )
    _history(frame, node_id)
    with card("HAProxy backends"):
        traffic = Grid(frame, "Traffic by backend", "backend", SERVERS, empty="The node is not in HAProxy.")
    frame.on_update(show)
    calls_card(frame, node_id)
    await _methods(frame, node_id)
    _record_card(frame, node_id)


def _record_card(frame: Frame, node_id: str) -> None:
    with card("Record and last probe"), ui.element("details"):
        tag("summary", "Show JSON")
        record = tag("pre").classes("record").props('tabindex="0" aria-label="Record and last probe as JSON"')

        def show_record(data: LiveData) -> None:
            fresh = node_detail(data.snapshot, node_id)
            if fresh is not None:
                record.set_text(_record(fresh))

        frame.on_update(show_record, every=UPDATES_PER_REDRAW)


async def _set_intent(frame: Frame, node_id: str, intent: Intent) -> None:
    """Drain or enable the node; ask for confirmation if no other node of its pool would serve."""
    data = await frame.hub.refresh()
    row = data.rows.get(node_id)
    if row is None:
        return
    effect, is_covered = drain_effect(row, data.rows.values())
    is_last = intent is Intent.DRAIN and row["serving"] and not is_covered
    if is_last and not await ask_confirmation(frame, f"Drain {node_id}?", effect, "Drain it anyway"):
        return
    await frame.run(actions.change_node, node_id, {"intent": intent.value})


async def _change(frame: Frame, node_id: str) -> None:
    row = (await frame.hub.refresh()).rows.get(node_id)
    if row is not None:
        await ask_change(frame, row)


def _facts(detail: NodeDetail, zone: Zone, now: Instant) -> dict[str, str]:
    observed = detail.observed
    age = height_age(dict(detail), now)
    owner = "-"
    if detail.owner is not None:
        owner = owner_text(detail.owner, on_probation=detail.on_probation, suspended=detail.suspended)
    probe = "none yet"
    if observed is not None:
        outcome = observed.failure or "responded"
        probe = f"{outcome} in {observed.duration_ms:,.1f} ms at {zone.clock(observed.at)}"
    return {
        "URL": detail.url,
        **({} if detail.alias is None else {"Alias for clients": detail.alias}),
        "Kind and pool": f"{detail.kind}, {detail.pool}",
        "Desired state": detail.intent.value,
        "Status since": zone.date(detail.since),
        "Height": number(detail.height) + (f", {age}" if age else ""),
        "Lag": number(detail.lag),
        "Retried elsewhere": (detail.rescued.text if detail.rescued else None) or "-",
        "Peers": number(detail.peers),
        "Software": detail.software_version or "-",
        "Chain": (None if observed is None else named_chain(observed.chain, observed.chain_name)) or "-",
        "Pruned up to": "nothing" if detail.pruned == 0 else number(detail.pruned),
        "Earliest block": number(detail.first_block or None),
        "Earliest state": number(detail.first_state or None),
        "Earliest blobs": number(detail.first_blob or None),
        "Earliest objects": number(detail.first_object or None),
        "Earliest index entry": number(detail.first_indexed or None),
        "State index": {True: "complete", False: "incomplete", None: "-"}[detail.has_state_index],
        "Earliest receipt": number(detail.first_receipt or None),
        "Earliest logs": number(detail.first_log or None),
        "Block parameter": detail.block_parameter or "-",
        "Features": ", ".join(detail.features or ()) or "-",
        "Weight": f"{detail.weight} of 256",
        "Tier": str(detail.tier),
        "Ownership": ownership_text(detail.ownership, detail.effective_ownership),
        "Owner": owner,
        "Labels": format_labels(detail.labels) or "-",
        "Key": detail.key or "-",
        "Probed address": detail.address or "-",
        "Last probe": probe,
        "Message": (observed.text if observed is not None else "") or "-",
    }


def _show_evidence(element: TextElement, detail: NodeDetail) -> None:
    element.set_visibility(detail.suspended)
    if detail.suspension is not None:
        lines = {**detail.suspension.evidence, "witnesses": ", ".join(detail.suspension.witnesses)}
        element.set_text("\n".join(f"{name:<20}{text}" for name, text in lines.items()))


def _servers(data: LiveData, detail: NodeDetail) -> Iterator[dict[str, Any]]:
    traffic = {} if data.snapshot.running is None else data.snapshot.running.traffic
    for server in detail.servers:
        counters = traffic.get((server.backend, detail.id))
        yield {
            **dict(server),
            "state": "down after a refused connection" if server.marked_down else server.state,
            "requests": counters.requests if counters else None,
            "errors": counters.errors if counters else None,
        }


def _charts(frame: Frame, detail: NodeDetail) -> None:
    """Add the charts of the node's height and probe latency. The pool's height is drawn too, to show whether the node
    is catching up."""
    history = frame.context.history

    def heights(since: Instant) -> dict[str, Sequence[Point]]:
        pool = history.series(f"{HEIGHT}/{detail.pool}", since=since, points=120)
        own = history.node_series(detail.id, HEIGHT, since=since, points=120)
        if pool:
            return {"pool": pool, "this node": own}
        return {"Height": own}

    def latencies(since: Instant) -> dict[str, Sequence[Point]]:
        return {"latency": history.node_series(detail.id, LATENCY, since=since, points=120)}

    with card("Height"):
        chart(frame, "Height of the node", heights, of_node=True)
    with card("Probe latency (ms)"):
        chart(frame, "Probe latency of the node", latencies, unit=1000, of_node=True)


def _history(frame: Frame, node_id: str) -> None:
    with card("Events"):
        grid = Grid(frame, "Events of the node", "event", EVENTS, key=event_key, empty="No events yet.")

    def show(data: LiveData) -> None:
        grid.show(event for event in data.events if event.subject == f"node/{node_id}")

    frame.on_update(show)


async def _methods(frame: Frame, node_id: str) -> None:
    with card("Traffic by method"):
        grid = Grid(
            frame,
            "Traffic by method",
            "method",
            METHODS,
            sort=("requests", True),
            empty="The access log has no recent requests for this node.",
        )
        note = ui.label("").classes("soft")

        async def read() -> None:
            rows, text = await asyncio.to_thread(read_methods, frame.context.directory, node_id)
            grid.show(rows)
            note.set_text(frame.zone.text(text))

        await read()
        with grid.tools:
            button("Refresh", read)


RECORD = "id url kind pool weight maxconn intent tls_verify tier ownership provider labels options headers key source version"


def _record(detail: NodeDetail) -> str:
    document = detail.model_dump(mode="json")
    record = {name: document[name] for name in RECORD.split()}
    return json.dumps({"record": record, "last probe": document["observed"]}, indent=2, ensure_ascii=False)
