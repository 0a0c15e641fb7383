"""Reads and writes the report of a data loss in the store."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from nodegate.errors import Conflict, NotFound, Unavailable
from nodegate.ports import Clock, Entry, version_of
from nodegate.store.recovery import report
from nodegate.store.recovery.copy import Copy
from nodegate.store.recovery.report import Report
from nodegate.store.recovery.store import MAX_ATTEMPTS, Repair, Store, put_own


class OpenReport:
    """Reads and writes the report of a data loss that awaits an operator's decision. It is kept in the shared `store`,
    so that all gateways see it. Methods raise the store's errors.

    `current` is the report as last read, or None. The event `changed` is set when the report changes.
    """

    def __init__(self, store: Store, copy: Copy, clock: Clock) -> None:
        self._store = store
        self._copy = copy
        self._clock = clock
        self._entry: Entry | None = None
        self.current: Report | None = None
        self.changed = asyncio.Event()

    def older_values(self) -> dict[str, bytes | None]:
        """For each key that was written back after the data loss, the value that the store had before that (None: the
        key was missing). Keys that have been changed since are left out."""
        if not self.current:
            return {}
        return {key: each.older for key, each in self.current.keys.items() if self.is_as_written_back(key)}

    def is_as_written_back(self, key: str) -> bool:
        if not self.current or (lost := self.current.keys.get(key)) is None:
            return False
        known = self._copy.get(key)
        if known is None:
            return lost.older is not None
        return known.stamp <= lost.stamp and known.value != lost.older

    async def close(self) -> None:
        """Delete the report from the shared store, which ends the data loss alert on all gateways."""
        with suppress(NotFound):
            await self._store.delete(report.KEY)
        self.update(None)

    async def add(self, repairs: Sequence[Repair]) -> None:
        """Add lost changes (`repairs`) to the data loss report, creating it if necessary. Call this before writing the
        changes back, so that nothing is written back without an alert."""
        stamped = [(repair, self._found_stamp(repair)) for repair in repairs]
        for _ in range(MAX_ATTEMPTS):
            entry = await self._store.get(report.KEY)
            self.update(entry)
            new = (self.current or Report(at=self._clock.now())).including(stamped)
            if new == self.current:
                return
            value = await asyncio.to_thread(report.encode, new)
            with suppress(Conflict):
                self.update(await put_own(self._store, report.KEY, value, version_of(entry)))
                return
        raise Unavailable("the report of the registry's data loss keeps changing")

    def _found_stamp(self, repair: Repair) -> int:
        """The timestamp of the outdated entry that the store has instead of the lost change `repair`; 0 if it has no
        entry, or one without a timestamp."""
        if repair.found is None:
            return 0
        return self._store.stamp_of(repair.found) or 0

    def update(self, entry: Entry | None) -> None:
        """Set `current` from `entry`, the data loss report as just read from the shared store. None means that there is
        no report."""
        if entry != self._entry:
            self._entry = entry
            self.current = None if entry is None else report.decode(entry.value)
            self.changed.set()
