"""Which pool a request is for: by host and path, whose prefix is cut then."""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.common.settings import routes_of
from nodegate.haproxy.config.firewall.policies import is_own
from nodegate.haproxy.config.frontend import proxy_headers
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import if_text, set_var, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.service_routes import rules

STRIP_DEPTH = 4
"""Path segments that can be cut by a change of the routes map alone; deeper prefixes need a reload."""


def lookup_lines(gateway: Gateway, *, returned: bool) -> Iterator[Words]:
    """Find the pool and its policy, and answer 404 if there is none. Requests that are `returned` by the service beside HAProxy bring
    the route along that was found for the whole, and its path."""
    services, settings = gateway.services, gateway.settings
    yield from proxy_headers.scheme_lines(gateway)  # redirects of services ask for it, and so do nodes
    if gateway.sole:
        yield set_var(Var.POOL, f"str({gateway.sole})")
    else:
        if not returned:
            yield from _route_lines(gateway)
        yield set_var(Var.POOL, f"var({Var.ROUTE}),field(1,/)")
    if not gateway.uniform:
        yield from _policy_lines(gateway)
    if not (gateway.sole or returned):
        yield from _cut_lines(gateway)
    if services is not None and not returned:
        yield from rules.treatment_lines(services, settings)


def _route_lines(gateway: Gateway) -> Iterator[Words]:
    if gateway.services is not None:
        yield from rules.path_lines()
        yield from rules.declared_lookups("path")
        yield from rules.lookup_lines(gateway.services, gateway.settings)
    else:
        yield from rules.declared_lookups("path")
        yield words("http-request", "deny", "deny_status", 404, "if", *unless_found(Var.ROUTE))


def _policy_lines(gateway: Gateway) -> Iterator[Words]:
    """By kind. Which pools have one of their own is not in the map: it changes at run time, and must never name a policy that this
    HAProxy does not have."""
    if gateway.policies:
        yield set_var(Var.POLICY, f"var({Var.ROUTE}),field(3,/)")
    for pool, name in sorted(gateway.guarded.names.items()):
        if is_own(name):
            yield set_var(Var.POLICY, f"str({name})", *if_text(Var.POOL, pool))


def _cut_lines(gateway: Gateway) -> Iterator[Words]:
    """Cut the prefix that led to the pool; what is left starts with a slash."""
    routes = [route for name in gateway.pools for route in routes_of(name, gateway.settings.pool(name))]
    deepest = max((route.count("/") for route in routes), default=0)
    yield set_var(Var.DEPTH, f"var({Var.ROUTE}),field(2,/)")
    for depth in range(1, max(STRIP_DEPTH, deepest) + 1):
        rest, deep = f"/%[path,field({depth + 2},/,0)]", if_text(Var.DEPTH, depth)
        yield words("http-request", "set-path", rest, "if", *deep)
