"""The records of API keys: one value for each in a key-value store, so that concurrent changes of different keys all count.

In a cluster that store is the shared one, and each gateway keeps a copy. It starts from the copy, and shares records that
the cluster has never had: those of a single gateway that joins it, and revocations that a restored backup lacks. What the store
itself loses, `nodes.registry.recovery` writes back before this module reads it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from pydantic import ValidationError

from nodegate.common.errors import Conflict, Malformed, NodegateError, NotFound
from nodegate.common.model import Seconds
from nodegate.common.model.actor import peer
from nodegate.common.model.api_keys import CallTotals
from nodegate.common.ports import Clock, Entry, KeyValues
from nodegate.core.api_keys import KeyRecord, day_of
from nodegate.core.views.api_keys import key_row
from nodegate.monitoring.telemetry.audit import acting, audit_event
from nodegate.monitoring.telemetry.events import Event, Kind
from nodegate.nodes.registry.replicated.keys import ReplicatedKeys

PREFIX = "nodegate/api-keys/"

WATCH_TIMEOUT = Seconds(30.0)
RETRY_INTERVAL = 2.0
BATCH_INTERVAL = 0.1
"""Seconds between two listings, so that many changes in a row are read together."""

_DERIVED_FIELDS = {"name", "source", "calls_today", "calls_this_month", "units_today", "units_this_month"}


class KeyStore:
    """`file` has this gateway's records, and `shared` the cluster's, if any. `changed` is called when `records` has changed."""

    def __init__(
        self,
        file: Path,
        shared: KeyValues | None,
        *,
        clock: Clock,
        emit: Callable[[Event], None],
        changed: Callable[[], None],
    ) -> None:
        self._file = file
        self._local = ReplicatedKeys(file, clock)
        self._shared = shared
        self._clock = clock
        self._emit = emit
        self._changed = changed
        self._parsed: dict[str, tuple[bytes, KeyRecord]] = {}
        self._copied: dict[str, KeyRecord] = {}
        self._lock = asyncio.Lock()
        self._started_at = clock.now()
        self.records: dict[str, KeyRecord] = {}
        self.loaded = False
        """False while the keys are unknown, which is not the same as having none."""
        self.faults: dict[str, str] = {}

    async def load(self) -> None:
        """Read this gateway's records, unless that is done. Raises Unavailable."""
        if not self.loaded and self._file.exists():
            self._copied = self._read((await self._local.below(PREFIX)).entries)
            self.records = self._copied | self.records
        self.loaded = True

    async def change(
        self, name: str, action: str, update: Callable[[KeyRecord | None], KeyRecord]
    ) -> KeyRecord:
        """Replace a key's record with `update(record)`, and emit an event with the old and the new value. Every change of a
        key is made here. Raises what `update` raises, Conflict after a concurrent change, and Unavailable."""
        async with self._lock:
            await self.load()
            store = self._shared or self._local
            entry = await store.get(PREFIX + name)
            old = self.records.get(name)
            with suppress(*([Malformed] if old else [])):  # the change then repairs the value
                old = _newest(old, self._parse(entry) if entry else None)
            new = update(old)
            if new == old:
                return new
            await store.put(PREFIX + name, _json(new), version=entry.version if entry else 0)
            self.records[name] = new
            if self._shared is not None:
                await self._copy({name: new})
        self._record(action, old, new)
        self._changed()
        return new

    def _record(self, action: str, old: KeyRecord | None, new: KeyRecord) -> None:
        now = self._clock.now()
        name = new.name
        before, after = (
            each and key_row(each, CallTotals(), now).model_dump(mode="json", exclude=_DERIVED_FIELDS)
            for each in (old, new)
        )
        text = f"the API key {name} was {action}"
        self._emit(
            audit_event(now, Kind.KEY_CHANGED, f"key/{name}", text, action=action, old=before, new=after)
        )

    async def sync(self) -> None:
        """Read the cluster's records once. Raises NodegateError."""
        assert self._shared is not None
        await self._merge(self._shared, (await self._shared.below(PREFIX)).entries)

    async def follow(self) -> None:
        """Apply the changes of other gateways. Runs until cancelled."""
        assert self._shared is not None
        index = 0
        while True:
            try:
                listing = await self._shared.below(PREFIX, index=index, wait=WATCH_TIMEOUT)
                await self._merge(self._shared, listing.entries)
            except NodegateError as error:
                self.faults["shared"] = f"the cluster's API keys cannot be read: {error}"
                index = 0
                await asyncio.sleep(RETRY_INTERVAL)
                continue
            self.faults.pop("shared", None)
            index = listing.index if listing.index >= index else 0
            await asyncio.sleep(BATCH_INTERVAL)

    async def forget_obsolete(self) -> None:
        """Delete the keys that were revoked before the oldest usage that is kept. Raises Unavailable."""
        today = day_of(self._clock.now())
        for name in [name for name, record in self.records.items() if record.is_obsolete(today)]:
            async with self._lock:
                for store in filter(None, (self._shared, self._local)):
                    entry = await store.get(PREFIX + name)
                    if entry is not None and self._parse(entry).is_obsolete(today):
                        with suppress(NotFound, Conflict):
                            await store.delete(entry.key, version=entry.version)
                if self.records[name].is_obsolete(today):
                    del self.records[name]

    async def close(self) -> None:
        await self._local.close()

    async def _merge(self, shared: KeyValues, entries: Mapping[str, Entry]) -> None:
        theirs = self._read(entries)
        today = day_of(self._clock.now())
        async with self._lock:
            with suppress(NodegateError):  # `_copy` reports it, and the cluster has the keys
                await self.load()
            newest = {
                name: _newest(self.records.get(name), record) or record for name, record in theirs.items()
            }
            with acting(peer()):
                for name, new in newest.items():
                    old = self.records.get(name)
                    # The keys that a gateway finds when it joins are not changes.
                    if old is not new and old != new and (old or new.created_at >= self._started_at):
                        self._record(_action(old, new), old, new)
            self.records = self.records | newest
            self.loaded = True
            self._changed()
            await self._copy(self.records)
        for name, record in list(self.records.items()):
            entry = entries.get(PREFIX + name)
            is_lost = record.supersedes(theirs[name]) if name in theirs else entry is None
            if is_lost and not record.is_obsolete(today):
                with suppress(Conflict):  # the listing is already outdated
                    await shared.put(PREFIX + name, _json(record), version=entry.version if entry else 0)

    async def _copy(self, records: Mapping[str, KeyRecord]) -> None:
        new = {name: record for name, record in records.items() if self._copied.get(name) is not record}
        try:
            if new:
                await self._local.put_all(
                    [(PREFIX + name, _json(record), None) for name, record in new.items()]
                )
        except NodegateError as error:
            self.faults["copy"] = f"the cluster's API keys cannot be copied to this gateway: {error}"
        else:
            self._copied |= new
            self.faults.pop("copy", None)

    def _read(self, entries: Mapping[str, Entry]) -> dict[str, KeyRecord]:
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

    def _parse(self, entry: Entry) -> KeyRecord:
        """Raises Malformed."""
        value, record = self._parsed.get(entry.key, (None, None))
        if record is None or value != entry.value:
            try:
                record = KeyRecord.model_validate_json(entry.value)
            except ValidationError as error:
                first = error.errors()[0]
                where = ".".join(map(str, first["loc"])) or "the value"
                raise Malformed(f"{entry.key} is not a valid API key: {where}: {first['msg']}") from error
            if entry.key != PREFIX + record.name:
                raise Malformed(f"{entry.key} is not a valid API key: it is named {record.name}")
            self._parsed[entry.key] = entry.value, record
        return record


def parse_record(key: str, value: bytes | None) -> KeyRecord | None:
    """The API key in an entry of a store; None if the entry is something else, or invalid."""
    if value is not None and key.startswith(PREFIX):
        with suppress(ValidationError):
            return KeyRecord.model_validate_json(value)
    return None


def _newest(own: KeyRecord | None, stored: KeyRecord | None) -> KeyRecord | None:
    if own is not None and (stored is None or own.supersedes(stored)):
        return own
    return stored


def _action(old: KeyRecord | None, new: KeyRecord) -> str:
    if old is None:
        return "added"
    if new.revoked_at not in {None, old.revoked_at}:
        return "revoked"
    return "changed" if new.hash == old.hash else "rotated"


def _json(record: KeyRecord) -> bytes:
    return record.model_dump_json().encode()
