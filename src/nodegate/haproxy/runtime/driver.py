"""The data plane driver: reads HAProxy's state and applies changes to it.

Servers and maps are changed over the runtime socket. Any other change to the configuration needs a reload. After each
change the configuration file is updated to match the running HAProxy, so that a restart begins from the current
state."""

from __future__ import annotations

import asyncio
import hmac
import logging
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from itertools import groupby
from pathlib import Path
from typing import NoReturn

from nodegate.base.files.private import DiskFull
from nodegate.base.process.limits import own_resources, resources_of
from nodegate.base.process.offload import offload
from nodegate.errors import (
    BadDocument,
    Conflict,
    Malformed,
    NodegateError,
    Refused,
    Unavailable,
    Unsafe,
)
from nodegate.haproxy.config import sizing
from nodegate.haproxy.config.backend.server_names import has_aliases
from nodegate.haproxy.config.caching.generations import Cacheable, PoolSnapshot
from nodegate.haproxy.config.firewall.policies import GuardedPools, reload_reason
from nodegate.haproxy.config.relay import subscriptions
from nodegate.haproxy.config.rendering import parse_config_hash, server_lines
from nodegate.haproxy.config.static_config import StaticConfig, StaticConfigBuilder, build_static_config
from nodegate.haproxy.contract.paths import GUARD, MAPS, Paths
from nodegate.haproxy.protocol import reports, wire
from nodegate.haproxy.protocol.latency import SHOW_LATENCY, parse_votes
from nodegate.haproxy.runtime.binaries import Binaries
from nodegate.haproxy.runtime.binary import Binary, find_haproxy, needs_second_trip
from nodegate.haproxy.runtime.cache import Cache
from nodegate.haproxy.runtime.certificate import system_ca_bundle
from nodegate.haproxy.runtime.changes import (
    Key,
    MapChanges,
    ServerChanges,
    for_old_config,
    format_error,
    key_of,
)
from nodegate.haproxy.runtime.connections import ClientConnections
from nodegate.haproxy.runtime.exporter import Exporter, missing_metrics_note
from nodegate.haproxy.runtime.firewall import BanFile, HaproxyFirewall
from nodegate.haproxy.runtime.lifecycle import Lifecycle, read_info
from nodegate.haproxy.runtime.logpipe import AccessLog
from nodegate.haproxy.runtime.node_heights import NodeHeights
from nodegate.haproxy.runtime.old_workers import OldWorkers
from nodegate.haproxy.runtime.outcomes import OutcomeCounters
from nodegate.haproxy.runtime.preferences import PreferenceMap
from nodegate.haproxy.runtime.process import HaproxyProcess
from nodegate.haproxy.runtime.provider_counters import ProviderCounters
from nodegate.haproxy.runtime.release import StreamReleaser
from nodegate.haproxy.runtime.retention import Access
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.store import Store, make_private
from nodegate.haproxy.runtime.uploads import ClientUploads
from nodegate.model import Change, ChangeKind, Heights, Plan, Routing, Running, Server
from nodegate.model.node_heights import PoolHeights
from nodegate.model.runtime_maps import SECRETS
from nodegate.model.trust import Trust
from nodegate.settings.fabio import read_users
from nodegate.settings.sections import Settings

log = logging.getLogger("nodegate.dataplane")

RELOAD_RETRY_DELAY = 60.0
"""Seconds before a configuration that HAProxy rejected is tried again. Validating it costs CPU."""

STOP_GRACE = 10.0
"""Seconds that in-flight requests get during a graceful stop."""


class _RejectedReload(Exception):
    """Aborts a reconciliation that must apply all of its changes or none, when HAProxy rejects a reload. It does not
    derive from NodegateError, which the reconciler would catch and merely record."""


