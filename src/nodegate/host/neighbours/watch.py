"""The watch loop: polls the node, tracks each neighbour's state, optionally removes dead ones, and reports."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import UTC, datetime
from pathlib import Path

from nodegate.errors import Malformed, NodegateError, NotFound, Refused, Unavailable
from nodegate.host.neighbours import store
from nodegate.host.neighbours.files import Edit, apply_edit
from nodegate.model import Instant, Seconds
from nodegate.nodes.neighbours import tracks
from nodegate.nodes.neighbours.clients import Node
from nodegate.nodes.neighbours.tracks import GRACE, KEEP, State, Track

INTERVAL = Seconds(10.0)
"""The default polling interval, the same as that of IOTA's peer manager."""
MAX_GAP_INTERVALS = 3
"""The longest gap between the node's responses, in polling intervals, during which its neighbours still count as
continuously observed. The value tolerates one lost response."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchOptions:
    """Watch options; times are in seconds. Removed neighbours are also deleted from `file`."""

    interval: Seconds = INTERVAL
    grace: Seconds = GRACE
    remove_dead: bool = False
    keep: int = KEEP
    file: Path | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PollResult:
    """The result of one poll: the current rows, the neighbours that died or recovered, and those removed.
    `trouble` is the error message if polling or removal failed. After a failed poll, the rows are the last known ones."""

    rows: tuple[Track, ...]
    turned: tuple[Track, ...]
    removed: tuple[str, ...]
    trouble: str
    is_current: bool = True


@dataclass(eq=False)
class Watch:
    """Polls one node's neighbours, and calls `report` after each poll. `now` is a monotonic clock in seconds.

    `rows` has each neighbour's last known state, `up` is true if the last poll succeeded, and `removed` counts the dead
    neighbours that were removed.
    """

    node: Node
    options: WatchOptions
    _: KW_ONLY
    now: Callable[[], Instant]
    report: Callable[[PollResult], None]
    rows: tuple[Track, ...] = ()
    up: bool = False
    removed: int = 0
    _answered: Instant | None = None

    def age(self) -> float | None:
        """Seconds since the node last responded; None if it never has."""
        if self._answered is None:
            return None
        return max(0.0, self.now() - self._answered)

    async def run(self, until: Instant | None = None) -> None:
        """Poll until `until` (None: until cancelled). Refused and NotFound are raised on the first poll, because the
        operator must fix them; later errors are only reported. Raises Unavailable if the last poll failed."""
        first = True
        while True:
            began = self.now()
            trouble = await self.poll(first=first)
            first = False
            if until is not None and self.now() >= until:
                if not self.up:
                    raise Unavailable(f"the neighbours' state is unknown: {trouble}")
                return
            await asyncio.sleep(max(0.0, began + self.options.interval - self.now()))

    async def poll(self, *, first: bool = False) -> str:
        """Fetch the node's neighbours once, and report them. Returns an error message, or "" if all went well.

        With `first`, Refused and NotFound are raised instead, because the operator must fix them."""
        try:
            found = await self.node.neighbours()
        except (Unavailable, Malformed, Refused, NotFound) as error:
            self.up = False
            if first and isinstance(error, Refused | NotFound):
                raise
            self.report(
                PollResult(rows=self.rows, turned=(), removed=(), trouble=str(error), is_current=False)
            )
            return str(error)
        self.up = True
        self._answered = self.now()
        before = self.rows
        max_gap = Seconds(MAX_GAP_INTERVALS * self.options.interval)
        self.rows = tracks.observed(before, found, self._answered, max_gap=max_gap, grace=self.options.grace)
        turned = tracks.turned(before, self.rows)
        removed, trouble = await self._remove()
        self.report(PollResult(rows=self.rows, turned=turned, removed=removed, trouble=trouble))
        return trouble

    async def _remove(self) -> tuple[tuple[str, ...], str]:
        """Remove dead neighbours from the node and the file. Returns their URIs and any error message."""
        if not self.options.remove_dead:
            return (), ""
        dead = tracks.removable(self.rows, grace=self.options.grace, keep=self.options.keep)
        file = self.options.file
        pending = None
        uris = tuple(row.neighbour.uri for row in dead if row.neighbour.resolved)
        if not uris:
            return (), ""
        try:
            if file is not None:
                pending = store.prepare(file, lambda text: apply_edit(str(file), text, Edit(remove=uris)))
            await self.node.remove(uris)
        except NodegateError as error:
            return (), f"{', '.join(uris)} cannot be removed: {error}"
        self.removed += len(uris)
        self.rows = tuple(row for row in self.rows if row.neighbour.uri not in uris)
        try:
            if pending is not None:
                await asyncio.to_thread(store.commit, pending)
        except NodegateError as error:
            return uris, f"removed from the node, but not from the file: {error}"
        return uris, ""


def utc_now() -> str:
    """The current time as ISO 8601 in UTC."""
    return datetime.now(UTC).isoformat(timespec="milliseconds")


def any_dead(rows: Sequence[Track]) -> bool:
    return any(row.state is State.DEAD for row in rows)
