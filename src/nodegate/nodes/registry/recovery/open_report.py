"""Reads and writes the report of a data loss in the store."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from nodegate.common.errors import Conflict, NotFound, Unavailable
from nodegate.common.ports import Clock, Entry, version_of
from nodegate.nodes.registry.recovery import report
from nodegate.nodes.registry.recovery.copy import Copy
from nodegate.nodes.registry.recovery.report import Report
from nodegate.nodes.registry.recovery.store import MAX_ATTEMPTS, Repair, Store, put_own


class OpenReport:
    """The open report of a data loss, as stored for all gateways. `current` is the report as last read, or None;
    `changed` is set when it changes. Methods raise the store's errors."""

    def __init__(self, store: Store, copy: Copy, clock: Clock) -> None:
        self._store = store
        self._copy = copy
        self._clock = clock
        self._entry: Entry | None = None
        self.current: Report | None = None
        self.changed = asyncio.Event()

    def older_values(self) -> dict[str, bytes | None]:
        """What the store had before the write-back, for the reported keys that have not been changed since."""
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
        """End the alert on all gateways."""
        with suppress(NotFound):
            await self._store.delete(report.KEY)
        self.update(None)

    async def add(self, repairs: Sequence[Repair]) -> None:
        """Open the report if necessary, and add the repairs. Call this before writing them back, so that no write-back
        happens without an alert."""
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
        """The stamp of the stored entry that the repair replaces; 0 if there is none."""
        if repair.found is None:
            return 0
        return self._store.stamp_of(repair.found) or 0

    def update(self, entry: Entry | None) -> None:
        """Update `current` from the report's `entry` in the store; None means that there is no report."""
        if entry != self._entry:
            self._entry = entry
            self.current = None if entry is None else report.decode(entry.value)
            self.changed.set()
