"""Keeps API keys and plans in a key-value store, one value per record, so that concurrent changes of different records
do not conflict.

In a cluster, the records are in the shared store, and each gateway keeps a local copy from which it starts. A gateway
uploads the records that the shared store has never had, such as its own keys when it joins, or revocations that a
restored backup lacks. If the shared store loses data, `store.recovery` writes it back before this module reads
it."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Generic, TypeVar

from pydantic import ValidationError

from nodegate.errors import Conflict, Malformed, NodegateError, NotFound
from nodegate.keys.definitions import KeyRecord, PlanRecord, day_of
from nodegate.model import Seconds
from nodegate.model.actor import peer
from nodegate.monitoring.telemetry.audit import acting
from nodegate.monitoring.telemetry.events import Event
from nodegate.ports import Clock, Entry, KeyValues, retention_time
from nodegate.store.sqlite import SqliteKeys

R = TypeVar("R", KeyRecord, PlanRecord)

WATCH_TIMEOUT = Seconds(30.0)
RETRY_INTERVAL = 2.0
BATCH_INTERVAL = 0.1
"""Seconds to pause between two reads of the cluster's records, so that a burst of changes is read at once."""


class RecordStore(ABC, Generic[R]):
    """The base class of the stores of API keys and of plans.

    The argument `local` is this gateway's database at the path `file`, and `shared` is the cluster's store, if any. The
    callback `changed` runs after any record has changed."""

    prefix: str
    noun: str

    def __init__(
        self,
        file: Path,
        local: SqliteKeys,
        shared: KeyValues | None,
        *,
        clock: Clock,
        emit: Callable[[Event], None],
        changed: Callable[[], None],
    ) -> None:
        self._file = file
        self._local = local
        self._shared = shared
        self._clock = clock
        self._emit = emit
        self._changed = changed
        self._parsed: dict[str, tuple[bytes, R]] = {}
        self._copied: dict[str, R] = {}
        self._lock = asyncio.Lock()
        self._started_at = clock.now()
        self.records: dict[str, R] = {}
        self.loaded = False
        """False while the records are unknown, which is not the same as having none."""
        self.faults: dict[str, str] = {}

    @abstractmethod
    def _decode(self, value: bytes) -> R:
        """Parse a stored value. Raises ValidationError."""

    @abstractmethod
    def _encode(self, record: R) -> bytes: ...

    @abstractmethod
    def _audit(self, action: str, old: R | None, new: R) -> None:
        """Emit an audit event for a change of a record, with its old and new value. `action` is a word such as
        "revoked"."""

    @abstractmethod
    def _peer_action(self, old: R | None, new: R) -> str | None:
        """The audit action, such as "revoked", for a change that another gateway has made; None if it needs no
        event."""

    def _newest(self, own: R | None, stored: R) -> R:
        return own if own is not None and own.supersedes(stored) else stored

    @property
    def backing(self) -> KeyValues:
        """Where changes are written: the cluster's store, or else this gateway's file."""
        return self._shared or self._local

    async def load(self) -> None:
        """Read this gateway's records, unless they are loaded already. Raises Unavailable."""
        if not self.loaded and self._file.exists():
            self._copied = self._read((await self._local.below(self.prefix)).entries)
            self.records = self._copied | self.records
        self.loaded = True

    async def check_file(self) -> None:
        """Raise Unavailable if the file is damaged, which would otherwise show only at the next change or start."""
        await self._local.check()

    async def change(self, name: str, action: str, update: Callable[[R | None], R]) -> R:
        """Replace the record `name` with `update(record)`, and emit an audit event for `action`. All changes by
        operators go through this method. Raises what `update` raises, Conflict after a concurrent change, and
        Unavailable."""
        async with self._lock:
            await self.load()
            entry = await self.backing.get(self.prefix + name)
            old = self.records.get(name)
            try:
                if entry is not None:
                    old = self._newest(old, self._parse(entry))
            except Malformed:
                # The stored value is invalid. Fail only if no valid version of the record is in memory; otherwise the
                # change starts from that version, and overwrites the invalid value.
                if old is None:
                    raise
            new = update(old)
            if new == old:
                return new
            await self.backing.put(self.prefix + name, self._encode(new), version=_version(entry))
            self.records[name] = new
            if self._shared is not None:
                await self._copy({name: new})
        self._audit(action, old, new)
        self._changed()
        return new

    async def sync(self) -> None:
        """Bring the in-memory `records` up to date from the cluster's store, or without a cluster from the local file.
        Raises NodegateError."""
        if self._shared is None:
            await self.load()
        else:
            await self._merge(self._shared, (await self._shared.below(self.prefix)).entries)

    async def follow(self) -> None:
        """Apply the changes of other gateways. Runs until cancelled."""
        assert self._shared is not None
        index = 0
        while True:
            try:
                listing = await self._shared.below(self.prefix, index=index, wait=WATCH_TIMEOUT)
                await self._merge(self._shared, listing.entries)
            except NodegateError as error:
                self.faults["shared"] = f"the cluster's {self.noun}s cannot be read: {error}"
                index = 0
                await asyncio.sleep(RETRY_INTERVAL)
                continue
            self.faults.pop("shared", None)
            index = listing.index if listing.index >= index else 0
            await asyncio.sleep(BATCH_INTERVAL)

    async def forget_obsolete(self) -> None:
        """Delete revoked keys or deleted plans once they are older than all retained usage. Raises Unavailable."""
        today = day_of(retention_time(self._clock))
        for name in [name for name, record in self.records.items() if record.is_obsolete(today)]:
            async with self._lock:
                for store in filter(None, (self._shared, self._local)):
                    entry = await store.get(self.prefix + name)
                    if entry is not None and self._parse(entry).is_obsolete(today):
                        with suppress(NotFound, Conflict):
                            await store.delete(entry.key, version=entry.version)
                if self.records[name].is_obsolete(today):
                    del self.records[name]

    async def _merge(self, shared: KeyValues, entries: Mapping[str, Entry]) -> None:
        theirs = self._read(entries)
        today = day_of(self._clock.now())
        async with self._lock:
            # If the local file is unreadable, go on with the cluster's records. `_copy` reports the file's fault.
            with suppress(NodegateError):
                await self.load()
            newest = {name: self._newest(self.records.get(name), record) for name, record in theirs.items()}
            with acting(peer()):
                for name, new in newest.items():
                    self._audit_peer(self.records.get(name), new)
            self.records = self.records | newest
            self.loaded = True
            self._changed()
            await self._copy(self.records)
        for name, record in list(self.records.items()):
            entry = entries.get(self.prefix + name)
            is_lost = entry is None or (name in theirs and record.supersedes(theirs[name]))
            if is_lost and not record.is_obsolete(today):
                # A conflict means that the record was just changed; the next read of the store merges that change.
                with suppress(Conflict):
                    await shared.put(self.prefix + name, self._encode(record), version=_version(entry))

    def _audit_peer(self, old: R | None, new: R) -> None:
        if old is new or old == new:
            return
        if old is None and new.created_at < self._started_at:
            # A record from before this daemon's start is not a change. This gateway merely sees it for the first time.
            return
        if action := self._peer_action(old, new):
            self._audit(action, old, new)

    async def _copy(self, records: Mapping[str, R]) -> None:
        new = {name: record for name, record in records.items() if self._copied.get(name) is not record}
        try:
            if new:
                await self._local.put_all(
                    [(self.prefix + name, self._encode(record), None) for name, record in new.items()]
                )
        except NodegateError as error:
            self.faults["copy"] = f"the cluster's {self.noun}s cannot be copied to this gateway: {error}"
        else:
            self._copied |= new
            self.faults.pop("copy", None)

    def _read(self, entries: Mapping[str, Entry]) -> dict[str, R]:
        """The valid records, by name. The first invalid one is reported."""
        records = {}
        self.faults.pop("record", None)
        for entry in entries.values():
            try:
                record = self._parse(entry)
                records[record.name] = record
            except Malformed as error:
                self.faults.setdefault("record", str(error))
        return records

    def _parse(self, entry: Entry) -> R:
        """Parse an entry, or reuse the last result for the same value. Raises Malformed."""
        known = self._parsed.get(entry.key)
        if known is not None and known[0] == entry.value:
            return known[1]
        try:
            record = self._decode(entry.value)
        except ValidationError as error:
            first = error.errors()[0]
            where = ".".join(map(str, first["loc"])) or "the value"
            raise Malformed(f"{entry.key} is not a valid {self.noun}: {where}: {first['msg']}") from error
        if entry.key != self.prefix + record.name:
            raise Malformed(f"{entry.key} is not a valid {self.noun}: it is named {record.name}")
        self._parsed[entry.key] = entry.value, record
        return record


def _version(entry: Entry | None) -> int:
    return 0 if entry is None else entry.version
