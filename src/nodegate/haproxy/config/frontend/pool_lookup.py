"""Pool lookup: finds a request's pool by host and path, and strips the path prefix."""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.firewall.policies import is_pool_policy
from nodegate.haproxy.config.frontend import proxy_headers
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_equals, set_var, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.service_routes import rules
from nodegate.haproxy.contract.variables import Var
from nodegate.settings.pools import routes_of

STRIP_DEPTH = 4
"""The number of path segments in a route's prefix, such as 2 for `/eth/mainnet`, up to which the rules that strip the
prefix are always generated. Such routes can be added at run time; a deeper one needs a reload."""


def lookup_lines(gateway: GatewaySpec, *, returned: bool) -> Iterator[Words]:
    """Yield the rules that find the request's pool and policy, or respond with 404.

    - `returned`: the requests come from the relay or another gateway, and keep their route and path.
    """
    services = gateway.services
    settings = gateway.settings
    # The client's scheme is determined first, because the redirects of service routes need it.
    yield from proxy_headers.scheme_lines(gateway)
    if gateway.sole_pool:
        yield set_var(Var.POOL, f"str({gateway.sole_pool})")
    else:
        if not returned:
            yield from _route_lines(gateway)
        yield set_var(Var.POOL, f"var({Var.ROUTE}),field(1,/)")
    if not gateway.uniform:
        yield from _policy_lines(gateway)
    if not (gateway.sole_pool or returned):
        yield from _strip_lines(gateway)
    if services is not None and not returned:
        yield from rules.treatment_lines(services, settings)
    if not returned:
        yield from _native_path_lines(gateway)


def _route_lines(gateway: GatewaySpec) -> Iterator[Words]:
    if gateway.services is not None:
        yield from rules.path_lines()
        yield from rules.declared_lookups("path")
        yield from rules.lookup_lines(gateway.services, gateway.settings)
    else:
        yield from rules.declared_lookups("path")
        yield words("http-request", "deny", "deny_status", 404, "if", *unless_found(Var.ROUTE))


def _native_path_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that rewrite the nodes' own RPC path, such as `/ext/bc/C/rpc`, to `/` before the guard validates
    it. Clients can then use either path, although the policy allows only `/`. The path must match exactly, so that the
    nodes' other APIs stay closed."""
    for name in gateway.pools:
        enforced = gateway.guarded.of(name)
        traffic = gateway.traffic_of(name)
        path = gateway.pool(name).upstream_path or traffic.upstream_path
        if enforced is None or traffic.method_key is None or not path:
            continue
        native = [each for each in traffic.client_paths(path) if each not in enforced.paths]
        if native and "/" in enforced.paths:
            in_pool = () if gateway.sole_pool else if_equals(Var.POOL, name)
            aliases = [each + slash for each in native for slash in ("", "/")]
            yield words("http-request", "set-path", "/", "if", *in_pool, *cond("path", *aliases))


def _policy_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that set `txn.policy` to the name of the request's policy.

    The name is normally the pool's kind, which HAProxy reads from the same map entry as the pool. If a pool has a
    policy of its own, that name is written into haproxy.cfg instead, because the map changes at run time, and could
    name a policy that the running HAProxy has not loaded.
    """
    if gateway.policies:
        yield set_var(Var.POLICY, f"var({Var.ROUTE}),field(3,/)")
    for pool, name in sorted(gateway.guarded.names.items()):
        if is_pool_policy(name):
            yield set_var(Var.POLICY, f"str({name})", *if_equals(Var.POOL, pool))


def _strip_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that strip the path prefix which selected the pool: `/eth/status` becomes `/status`, and `/eth`
    becomes `/`."""
    routes = [route for name in gateway.pools for route in routes_of(name, gateway.settings.pool(name))]
    deepest = max((route.count("/") for route in routes), default=0)
    yield set_var(Var.DEPTH, f"var({Var.ROUTE}),field(2,/)")
    for depth in range(1, max(STRIP_DEPTH, deepest) + 1):
        rest = f"/%[path,field({depth + 2},/,0)]"
        deep = if_equals(Var.DEPTH, depth)
        yield words("http-request", "set-path", rest, "if", *deep)
