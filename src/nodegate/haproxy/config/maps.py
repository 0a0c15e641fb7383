"""HAProxy's maps. They change at run time; only a new pool or a deeper path prefix than before needs a reload."""

from __future__ import annotations

from nodegate.haproxy.config.backend import screening
from nodegate.haproxy.config.backend.affinity import has_affinity
from nodegate.haproxy.config.firewall import tokens
from nodegate.haproxy.config.frontend import client_address
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.retries import history
from nodegate.haproxy.config.service_routes.maps import CATCH_ALL, maps_of
from nodegate.haproxy.contract.paths import METHODS, ROUTES
from nodegate.model.runtime_maps import ISSUERS, STANDBY
from nodegate.settings.pools import routes_of


def map_entries(gateway: GatewaySpec) -> dict[str, dict[str, str]]:
    maps = {}
    if not gateway.sole_pool:
        maps[ROUTES] = route_entries(gateway)
    if any(gateway.traffic_of(name).method_key for name in gateway.pools if gateway.guarded.of(name) is None):
        maps[METHODS] = method_entries(gateway)
    if any(has_affinity(gateway.settings.pool(name), gateway.traffic_of(name)) for name in gateway.pools):
        # This map lists the pools that have backup servers. It starts empty, and each reconciliation fills it
        # (`planner.tiers`).
        maps[STANDBY] = {}
    if tokens.is_enabled(gateway.guarded):
        # This map leads from a JWT's issuer to that node's server. It starts empty, and each reconciliation fills it.
        maps[ISSUERS] = {}
    maps |= history.map_entries(gateway)
    maps |= screening.map_entries(gateway)
    maps |= client_address.map_entries(gateway)
    if gateway.services is not None:
        maps |= maps_of(gateway.services, gateway.guarded)
    return maps | gateway.guarded.maps()


def route_entries(gateway: GatewaySpec) -> dict[str, str]:
    """Return the map by which HAProxy finds a request's pool: `HOST/PATH/` → `POOL/DEPTH`, or `POOL/DEPTH/KIND` if the
    pool has a policy. DEPTH is the number of path segments to strip.

    HAProxy appends a slash to the request's host and path, and takes the longest key that is a prefix of the result.
    Keys end in a slash too, so that the route `/evm` does not match `/evmos`. If two pools claim a route, the one in
    the settings gets it.

    Pools that only service routes define are left out. With service routes, the default route to the pool `main` has
    the key `*`, which HAProxy tries last.
    """
    settings = gateway.settings
    services = gateway.services
    entries: dict[str, str] = {}
    for name in sorted(gateway.pools, key=lambda name: (name not in settings.pools, name)):
        pool = settings.pool(name)
        if services is not None and name in services.pools and name not in settings.pools:
            continue
        for route in routes_of(name, pool):
            path = route[route.index("/") :].rstrip("/")
            depth = path.count("/") if pool.strip_path else 0
            target = f"{name}/{depth}"
            if (policy := gateway.guarded.of(name)) is not None:
                target += f"/{policy.kind}"
            if services is None or route != "/" or pool.paths is not None:
                entries.setdefault(route.rstrip("/") + "/", target)
            elif services.has_catch_all:
                entries.setdefault(CATCH_ALL, target)
    return dict(sorted(entries.items()))


def method_entries(gateway: GatewaySpec) -> dict[str, str]:
    """The methods map: `POOL/METHOD` → `idempotent` for each method that may be retried on another node."""
    entries = {
        f"{name}/{method}": "idempotent"
        for name in gateway.pools
        for method in gateway.traffic_of(name).idempotent
        if gateway.traffic_of(name).method_key is not None
    }
    return dict(sorted(entries.items()))
