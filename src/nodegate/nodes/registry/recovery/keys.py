"""The shared keys, protected against data loss: a read never returns older data than this gateway has already seen."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from nodegate.common.errors import Conflict, NodegateError, NotFound, Unavailable
from nodegate.common.model import Seconds
from nodegate.common.ports import (
    MAX_BLOCKING_WAIT,
    Clock,
    Entry,
    Listing,
    retention_time,
    system_clock,
    version_of,
)
from nodegate.nodes.registry.recovery import checkpoints, report, rules
from nodegate.nodes.registry.recovery.checkpoints import Checkpoint
from nodegate.nodes.registry.recovery.comparison import Comparison
from nodegate.nodes.registry.recovery.copy import RETENTION, Copy
from nodegate.nodes.registry.recovery.open_report import OpenReport
from nodegate.nodes.registry.recovery.report import Report
from nodegate.nodes.registry.recovery.rules import Record
from nodegate.nodes.registry.recovery.store import (
    MAX_ATTEMPTS,
    NODES_PREFIX,
    NOT_COPIED,
    OWN_PREFIX,
    Store,
    Write,
    is_copied,
    prefix_of,
    put_own,
)

log = logging.getLogger("nodegate.registry")

POLL_INTERVAL = 1.0
"""Seconds between reads of the checkpoints. A gateway updates its own within this time after a change."""
MIN_SYNC_INTERVAL = 10.0
"""Seconds between two reads of all keys while other gateways make changes."""
MAX_SYNC_INTERVAL = 60.0
RENEW_INTERVAL = 86_400.0
"""Seconds after which a checkpoint is written even without a change, so that it is not deleted as abandoned."""


class RecoveringKeys:
    """`ports.KeyValues` on `store`, with a copy in `file` (None: in memory only). Lost changes are reported in the
    store and written back; a read fails if that is impossible. `follow` must run to keep the checkpoint current.

    `gateway` and the result of `is_joining` are published in the checkpoint.
    """

    def __init__(self, store: Store, clock: Clock, file: Path | None) -> None:
        self._store = store
        self._clock = system_clock(clock)
        self._copy = Copy(file, store.location)
        self.report = OpenReport(store, self._copy, self._clock)
        self._comparison = Comparison(store, self._copy, self.report, self._clock)
        self._loaded = False
        self._loading = asyncio.Lock()
        self._recovering = asyncio.Lock()
        self._seed: Mapping[str, Record] = {}
        self._checkpointed_changes = 0
        self._verified_for: frozenset[str] = frozenset()
        self._synced_at: float | None = None
        self._error: str | None = None
        self.gateway = ""
        self.is_joining: Callable[[], bool] = lambda: False

    @property
    def faults(self) -> tuple[str, ...]:
        return tuple(filter(None, (self._error, self._copy.fault)))

    @property
    def checkpoint_key(self) -> str:
        return self._copy.checkpoint_key

    def seed(self, records: Mapping[str, Record]) -> None:
        """Start from these records if there is no copy yet, as after an upgrade from a release that kept none."""
        self._seed = records

    async def forget(self) -> None:
        """Discard the copy, because the store is another cluster's."""
        await self._load()
        self._copy.clear()
        await self._copy.save()

    async def close(self) -> None:
        await self._copy.close()

    # Reads and writes

    async def get(self, key: str) -> Entry | None:
        """Read a key; None if it does not exist."""
        await self._load()
        entry = await self._store.get(key)
        if not is_copied(key):
            return entry
        return await self._comparison.verified_entry(key, entry)

    async def below(
        self, prefix: str, *, index: int | None = None, wait: Seconds = MAX_BLOCKING_WAIT
    ) -> Listing:
        """List the keys with `prefix`; with an `index`, first wait up to `wait` seconds for a change."""
        return await self.verified(prefix, await self._store.below(prefix, index=index, wait=wait))

    async def verified(self, prefix: str, listing: Listing) -> Listing:
        """Return the store's `listing` of `prefix`. If it lacks known changes, write those back and return a new
        listing."""
        await self._load()
        if not is_copied(prefix):
            return listing
        return await self._comparison.verified_listing(prefix, listing)

    async def put(self, key: str, value: bytes, *, version: int | None = None) -> int:
        """Write the key by compare-and-set on `version` (None: any); return the new version."""
        return (await self.put_all([(key, value, version)]))[0]

    async def put_all(self, writes: Sequence[Write]) -> tuple[int, ...]:
        """Write the keys as `Store.write` does, and return their versions. The changes are saved to the copy's file
        before this returns."""
        await self._load()
        if any(is_copied(key) and not self._copy.exists(key) for key, _, _ in writes):
            # A checkpoint comes first, so that the restore of an earlier snapshot cannot be mistaken for a deletion of
            # the new keys.
            await self.write_checkpoint()
        entries = await self._store.write(writes, self._next_stamp())
        copied = [entry for entry in entries if is_copied(entry.key)]
        for entry in copied:
            known = self._copy.get(entry.key)
            if known is None or known.stamp < (self._store.stamp_of(entry) or 0):
                self._comparison.remember(entry)
        if copied:
            await self._copy.save()
        return tuple(entry.version for entry in entries)

    async def delete(self, key: str, *, version: int | None = None) -> None:
        """Delete the key by compare-and-set on `version` (None: any). Raises NotFound or Conflict."""
        if not is_copied(key):
            await self._store.delete(key, version=version)
            return
        await self.get(key)
        known = self._copy.get(key)
        await self.write_checkpoint()
        await self._store.delete(key, version=version)
        current = self._copy.get(key)
        # Store no tombstone if the key has been created again meanwhile.
        if known is not None and (current is None or current.stamp == known.stamp):
            self._copy.set(key, rules.tombstone(known, self._clock.now()))
            await self._copy.save()

    def _next_stamp(self) -> int:
        """The stamp for the next change, from a hybrid logical clock: it is later than all that this gateway has seen,
        even if its clock is behind."""
        return max(int(self._clock.now() * 1e6), self._copy.latest_stamp + 1)

    async def _load(self) -> None:
        async with self._loading:
            if self._loaded:
                return
            await self._copy.load(self._clock.now())
            if not self._copy.prefixes:
                for key, record in self._seed.items():
                    self._copy.set(key, record)
            self._seed = {}
            written = self._copy.header.written
            records = self._copy.below("").items()
            self._comparison.have_new_keys = {
                prefix_of(key) for key, record in records if record.checkpoint > written
            }
            self._loaded = True

    async def sync(self) -> None:
        """Compare all keys with the copy."""
        await self._load()
        self._synced_at = asyncio.get_running_loop().time()
        peers = (await self._store.read_consistent(checkpoints.PREFIX)).entries
        prefixes = await self._store.prefixes(NOT_COPIED) | self._copy.prefixes
        # Nodes are restored last, so that no gateway serves them before their policies are back.
        for prefix in sorted(filter(is_copied, prefixes), key=lambda prefix: prefix == NODES_PREFIX):
            await self._comparison.read_and_verify(prefix)
        self._copy.header.peers = self._peers_in(peers)
        self._copy.prune(retention_time(self._clock))
        await self._copy.save()

    # Checkpoints

    async def read_checkpoints(self) -> dict[str, Checkpoint]:
        """All gateways' checkpoints, by key."""
        await self._load()
        return checkpoints.parse_all((await self._store.read_consistent(checkpoints.PREFIX)).entries)

    async def write_checkpoint(self) -> None:
        """Write a checkpoint, which certifies that the store has every change that this gateway has seen. If the store
        has gone back in time, recover it first."""
        await self._load()
        wanted = self._copy.header.issued + 1
        for prefix in sorted(self._comparison.have_new_keys):
            # Verify new keys first. If they have been lost since they were seen, the checkpoint would make that look
            # like a deletion.
            await self._comparison.read_and_verify(prefix)
            self._comparison.have_new_keys.discard(prefix)
        for _ in range(MAX_ATTEMPTS):
            if self._copy.header.written >= wanted:
                return  # a concurrent call has done it
            progress, version = await self._comparison.read_checkpoint()
            with suppress(Conflict):
                if progress.went_back:
                    await self._recover()
                else:
                    await self._advance(progress.stored, version)
                return
        raise Unavailable("this gateway's checkpoint in the registry keeps changing")

    async def _advance(self, stored: int, version: int) -> None:
        """Replace the checkpoint that has the number `stored` and this `version`. Raises Conflict."""
        header = self._copy.header
        changes = self._copy.changes
        number = max(header.issued, stored) + 1
        header.issued = number
        await self._put_checkpoint(number, version)
        header.written = max(header.written, number)
        header.written_at = self._clock.now()
        self._checkpointed_changes = changes
        await self._copy.save()

    async def _put_checkpoint(self, number: int, version: int) -> int:
        checkpoint = Checkpoint(
            number=number,
            gateway=self.gateway,
            at=self._clock.now(),
            joining=self.is_joining(),
            verified_for=self._verified_for,
        )
        value = checkpoint.model_dump_json().encode()
        return (await put_own(self._store, self.checkpoint_key, value, version)).version

    async def _recover(self) -> None:
        """Write back everything, then the checkpoints. Raises Conflict if the caller must start again."""
        await self._store.require_own()
        async with self._recovering:
            progress, version = await self._comparison.read_checkpoint()
            if not progress.went_back:
                raise Conflict("the store was recovered meanwhile")
            log.warning("the registry has lost data or gone back in time")
            peers = self._copy.header.peers
            self._verified_for = frozenset()
            await self.report.add(())
            # Keep the checkpoint's low number until the recovery is complete. Rewriting it gives a new version, which
            # reveals a second loss during the recovery.
            version = await self._put_checkpoint(progress.stored, version)
            await self.sync()
            await self._advance(progress.stored, version)
            await self._restore_checkpoints(peers)

    async def _restore_checkpoints(self, peers: Mapping[str, str]) -> None:
        """Write back the other gateways' checkpoints, now that the store again has all changes that they certify.
        Otherwise a gateway that is currently stopped would mistake later deletions for a loss."""
        entries = (await self._store.read_consistent(checkpoints.PREFIX)).entries
        for key, value in peers.items():
            entry = entries.get(key)
            if checkpoints.parse(entry.value if entry else None).number < checkpoints.parse(value).number:
                with suppress(Conflict):
                    await put_own(self._store, key, value.encode(), version_of(entry))

    def _peers_in(self, entries: Mapping[str, Entry]) -> dict[str, str]:
        return {
            key: entry.value.decode(errors="replace")
            for key, entry in entries.items()
            if key.startswith(checkpoints.PREFIX) and key != self.checkpoint_key
        }

    async def follow(self) -> None:
        """Run `maintain` until cancelled."""
        while True:
            try:
                await self.maintain()
            except NodegateError as error:
                self._error = f"the registry cannot be checked for lost data: {error}"
            else:
                self._error = None
            await asyncio.sleep(POLL_INTERVAL)

    async def maintain(self) -> None:
        """Keep the copy, the checkpoint and `report` current, and respond to joining gateways."""
        await self._load()
        header = self._copy.header
        written = header.written
        entries = (await self._store.below(OWN_PREFIX)).entries
        self.report.update(entries.get(report.KEY))
        found = checkpoints.parse_all(entries)
        own = found.pop(self.checkpoint_key, Checkpoint())
        now = self._clock.now()
        is_outdated = (
            own.number < written or own.joining != self.is_joining() or own.at < now - RENEW_INTERVAL
        )
        if is_outdated or self._copy.changes != self._checkpointed_changes:
            await self.write_checkpoint()
        joining = frozenset(key for key, peer in found.items() if peer.joining)
        if not joining <= own.verified_for:
            await self.sync()
            self._verified_for = joining
            await self.write_checkpoint()
        elif self._is_sync_due(peers_changed=self._peers_in(entries) != header.peers):
            await self.sync()
        for key, peer in found.items():
            if (
                peer.at < retention_time(self._clock) - RETENTION - RENEW_INTERVAL
            ):  # that gateway would discard its copy as too old by now
                with suppress(NotFound, Conflict):
                    await self._store.delete(key, version=entries[key].version)

    def _is_sync_due(self, *, peers_changed: bool) -> bool:
        if self._synced_at is None:
            return True
        age = asyncio.get_running_loop().time() - self._synced_at
        if peers_changed:
            return age >= MIN_SYNC_INTERVAL
        return age >= MAX_SYNC_INTERVAL

    async def read_report(self) -> Report | None:
        """Finish any recovery, and return the open report."""
        await self.write_checkpoint()
        await self.sync()
        self.report.update(await self._store.get(report.KEY))
        return self.report.current
