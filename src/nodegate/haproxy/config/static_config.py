"""The static config: everything about a gateway that stays the same when nodes are added or removed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from nodegate.base.process.resources import Resources
from nodegate.errors import Unsafe
from nodegate.haproxy.config import buffers, pools, sizing
from nodegate.haproxy.config.backend.affinity import has_affinity, routes_by_height
from nodegate.haproxy.config.backend.backends import lane_connections, pool_ca_bundle
from nodegate.haproxy.config.backend.servers import NO_OPENSSL, Transport, Transports
from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.cluster.forwarding import is_forwarded
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import Config, hash_config
from nodegate.haproxy.config.maps import map_entries
from nodegate.haproxy.config.rendering import is_writable, render
from nodegate.haproxy.config.service_routes.maps import Services, Users, services_of
from nodegate.haproxy.contract.paths import Paths
from nodegate.model import Server, Traffic
from nodegate.model.lanes import MAIN_LANE, TRUSTED_SUFFIX, Topology, backend_name
from nodegate.model.routes import PlacedRoute
from nodegate.settings.sections import Settings


@dataclass(frozen=True, slots=True, kw_only=True)
class StaticConfig(Topology):
    """The part of HAProxy's configuration that does not depend on individual nodes: haproxy.cfg without servers, its
    hash, the maps, and each backend's options for connecting to nodes."""

    pools: tuple[str, ...]
    listen: tuple[str, ...]
    config: Config
    transports: Transports
    guarded: GuardedPools
    services: Services | None = None
    missing_guarantees: tuple[str, ...] = ()
    all_guarded: bool = False
    """Whether every pool has a policy."""
    request_capacity: int = 0
    """The number of open requests for which HAProxy has memory."""

    @property
    def trips(self) -> int:
        return sizing.trips_of(self.traffic)

    def text(self, servers: Iterable[Server] = ()) -> str:
        """Render the configuration file with the valid ones among `servers`."""
        return render(self.config, self.writable(servers), self.transports)

    def writable(self, servers: Iterable[Server]) -> Sequence[Server]:
        """Return the servers that are valid for the configuration file. An invalid one is reported later, when the
        daemon tries to add it to HAProxy."""
        return [item for item in servers if is_writable(item, self.transports.get(item.backend, Transport()))]


def build_static_config(
    settings: Settings,
    names: Iterable[str],
    traffic: Mapping[str, Traffic],
    paths: Paths,
    guarded: GuardedPools | None = None,
    services: Services | None = None,
    *,
    dominant_client: Mapping[str, str] | None = None,
    resources: Resources | None = None,
) -> StaticConfig:
    """Build the static config for the pools in `settings` and `names`. Raises Unsafe for a value that HAProxy would
    reject or misread."""
    guarded = guarded or GuardedPools()
    if not paths.has_openssl and (settings.gateway.https_addresses or guarded.sharing.tls):
        raise Unsafe(NO_OPENSSL)
    resources = resources or Resources()
    settings = sizing.fitted(settings, resources, sizing.trips_of(traffic))
    gateway = GatewaySpec(
        settings, tuple(names), traffic, paths, guarded, services, dominant_client or {}, resources
    )
    config = build(gateway)
    return StaticConfig(
        pools=gateway.pools,
        traffic=dict(traffic),
        listen=settings.gateway.listen_addresses,
        config=config,
        config_hash=hash_config(config),
        maps=map_entries(gateway),
        transports={
            backend_name(name, lane) + suffix: _transport(gateway, name, lane)
            for name in gateway.pools
            for lane in (MAIN_LANE, *pools.other_lanes(guarded, name))
            for suffix in (("", TRUSTED_SUFFIX) if name in gateway.with_trusted_backends else ("",))
        },
        guarded=guarded,
        services=services,
        missing_guarantees=missing_guarantees(gateway),
        all_guarded=gateway.all_guarded,
        request_capacity=buffers.request_capacity(gateway),
        named=gateway.named,
        with_trusted_backends=gateway.with_trusted_backends,
        lanes=guarded.lanes_by_pool,
        policy_names=guarded.names,
        basic_auth_pools=frozenset(
            pool for pool, name in guarded.names.items() if guarded.policies[name].basic_auth
        ),
        service_pools=frozenset() if services is None else services.pools,
    )


def _transport(gateway: GatewaySpec, pool: str, lane: str) -> Transport:
    paths = gateway.paths
    traffic = gateway.traffic_of(pool)
    socket = paths.providers_by_header_socket if traffic.tells_server else paths.providers_socket
    return Transport(
        ca_bundle=pool_ca_bundle(gateway.settings, pool, paths),
        has_openssl=paths.has_openssl,
        http2=traffic.http2,
        providers=str(socket),
        connections=lane_connections(gateway, pool, lane),
    )


