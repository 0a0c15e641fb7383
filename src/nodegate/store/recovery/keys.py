"""The shared keys, protected against data loss: a read never returns older data than this gateway has already seen."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from nodegate.errors import Conflict, NodegateError, NotFound, Unavailable
from nodegate.model import Seconds
from nodegate.ports import (
    MAX_BLOCKING_WAIT,
    Clock,
    Entry,
    Listing,
    retention_time,
    system_clock,
    version_of,
)
from nodegate.store.recovery import checkpoints, report, rules
from nodegate.store.recovery.checkpoints import Checkpoint
from nodegate.store.recovery.comparison import Comparison
from nodegate.store.recovery.copy import RETENTION, Copy
from nodegate.store.recovery.open_report import OpenReport
from nodegate.store.recovery.report import Report
from nodegate.store.recovery.rules import Record
from nodegate.store.recovery.store import (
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
"""Seconds between reads of the gateways' checkpoints, the counters in the shared store that reveal a rollback. A
gateway increments its own counter within this time after it has seen a change."""
MIN_SYNC_INTERVAL = 10.0
"""Minimum seconds between two comparisons of the whole shared store with the local copy. They are this frequent only
while other gateways make changes."""
MAX_SYNC_INTERVAL = 60.0
RENEW_INTERVAL = 86_400.0
"""Seconds after which a gateway rewrites its checkpoint (its counter in the shared store) even without a change, so
that other gateways do not delete it as abandoned."""


class RecoveringKeys:
    """A key-value store (`ports.KeyValues`) that protects the shared `store` against data loss, using a local copy in
    `file` (None: in memory only).

    A read that finds changes missing raises an alert and writes them back, or fails if it cannot.

    Keep `follow` running: it updates this gateway's checkpoint, a counter in the store that reveals a rollback. The
    checkpoint also tells other gateways this one's name (`gateway`) and whether it `is_joining` the cluster.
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
        self._seed: Iterable[tuple[str, Record]] = ()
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

    def seed(self, entries: Iterable[Entry], container: str) -> None:
        """Provide initial `entries` for the local copy of the shared keys. They are used only if that copy is missing.
        `container` identifies the part of the store that held them; empty if unknown."""
        self._seed = (
            (
                one.key,
                Record(value=one.value, stamp=max(1, one.version), version=one.version, container=container),
            )
            for one in entries
            if is_copied(one.key)
        )

    async def forget(self) -> None:
        """Discard the local copy of the shared keys, so that nothing is written back from it. Use this when the gateway
        is switched to another cluster's store."""
        await self._load()
        self._copy.clear()
        await self._copy.save()

    async def close(self) -> None:
        await self._copy.close()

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
        """Check `listing`, just read from the shared store for `prefix`, against the local copy, and return it. If the
        store has lost changes, write them back and return a new listing instead."""
        await self._load()
        if not is_copied(prefix):
            return listing
        return await self._comparison.verified_listing(prefix, listing)

    async def put(self, key: str, value: bytes, *, version: int | None = None) -> int:
        """Write the key by compare-and-set on `version` (None: any); return the new version."""
        return (await self.put_all([(key, value, version)]))[0]

    async def put_all(self, writes: Sequence[Write]) -> tuple[int, ...]:
        """Write the keys by compare-and-set, and return their new versions. Whether that is atomic depends on the
        underlying store. The changes are also saved to the local copy's file before this returns."""
        await self._load()
        if any(is_copied(key) and not self._copy.exists(key) for key, _, _ in writes):
            # Increment this gateway's checkpoint (its counter in the store) before creating keys. If an earlier
            # snapshot is restored later, the lower counter shows that the new keys were lost, not deleted.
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
        # Mark the key as deleted in the local copy, unless it has been created again meanwhile.
        if known is not None and (current is None or current.stamp == known.stamp):
            self._copy.set(key, rules.tombstone(known, self._clock.now()))
            await self._copy.save()

    def _next_stamp(self) -> int:
        """The timestamp for the next write, in microseconds. It is later than every timestamp that this gateway has
        seen, even if its clock is behind (a hybrid logical clock)."""
        return max(int(self._clock.now() * 1e6), self._copy.latest_stamp + 1)

    async def _load(self) -> None:
        async with self._loading:
            if self._loaded:
                return
            await self._copy.load(self._clock.now())
            if not self._copy.prefixes:
                for key, record in self._seed:
                    self._copy.set(key, record)
            self._seed = ()
            written = self._copy.header.written
            records = self._copy.below("").items()
            self._comparison.have_new_keys = {
                prefix_of(key) for key, record in records if record.checkpoint > written
            }
            self._loaded = True

    async def sync(self) -> None:
        """Compare the whole shared store with the local copy: write back what the store has lost, and take over its
        newer changes."""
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

    async def read_checkpoints(self) -> dict[str, Checkpoint]:
        """Read all gateways' checkpoints (the counters that reveal a rollback) from the shared store, by key."""
        await self._load()
        return checkpoints.parse_all((await self._store.read_consistent(checkpoints.PREFIX)).entries)

    async def write_checkpoint(self) -> None:
        """Increment this gateway's checkpoint: a counter in the shared store, which certifies that the store has every
        change that this gateway has seen. If the store has been rolled back, first write the lost changes back."""
        await self._load()
        wanted = self._copy.header.issued + 1
        for prefix in sorted(self._comparison.have_new_keys):
            # Check that newly seen keys are still in the store before incrementing the counter. If they were lost
            # meanwhile, the higher counter would make that loss look like a deletion.
            await self._comparison.read_and_verify(prefix)
            self._comparison.have_new_keys.discard(prefix)
        for _ in range(MAX_ATTEMPTS):
            if self._copy.header.written >= wanted:
                return  # a concurrent call has already written the checkpoint
            progress, version = await self._comparison.read_checkpoint()
            with suppress(Conflict):
                if progress.went_back:
                    await self._recover()
                else:
                    await self._advance(progress.stored, version)
                return
        raise Unavailable("this gateway's checkpoint in the registry keeps changing")

    async def _advance(self, stored: int, version: int) -> None:
        """Write the next number to this gateway's checkpoint, its counter in the shared store. `stored` is the
        counter's current value there, and `version` the version of its key. Raises Conflict if the key has changed."""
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
        """Repair the shared store after a rollback: write back all lost keys, and then the gateways' checkpoints (the
        counters that reveal a rollback). Raises Conflict if a concurrent change means that the caller must start
        again."""
        await self._store.require_own()
        async with self._recovering:
            progress, version = await self._comparison.read_checkpoint()
            if not progress.went_back:
                raise Conflict("the store was recovered meanwhile")
            log.warning("the registry has lost data or gone back in time")
            peers = self._copy.header.peers
            self._verified_for = frozenset()
            await self.report.add(())
            # Rewrite the checkpoint with its rolled-back number, which stays until the recovery is complete. The write
            # gives the key a new version, so a second loss during the recovery makes the final compare-and-set fail.
            version = await self._put_checkpoint(progress.stored, version)
            await self.sync()
            await self._advance(progress.stored, version)
            await self._restore_checkpoints(peers)

    async def _restore_checkpoints(self, peers: Mapping[str, str]) -> None:
        """After a recovery, write back the other gateways' checkpoints (their counters in the store), given in `peers`
        by key. Otherwise a gateway that is now stopped would later find its counter too low, and mistake real deletions
        for a data loss."""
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
        """Check the shared store for data loss every `POLL_INTERVAL` seconds, until cancelled. Errors are shown in
        `faults`."""
        while True:
            try:
                await self.maintain()
            except NodegateError as error:
                self._error = f"the registry cannot be checked for lost data: {error}"
            else:
                self._error = None
            await asyncio.sleep(POLL_INTERVAL)

    async def maintain(self) -> None:
        """Do one round of upkeep: read any data loss report, update this gateway's checkpoint (its counter in the
        store), and delete the checkpoints of long-absent gateways. Compare the whole store with the local copy if that
        is due, or if a new gateway is joining."""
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
            ):  # delete the checkpoint of a gateway that has been away so long that it would discard its local copy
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
        """Write back anything that the shared store has lost. Then return the report of the data loss that awaits an
        operator's decision, or None if there is none."""
        await self.write_checkpoint()
        await self.sync()
        self.report.update(await self._store.get(report.KEY))
        return self.report.current
