"""The data plane: what HAProxy does now, and how it is changed.

Changes go over the runtime socket; only the skeleton needs a reload. After each change the configuration
file says the same as the running HAProxy, so that a restart of HAProxy starts from the truth.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import groupby
from pathlib import Path
from typing import NoReturn

from nodegate.common.errors import (
    BadDocument,
    Conflict,
    Malformed,
    NodegateError,
    Refused,
    Unavailable,
    Unsafe,
)
from nodegate.common.model import Change, ChangeKind, Heights, Plan, Routing, Running, Server
from nodegate.common.model.runtime_maps import SECRETS
from nodegate.common.settings import Settings
from nodegate.common.settings.fabio import read_users
from nodegate.haproxy.config.backend.server_names import has_aliases, named_pools
from nodegate.haproxy.config.firewall.generations import SeenPool
from nodegate.haproxy.config.firewall.policies import GUARD, Guarded, why_reload
from nodegate.haproxy.config.frontend.listeners import RESERVED_CONNECTIONS
from nodegate.haproxy.config.paths import MAPS, Paths
from nodegate.haproxy.config.relay import subscriptions
from nodegate.haproxy.config.rendering import digest_in, server_lines
from nodegate.haproxy.config.static_config import Shape, Shaper, make_shape
from nodegate.haproxy.protocol import reports, wire
from nodegate.haproxy.runtime.binary import Binary, find_haproxy
from nodegate.haproxy.runtime.cache import Cache
from nodegate.haproxy.runtime.certificate import system_authorities
from nodegate.haproxy.runtime.changes import Key, MapChanges, ServerChanges, in_old_shape, key_of, sentence
from nodegate.haproxy.runtime.exporter import Exporter
from nodegate.haproxy.runtime.firewall import BanFile, HaproxyFirewall
from nodegate.haproxy.runtime.lifecycle import Lifecycle, read_info
from nodegate.haproxy.runtime.logpipe import AccessLog
from nodegate.haproxy.runtime.process import HaproxyProcess
from nodegate.haproxy.runtime.provider_counters import ProviderCounters
from nodegate.haproxy.runtime.release import Release
from nodegate.haproxy.runtime.store import Store, make_private

log = logging.getLogger("nodegate.dataplane")

REJECTED_FOR = 60.0
"""Seconds until a skeleton that HAProxy did not take is offered again: checking it costs CPU."""

STOP_GRACE = 10.0
"""Seconds that requests under way have at an ordered stop."""


class HaproxyDriver:
    """One HAProxy, whose files lie in `state`/haproxy. `pid` is its worker, None before it is known."""

    def __init__(self, settings: Settings, state: Path, binary: Binary | None = None) -> None:
        """Finds HAProxy (`gateway.haproxy`) unless `binary` is given; raises Unsafe as `find_haproxy`."""
        self.paths = Paths(directory=state.absolute() / "haproxy", ca_bundle=system_authorities())
        self._settings = settings
        users = read_users(settings.fabio)
        self._shaper = Shaper(settings, self.paths, users)
        self.shape = self._shaper.shape
        self._bare = self._shape = make_shape(settings, (), {}, self.paths)
        self._store = Store(self.paths, users, aliases=has_aliases(settings.gateway))
        self._process = HaproxyProcess(binary or find_haproxy(settings.gateway.haproxy), self.paths)
        self._servers = ServerChanges(self._process.runtime, self._store.alias_key)
        self._maps = MapChanges(self._process.runtime)
        self.cache = Cache(self._process.runtime)
        self.access_log = AccessLog(self.paths, settings.gateway.access_log_bytes)
        self.streams = Release(self._process.runtime, settings)
        self.provider_counters = ProviderCounters(self._process.runtime, self.paths.quotas)
        self._exporter = Exporter(self.paths.exporter_socket)
        self.obeys, self.release = self._exporter.obeys, self._process.listeners.release
        self.firewall = HaproxyFirewall(
            self._process.runtime, lambda: self._shape.guarded, BanFile(self.paths.bans)
        )
        self._life = Lifecycle(self._process, self._store, self.firewall, settings.gateway)
        self.pid: int | None = None
        self._known: Mapping[Key, Server] = {}
        self._written: Shape | None = None
        self._rejected: tuple[str, str, float] | None = None
        self._lock = asyncio.Lock()

    async def share_aliases(self, secret: Callable[[], Awaitable[bytes]]) -> None:
        """Call nodes as all gateways with that secret do. Only the first start asks for it: a node keeps its alias."""
        if self.paths.alias_key.exists() or not self._store.aliases:
            return
        try:
            key = hmac.digest(await secret(), b"aliases of nodes", "sha256").hex()
        except NodegateError as error:
            log.warning("clients get other names for nodes than from other gateways: %s", error)
            return
        make_private(self.paths.directory)
        self._store.put_alias_key(key)

    async def ensure(self, shape: Shape | None = None) -> str | None:
        """Make sure that HAProxy runs; returns one sentence on what was done, None when nothing had to be.

        One that answers is adopted as it is. One that died is started in `shape` with the servers it had; without
        `shape` in the last one that was given here or to `apply`, and as it was when there was none. Raises as
        `Lifecycle.start`."""
        async with self._lock:
            if shape is not None:
                self._shape = shape
            if await self._process.answers():
                return await self._life.adopt(self._shape)
            self._written, self._servers.ids = None, {}
            return await self._life.start(self._shape, as_it_was=self._shape is self._bare)

    async def running(self) -> Running:
        """What HAProxy does now, read from HAProxy itself. Raises Unavailable when it does not answer."""
        names = tuple(dict.fromkeys((*MAPS, SECRETS, *self._shape.maps)))
        asked = (wire.SHOW_INFO, wire.SHOW_SERVERS, wire.SHOW_STAT, *map(wire.show_map, names))
        info_reply, state, stat, *map_replies = await self._process.runtime.send(asked)
        info = read_info(info_reply)
        await self._life.meet(info)
        self.access_log.dropped(info.pid, info.dropped_logs)
        try:
            # 10,000 servers take a tenth of a second, which probes must not have to wait for.
            servers, traffic = await asyncio.to_thread(reports.read_servers, state, stat)
            self._servers.ids = await asyncio.to_thread(reports.read_ids, state, servers)
            maps = {
                name: self._maps.read(name, reply)
                for name, reply in zip(names, map_replies, strict=True)
                if not wire.is_refusal(reply)  # an older configuration may lack a map
            }
        except (Malformed, Refused) as error:
            raise Unavailable(str(error)) from error
        self._known, self.pid = servers, info.pid
        routing = Routing(skeleton=digest_in(info.description), servers=servers, maps=maps)
        most = max(0, info.max_connections - RESERVED_CONNECTIONS)
        return Running(
            routing=routing, pid=info.pid, uptime=info.uptime, traffic=traffic,
            connections=min(info.connections, most), max_connections=most, alias_key=self._store.alias_key(),
        )  # fmt: skip

    async def apply(self, plan: Plan, wanted: Routing, shape: Shape) -> tuple[str, ...]:
        """Carry out the changes in order, then keep `wanted` so that a restart of HAProxy starts from it. `shape` is
        the one that the plan was made for.

        A reload takes all from `wanted`; what a configuration file cannot say (draining) is for the next pass. When
        HAProxy refuses it, the other changes are done on the old configuration."""
        async with self._lock:
            self._shape = shape
            refused: list[str] = []
            reload = next((item for item in plan.changes if item.kind is ChangeKind.RELOAD), None)
            if reload is not None:
                if (fault := await self._reload(reload, wanted)) is None:
                    return ()
                refused.append(fault)
                plan, wanted = in_old_shape(plan, wanted, self._known)
            failed: set[Key] = set()
            others = (item for item in plan.changes if item.kind is not ChangeKind.RELOAD)
            for is_map, group in groupby(others, key=lambda item: item.kind is ChangeKind.SET_MAP):
                changes = list(group)
                if is_map:
                    refused += await self._maps.carry_out(changes)
                elif reload is not None:
                    refused += await self._change_in_old_shape(changes, failed)
                else:
                    refused += await self._servers.carry_out(changes, self._shape.transports, failed)
            # `wanted` may have nodes where HAProxy has no pool: the file is truer then.
            if not (reload and failed) and (plan.changes or self._written is not shape):
                refused += await asyncio.to_thread(self._keep, wanted, failed)
            return tuple(refused)

    async def _change_in_old_shape(self, changes: Sequence[Change], failed: set[Key]) -> list[str]:
        """Change servers after a reload that was refused. Nodes of pools that HAProxy does not have stay where they
        are: they serve clients there."""
        transports = self._shape.transports
        adds = [item for item in changes if item.kind is ChangeKind.ADD]
        refused = await self._servers.carry_out(adds, transports, failed)
        not_added = {name for _, name in failed}
        others = [item for item in changes if item.kind is not ChangeKind.ADD]
        kept = [item for item in others if item.server is None or item.server.name not in not_added]
        return refused + await self._servers.carry_out(kept, transports, failed)

    async def set_policies(self, guarded: Guarded) -> str:
        """Put the maps of `guarded` in force, each in one transaction; returns why that needs a reload, which the
        next pass does, "" when it is done. Raises Refused with HAProxy's words, Unavailable when HAProxy is lost."""
        async with self._lock:
            shape = self._shaper.under(guarded, self._shape)
            if shape.skeleton != self._shape.skeleton:
                return why_reload(self._shape.guarded, shape.guarded)
            # A pass that began earlier may have put the policies of its time in force again.
            present = {**self._shape.maps, **(await self.running()).routing.maps}
            changes = [
                Change(kind=ChangeKind.SET_MAP, why="policy", map_name=name, entries=entries)
                for name, entries in shape.guarded.maps().items()
                if entries != present.get(name)
            ]
            # The guard's own program last: its facts may ask for limits that must be there already.
            changes.sort(key=lambda change: change.map_name == GUARD)
            if refused := await self._maps.carry_out(changes):
                raise Refused("; ".join(refused))
            self._shape = shape
            return ""

    async def set_heights(self, heights: Mapping[str, Heights]) -> None:
        """Tell the guard how far the pools are, by their names. Raises as `MapChanges.set_heights`."""
        if GUARD in self._shape.maps:
            await self._maps.set_heights(heights, self.pid)

    async def set_pools(self, pools: Mapping[str, SeenPool]) -> None:
        """Tell HAProxy how far the pools are, so that no cached answer outlives what it says. Raises as `Cache.update`."""
        if any(policy.cached for policy in self._shape.guarded.used):
            await self.cache.update(self.pid, pools)

    @property
    def needs_service(self) -> bool:
        """Whether HAProxy hands requests to the service beside it: gRPC, and what pools with a policy have for it."""
        return bool(self._shape.guarded.used) or any(each.grpc for each in self._shape.traffic.values())

    @property
    def pools_with_subscriptions(self) -> tuple[str, ...]:
        return subscriptions.pools(self._shape.guarded)

    def names_nodes(self, pool: str) -> bool:
        """Whether this HAProxy sends the nodes of `pool` a Host header of their own."""
        return self._process.binary.names_nodes and bool(named_pools(self._settings, [pool], None))

    def storage_faults(self) -> tuple[str, ...]:
        """What the disk does not take now, one sentence each."""
        bans = self.firewall.file.fault
        return (*self.access_log.faults, *([] if bans is None else [bans]))

    async def refresh_certificate(self) -> bool:
        """As `Lifecycle.refresh_certificate`."""
        async with self._lock:
            return await self._life.refresh_certificate()

    async def metrics(self) -> bytes:
        """The text of HAProxy's own Prometheus exporter. Raises Unavailable when HAProxy does not answer."""
        return await self._exporter.metrics(self._known.values())

    async def stop(self, grace: float = STOP_GRACE) -> bool:
        """As `Lifecycle.stop`."""
        async with self._lock:
            return await self._life.stop(grace)

    def become(self) -> NoReturn:
        """Replace this process by HAProxy's master, on the configuration that it had last, else on that of a gateway
        without nodes, which nodegate fills when it takes HAProxy over. Raises as `Lifecycle.prepare`."""
        self.paths.directory.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        asyncio.run(self._life.prepare(self._bare))
        os.umask(0o077)
        self._process.become()

    async def _reload(self, change: Change, wanted: Routing) -> str | None:
        """Take the wanted skeleton over; None when done, else one sentence why not."""
        shape, now = self._shape, asyncio.get_running_loop().time()
        if self._rejected is not None:
            skeleton, words, until = self._rejected
            if skeleton == shape.skeleton and now < until:
                return words
        log.info("reloading HAProxy: %s", change.why)
        maps_before = (await self.running()).routing.maps
        try:
            await self._life.reload(shape, wanted, maps_before)
        except (Unsafe, Refused, Conflict, BadDocument) as error:
            words = sentence(change, f"{error}; the last good configuration stays in force")
            self._rejected = (shape.skeleton, words, now + REJECTED_FOR)
            return words
        self._rejected, self._written, self._servers.ids = None, shape, {}
        await self._life.meet(await self._life.info())
        return None

    def _keep(self, wanted: Routing, failed: set[Key]) -> list[str]:
        """Write down what runs now. Blocks. A disk that fails does not stop the service: it is only said."""
        shape, self._written = self._shape, None
        servers = [item for item in shape.writable(wanted.servers.values()) if key_of(item) not in failed]
        try:
            self._store.put_servers(server_lines(servers, shape.transports), shape.text)
            self._store.put_maps(wanted.maps)
        except (Unavailable, Unsafe) as error:
            return [f"the configuration for HAProxy's next start is not current: {error}"]
        self._written = shape
        return []