class StaticConfigBuilder:
    """Builds static configs and caches the last one: every reconciliation needs it, and few change it."""

    def __init__(self, settings: Settings, paths: Paths, users: Users) -> None:
        self._settings = settings
        self._paths = paths
        self._users = users
        self._services: Services | None = None
        self._inputs: tuple[object, ...] = ()
        self._last: StaticConfig | None = None
        self._dominant_client: Mapping[str, str] = {}
        self.resources = Resources()

    def set_resources(self, resources: Resources) -> None:
        """Set the cores, memory and open files that HAProxy may use. If its configuration changes as a result, the next
        reconciliation reloads HAProxy."""
        if resources != self.resources:
            self.resources = resources
            self._last = None

    def set_dominant_client(self, entries: Mapping[str, str]) -> None:
        """Set the addresses that are exempt from automatic bans because they may be unconfigured proxies. The next
        reconciliation writes them to an HAProxy map."""
        self._dominant_client = entries
        self._last = None

    def get(
        self,
        names: Iterable[str],
        traffic: Mapping[str, Traffic],
        guarded: GuardedPools | None = None,
        routes: Sequence[PlacedRoute] | None = None,
    ) -> StaticConfig:
        """Return the static config, rebuilt only if the arguments, HAProxy's resources or the suspected proxies have
        changed. Raises Unsafe for a value that HAProxy would reject or misread.

        - `names`: pools in addition to those in the settings.
        - `traffic`: the protocol properties, by pool.
        - `routes`: the service routes, or None if the registry does not support any.
        """
        names = tuple(names)
        services = None if routes is None else self._services_of(names, routes)
        inputs = (pools.pool_names(self._settings, names), dict(traffic), guarded or GuardedPools(), services)
        if self._last is None or inputs != self._inputs:
            self._last = build_static_config(
                self._settings,
                names,
                traffic,
                self._paths,
                guarded,
                services,
                dominant_client=self._dominant_client,
                resources=self.resources,
            )
            self._inputs = inputs
        return self._last

    def with_policies(self, guarded: GuardedPools, static: StaticConfig) -> StaticConfig:
        """Build a variant of `static` with other policies, without caching it."""
        guarded = replace(guarded, plain=static.guarded.plain, sharing=static.guarded.sharing)
        return build_static_config(
            self._settings,
            static.pools,
            static.traffic,
            self._paths,
            guarded,
            static.services,
            dominant_client=self._dominant_client,
            resources=self.resources,
        )

    def _services_of(self, names: Sequence[str], routes: Sequence[PlacedRoute]) -> Services:
        if self._services is None or self._services.routes != tuple(routes):
            self._services = services_of(routes, self._settings, self._users)
        return replace(self._services, has_catch_all="main" in {*names, *pools.declared(self._settings)})


# Which consistency guarantees a configuration lacks, and why: for `nodegate status` and the dashboard.

MAX_NAMED_POOLS = 5


def missing_guarantees(gateway: GatewaySpec) -> tuple[str, ...]:
    """Describe the consistency guarantees that pools lack: one sentence for each cause, which names the affected
    pools."""
    pools = defaultdict[str, list[str]](list)
    for pool in gateway.pools:
        # Skip kinds that do not follow a blockchain, such as plain HTTP, where consistency has no meaning. They are the
        # kinds without sticky sessions by default.
        if gateway.traffic_of(pool).affinity:
            for gap in _gaps(gateway, pool):
                pools[gap].append(pool)
    return tuple(f"{_subject(names)} {gap}" for gap, names in pools.items())


def _subject(pools: list[str]) -> str:
    if len(pools) == 1:
        return f"pool {pools[0]} has"
    more = f" and {len(pools) - MAX_NAMED_POOLS} more" if len(pools) > MAX_NAMED_POOLS else ""
    return f"pools {', '.join(pools[:MAX_NAMED_POOLS])}{more} have"


def _gaps(gateway: GatewaySpec, pool: str) -> Iterator[str]:
    policy = gateway.guarded.of(pool)
    traffic = gateway.traffic_of(pool)
    if policy is None:
        yield "no monotonic reads and no retries of lookups: the policy is off"
        return
    if pool in gateway.guarded.crowded:
        yield "no monotonic reads, checks of log ranges or concurrency limits per class: too many nodes for lanes"
        return
    if not has_affinity(gateway.settings.pool(pool), traffic):
        yield "no monotonic reads and no read-your-writes: `affinity` or `balance` turns sticky sessions off"
    elif not policy.monotonic and not routes_by_height(gateway, pool):
        yield "no monotonic reads: the policy has no [monotonic] table"
    elif gateway.forwards and gateway.guarded.sharing.others and not is_forwarded(gateway, pool):
        yield "no monotonic reads across gateways: clients of this kind are not forwarded"
    checks_logs = gateway.pool(pool).check_log_index
    if policy.logs_method and checks_logs is False:
        yield "no check that log ranges are complete: `check_log_index` is off"
    elif policy.logs_method and checks_logs is None and traffic.only_paid:
        yield "no check that log ranges are complete: with only providers, that needs `check_log_index = true`"
