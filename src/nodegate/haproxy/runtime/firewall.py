"""Reads HAProxy's counters per method, firewall rule and client, and manages its bans. Bans are saved to a file, so
that they survive crashes, `nodegate down` and reboots."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from pydantic import TypeAdapter

from nodegate.base.files import kept
from nodegate.base.files.private import set_aside
from nodegate.base.files.reserve import Purpose
from nodegate.base.process.offload import offload
from nodegate.errors import Malformed, Refused, Unavailable
from nodegate.haproxy.config.firewall.counters import BANS, BY_NODE, CLIENTS_1M, KEY_BANS, METHODS, RULES
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime import tables
from nodegate.haproxy.runtime.client_tables import SMALL_TABLE, ClientTables, reusable_until
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.tables import Ban, Tables
from nodegate.model import Instant
from nodegate.model.clients import is_key_client

log = logging.getLogger("nodegate.dataplane")

WRITE_BACKOFF_FACTOR = 20.0
"""The pause after writing the ban file, as a multiple of the write's duration. It limits the disk's load: 100,000
constantly changing bans take 8 MB per write."""


_BANS = TypeAdapter(dict[str, tuple[Ban, ...]])


class BanFile:
    """The daemon's copy of the bans, kept in memory and saved to a file."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._bans: dict[str, Ban] | None = None
        self._stale = False
        self._next_write = 0.0
        self.fault: str | None = None
        """Why the ban file could not be written; None if the last write succeeded."""

    async def load(self) -> None:
        """Load the bans from their file, unless they are loaded already. A damaged file is moved aside."""
        if self._bans is not None:
            return
        try:
            document = await asyncio.to_thread(kept.load, self._file, _BANS.validate_json)
            bans = () if document is None else document["bans"]
        except (Unavailable, ValueError, KeyError) as error:
            log.error("%s cannot be parsed, its bans are lost: %s", self._file, error)
            with suppress(OSError):
                log.error("it is kept as %s", set_aside(self._file))
            bans = ()
        self._bans = {ban.client: ban for ban in bans}

    def bans(self, now: Instant) -> tuple[Ban, ...]:
        return tuple(ban for ban in (self._bans or {}).values() if ban.until > now)

    def with_nodes(self, bans: Collection[Ban], now: Instant) -> tuple[Ban, ...]:
        """Return the bans read from HAProxy, each with the node that asked for the client to be banned, if any. HAProxy
        does not store that, so it comes from the daemon's copy."""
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
        """Record the bans read from HAProxy, and delete the bans of the `lifted` clients. A stored ban that HAProxy
        lacks is kept, because HAProxy may have lost it in a restart."""
        for ban in bans:
            self.put(ban)
        for client in lifted:
            self.drop(client)

    async def save(self, now: Instant, *, at_once: bool = False) -> None:
        """Write the bans to their file if they have changed. A disk failure is recorded in `fault` instead of being
        raised.

        - `at_once`: write even if the last write was very recent, and use the gateway's emergency disk space if the
          disk is full. This is for explicit bans and unbans. Automatic bans must not use it, or an attacker could fill
          that space."""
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
                lambda: kept.keep(
                    self._file, _BANS.dump_json({"bans": bans}, indent=1) + b"\n", reserve=reserve
                )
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
    """Reads the firewall's counters and sets bans, over HAProxy's runtime socket.

    - `guarded`: a function that returns the pools that have a policy.
    - `file`: the daemon's copy of the bans, from which a restarted HAProxy gets them back. It also has the bans that
      other gateways share through the registry, because the registry may be unreachable at the restart."""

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
        """Send HAProxy the stored bans that it lacks, once per worker. Raises Unavailable, or Refused if HAProxy has no
        stick tables yet."""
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
        """Return HAProxy's counters and bans. Raises Unavailable if HAProxy does not respond.

        If there are many clients, only these are listed:

        - `top`: this many clients by each of three measures: most requests, highest cost and most refusals.
        - `also`: these clients, whatever their rank."""
        if not self._guarded().used:
            return Tables()
        clients, unlisted = await self._clients.read(self._guarded(), top, also)
        bans = await self._read_bans()
        found = await self._parse(clients | await self._show((RULES, METHODS)))
        return replace(found, bans=bans.bans, lifted=bans.lifted, unlisted=unlisted)

    async def refusals(self) -> Tables:
        """Return the number of requests that each firewall rule has refused, and the bans, without the counters of
        methods and clients. Raises Unavailable."""
        if not self._guarded().used:
            return Tables()
        bans = await self._read_bans()
        found = await self._parse(await self._show((RULES,)))
        return replace(bans, rules=found.rules)

    async def ban_of(self, client: str) -> Ban | None:
        """Return the current ban of an address or an API key, or None. Raises Malformed if `client` is neither, or
        Unavailable if HAProxy does not respond."""
        key = tables.client_id(client)
        if not self._guarded().used:
            return None
        found = await self._parse(await self._show((_table_of(key),), f" key {wire.command_word(key)}"))
        return next(iter(self.file.with_nodes(found.bans, Instant(time.time()))), None)

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban:
        """Ban a client's address. `node` is the node that has asked for the ban, or None if an operator has. Raises
        Malformed for an invalid address, Refused if no policy is active, Unavailable if HAProxy does not respond."""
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
        """Lift the ban of an address or an API key. Return False if there was none. Raises Malformed, Refused or
        Unavailable."""
        key = tables.client_id(client)
        if await self.ban_of(key) is None:
            return False
        # The client's count of refusals is cleared too, or its next refusal within a minute would ban it again.
        sharing = self._guarded().sharing
        strikes = [f"{policy.name}|{key}" for policy in self._guarded().used]
        if is_key_client(key):
            strikes = [key]
        # If the stick tables are replicated to other gateways, the ban's entry is zeroed instead of deleted, because
        # HAProxy's peers protocol does not replicate deletions.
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
        """Read the active and the lifted bans from HAProxy, and update the ban file. A long list is cached for a while,
        or until `ban` or `unban` is called."""
        began = time.monotonic()
        if began < self._last_bans_expire:
            return self._last_bans
        changes = self._changes
        now = Instant(time.time())
        # The query filters by the ban's end time, because an expired ban stays in its stick table for weeks.
        found = await self._parse(await self._show(tables.BAN_TABLES, f" data.gpt0 gt {int(now)}"))
        if self._guarded().sharing.listen:
            zeroed = await self._parse(await self._show(tables.BAN_TABLES, " data.gpt0 eq 0"))
            found = replace(found, lifted=zeroed.lifted)
        found = replace(found, bans=self.file.with_nodes(found.bans, now))
        # The bans just read from HAProxy are remembered only if none was set or lifted during the read, because they
        # could otherwise be stale.
        if changes == self._changes:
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
        """Return the replies to `show table`, by table name."""
        replies = await self._runtime.send([wire.show_table(name) + selector for name in names])
        return dict(zip(names, replies, strict=True))


def _table_of(client: str) -> str:
    return KEY_BANS if is_key_client(client) else BANS


def _ban_command(ban: Ban) -> str:
    origin = BY_NODE if ban.node is not None else int(ban.automatic)
    return wire.set_table(_table_of(ban.client), ban.client, {"gpt0": int(ban.until), "gpc0": origin})
