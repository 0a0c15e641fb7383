"""`nodegate events`: past and live events."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable
from datetime import datetime
from functools import partial
from typing import Annotated

from rich.text import Text
from typer import Option

from nodegate.base.text.suggestions import did_you_mean
from nodegate.cli.shared import output
from nodegate.cli.shared.options import DaemonOptions, span_seconds
from nodegate.errors import BadDocument, Unavailable
from nodegate.monitoring.telemetry.events import Kind
from nodegate.views.events import EventRow, EventsDocument

LONG_POLL_TIMEOUT = 30.0
"""Seconds that one request of `--follow` waits for new events."""
RETRY_INTERVAL = 2.0


def events(
    *,
    follow: Annotated[bool, Option("--follow", "-f", help="Keep showing new events.")] = False,
    since: Annotated[
        str | None,
        Option(
            metavar="WHEN",
            help="Start of the period: a duration such as 15m, 2h or 1d, or a time such as 2030-01-31T12:00.",
        ),
    ] = None,
    kind: Annotated[
        list[str] | None, Option(help="Only events of this kind, such as node-down. Repeatable.")
    ] = None,
    node: Annotated[str | None, Option(metavar="ID", help="Only events about this node.")] = None,
    actor: Annotated[
        str | None,
        Option(
            metavar="ACTOR",
            help="Only changes made by this actor: a name, or one of operator, owner, token, gateway and automatic. Use `any` for the whole audit log.",
        ),
    ] = None,
    limit: Annotated[
        int, Option("--limit", "-n", min=1, max=10_000, help="Show at most this many past events.")
    ] = 100,
    as_json: Annotated[bool, Option("--json", help="Print JSON; with --follow, one event per line.")] = False,
    options: DaemonOptions,
) -> None:
    """Show events: node health changes, bans, policy changes, alerts, blocked changes, and the audit log."""
    begin = None
    if since is not None:
        begin = parse_since(since, time.time())
    known = [each.value for each in Kind]
    if unknown := [name for name in kind or () if name not in known]:
        hint = f"known: {', '.join(sorted(known))}{did_you_mean(unknown[0], known)}"
        raise BadDocument.at("--kind", f"{unknown[0]!r} is not a kind of event; {hint}")
    daemon = options.client(timeout=LONG_POLL_TIMEOUT + 15)
    fetch = partial(daemon.call, EventsDocument, "GET", "events", kind=kind, node=node, actor=actor)
    document = fetch(since=begin, limit=limit)
    if as_json and not follow:
        output.print_json(document)
        return
    _print(document.events, as_json)
    if not document.events and not follow:
        output.note("nothing has happened")
    while follow:
        document = _next(fetch, document.last)
        _print(document.events, as_json)


def _next(fetch: Callable[..., EventsDocument], last: int) -> EventsDocument:
    """Wait for the events after the id `last`. Retries while the daemon is unreachable, because the event log survives
    a restart."""
    reported = False
    while True:
        try:
            return fetch(after=last, wait=LONG_POLL_TIMEOUT, limit=1000)
        except Unavailable as error:
            if not reported:
                output.note(f"{error}; trying again")
            reported = True
            time.sleep(RETRY_INTERVAL)


def parse_since(text: str, now: float) -> float:
    """Parse an age such as `15m`, or an ISO 8601 time (local by default), into Unix time. Raises BadDocument."""
    if (seconds := span_seconds(text)) is not None:
        return max(0.0, now - seconds)
    try:
        return max(0.0, datetime.fromisoformat(text).timestamp())
    except (ValueError, OverflowError) as error:
        message = f"{text!r} is not a time: write 15m, 2h, 1d, or 2024-05-01T12:00"
        raise BadDocument.at("--since", message) from error


def _print(rows: Iterable[EventRow], as_json: bool) -> None:
    screen = output.console()
    for row in rows:
        if as_json:
            print(output.json_text(row))
        else:
            screen.print(_line(row), soft_wrap=True)
    sys.stdout.flush()


def _line(row: EventRow) -> Text:
    line = Text(row.at[:19].replace("T", " "), style="dim")
    line.append(f"  {row.severity:8}", style=output.SEVERITIES.get(row.severity, ""))
    line.append(f"  {row.kind:18}  ")
    line.append(output.clean(row.text).replace("\n", " "))
    if row.actor is not None:
        line.append(f"  ({output.clean(str(row.actor))})", style="dim")
    return line
