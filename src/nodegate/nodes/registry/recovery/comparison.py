"""Compares what is read from the store with the copy, and writes back what the store has lost."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Mapping

from nodegate.common.errors import Unavailable
from nodegate.common.ports import Clock, Entry, Listing, version_of
from nodegate.nodes.registry.recovery import checkpoints, rules
from nodegate.nodes.registry.recovery.copy import Copy
from nodegate.nodes.registry.recovery.open_report import OpenReport
from nodegate.nodes.registry.recovery.rules import Progress, Record
from nodegate.nodes.registry.recovery.store import (
    MAX_ATTEMPTS,
    Container,
    Repair,
    Store,
    is_copied,
    prefix_of,
)

log = logging.getLogger("nodegate.registry")


class Comparison:
    """Checks each read from the store against the copy. A read that lacks no known change costs no further request.

    `have_new_keys` collects the prefixes below which other writers have created keys. Methods raise the store's errors.
    """

    def __init__(self, store: Store, copy: Copy, report: OpenReport, clock: Clock) -> None:
        self._store = store
        self._copy = copy
        self._report = report
        self._clock = clock
        self._resolving: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        # The last accepted listing of each prefix, with the copy's `changes` counter at that time.
        self._accepted: dict[str, tuple[int, Listing]] = {}
        self.have_new_keys: set[str] = set()

    async def verified_entry(self, key: str, entry: Entry | None) -> Entry | None:
        """Return the store's `entry` for `key`. If it lacks a known change, write that back and return the new
        entry."""
        known = self._copy.get(key)
        copied = {} if known is None else {key: known}
        stored = {} if entry is None else {key: entry}
        if await self._accept(copied, stored):
            return entry
        return (await self._resolve(prefix_of(key))).entries.get(key)

    async def verified_listing(self, prefix: str, listing: Listing) -> Listing:
        """Return the store's `listing` of `prefix`. If it lacks known changes, write those back and return a new
        listing."""
        changes = self._copy.changes
        if self._accepted.get(prefix) == (changes, listing):
            return listing
        if not await self._accept(self._copy.below(prefix), listing.entries):
            return await self._resolve(prefix)
        # Only top-level prefixes are remembered, because there are few of them.
        if prefix == prefix_of(prefix):
            self._accepted[prefix] = (changes, listing)
        return listing

    async def read_and_verify(self, prefix: str) -> None:
        self._accepted.pop(prefix, None)
        await self.verified_listing(prefix, await self._store.read_consistent(prefix))

    async def _accept(self, known: Mapping[str, Record], entries: Mapping[str, Entry]) -> bool:
        """Apply the `entries` to the copy and return True. Return False instead if they may lack one of the `known`
        changes."""
        for key, record in known.items():
            entry = entries.get(key)
            if entry is None and record.value is not None:
                return False
            if entry and rules.is_outdated(record, entry, self._store.stamp_of(entry), went_back=True):
                return False
        changes = self._copy.changes
        for key, entry in entries.items():
            if is_copied(key):
                self._observe(entry)
        if self._copy.changes != changes:
            await self._copy.save()
        return True

    def _observe(self, entry: Entry) -> None:
        if not self._copy.exists(entry.key):
            self.have_new_keys.add(prefix_of(entry.key))
        self.remember(entry)

    def remember(self, entry: Entry) -> None:
        """Put an entry that is not outdated into the copy."""
        known = self._copy.get(entry.key)
        container = self._store.container_of(entry.key).id
        if known and (known.value, known.version, known.container) == (entry.value, entry.version, container):
            return
        stamp = self._store.stamp_of(entry)
        self._copy.set(entry.key, rules.updated(known, entry, stamp, container, self._copy.header.issued + 1))

    async def _resolve(self, prefix: str) -> Listing:
        """Read the keys with `prefix` together with the checkpoint, and write back what is lost."""
        await self._store.require_own()
        async with self._resolving[prefix_of(prefix)]:
            for _ in range(MAX_ATTEMPTS):
                known = self._copy.below(prefix)
                # Another gateway may finish a recovery, or the store may be restored, between any two of these reads.
                before, _ = await self.read_checkpoint()
                listing = await self._store.read_consistent(prefix)
                missing = {
                    key: self._store.container_of(key) for key in known.keys() - listing.entries.keys()
                }
                after, _ = await self.read_checkpoint()
                progress = Progress(written=before.written, stored=min(before.stored, after.stored))
                repairs = self._compare(known, listing.entries, missing, progress)
                await self._copy.save()
                if not repairs:
                    return listing
                await self._report.add(repairs)
                await self._store.write_back(repairs)
                log.warning("the registry has lost %d changes below %s; writing back", len(repairs), prefix)
        raise Unavailable(f"the registry keeps losing the changes below {prefix} that are written back")

    def _compare(
        self,
        known: Mapping[str, Record],
        entries: Mapping[str, Entry],
        missing: Mapping[str, Container],
        progress: Progress,
    ) -> list[Repair]:
        """Return the lost changes, and apply the others to the copy. `known` is the copy from before the read, and
        `missing` has the containers of its keys that are not among the `entries`."""
        repairs = []
        for key, entry in entries.items():
            record = known.get(key)
            stamp = self._store.stamp_of(entry)
            if record is not None and rules.is_outdated(record, entry, stamp, went_back=progress.went_back):
                repairs.append(Repair(key=key, value=record.value, stamp=record.stamp, found=entry))
            elif is_copied(key) and self._copy.get(key) is record:
                self._observe(entry)
        for key, container in missing.items():
            record = known[key]
            if record.value is None:
                continue
            if rules.is_lost(record, container, progress):
                repairs.append(Repair(key=key, value=record.value, stamp=record.stamp, found=None))
            elif self._copy.get(key) is record:
                # Record a deletion only if a checkpoint was written after the key appeared. Otherwise the key may have
                # been lost after all, so it is just forgotten, and its writer can restore it.
                if progress.stored >= record.checkpoint:
                    self._copy.set(key, rules.tombstone(record, self._clock.now()))
                else:
                    self._copy.set(key, None)
        return repairs

    async def read_checkpoint(self) -> tuple[Progress, int]:
        """Read this gateway's checkpoint. Return its written and stored numbers, and its key's version."""
        written = self._copy.header.written
        key = self._copy.checkpoint_key
        entry = (await self._store.read_consistent(key)).entries.get(key)
        stored = checkpoints.parse(entry.value if entry else None).number
        return Progress(written=written, stored=stored), version_of(entry)
