"""Bans that reach every gateway.

HAProxies tell each other of every ban where `cluster.peers` is set. Those that operators and nodes ask for are kept
in Consul besides, for gateways without peers, for one that was cut off, and for a restart of all HAProxies."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from urllib.parse import quote, unquote

from nodegate.common.errors import Conflict, Malformed, NodegateError, NotFound, Refused
from nodegate.common.model import Instant, Seconds
from nodegate.common.ports import Clock, Entry, KeyValues
from nodegate.context import Firewall
from nodegate.gateway.cluster.records import BANS, BanRecord, read_record, record_json
from nodegate.gateway.cluster.shared_probes import owner
from nodegate.haproxy.runtime.tables import Ban, Tables

log = logging.getLogger("nodegate.cluster")

RETRY = Seconds(2.0)
WAIT = Seconds(30.0)
KEPT = 3600.0
"""Seconds that an ended ban stays in Consul: longer than a gateway can be disconnected without being noticed."""
LIFTED_FOR = 600.0
"""Seconds in which a gateway that missed a ban still applies its lifting; later that could lift a newer ban."""


@dataclass(eq=False)
class SharedBans:
    """Counters and bans as the admin API uses them, with bans that reach all gateways.

    `living` names the gateways that are alive. `incarnation` changes when HAProxy may have lost its tables.
    """

    local: Firewall
    keys: KeyValues
    me: str
    living: Callable[[], Collection[str]]
    incarnation: Callable[[], object]
    clock: Clock
    _applied: dict[str, int] = field(default_factory=dict)
    _applied_to: object = None
    _pending: dict[str, BanRecord] = field(default_factory=dict)
    _read_error: str | None = None

    @property
    def faults(self) -> tuple[str, ...]:
        """What is wrong now, one sentence each."""
        unwritten = f"{len(self._pending)} bans are not in Consul yet; they are written when it is back"
        return tuple(filter(None, (self._read_error, unwritten if self._pending else None)))

    async def tables(self) -> Tables:
        return await self.local.tables()

    async def refusals(self) -> Tables:
        return await self.local.refusals()

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban:
        """Refuse a client on all gateways, here at once whether Consul can be reached or not; raises as the local
        one."""
        found = await self.local.ban(client, seconds, node=node)
        await self._publish(found.client, found.until, found.node)
        return found

    async def unban(self, client: str) -> bool:
        """Lift a ban on all gateways; False when there was none anywhere. Raises as the local one."""
        lifted = await self.local.unban(client)
        try:
            entry = await self.keys.get(_key(client))
            known = None if entry is None else read_record(BanRecord, entry.key, entry.value)
        except NodegateError:
            known = None
        if lifted or (known is not None and known.until > self.clock.now()):
            await self._publish(client, Instant(0.0))
            return True
        return False

    async def follow(self) -> None:
        """Apply the shared bans, for ever."""
        index = 0
        while True:
            try:
                await self._write_pending()
                listing = await self.keys.below(BANS, index=index, wait=RETRY if self._applied else WAIT)
                await self._apply(listing.entries)
                await self._clean(listing.entries)
            except NodegateError as error:
                self._read_error = f"bans of other gateways cannot be read: {error}"
                index = 0
                await asyncio.sleep(RETRY)
                continue
            self._read_error = None
            index = listing.index if listing.index >= index else 0

    async def _publish(self, client: str, until: Instant, node: str | None = None) -> None:
        """Write the ban, or its end, to Consul; what cannot be written now is written later."""
        self._pending[client] = BanRecord(until=until, by=self.me, at=self.clock.now(), node=node)
        try:
            await self._write_pending()
        except NodegateError as error:
            log.warning("the ban of %s is not in Consul yet: %s", client, error)

    async def _write_pending(self) -> None:
        for client, record in list(self._pending.items()):
            key = _key(client)
            self._applied[key] = await self.keys.put(key, record_json(record))
            if self._pending.get(client) is record:
                del self._pending[client]

    async def _apply(self, entries: Mapping[str, Entry]) -> None:
        anew = self._applied_to != (incarnation := self.incarnation())
        now = self.clock.now()
        for key, entry in entries.items():
            known, client = self._applied.get(key) == entry.version, unquote(key.removeprefix(BANS))
            if client in self._pending or (known and not anew):
                continue
            try:
                record = read_record(BanRecord, key, entry.value)
                if record.until > now:
                    await self.local.ban(client, record.until - now, node=record.node)
                elif not known and record.until <= 0 and now - record.at < LIFTED_FOR:
                    await self.local.unban(client)
            except (Malformed, Refused) as error:
                log.warning("the ban in the shared key %s is not in force here: %s", key, error)
            self._applied[key] = entry.version
        self._applied = {key: version for key, version in self._applied.items() if key in entries}
        self._applied_to = incarnation

    async def _clean(self, entries: Mapping[str, Entry]) -> None:
        """Remove bans that ended long ago; one gateway does it for all."""
        old = self.clock.now() - KEPT
        for key, entry in entries.items():
            if owner(key, {*self.living(), self.me}) != self.me:
                continue
            try:
                record = read_record(BanRecord, key, entry.value)
                if max(record.until, record.at) < old:
                    await self.keys.delete(key, version=entry.version)
            except (Malformed, NotFound, Conflict):
                continue


def _key(client: str) -> str:
    return f"{BANS}{quote(client, safe=':')}"
