"""Which route a request takes, as Fabio decides it: the reference for the gateway's maps."""

from __future__ import annotations

import re
from collections.abc import Sequence

from nodegate.model.routes import (
    Matcher,
    MatchOptions,
    PlacedRoute,
    Route,
    host_matches,
    in_order,
    normal_host,
    to_regex,
)

AnyRoute = Route | PlacedRoute


def without_port(host: str) -> str:
    """The host without any port."""
    return re.sub(r":[0-9]+$", "", host).rstrip(".")


def lookup(routes: Sequence[AnyRoute], host: str, path: str, rules: MatchOptions) -> AnyRoute | None:
    """The route that a request takes, None for none. `path` is decoded once."""
    asked = normal_host(host, tls=rules.tls)
    if rules.exact_port:
        return _first(routes, asked, path, rules)
    with_port = [route for route in routes if normal_host(route.host, tls=rules.tls) == asked]
    bare = without_port(asked)
    found = _first(with_port, asked, path, rules) if bare != asked else None
    return found or _first(routes, bare, path, rules)


def _first(routes: Sequence[AnyRoute], host: str, path: str, rules: MatchOptions) -> AnyRoute | None:
    for route in in_order(routes, rules):
        if host_matches(route.host, host, rules) and path_matches(route.path, path, rules.matcher):
            return route
    return None


def path_matches(pattern: str, path: str, matcher: Matcher) -> bool:
    """Whether a route for `pattern` is one for `path`."""
    if matcher == "glob":
        return re.fullmatch(to_regex(pattern), path, re.DOTALL) is not None
    if matcher == "iprefix":
        return path.lower().startswith(pattern.lower())
    return path.startswith(pattern)
