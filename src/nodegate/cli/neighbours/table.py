"""Neighbours as tables for a terminal."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from nodegate.base.text.formats import span
from nodegate.cli.shared.output import cell, table
from nodegate.host.neighbours.watch import PollResult
from nodegate.nodes.neighbours.tracks import SPARKS, State, Track, cut_off, sparkline
from nodegate.nodes.neighbours.values import COUNTERS, Counters, Neighbour

SHOWN = ("all", "new", "invalid", "stale", "known", "sent")
STYLES: Mapping[State, str] = {State.LIVE: "green", State.QUIET: "yellow", State.DEAD: "bold red"}

CUT_OFF = "none has anything new: the node is cut off, or its network is quiet; none is removed"


def list_table(found: Sequence[Neighbour]) -> Table:
    names = _present(COUNTERS, [one.counters for one in found])
    labels = {None: None, True: "yes", False: "no"}
    relation = ("RELATION",) if any(one.relation for one in found) else ()
    rows = (
        (
            one.uri if "://" in one.uri else f"{one.name} {one.uri}",
            *(one.relation for _ in relation),
            labels[one.connected] if one.resolved else "no: its name does not resolve",
            *_numbers(one.counters, names),
        )
        for one in found
    )
    return table(("NEIGHBOUR", *relation, "CONNECTED", *names), rows, right=names)


def watch_view(node: str, seen: PollResult, *, events: Sequence[str], width: int = 100) -> RenderableType:
    """Render the live view of a node's neighbours: a summary, each neighbour's rates per minute, and recent events.
    `width` is the terminal's width in columns; the activity sparklines shrink to fit it."""
    rows = seen.rows
    if not seen.is_current:
        return Group(Text(node, "bold"), Text(cell(seen.trouble).plain, "bold red"), *map(cell, events))
    states = [row.state for row in rows]
    head = Text.assemble(
        (node, "bold"),
        f"  {len(rows)} neighbours, per minute: {states.count(State.LIVE)} live, {states.count(State.QUIET)} quiet, ",
        (f"{states.count(State.DEAD)} dead", STYLES[State.DEAD] if State.DEAD in states else ""),
    )
    parts: list[RenderableType] = [head]
    if seen.trouble:
        parts.append(Text(cell(seen.trouble).plain, "bold red"))
    if cut_off(rows):
        parts.append(Text(CUT_OFF, "red"))
    sparks = max(6, min(SPARKS, width - 72))
    names = _present(SHOWN, [row.neighbour.counters for row in rows])
    shown = []
    for row in rows:
        style = STYLES[row.state]
        is_gone = row.neighbour.connected is False and row.state is not State.DEAD
        state = "gone" if is_gone else row.state.value
        activity = sparkline(row.news[-sparks:])
        silent = None
        if row.quiet:
            silent = span(row.quiet)
        rates = _numbers(row.per_minute, names)
        shown.append((row.neighbour.name, Text(state, style), silent, *rates, Text(activity, style)))
    parts.append(table(("NEIGHBOUR", "STATE", "SILENT", *names, "NEWS"), shown, right=names))
    parts += [cell(f"{row.neighbour.name}: {row.neighbour.remark}") for row in rows if row.neighbour.remark]
    return Group(*parts, *map(cell, events))


def event(row: Track) -> str:
    if row.state is State.DEAD:
        return f"{row.neighbour.uri} is dead: nothing new for {span(row.quiet)}"
    return f"{row.neighbour.uri} is active again"


def _present(names: Sequence[str], counters: Sequence[Counters]) -> tuple[str, ...]:
    """Column headings for those of `names` that occur in `counters`. Counters that the node software does not report
    get no column."""
    known = {name for one in counters for name in one}
    return tuple(name.upper() for name in names if name in known)


def _numbers(values: Mapping[str, float], names: Sequence[str]) -> Iterator[str | None]:
    return (f"{values[key]:,.0f}" if (key := name.lower()) in values else None for name in names)
