"""The gateway for one set of pools: all that does not change when nodes come and go."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from nodegate.common.model import Server, Traffic
from nodegate.common.model.lanes import MAIN_LANE, Topology, backend_name
from nodegate.common.routes import PlacedRoute
from nodegate.common.settings import Settings
from nodegate.haproxy.config import pools
from nodegate.haproxy.config.backend.backends import authorities
from nodegate.haproxy.config.backend.servers import Transport, Transports
from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.firewall.policies import Guarded
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.syntax import Config, skeleton_digest
from nodegate.haproxy.config.maps import map_entries
from nodegate.haproxy.config.paths import Paths
from nodegate.haproxy.config.rendering import is_writable, render
from nodegate.haproxy.config.service_routes.maps import Services, Users, services_of


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape(Topology):
    """The configuration without servers, its digest, the maps, and how nodes are spoken to."""

    pools: tuple[str, ...]
    listen: tuple[str, ...]
    config: Config
    transports: Transports
    guarded: Guarded
    services: Services | None = None

    def text(self, servers: Iterable[Server] = ()) -> str:
        """The configuration file with those of `servers` that it can hold."""
        return render(self.config, self.writable(servers), self.transports)

    def writable(self, servers: Iterable[Server]) -> Sequence[Server]:
        """The servers that a configuration file can hold; the others are refused when they are added."""
        return [item for item in servers if is_writable(item, self.transports.get(item.backend, Transport()))]


def make_shape(
    settings: Settings,
    names: Iterable[str],
    traffic: Mapping[str, Traffic],
    paths: Paths,
    guarded: Guarded | None = None,
    services: Services | None = None,
) -> Shape:
    """The shape for the pools of `settings` and `names`. Raises Unsafe as `build`."""
    guarded = guarded or Guarded()
    gateway = Gateway(settings, tuple(names), traffic, paths, guarded, services)
    config = build(gateway)
    return Shape(
        pools=gateway.pools,
        traffic=dict(traffic),
        listen=settings.gateway.listen,
        config=config,
        skeleton=skeleton_digest(config),
        maps=map_entries(gateway),
        transports={
            backend_name(name, lane): Transport(
                authorities=authorities(settings, name, paths),
                http2=gateway.traffic_of(name).http2,
                providers=str(
                    paths.providers_by_header_socket
                    if gateway.traffic_of(name).tells_server
                    else paths.providers_socket
                ),
            )
            for name in gateway.pools
            for lane in (MAIN_LANE, *pools.other_lanes(guarded, name))
        },
        guarded=guarded,
        services=services,
        named=gateway.named,
        lanes=guarded.lanes_by_pool,
        policy_names=guarded.names,
        service_pools=frozenset() if services is None else services.pools,
    )


class Shaper:
    """Works out shapes for one gateway. The last one is kept: every pass asks, and hardly any pass changes it."""

    def __init__(self, settings: Settings, paths: Paths, users: Users) -> None:
        self._settings = settings
        self._paths = paths
        self._users = users
        self._services: Services | None = None
        self._asked: tuple[object, ...] = ()
        self._last: Shape | None = None

    def shape(
        self,
        names: Iterable[str],
        traffic: Mapping[str, Traffic],
        guarded: Guarded | None = None,
        routes: Sequence[PlacedRoute] | None = None,
    ) -> Shape:
        """The gateway's shape for the pools `names` (besides those of the settings), which `HaproxyDriver.ensure` and `apply`
        put in force. `traffic` is by pool; `guarded` are the pools under a policy, `routes` those that services bring
        along (None: the registry knows of none). Raises Unsafe as `build`."""
        names = tuple(names)
        services = None if routes is None else self._services_of(names, routes)
        asked = (pools.pool_names(self._settings, names), dict(traffic), guarded or Guarded(), services)
        if self._last is None or asked != self._asked:
            self._last = make_shape(self._settings, names, traffic, self._paths, guarded, services)
            self._asked = asked
        return self._last

    def under(self, guarded: Guarded, shape: Shape) -> Shape:
        """`shape` with the policies of `guarded` in place of its own."""
        guarded = replace(guarded, plain=shape.guarded.plain, sharing=shape.guarded.sharing)
        return make_shape(self._settings, shape.pools, shape.traffic, self._paths, guarded, shape.services)

    def _services_of(self, names: Sequence[str], routes: Sequence[PlacedRoute]) -> Services:
        if self._services is None or self._services.routes != tuple(routes):
            self._services = services_of(routes, self._settings, self._users)
        return replace(self._services, rest="main" in {*names, *pools.declared(self._settings)})
