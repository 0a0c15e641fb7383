"""Cluster-wide bans.

With `cluster.peers`, HAProxy replicates every ban to its peers. Bans by operators and nodes are also stored in Consul,
to cover gateways without peers, network partitions, and a restart of all HAProxy processes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from urllib.parse import quote, unquote

from nodegate.common.errors import Conflict, Malformed, NodegateError, NotFound, Refused
from nodegate.common.model import Instant, Seconds
from nodegate.common.model.actor import peer
from nodegate.common.ports import Clock, Entry, KeyValues
from nodegate.context import Firewall
from nodegate.gateway.cluster.records import BANS, BanRecord, read_record, record_json
from nodegate.gateway.cluster.shared_probes import owner
from nodegate.haproxy.runtime.tables import Ban, Tables
from nodegate.monitoring.alerting.bans import AuditedBans
from nodegate.monitoring.telemetry.audit import acting, current_reason

log = logging.getLogger("nodegate.cluster")

RETRY_INTERVAL = Seconds(2.0)
WATCH_TIMEOUT = Seconds(30.0)
EXPIRED_BAN_TTL = 3600.0
"""Seconds that an expired ban stays in Consul: longer than a gateway can be disconnected unnoticed."""
UNBAN_TTL = 600.0
"""Seconds during which a gateway still applies an unban that it missed; later it could lift a newer ban."""


@dataclass(eq=False)
class SharedBans:
    """The admin API's firewall, with cluster-wide bans.

    `living` returns the live gateways. `incarnation` changes when HAProxy may have lost its tables. `audited`
    is `local` for the changes of other gateways' operators."""

    local: Firewall
    keys: KeyValues
    me: str
    living: Callable[[], Collection[str]]
    incarnation: Callable[[], object]
    clock: Clock
    audited: AuditedBans | None = None
    _applied: dict[str, int] = field(default_factory=dict)
    _applied_to: object = None
    _listed: bool = False
    _pending: dict[str, BanRecord] = field(default_factory=dict)
    _read_error: str | None = None

    @property
    def faults(self) -> tuple[str, ...]:
        unwritten = f"{len(self._pending)} bans are not in Consul yet; they are written when it is back"
        return tuple(filter(None, (self._read_error, unwritten if self._pending else None)))

    async def tables(self) -> Tables:
        return await self.local.tables()

    async def refusals(self) -> Tables:
        return await self.local.refusals()

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban:
        """Ban a client on all gateways; locally at once, even without Consul. Raises like the local firewall."""
        ban = await self.local.ban(client, seconds, node=node)
        await self._publish(ban.client, ban.until, ban.node)
        return ban

    async def unban(self, client: str) -> bool:
        """Lift a ban on all gateways; False if none had it. Raises like the local firewall."""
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
        index = 0
        while True:
            try:
                await self._write_pending()
                listing = await self.keys.below(
                    BANS, index=index, wait=RETRY_INTERVAL if self._applied else WATCH_TIMEOUT
                )
                await self._apply(listing.entries)
                await self._delete_expired(listing.entries)
            except NodegateError as error:
                self._read_error = f"bans of other gateways cannot be read: {error}"
                index = 0
                await asyncio.sleep(RETRY_INTERVAL)
                continue
            self._read_error = None
            index = listing.index if listing.index >= index else 0

    async def _publish(self, client: str, until: Instant, node: str | None = None) -> None:
        """Write the ban or unban to Consul; a failed write is retried later."""
        self._pending[client] = BanRecord(
            until=until, by=self.me, at=self.clock.now(), node=node, reason=current_reason()
        )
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
        reapply = self._applied_to != (incarnation := self.incarnation())
        now = self.clock.now()
        for key, entry in entries.items():
            known, client = self._applied.get(key) == entry.version, unquote(key.removeprefix(BANS))
            if client in self._pending or (known and not reapply):
                continue
            try:
                record = read_record(BanRecord, key, entry.value)
                # A ban that is restored after a restart is not a change.
                is_news = self._listed and not known and record.node is None
                bans = self.audited if self.audited is not None and is_news else self.local
                with acting(peer(record.by), record.reason):
                    if record.until > now:
                        await bans.ban(client, record.until - now, node=record.node)
                    elif not known and record.until <= 0 and now - record.at < UNBAN_TTL:
                        await bans.unban(client)
            except (Malformed, Refused) as error:
                log.warning("cannot apply the ban in shared key %s: %s", key, error)
            self._applied[key] = entry.version
        self._applied = {key: version for key, version in self._applied.items() if key in entries}
        self._applied_to, self._listed = incarnation, True

    async def _delete_expired(self, entries: Mapping[str, Entry]) -> None:
        """Delete long-expired bans; each key is deleted by one gateway only."""
        cutoff = self.clock.now() - EXPIRED_BAN_TTL
        for key, entry in entries.items():
            if owner(key, {*self.living(), self.me}) != self.me:
                continue
            try:
                record = read_record(BanRecord, key, entry.value)
                if max(record.until, record.at) < cutoff:
                    await self.keys.delete(key, version=entry.version)
            except (Malformed, NotFound, Conflict):
                continue


def _key(client: str) -> str:
    return f"{BANS}{quote(client, safe=':')}"
