"""Shares validators' registrations through the cluster's key-value store, under `nodegate/validators/POOL/TOPIC/SHARD`.

Each gateway merges the shared values into its local store; the registration that a client sent last wins. If it has
newer registrations than a shared value, it rewrites that value by compare-and-set. So no request waits for the
cluster's store, and the gateways restore any values that it loses.
"""

from __future__ import annotations

import asyncio
import logging
import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Literal

import msgspec

from nodegate.chains.beacon.registrations.formats import FEE_RECIPIENTS, TOPICS, Registration, Topic
from nodegate.chains.beacon.registrations.store import RegistrationStore, Scope
from nodegate.errors import Conflict, NodegateError, NotFound
from nodegate.model import Snapshot
from nodegate.model.validators import PREFIX
from nodegate.ports import Clock, Entry, KeyValues, Listing, version_of

log = logging.getLogger("nodegate.cluster")

SHARDS = 16
"""The number of stored values into which one pool's validator registrations of one type are split. It is part of the
stored format."""

MAX_VALUE_BYTES = 500_000
"""The size limit of one shared value. Consul allows 512 KiB."""

MAX_DECODED_BYTES = 16 * 2**20

MAX_TOTAL_BYTES = 8 * 2**20
"""The size limit of all shared values together."""

POLL_INTERVAL = 0.25
"""Seconds between two checks of the local store."""

FULL_SYNC_INTERVAL = 60.0
"""Seconds between two full comparisons of the local and the shared validator registrations. Only a full comparison
finds registrations that have expired, or that a client has resent unchanged."""

RENEWAL_SECONDS = 600.0
"""When a client resends a validator registration unchanged, the shared copy is rewritten only if it is more than this
many seconds older."""

RETRY_DELAY = 2.0

_Value = tuple[Literal[1], list[Registration]]
"""The content of a shared value before compression: a JSON array of the format's version and the validator
registrations."""


