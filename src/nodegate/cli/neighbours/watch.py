"""`nodegate neighbours watch`: shows a node's neighbours as a live table, or prints lines for other programs to
read."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any

from rich.live import Live

from nodegate.cli.neighbours import table
from nodegate.cli.shared import output
from nodegate.cli.shared.client import AdminClient
from nodegate.cli.shared.connection import Target
from nodegate.errors import NodegateError, NotFound, Unavailable
from nodegate.host.exporter import serving
from nodegate.host.neighbours.exporter import NeighbourCollector
from nodegate.host.neighbours.watch import PollResult, Watch, WatchOptions, any_dead, utc_now
from nodegate.model import Instant
from nodegate.nodes.neighbours.clients import Node
from nodegate.nodes.neighbours.tracks import State, cut_off, poll_document

MAX_QUEUED_REPORTS = 1000
"""The maximum number of reports about dead or recovered neighbours that are queued while the gateway is unreachable.
The oldest are dropped first."""
RETRY_INTERVAL = 10.0
"""Seconds until a failed report is retried."""


class GatewayReporter:
    """Reports a node's dead and recovered neighbours to the gateway, in order. Reports that fail stay queued.

    `node` is the node's id in the gateway. The constructor raises NotFound for an unknown id, and another NodegateError
    if the admin API call fails.
    """

    def __init__(self, target: Target, node: str) -> None:
        self._gateway = AdminClient(target)
        self._gateway.node(node)
        self._node = node
        self._queue: deque[dict[str, Any]] = deque(maxlen=MAX_QUEUED_REPORTS)
        self._wakeup = asyncio.Event()
        self._last_error = ""

    def enqueue(self, seen: PollResult) -> None:
        self._queue.extend(
            {"neighbour": row.neighbour.uri, "dead": row.state is State.DEAD, "quiet": row.quiet}
            for row in seen.turned
        )
        if self._queue:
            self._wakeup.set()

    async def run(self) -> None:
        while True:
            await self._wakeup.wait()
            self._wakeup.clear()
            if not await self.flush():
                await asyncio.sleep(RETRY_INTERVAL)
                self._wakeup.set()

    async def flush(self) -> bool:
        """Send all queued reports and return whether that succeeded. Each error is printed once."""
        while self._queue:
            report = self._queue[0]
            try:
                await asyncio.to_thread(self._send, report)
            except NotFound as error:
                output.note(f"the gateway has no report of {report['neighbour']}: {error}")
            except NodegateError as error:
                if str(error) != self._last_error:
                    output.note(f"the gateway cannot be reached, and gets its reports later: {error}")
                self._last_error = str(error)
                return False
            self._last_error = ""
            self._queue.popleft()
        return True

    async def finish(self) -> None:
        """Send the remaining reports. Raises Unavailable if that fails."""
        if not await self.flush():
            raise Unavailable("the gateway has not received all reports")

    def _send(self, report: dict[str, Any]) -> None:
        self._gateway.send("POST", "events", "neighbours", document={"node": self._node, **report})


MAX_SHOWN_EVENTS = 5
"""Number of recent events shown under the live table."""


def run(
    node: Node,
    options: WatchOptions,
    *,
    serve: str | None,
    seconds: float | None,
    as_json: bool,
    reporter: GatewayReporter | None,
) -> bool:
    """Watch for `seconds` (None: until Ctrl-C). Returns True if, at the end, a neighbour is dead or no neighbour has
    sent anything new for the grace period."""
    epoch = time.time() - time.monotonic()

    def now() -> Instant:
        return Instant(epoch + time.monotonic())

    async def watch(report: Callable[[PollResult], None]) -> bool:
        def told(seen: PollResult) -> None:
            report(seen)
            if reporter is not None:
                reporter.enqueue(seen)

        watched = Watch(node, options, now=now, report=told)
        reporting = None if reporter is None else asyncio.create_task(reporter.run())
        try:
            with nullcontext() if serve is None else serving(NeighbourCollector(watched), serve) as url:
                if url is not None:
                    output.note(f"metrics at {url}")
                await watched.run(None if seconds is None else Instant(now() + seconds))
        finally:
            if reporting is not None and reporter is not None:
                reporting.cancel()
                await asyncio.wait({reporting})
                await reporter.finish()
        return any_dead(watched.rows) or cut_off(watched.rows)

    with suppress(KeyboardInterrupt):
        if as_json:
            return asyncio.run(watch(partial(_json_line, node.url)))
        screen = output.console()
        if not screen.is_terminal:
            return asyncio.run(watch(_lines(node.url)))

        with Live(console=screen, auto_refresh=False, vertical_overflow="crop") as live:
            latest: deque[str] = deque(maxlen=MAX_SHOWN_EVENTS)

            def show(seen: PollResult) -> None:
                latest.extend(f"{time.strftime('%H:%M:%S')} {line}" for line in _events(seen))
                view = table.watch_view(node.url, seen, events=tuple(latest), width=screen.width)
                live.update(view, refresh=True)

            return asyncio.run(watch(show))
    return False


def _json_line(url: str, seen: PollResult) -> None:
    document = poll_document(url, utc_now(), seen.rows, seen.removed)
    print(output.json_text(document | {"trouble": seen.trouble or None}), flush=True)


def _lines(url: str) -> Callable[[PollResult], None]:
    """Log-style output for pipes: one line per event."""
    last: list[str] = []

    def report(seen: PollResult) -> None:
        if not last and not seen.trouble:
            output.note(f"watching {len(seen.rows)} neighbours of {url}")
        for line in _events(seen):
            output.note(line)
        trouble = seen.trouble or (table.CUT_OFF if cut_off(seen.rows) else "")
        if trouble and trouble != (last or [""])[-1]:
            output.note(trouble)
        last[:] = [trouble]

    return report


def _events(seen: PollResult) -> list[str]:
    died = [table.event(row) for row in seen.turned]
    return [*died, *(f"{uri} is removed" for uri in seen.removed)]