class HaproxyDriver:
    """The daemon's interface to one HAProxy, whose files are in the folder `haproxy` of the state directory."""

    def __init__(self, settings: Settings, state: Path, binary: Binary | None = None) -> None:
        """Set up the driver without starting HAProxy. Raises Unsafe if no `binary` is given and no usable one is
        found."""
        chosen = binary or find_haproxy(settings.gateway.haproxy, state.absolute())
        self.paths = Paths(
            directory=state.absolute() / "haproxy",
            ca_bundle=system_ca_bundle(),
            has_openssl=chosen.has_openssl,
        )
        self._settings = settings
        users = read_users(settings.fabio)
        self._builder = StaticConfigBuilder(settings, self.paths, users)
        self.static_config = self._builder.get
        self.set_dominant_client = self._builder.set_dominant_client
        # An HAProxy that the daemon starts inherits the daemon's resource limits.
        self._builder.set_resources(own_resources())
        self._bare = build_static_config(settings, (), {}, self.paths, resources=self._builder.resources)
        self._static = self._bare
        self._file_warning: str | None = None
        self._store = Store(self.paths, users, aliases=has_aliases(settings.gateway))
        runtime = RuntimeSocket(self.paths.runtime_socket)
        self._binaries = Binaries(
            runtime, settings.gateway.haproxy, state.absolute(), chosen, is_fixed=binary is not None
        )
        self._process = HaproxyProcess(chosen, self.paths)
        self._servers = ServerChanges(self._process.runtime, self._store.alias_key)
        self._node_heights = NodeHeights(self._process.runtime)
        self._preferences = PreferenceMap(self._process.runtime)
        self._maps = MapChanges(self._process.runtime)
        self.cache = Cache(self._process.runtime)
        self.access_log = AccessLog(self.paths, settings.gateway.access_log_bytes)
        self.streams = StreamReleaser(self._process.runtime, settings)
        self.connections = ClientConnections(self._process.runtime, lambda: self._static)
        self.uploads = ClientUploads(self._process.runtime, lambda: self._static)
        self.old_workers = OldWorkers(self._process.master)
        self._users = users
        self._access: tuple[StaticConfig, Access] | None = None
        self.outcomes = OutcomeCounters(self._process.runtime, self.paths.directory / "error-counts.json")
        self.provider_counters = ProviderCounters(self._process.runtime, self.paths.quotas)
        self._exporter = Exporter(self.paths.exporter_socket)
        self.obeys = self._exporter.obeys
        self.release = self._process.listeners.release
        self.firewall = HaproxyFirewall(
            self._process.runtime, lambda: self._static.guarded, BanFile(self.paths.bans)
        )
        self._lifecycle = Lifecycle(self._process, self._store, self.firewall, settings.gateway)
        self.pid: int | None = None
        """The process id of HAProxy's current worker; None until it is known."""
        self._known: Mapping[Key, Server] = {}
        self._has_policies = False
        self._report: reports.ServerReport | None = None
        self._written: StaticConfig | None = None
        self._rejected: tuple[str, str, float] | None = None
        self._lock = asyncio.Lock()
        self._is_all_or_nothing = False
        self.force_reload = False
        """Makes the next reconciliation reload HAProxy. It is set when a file that HAProxy reads only at startup has
        changed."""

    async def share_aliases(self, secret: Callable[[], Awaitable[bytes]]) -> None:
        """Derive the key for the aliases that clients see in place of node ids. It comes from the cluster's secret, so
        that a node has the same alias on all gateways. An existing key is kept, so that aliases never change."""
        if self.paths.alias_key.exists() or not self._store.aliases:
            return
        try:
            key = hmac.digest(await secret(), b"aliases of nodes", "sha256").hex()
        except NodegateError as error:
            log.warning("node aliases will differ from those of other gateways: %s", error)
            return
        make_private(self.paths.directory)
        self._store.put_alias_key(key)

    async def ensure(self, static: StaticConfig | None = None) -> str | None:
        """Make sure that HAProxy runs. Returns a message on what was done, None if nothing was needed.

        An HAProxy that already responds is taken over without a restart. Otherwise one is started with the servers that
        were last saved. Raises NodegateError if that fails.

        - `static`: the configuration apart from the servers. It defaults to the last one that this driver was given, or
          else to the one on disk."""
        async with self._lock:
            if static is not None:
                self._static = static
            if await self._process.responds():
                return await self._lifecycle.adopt()
            self._written = None
            self._servers.ids = {}
            self._process.binary = await self._binaries.for_start()
            return await self._lifecycle.start(self._static, unchanged=self._static is self._bare)

    async def running(self) -> Running:
        """Read the current state from HAProxy. Raises Unavailable if it does not respond."""
        return await self.outcomes.without_blameless(self._read_running)

    async def count_requests(self) -> int:
        """Return the number of requests that the worker has received. This is much cheaper than reading the whole state
        with `running`. Raises NodegateError."""
        (reply,) = await self._process.runtime.send([wire.SHOW_FRONTENDS])
        return reports.count_requests(reply)

    async def _read_running(self) -> Running:
        names = tuple(dict.fromkeys((*MAPS, SECRETS, *self._static.maps)))
        commands = (
            wire.SHOW_INFO,
            wire.SHOW_SERVERS,
            wire.SHOW_STAT,
            SHOW_LATENCY,
            *map(wire.show_map, names),
        )
        info_reply, state, stat, latency, *map_replies = await self._process.runtime.send(commands)
        info = read_info(info_reply)
        await self._lifecycle.init_process(info)
        await self._binaries.observe(info)
        self.access_log.dropped(info.pid, info.dropped_logs)
        try:
            # Large replies are parsed off the event loop: 10,000 servers take 0.1 s, which must not delay probes.
            report = await offload(len(stat), reports.parse_servers, state, stat, self._report)
            requests = reports.count_requests(stat)
            if self._static.trips > 1:
                info = reports.without_second_trips(info, stat)
            maps = {
                name: self._maps.read(name, reply)
                for name, reply in zip(names, map_replies, strict=True)
                if not wire.is_refusal(reply)  # an older configuration may lack a map
            }
        except (Malformed, Refused) as error:
            raise Unavailable(str(error)) from error
        self._report = report
        self._has_policies = GUARD in maps
        self._servers.ids = report.ids
        self._known = servers = report.servers
        self._observe_resources(info.pid)
        self.pid = info.pid
        config_hash = "" if self.force_reload else parse_config_hash(info.description)
        self.old_workers.observe(info.pid, servers, self._access_of(config_hash))
        routing = Routing(config_hash=config_hash, servers=servers, maps=maps)
        return Running(
            routing=routing,
            pid=info.pid,
            uptime=info.uptime,
            traffic=report.traffic,
            requests=requests,
            connections=min(info.connections, info.max_connections),
            max_connections=info.max_connections,
            alias_key=self._store.alias_key(),
            votes=parse_votes(latency),
            unreachable_gateways=reports.unreachable_gateways(stat, self._static.guarded.sharing),
        )

    def _observe_resources(self, pid: int) -> None:
        """Read a new worker's resource limits, and warn if it may open too few files. If HAProxy runs as a separate
        service, its limits differ from the daemon's."""
        if pid != self.pid:
            with suppress(OSError):
                self._builder.set_resources(resources_of(pid))
        resources = self._builder.resources
        self.old_workers.granted_bytes = resources.memory
        warning = sizing.file_warning(
            self._settings.gateway, resources.open_files, len(self._known), self._static.trips
        )
        if warning and not self._file_warning:
            log.warning("%s", warning)
        self._file_warning = warning

    def _access_of(self, config_hash: str) -> Access | None:
        """Return the settings that decide which clients a worker admits, given the hash of its configuration. The
        daemon knows these settings only for its current configuration, so the result is None for any other hash."""
        static = self._static
        if config_hash != static.config_hash:
            return None
        if self._access is None or self._access[0] is not static:
            self._access = static, Access.of(self._settings, static, self._users)
        return self._access[1]

    async def apply(self, plan: Plan, wanted: Routing, static: StaticConfig) -> tuple[str, ...]:
        """Apply the plan's changes to HAProxy in order, save the result for its next start, and return the errors.

        - `wanted`: the servers and maps that the plan leads to.
        - `static`: the rest of the configuration, for which the plan was made.

        If the plan includes a reload, the new configuration already contains the wanted servers and maps, so no runtime
        commands are sent. A configuration file cannot set a server to drain, which the next reconciliation does. If
        HAProxy rejects the reload, the plan's other changes are applied to the old configuration."""
        async with self._lock:
            self._static = static
            refused: list[str] = []
            reload = next((item for item in plan.changes if item.kind is ChangeKind.RELOAD), None)
            if reload is not None:
                if (error := await self._reload(reload, wanted)) is None:
                    return ()
                if self._is_unguarded_and_empty():
                    return (error,)
                refused.append(error)
                plan, wanted = for_old_config(plan, wanted, self._known)
            failed: set[Key] = set()
            others = (item for item in plan.changes if item.kind is not ChangeKind.RELOAD)
            for is_map, group in groupby(others, key=lambda item: item.kind is ChangeKind.SET_MAP):
                changes = list(group)
                if is_map:
                    refused += await self._maps.apply(changes)
                elif reload is not None:
                    refused += await self._change_in_old_config(changes, failed)
                else:
                    refused += await self._servers.apply(changes, self._static.transports, failed)
            # Save the wanted servers for HAProxy's next start. This is skipped if HAProxy has rejected a reload and
            # then refused to add some servers: their pools may be missing from the old configuration, which is still
            # the one on disk.
            if not (reload and failed) and (plan.changes or self._written is not static):
                refused += await asyncio.to_thread(self._persist, wanted, failed)
            return tuple(refused)

    def _is_unguarded_and_empty(self) -> bool:
        """Whether HAProxy has neither the wanted policies nor nodes, as after its service has started without a saved
        configuration. Nodes that were added to it would be open to everybody."""
        return GUARD in self._static.maps and not self._has_policies and not self._known

    async def all_or_nothing(self, reconcile: Callable[[], Awaitable[None]]) -> None:
        """Run `reconcile`. If HAProxy rejects a reload in it, apply none of its changes and raise Refused."""
        self._is_all_or_nothing = True
        try:
            await reconcile()
        except _RejectedReload as error:
            message = str(error)
            if not self._settings.gateway.start_haproxy:
                message += "; after a change to ports below 1024, run `sudo nodegate install`"
            raise Refused(message) from error
        finally:
            self._is_all_or_nothing = False

    async def _change_in_old_config(self, changes: Sequence[Change], failed: set[Key]) -> list[str]:
        """Apply server changes after HAProxy has rejected a reload, and return the errors. A node that should move to a
        pool that HAProxy lacks keeps serving in its old pool."""
        transports = self._static.transports
        adds = [item for item in changes if item.kind is ChangeKind.ADD]
        refused = await self._servers.apply(adds, transports, failed)
        not_added = {name for _, name in failed}
        others = [item for item in changes if item.kind is not ChangeKind.ADD]
        kept = [item for item in others if item.server is None or item.server.name not in not_added]
        return refused + await self._servers.apply(kept, transports, failed)

    async def set_policies(self, guarded: GuardedPools) -> str:
        """Activate new policies without a reload, by replacing each of their maps atomically, and return "".

        If the policies need a reload, return the reason instead, and leave the change to the next reconciliation.
        Raises Refused with HAProxy's message, or Unavailable if HAProxy is unreachable."""
        async with self._lock:
            static = self._builder.with_policies(guarded, self._static)
            if static.config_hash != self._static.config_hash:
                return reload_reason(self._static.guarded, static.guarded)
            # The new policies are compared with the maps that HAProxy really has, not with the daemon's copy. A
            # reconciliation that was already under way may have put older policies back.
            present = {**self._static.maps, **(await self.running()).routing.maps}
            changes = [
                Change(kind=ChangeKind.SET_MAP, why="policy", map_name=name, entries=entries)
                for name, entries in static.guarded.maps().items()
                if entries != present.get(name)
            ]
            # The map with the compiled policies is sent last, because they may refer to limits in the other maps.
            changes.sort(key=lambda change: change.map_name == GUARD)
            if refused := await self._maps.apply(changes):
                raise Refused("; ".join(refused))
            self._static = static
            return ""

    async def set_heights(self, heights: Mapping[str, Heights]) -> None:
        """Send each pool's head, finalized height and pruning boundaries to the guard. Raises Refused or
        Unavailable."""
        if GUARD in self._static.maps:
            await self._maps.set_heights(heights, self.pid)

    async def set_trust(self, pools: Mapping[str, Trust], routing: Routing) -> None:
        """Send each pool's trusted nodes to the guard. The servers in `routing` must already exist in HAProxy. Raises
        Refused or Unavailable."""
        guarded = {name: trust for name, trust in pools.items() if self._static.guarded.of(name) is not None}
        if not self._servers.ids and any(trust.owners for trust in guarded.values()):
            # A reload has reassigned the servers' numeric ids, so they must be read again.
            await self.running()
        with self._tolerating_old_guard():
            await self._node_heights.update_trust(self.pid, guarded, self._servers.ids, routing)

    async def set_preferences(self, entries: Mapping[str, str]) -> None:
        """Send HAProxy the trusted nodes that should get fewer or no `prefer_trusted` calls. `preference_entries`
        builds the `entries`. Raises Unavailable."""
        if GUARD in self._static.maps:
            await self._preferences.update(self.pid, entries)

    async def set_node_heights(self, pools: Mapping[str, PoolHeights]) -> None:
        """Send the heights of the pools' nodes to the guard. Raises Refused or Unavailable."""
        if not self._servers.ids and any(pool.nodes for pool in pools.values()):
            # A reload has reassigned the servers' numeric ids, so they must be read again.
            await self.running()
        guarded = self._static.guarded
        crowded = guarded.crowded & guarded.names.keys()
        with self._tolerating_old_guard():
            await self._node_heights.update(self.pid, pools, self._servers.ids, crowded)

    async def set_pools(
        self, pools: Mapping[str, PoolSnapshot], trust: Mapping[str, Cacheable] | None = None
    ) -> None:
        """Send the head cache each pool's head and the nodes whose responses may be cached, so that it invalidates
        stale entries. Raises Refused or Unavailable."""
        if any(policy.cached for policy in self._static.guarded.used):
            with self._tolerating_old_guard():
                await self.cache.update(self.pid, pools, trust or {}, self._servers.ids)

    def _tolerating_old_guard(self) -> AbstractContextManager[None]:
        """Return a context manager that ignores refused commands if the last reload was rejected.

        If a reload fails during an upgrade, HAProxy still runs the previous release's guard, which does not know newer
        commands. Raising for those would abort the reconciliation, and hide the reload's own error."""
        if self._rejected is None:
            return nullcontext()
        return suppress(Refused)

    @property
    def needs_relay(self) -> bool:
        """Whether HAProxy needs the relay: for gRPC, or for any pool with a policy."""
        return bool(self._static.guarded.used) or any(each.grpc for each in self._static.traffic.values())

    @property
    def pools_with_subscriptions(self) -> tuple[str, ...]:
        return subscriptions.pools(self._static.guarded)

    def needs_second_trip(self, *, http2: bool) -> bool:
        """Whether the HAProxy that will read the next configuration must pass even ordinary nodes' requests through its
        internal rewriting frontend. `http2` says whether the nodes speak HTTP/2."""
        return needs_second_trip(self._binaries.next_version, http2=http2)

    def storage_faults(self) -> tuple[str, ...]:
        faults = list(self.access_log.faults)
        if self.firewall.file.fault is not None:
            faults.append(self.firewall.file.fault)
        return tuple(faults)

    async def refresh_certificate(self) -> bool:
        """Load changed TLS certificates into the running HAProxy, and return True if there were any. Raises BadDocument
        or Refused for an invalid one."""
        async with self._lock:
            return await self._lifecycle.refresh_certificate()

    async def check_binary(self) -> None:
        """Test the HAProxy binary on disk if it has been replaced."""
        was_blocked = self._binaries.obstacle is not None
        with suppress(Refused):
            await self._binaries.for_reload()
        # The binary is usable again, so a reload that was rejected because of it may be retried at once.
        if was_blocked and self._binaries.obstacle is None:
            self._rejected = None

    async def metrics(self) -> bytes:
        """The output of HAProxy's Prometheus exporter. Raises Unavailable if HAProxy does not respond."""
        return await self._exporter.metrics(self._known.values())

    async def stop(self, grace: float = STOP_GRACE) -> bool:
        """Stop HAProxy, giving requests in flight `grace` seconds. Return False if none was running, or if a service
        manager owns it."""
        async with self._lock:
            return await self._lifecycle.stop(grace)

    def become(self) -> NoReturn:
        """Replace this process with HAProxy's master, for running HAProxy as a separate service. It uses the last saved
        configuration, or else one without nodes, to which the daemon adds them later. Raises NodegateError if the
        configuration cannot be prepared."""
        self.paths.directory.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        asyncio.run(self._lifecycle.prepare(self._bare))
        os.umask(0o077)
        self._process.become()

    async def _reload(self, change: Change, wanted: Routing) -> str | None:
        """Reload HAProxy with the desired configuration and the servers in `wanted`. Returns None on success, otherwise
        an error message."""
        static = self._static
        now = asyncio.get_running_loop().time()
        if self._rejected is not None:
            config_hash, message, until = self._rejected
            if config_hash == static.config_hash and now < until:
                return message
        log.info("reloading HAProxy: %s", change.why)
        maps_before = (await self.running()).routing.maps
        try:
            self._process.binary = await self._binaries.for_reload()
            await self._lifecycle.reload(static, wanted, maps_before)
        except (Unsafe, Refused, Conflict, BadDocument, DiskFull) as error:
            if self._is_all_or_nothing:
                raise _RejectedReload(error) from error
            message = format_error(change, f"{error}; the last good configuration stays active")
            self._rejected = (static.config_hash, message, now + RELOAD_RETRY_DELAY)
            return message
        self._rejected = None
        self._written = static
        self._servers.ids = {}
        self.force_reload = False
        await self._lifecycle.init_process(await self._lifecycle.info())
        return None

    def notes(self) -> tuple[str, ...]:
        """Return the warnings that `nodegate status` shows about HAProxy: why it needs a restart, too low a limit on
        open files, missing metrics, or lost log lines."""
        others = (self._file_warning, missing_metrics_note(self._known.values()), self.access_log.note())
        return tuple(filter(None, (*self._binaries.notes(), *others)))

    def _persist(self, wanted: Routing, failed: set[Key]) -> list[str]:
        """Write the current servers and maps to the files for HAProxy's next start. Blocks. A disk failure is returned
        as a message, so that it does not stop the service."""
        static = self._static
        self._written = None
        servers = [item for item in static.writable(wanted.servers.values()) if key_of(item) not in failed]
        try:
            self._store.put_servers(server_lines(servers, static.transports), static.text)
            self._store.put_maps(wanted.maps)
        except (Unavailable, Unsafe) as error:
            return [f"the configuration for HAProxy's next start is out of date: {error}"]
        self._written = static
        return []