class SharedRegistrations:
    """Exchanges validators' registrations with the cluster's store.

    The argument `clock` must be the system clock. `max_bytes` limits the total size of the shared values, and half of
    it is reserved for fee recipients."""

    def __init__(
        self,
        store: RegistrationStore,
        shared: KeyValues,
        clock: Clock,
        snapshot: Callable[[], Snapshot],
        max_bytes: int = MAX_TOTAL_BYTES,
    ) -> None:
        self._store = store
        self._shared = shared
        self._clock = clock
        self._snapshot = snapshot
        self._max_bytes = max_bytes
        # By key prefix: the local store's revision and the shared values' versions, as of the last sync.
        self._synced: dict[str, object] = {}
        self._full_sync_at = clock.now()
        self._oversized: dict[tuple[str, Topic], str] = {}
        self._error = ""

    @property
    def faults(self) -> tuple[str, ...]:
        """Messages about problems that may keep validators' fee recipients from reaching the other gateways."""
        oversized = [text for (_, topic), text in self._oversized.items() if topic is FEE_RECIPIENTS]
        return tuple(filter(None, (self._error, *oversized)))

    async def run(self) -> None:
        while True:
            try:
                if self._pools():
                    await self._follow()
            except NodegateError as error:
                self._error = f"validator registrations cannot be shared with other gateways: {error}"
            await asyncio.sleep(RETRY_DELAY)

    async def sync(self, listing: Listing) -> None:
        """Exchange each type of validator registration that has changed locally or in `listing`, the current content of
        the cluster's store. Raises Unavailable."""
        now = self._clock.now()
        if now - self._full_sync_at >= FULL_SYNC_INTERVAL:
            self._synced.clear()
            self._full_sync_at = now
        revisions = await self._store.revisions()
        sizes = {key: len(entry.value) for key, entry in listing.entries.items()}
        for topic in TOPICS:
            for pool, head in self._pools().items():
                prefix = f"{PREFIX}{pool}/{topic.name}/"
                entries = {key: entry for key, entry in listing.entries.items() if key.startswith(prefix)}
                revision = revisions.get((pool, topic.name))
                state = (revision, {key: entry.version for key, entry in entries.items()})
                if (revision or entries) and self._synced.get(prefix) != state:
                    await self._sync_topic(Scope(pool, topic, now, head), prefix, entries, sizes)
                    self._synced[prefix] = state
        self._error = ""

    def _pools(self) -> dict[str, int | None]:
        """The pools of beacon nodes, each with its head."""
        snapshot = self._snapshot()
        heads = {pool: view.height for pool, view in snapshot.health.pools.items()}
        return {node.pool: heads.get(node.pool) for node in snapshot.nodes if node.kind == "beacon"}

    async def _follow(self) -> None:
        listing = await self._shared.below(PREFIX)
        while self._pools():
            change = asyncio.create_task(self._shared.below(PREFIX, index=listing.index))
            try:
                while not change.done():
                    await self.sync(listing)
                    await asyncio.wait([change], timeout=POLL_INTERVAL)
                listing = change.result()
            finally:
                change.cancel()
                await asyncio.gather(change, return_exceptions=True)

    async def _sync_topic(
        self, scope: Scope, prefix: str, entries: Mapping[str, Entry], sizes: dict[str, int]
    ) -> None:
        """Merge the shared `entries` of one pool and type of registration into the local store, and write back what is
        newer here. `sizes` has the size in bytes of every shared value by key, and is updated in place."""
        theirs = await asyncio.to_thread(lambda: {key: decode(entry.value) for key, entry in entries.items()})
        if theirs:
            await self._store.merge(scope, [each for items in theirs.values() for each in items])
        values = await asyncio.to_thread(changed_values, prefix, await self._store.read(scope), theirs)
        limit = self._max_bytes if scope.topic is FEE_RECIPIENTS else self._max_bytes // 2
        fits = True
        for key, value in values.items():
            version = version_of(entries.get(key))
            growth = len(value) - sizes.get(key, 0)
            if len(value) > MAX_VALUE_BYTES or (growth > 0 and sum(sizes.values()) + growth > limit):
                fits = False
                continue
            # On a concurrent change, the next listing triggers another sync.
            with suppress(Conflict, NotFound):
                if value:
                    await self._shared.put(key, value, version=version)
                else:
                    await self._shared.delete(key, version=version)
                sizes[key] = len(value)
        self._report_size(scope, fits=fits)

    def _report_size(self, scope: Scope, *, fits: bool) -> None:
        key = (scope.pool, scope.topic)
        if fits:
            self._oversized.pop(key, None)
        elif key not in self._oversized:
            text = f"pool {scope.pool} has too many {scope.topic.label} to share them all with other gateways"
            log.warning("%s", text)
            self._oversized[key] = text


def changed_values(
    prefix: str, own: Iterable[Registration], theirs: Mapping[str, Sequence[Registration]]
) -> dict[str, bytes]:
    """The shared values that must be rewritten so that they hold the local registrations `own`, by key. An empty value
    means that the key is to be deleted. The shared registrations `theirs` must already be merged into `own`."""
    shards: dict[str, list[Registration]] = {key: [] for key in theirs}
    for each in own:
        shards.setdefault(f"{prefix}{zlib.crc32(each.key.encode()) % SHARDS}", []).append(each)
    values = {}
    for key, items in shards.items():
        if not items:
            values[key] = b""
        elif _is_outdated(theirs.get(key, ()), items):
            values[key] = encode(items)
    return values


def _is_outdated(theirs: Iterable[Registration], own: Iterable[Registration]) -> bool:
    shared = {each.key: each for each in theirs}
    return any(
        (known := shared.get(each.key)) is None
        or known.item != each.item
        or each.received - known.received > RENEWAL_SECONDS
        for each in own
    )


def encode(registrations: list[Registration]) -> bytes:
    return zlib.compress(msgspec.json.encode((1, registrations)))


def decode(value: bytes) -> list[Registration]:
    """Decompress and parse the validator registrations in a shared value. A damaged value yields an empty list, so that
    any gateway that has the registrations overwrites it."""
    try:
        _, registrations = msgspec.json.decode(
            zlib.decompressobj().decompress(value, MAX_DECODED_BYTES), type=_Value
        )
    except (zlib.error, ValueError):
        return []
    return registrations
