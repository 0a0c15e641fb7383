"""The maps that the rules refer to. They change at run time; only a new pool or a path prefix deeper than any before needs a
reload."""

from __future__ import annotations

from nodegate.common.model.runtime_maps import ISSUERS, STANDBY
from nodegate.common.settings import routes_of
from nodegate.haproxy.config.backend.affinity import has_affinity
from nodegate.haproxy.config.firewall import tokens
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.paths import METHODS, ROUTES
from nodegate.haproxy.config.service_routes.maps import CATCH_ALL, maps_of


def map_entries(gateway: Gateway) -> dict[str, dict[str, str]]:
    """All maps by name, as `Routing.maps` holds them."""
    maps = {} if gateway.sole else {ROUTES: route_entries(gateway)}
    if any(gateway.traffic_of(name).method_key for name in gateway.pools if gateway.guarded.of(name) is None):
        maps[METHODS] = method_entries(gateway)
    if any(has_affinity(gateway.settings.pool(name), gateway.traffic_of(name)) for name in gateway.pools):
        maps[STANDBY] = {}  # who is on standby is known of the nodes (`planner.tiers`)
    if tokens.are_there(gateway.guarded):
        maps[ISSUERS] = {}  # who issues tokens is known of the nodes (`planner.features`)
    services = maps_of(gateway.services, gateway.guarded) if gateway.services is not None else {}
    return maps | services | gateway.guarded.maps()


def route_entries(gateway: Gateway) -> dict[str, str]:
    """The routes map: `HOST/PATH/` → `POOL/DEPTH`, where DEPTH is how many path segments are cut, and
    `POOL/DEPTH/KIND` for pools under a policy.

    Keys end in `/` and are looked up as prefixes of `HOST PATH /`, so `/evm` never claims `/evmos`. The
    longest key wins. A pool of the file keeps a route that another pool would get by default. Where services bring
    routes along, their pools have those only, and what takes whatever nothing else does comes after them: the
    pool `main`, where there is one without paths of its own, stands under a key of its own.
    """
    settings, services = gateway.settings, gateway.services
    entries: dict[str, str] = {}
    for name in sorted(gateway.pools, key=lambda name: (name not in settings.pools, name)):
        pool = settings.pool(name)
        if services is not None and name in services.pools and name not in settings.pools:
            continue
        for route in routes_of(name, pool):
            path = route[route.index("/") :].rstrip("/")
            depth = path.count("/") if pool.strip_path else 0
            policy = gateway.guarded.of(name)
            kind = f"/{policy.kind}" if policy is not None else ""
            last = services is not None and route == "/" and pool.paths is None
            if last and services is not None and not services.rest:
                continue
            entries.setdefault(CATCH_ALL if last else route.rstrip("/") + "/", f"{name}/{depth}{kind}")
    return dict(sorted(entries.items()))


def method_entries(gateway: Gateway) -> dict[str, str]:
    """The methods map: `POOL/METHOD` → `idempotent` for each method that may be sent to a second node."""
    entries = {
        f"{name}/{method}": "idempotent"
        for name in gateway.pools
        for method in gateway.traffic_of(name).idempotent
        if gateway.traffic_of(name).method_key is not None
    }
    return dict(sorted(entries.items()))
