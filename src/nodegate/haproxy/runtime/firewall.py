"""HAProxy's method, rule and client counters, and its bans, which survive reloads, crashes, `nodegate down` and reboots."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from pydantic import TypeAdapter

from nodegate.common.errors import Malformed, Refused, Unavailable
from nodegate.common.model import Instant
from nodegate.common.model.clients import is_key_client
from nodegate.common.offload import offload
from nodegate.common.systemfile.kept import keep
from nodegate.common.systemfile.private import read_private, set_aside
from nodegate.common.systemfile.reserve import Purpose
from nodegate.haproxy.config.firewall.counters import BANS, BY_NODE, CLIENTS_1M, KEY_BANS, METHODS, RULES
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime import tables
from nodegate.haproxy.runtime.client_tables import SMALL_TABLE, ClientTables, reusable_until
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.tables import Ban, Tables

log = logging.getLogger("nodegate.dataplane")

WRITE_BACKOFF_FACTOR = 20.0
"""After a write, wait this many times its duration: 100,000 constantly changing bans are 8 MB per write."""

_NO_TABLE = "No such table"

_BANS = TypeAdapter(dict[str, tuple[Ban, ...]])


class BanFile:
    """The bans by client, in memory and in `file`. `fault` is the reason why the file is out of date, or None."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._bans: dict[str, Ban] | None = None
        self._stale = False
        self._next_write = 0.0
        self.fault: str | None = None

    async def load(self) -> None:
        """Read the file once. A damaged file is moved aside."""
        if self._bans is not None:
            return
        try:
            text = await asyncio.to_thread(read_private, self._file)
            bans: tuple[Ban, ...] = ()
            if text is not None:
                bans = _BANS.validate_json(text)["bans"]
                with suppress(Unavailable):  # its bans were read, so it must not be set aside
                    await asyncio.to_thread(keep, self._file, text)
        except (Unavailable, ValueError, KeyError) as error:
            log.error("%s cannot be parsed, its bans are lost: %s", self._file, error)
            with suppress(OSError):
                log.error("it is kept as %s", set_aside(self._file))
            bans = ()
        self._bans = {ban.client: ban for ban in bans}

    def bans(self, now: Instant) -> tuple[Ban, ...]:
        return tuple(ban for ban in (self._bans or {}).values() if ban.until > now)

    def with_nodes(self, bans: Collection[Ban], now: Instant) -> tuple[Ban, ...]:
        """Add to HAProxy's bans the nodes that requested them."""
        nodes = {ban.client: ban.node for ban in self.bans(now) if ban.node is not None}
        return tuple(
            replace(ban, node=nodes[ban.client]) if ban.client in nodes and not ban.automatic else ban
            for ban in bans
        )

    def put(self, ban: Ban) -> None:
        if self._bans is not None and self._bans.get(ban.client) != ban:
            self._bans[ban.client] = ban
            self._stale = True

    def drop(self, client: str) -> None:
        if self._bans is not None and self._bans.pop(client, None) is not None:
            self._stale = True

    def learn(self, bans: Collection[Ban], lifted: Collection[str]) -> None:
        """Merge HAProxy's bans. Those that it lacks are kept, because it may have been restarted."""
        for ban in bans:
            self.put(ban)
        for client in lifted:
            self.drop(client)

    async def save(self, now: Instant, *, at_once: bool = False) -> None:
        """Write any changes, unless backing off after the last write. A disk failure sets `fault`. Only changes that are
        written `at_once` use the reserve, so that an attack's automatic bans cannot use it up."""
        reserve = Purpose.CHANGES if at_once else None
        loop = asyncio.get_running_loop()
        began = loop.time()
        if not self._stale or (began < self._next_write and not at_once):
            return
        self._stale = False
        bans = self.bans(now)
        self._bans = {ban.client: ban for ban in bans}
        try:
            await asyncio.to_thread(
                lambda: keep(self._file, _BANS.dump_json({"bans": bans}, indent=1) + b"\n", reserve=reserve)
            )
        except Unavailable as error:
            self._stale = True
            if self.fault is None:
                log.error("bans would be lost with HAProxy: %s", error)
            self.fault = f"bans would be lost with HAProxy: {error}"
        else:
            self.fault = None
        self._next_write = loop.time() + WRITE_BACKOFF_FACTOR * (loop.time() - began)


