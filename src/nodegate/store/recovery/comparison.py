"""Compares each read from the shared store (Consul or Kubernetes) with this gateway's local copy of it, and writes back
what the store has lost."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Mapping

from nodegate.errors import Unavailable
from nodegate.ports import Clock, Entry, Listing, version_of
from nodegate.store.recovery import checkpoints, rules
from nodegate.store.recovery.copy import Copy
from nodegate.store.recovery.open_report import OpenReport
from nodegate.store.recovery.rules import Progress, Record
from nodegate.store.recovery.store import (
    MAX_ATTEMPTS,
    Container,
    Repair,
    Store,
    is_copied,
    prefix_of,
)

log = logging.getLogger("nodegate.registry")


class Comparison:
    """Checks each read from the shared `store` against the gateway's local `copy`, and writes back lost changes. The
    check needs further requests only if a key is missing or outdated. Methods raise the store's errors.

    The attribute `have_new_keys` collects the key prefixes below which other gateways have created keys.
    """

    def __init__(self, store: Store, copy: Copy, report: OpenReport, clock: Clock) -> None:
        self._store = store
        self._copy = copy
        self._report = report
        self._clock = clock
        self._resolving: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        # For each prefix, the last listing that passed the check, and the local copy's change count at that time. The
        # check is skipped while both stay the same.
        self._accepted: dict[str, tuple[int, Listing]] = {}
        self.have_new_keys: set[str] = set()

    async def verified_entry(self, key: str, entry: Entry | None) -> Entry | None:
        """Check `entry`, just read from the shared store for `key`, against the local copy, and return it. If the store
        has lost a change to the key, write that change back and return the restored entry instead."""
        known = self._copy.get(key)
        copied = {} if known is None else {key: known}
        stored = {} if entry is None else {key: entry}
        if await self._accept(copied, stored):
            return entry
        return (await self._resolve(prefix_of(key))).entries.get(key)

    async def verified_listing(self, prefix: str, listing: Listing) -> Listing:
        """Check `listing`, just read from the shared store for `prefix`, against the local copy, and return it. If the
        store has lost changes, write them back and return a new listing instead."""
        changes = self._copy.changes
        if self._accepted.get(prefix) == (changes, listing):
            return listing
        if not await self._accept(self._copy.below(prefix), listing.entries):
            return await self._resolve(prefix)
        # Cache the result only for top-level prefixes, such as `nodegate/nodes/`, so that the cache stays small.
        if prefix == prefix_of(prefix):
            self._accepted[prefix] = (changes, listing)
        return listing

    async def read_and_verify(self, prefix: str) -> None:
        self._accepted.pop(prefix, None)
        await self.verified_listing(prefix, await self._store.read_consistent(prefix))

    async def _accept(self, known: Mapping[str, Record], entries: Mapping[str, Entry]) -> bool:
        """Update the local copy with `entries` from the shared store, and return True. If one of the `known` keys is
        missing from `entries` or outdated there, the store may have lost data: change nothing, and return False."""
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
        """Save an entry from the shared store in the gateway's local copy. The caller must have checked that it is not
        older than the copy."""
        known = self._copy.get(entry.key)
        container = self._store.container_of(entry.key).id
        if known and (known.value, known.version, known.container) == (entry.value, entry.version, container):
            return
        stamp = self._store.stamp_of(entry)
        self._copy.set(entry.key, rules.updated(known, entry, stamp, container, self._copy.header.issued + 1))

    async def _resolve(self, prefix: str) -> Listing:
        """Read the keys with `prefix` from the shared store again, to tell lost changes from real deletions. Write back
        the lost changes, and return a listing that includes them."""
        await self._store.require_own()
        async with self._resolving[prefix_of(prefix)]:
            for _ in range(MAX_ATTEMPTS):
                known = self._copy.below(prefix)
                # Read this gateway's checkpoint (the counter that reveals a rollback) both before and after the
                # listing, and use the lower value. Between any two reads, the store may be rolled back, or another
                # gateway may finish repairing it.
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
        """Compare `entries` from the shared store with the local copy. Return the changes that the store has lost, and
        apply its newer values and deletions to the copy.

        `known` is the copy as it was before the read. `missing` maps each known key that `entries` lacks to the part of
        the store that should hold it. `progress` shows whether the store was rolled back.
        """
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
                # The key is surely deleted only if the store has a checkpoint (this gateway's counter) from after the
                # key's creation. Otherwise it may have been lost, so forget it without a tombstone, which lets the
                # gateway that wrote it restore it.
                if progress.stored >= record.checkpoint:
                    self._copy.set(key, rules.tombstone(record, self._clock.now()))
                else:
                    self._copy.set(key, None)
        return repairs

    async def read_checkpoint(self) -> tuple[Progress, int]:
        """Read this gateway's checkpoint, the counter in the shared store that reveals a rollback. Return its last
        written and its stored value, and the version of its key."""
        written = self._copy.header.written
        key = self._copy.checkpoint_key
        entry = (await self._store.read_consistent(key)).entries.get(key)
        stored = checkpoints.parse(entry.value if entry else None).number
        return Progress(written=written, stored=stored), version_of(entry)
