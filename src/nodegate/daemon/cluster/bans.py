"""Applies bans of clients on all gateways of a cluster.

If the setting `cluster.peers` is on, HAProxy itself replicates every ban. Bans requested by operators are also
stored in the registry. That covers gateways without this setting, network partitions, and a restart of all HAProxy
processes at once."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import quote, unquote

from pydantic import TypeAdapter

from nodegate.base.files import kept
from nodegate.base.files.private import set_aside
from nodegate.base.files.reserve import Purpose
from nodegate.components import Firewall
from nodegate.daemon.cluster.records import BANS, BanRecord, read_record, record_json
from nodegate.daemon.cluster.shared_probes import owner
from nodegate.errors import Conflict, Malformed, NodegateError, NotFound, Refused, Unavailable
from nodegate.haproxy.runtime.tables import Ban, Tables, client_id
from nodegate.model import Instant, Seconds
from nodegate.model.actor import peer
from nodegate.monitoring.alerting.bans import AuditedBans
from nodegate.monitoring.telemetry.audit import acting, current_reason
from nodegate.ports import Clock, Entry, KeyValues, retention_time

log = logging.getLogger("nodegate.cluster")

RETRY_INTERVAL = Seconds(2.0)
WATCH_TIMEOUT = Seconds(30.0)
EXPIRED_BAN_TTL = 3600.0
"""Seconds for which a ban's record stays in the registry after the ban has ended. If the record has shortened or lifted
a longer ban, the time counts from the end of that longer ban."""
UNBAN_TTL = 600.0
"""The maximum age, in seconds, at which an unban that reaches this gateway late still lifts an automatic ban. With an
older unban, the automatic ban was probably imposed afterwards."""
ROUNDING = 2.0
"""Seconds by which the end of one ban may differ between gateways."""

_PENDING = TypeAdapter(dict[str, BanRecord])


def is_lifted(ban: Ban, record: BanRecord, now: Instant, *, is_new: bool) -> bool:
    """Whether this gateway must lift its local `ban` because of the client's `record` in the registry, which is an
    unban or an expired ban. `is_new` means that the record has not been applied here yet. Pure."""
    if abs(ban.until - record.replaced) <= ROUNDING:
        # This is the very ban that the record has ended. Lift it every time, because HAProxy's replication may bring it
        # back.
        return True
    return is_new and (not ban.automatic or (record.until <= 0 and now - record.at < UNBAN_TTL))


@dataclass(eq=False)
class SharedBans:
    """Wraps this gateway's firewall (`local`), so that bans and unbans apply to the whole cluster.

    Other fields:

    - `living` returns the names of the live gateways.
    - `incarnation` returns a value that changes when HAProxy may have lost its bans.
    - `file` keeps, across a restart, the changes that are not in the registry yet.
    - `audited` is `local` plus audit log entries. It applies operators' changes from other gateways."""

    local: Firewall
    keys: KeyValues
    me: str
    living: Callable[[], Collection[str]]
    incarnation: Callable[[], object]
    clock: Clock
    audited: AuditedBans | None = None
    file: Path | None = None
    _applied: dict[str, int] = field(default_factory=dict)
    _applied_to: object = None
    _listed: bool = False
    _pending: dict[str, BanRecord] = field(default_factory=dict)
    _written: set[str] = field(default_factory=set)
    """The keys of the bans that this gateway has written since it began its current read of the registry. That read may
    return outdated values for them."""
    _saved: dict[str, BanRecord] = field(default_factory=dict)
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    _read_error: str | None = None

    def __post_init__(self) -> None:
        if self.file is None:
            return
        try:
            self._pending = kept.load(self.file, _PENDING.validate_json) or {}
            self._saved = dict(self._pending)
        except (Unavailable, ValueError) as error:
            log.error("%s cannot be read, its bans are lost: %s", self.file, error)
            with suppress(OSError):
                set_aside(self.file)

    @property
    def warning(self) -> str | None:
        count = len(self._saved)
        if not count:
            return None
        return f"{count} bans are not in the registry yet; they are written when it is back"

    @property
    def faults(self) -> tuple[str, ...]:
        return tuple(filter(None, (self._read_error, self.warning)))

    async def tables(self, *, top: int = 0, also: Collection[str] = ()) -> Tables:
        return await self.local.tables(top=top, also=also)

    async def ban_of(self, client: str) -> Ban | None:
        return await self.local.ban_of(client)

    async def refusals(self) -> Tables:
        return await self.local.refusals()

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban:
        """Ban a client on all gateways. The ban applies here at once, even if the registry is unreachable. Errors of
        the local firewall are passed on."""
        async with self._lock:
            ban = await self.local.ban(client, seconds, node=node)
            record = BanRecord(
                until=ban.until, by=self.me, at=self.clock.now(), node=ban.node, reason=current_reason()
            )
            self._pending[ban.client] = record
        await self._publish(ban.client, record)
        return ban

    async def unban(self, client: str) -> bool:
        """Lift a client's ban on all gateways; False if the client was not banned. Errors of the local firewall are
        passed on."""
        client = client_id(client)
        async with self._lock:
            own = await self.local.ban_of(client)
            await self.local.unban(client)
            record = BanRecord(until=Instant(0.0), by=self.me, at=self.clock.now(), reason=current_reason())
            if own is not None:
                record = self._pending[client] = replace(record, replaced=own.until)
        if own is None:
            _, stored = await self._stored(client)
            if stored is None or stored.until <= record.at:
                return False
            self._pending[client] = record
        await self._publish(client, record)
        return True

    async def sync(self) -> None:
        """Apply the cluster's bans once. Raises NodegateError."""
        await self._apply((await self.keys.below(BANS)).entries)

    async def follow(self) -> None:
        index = 0
        while True:
            try:
                for client in self._saved.keys() & self._pending.keys():
                    await self._write(client, is_late=True)
                await self._save_pending(self._saved.keys())
                self._written.clear()
                listing = await self.keys.below(
                    BANS, index=index, wait=RETRY_INTERVAL if self._applied or self._saved else WATCH_TIMEOUT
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

    async def _publish(self, client: str, record: BanRecord) -> None:
        """Write a client's pending ban or unban to the registry. If that fails, it is saved on disk, and the `follow`
        task tries again."""
        try:
            await self._write(client, is_late=False)
        except NodegateError as error:
            log.warning("the ban of %s is not in the registry yet: %s", client, error)
        await self._save_pending({*self._saved, *([client] if self._pending.get(client) is record else [])})

    async def _write(self, client: str, *, is_late: bool) -> None:
        """Write a client's pending ban or unban to the registry. `is_late` marks a retry of a failed write, which is
        dropped if the registry has a newer record by now."""
        key = ban_key(client)
        while (record := self._pending.get(client)) is not None:
            version, stored = await self._stored(client)
            if is_late and stored is not None and stored.at > record.at:
                self._applied.pop(key, None)
            else:
                ends = max(record.replaced, *((stored.until, stored.replaced) if stored else (Instant(0.0),)))
                value = replace(record, replaced=ends if ends > record.until else Instant(0.0))
                try:
                    self._applied[key] = await self.keys.put(key, record_json(value), version=version)
                except Conflict:
                    continue
                self._written.add(key)
            if self._pending.get(client) is record:
                del self._pending[client]

    async def _stored(self, client: str) -> tuple[int, BanRecord | None]:
        """The version and the content of a client's ban record in the registry; None as the content if it is missing or
        invalid. Raises NodegateError."""
        if (entry := await self.keys.get(ban_key(client))) is None:
            return 0, None
        with suppress(Malformed):
            return entry.version, read_record(BanRecord, entry.key, entry.value)
        return entry.version, None

    async def _save_pending(self, clients: Collection[str]) -> None:
        """Save on disk the bans and unbans of these clients that could not be written to the registry yet."""
        before = self._saved
        self._saved = {client: self._pending[client] for client in clients if client in self._pending}
        if self.file is not None and self._saved != before:
            try:
                async with self._lock:
                    await asyncio.to_thread(
                        kept.keep, self.file, _PENDING.dump_json(self._saved), reserve=Purpose.CHANGES
                    )
            except Unavailable as error:
                log.error("%s", error)

    async def _local_bans(self) -> dict[str, Ban]:
        return {ban.client: ban for ban in (await self.local.refusals()).bans}

    async def _apply(self, entries: Mapping[str, Entry]) -> None:
        async with self._lock:
            reapply = self._applied_to != (incarnation := self.incarnation())
            own: dict[str, Ban] | None = None
            for key, entry in entries.items():
                applied = self._applied.get(key)
                client = unquote(key.removeprefix(BANS))
                if client in self._pending or (key in self._written and entry.version < (applied or 0)):
                    continue
                is_new = applied != entry.version
                now = self.clock.now()
                try:
                    record = read_record(BanRecord, key, entry.value)
                    # Only operators' new bans and unbans go to the audit log. The first read after a start merely
                    # restores existing ones.
                    is_change = self._listed and is_new and record.node is None
                    bans = self.audited if self.audited is not None and is_change else self.local
                    with acting(peer(record.by), record.reason):
                        if record.until > now and (is_new or reapply):
                            await bans.ban(client, record.until - now, node=record.node)
                        elif record.until <= now and (is_new or record.replaced > now):
                            own = await self._local_bans() if own is None else own
                            if client in own and is_lifted(own[client], record, now, is_new=is_new):
                                await bans.unban(client)
                except (Malformed, Refused) as error:
                    if is_new:
                        log.warning("cannot apply the ban in shared key %s: %s", key, error)
                self._applied[key] = entry.version
            self._applied = {
                key: version
                for key, version in self._applied.items()
                if key in entries or key in self._written
            }
            self._applied_to = incarnation
            self._listed = True

    async def _delete_expired(self, entries: Mapping[str, Entry]) -> None:
        """Delete long-expired bans; each key is deleted by one gateway only."""
        cutoff = retention_time(self.clock) - EXPIRED_BAN_TTL
        for key, entry in entries.items():
            if owner(key, {*self.living(), self.me}) != self.me:
                continue
            try:
                record = read_record(BanRecord, key, entry.value)
                if max(record.until, record.at, record.replaced) < cutoff:
                    await self.keys.delete(key, version=entry.version)
            except (Malformed, NotFound, Conflict):
                continue


def ban_key(client: str) -> str:
    return f"{BANS}{quote(client, safe=':')}"