class HaproxyFirewall:
    """Reads counters and sets bans over the runtime socket. `guarded` returns the pools under a policy. Bans are persisted
    in `file` for a restarted HAProxy. That includes a cluster's bans, because its registry may be unreachable then; one
    that was lifted in the meantime is lifted again when the registry is read."""

    def __init__(self, runtime: RuntimeSocket, guarded: Callable[[], GuardedPools], file: BanFile) -> None:
        self._runtime = runtime
        self._guarded = guarded
        self.file = file
        self._changes = 0
        self._restored_pid: int | None = None
        self._clients = ClientTables(runtime)
        self._last_bans = Tables()
        self._last_bans_expire = 0.0

    async def restore_bans(self, pid: int) -> None:
        """Restore lost bans, once per HAProxy `pid`. Raises Unavailable, or Refused if it has no tables yet."""
        if pid == self._restored_pid or not self._guarded().used:
            return
        await self.file.load()
        if bans := self.file.bans(Instant(time.time())):
            replies = await self._show((BANS, KEY_BANS))
            known = {client for reply in replies.values() for client in tables.read_counter(reply, "gpt0")}
            lost = [_ban_command(ban) for ban in bans if ban.client not in known]
            for reply in await self._runtime.send(lost):
                wire.check_reply(reply)
        self._restored_pid = pid

    async def tables(self, *, top: int = 0, also: Collection[str] = ()) -> Tables:
        """HAProxy's counters and bans. Of many clients, it lists only the `top` ones by requests, cost and refusals, and
        those in `also`. Raises Unavailable if HAProxy does not respond."""
        if not self._guarded().used:
            return Tables()
        clients, unlisted = await self._clients.read(self._guarded(), top, also)
        bans = await self._read_bans()
        found = await self._parse(clients | await self._show((RULES, METHODS)))
        return replace(found, bans=bans.bans, lifted=bans.lifted, unlisted=unlisted)

    async def refusals(self) -> Tables:
        """Only rules and bans. Raises as `tables`."""
        if not self._guarded().used:
            return Tables()
        bans = await self._read_bans()
        found = await self._parse(await self._show((RULES,)))
        return replace(bans, rules=found.rules)

    async def ban_of(self, client: str) -> Ban | None:
        """The current ban of an address or a key. Raises Malformed for an invalid one, and otherwise as `tables`."""
        key = tables.client_id(client)
        if not self._guarded().used:
            return None
        found = await self._parse(await self._show((_table_of(key),), f" key {wire.command_word(key)}"))
        return next(iter(self.file.with_nodes(found.bans, Instant(time.time()))), None)

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban:
        """Ban an address at the request of `node` (None: an operator). Raises Malformed for an invalid address, Refused if
        no policy is active, Unavailable if HAProxy does not respond."""
        key = tables.client_network(client)
        if not self._guarded().used:
            raise Refused("no pool has a policy, so nobody can be banned")
        now = Instant(time.time())
        found = Ban(client=key, until=Instant(int(now + seconds)), automatic=False, node=node)
        for reply in await self._runtime.send([_ban_command(found)]):
            wire.check_reply(reply)
        self._changes += 1
        self._last_bans_expire = 0.0
        await self.file.load()
        self.file.put(found)
        await self.file.save(now, at_once=True)
        return found

    async def unban(self, client: str) -> bool:
        """Lift the ban of an address or a key; False when there was none. Raises as `ban`."""
        key = tables.client_id(client)
        if await self.ban_of(key) is None:
            return False
        # Clear its refusals too, or the next one within the minute would ban it again.
        sharing = self._guarded().sharing
        strikes = [f"{policy.name}|{key}" for policy in self._guarded().used]
        if is_key_client(key):
            strikes = [key]
        # Peers replicate updates, but not deletions.
        lift = wire.set_table(_table_of(key), key, {"gpt0": 0, "gpc0": 0})
        forget = [lift if sharing.listen else wire.clear_table(_table_of(key), key)]
        forget += [wire.clear_table(CLIENTS_1M, entry + sharing.own_suffix) for entry in strikes]
        replies = await self._runtime.send(forget)
        wire.check_reply(replies[0])
        self._changes += 1
        self._last_bans_expire = 0.0
        self.file.drop(key)
        await self.file.save(Instant(time.time()), at_once=True)
        return True

    async def _read_bans(self) -> Tables:
        """The current and the lifted bans. A long list is reused for a while, unless this gateway changes it."""
        began = time.monotonic()
        if began < self._last_bans_expire:
            return self._last_bans
        changes = self._changes
        now = Instant(time.time())
        # An expired ban stays in its table for weeks.
        found = await self._parse(await self._show(tables.BAN_TABLES, f" data.gpt0 gt {int(now)}"))
        if self._guarded().sharing.listen:
            zeroed = await self._parse(await self._show(tables.BAN_TABLES, " data.gpt0 eq 0"))
            found = replace(found, lifted=zeroed.lifted)
        found = replace(found, bans=self.file.with_nodes(found.bans, now))
        if changes == self._changes:  # otherwise the read may predate an operator's change
            self.file.learn(found.bans, found.lifted)
            self._last_bans = found
            if len(found.bans) + len(found.lifted) > SMALL_TABLE:
                self._last_bans_expire = reusable_until(began, time.monotonic())
            await self.file.save(now)
        return found

    async def _parse(self, replies: Mapping[str, str]) -> Tables:
        kinds = {policy.kind for policy in self._guarded().used}
        only_kind = kinds.pop() if len(kinds) == 1 else None
        size = sum(map(len, replies.values()))
        try:
            return await offload(size, tables.read_tables, replies, Instant(time.time()), only_kind=only_kind)
        except (Malformed, Refused) as error:
            raise Unavailable(str(error)) from error

    async def _show(self, names: Sequence[str], selector: str = "") -> dict[str, str]:
        """The replies to `show table`, by name. An HAProxy that an earlier release has started lacks `KEY_BANS`."""
        replies = await self._runtime.send([wire.show_table(name) + selector for name in names])
        pairs = zip(names, replies, strict=True)
        return {name: reply for name, reply in pairs if name != KEY_BANS or _NO_TABLE not in reply}


def _table_of(client: str) -> str:
    return KEY_BANS if is_key_client(client) else BANS


def _ban_command(ban: Ban) -> str:
    origin = BY_NODE if ban.node is not None else int(ban.automatic)
    return wire.set_table(_table_of(ban.client), ban.client, {"gpt0": int(ban.until), "gpc0": origin})
