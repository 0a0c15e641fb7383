"""The maps that hold service routes, in Fabio's order of precedence.

A request that matches no route in the settings is looked up by host and path, then by glob hosts, then by path alone. A
*treatment* is a route's set of actions (`RouteActions`): access rules, authentication, redirect and rewriting. A map's
values are `POOL/TREATMENT[/KIND]`, with `0` for no treatment, or `~NAME` for a weighted route. All of this can change
at run time.
"""

from __future__ import annotations

import hashlib
import ipaddress
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import chain, repeat

from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model.routes import (
    ANY,
    IN_HOST,
    MatchOptions,
    PlacedRoute,
    RouteActions,
    host_key,
    host_matches,
    in_order,
    is_glob_host,
    normal_host,
    to_regex,
)
from nodegate.settings.sections import Settings

SERVICES = "services"
SERVICE_GLOBS = "service_globs"
BUCKETS = "lots"
TREATMENTS = "treatments"
STRIPS = "strips"
NETWORKS = "route_networks"
ACCESS = "route_access"

BUCKET_COUNT = 1000
"""The number of buckets that a weighted route divides among its targets. Each request draws one at random, so weights
have a precision of 0.1 %."""

CATCH_ALL = "*"
"""The key of the catch-all route in the routes map."""

AFTER_REDIRECT = "!"
"""The prefix of the map keys for a second route lookup, which ignores redirects. HAProxy makes it when a redirect would
lead back to the requested URL."""

Entries = dict[str, str]
Users = tuple[tuple[str, tuple[tuple[str, str], ...]], ...]
"""By authentication scheme: the users and their password hashes, in crypt(3) format."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Services:
    """The Fabio-style routes that services declare, with flags for what they use, such as globs, redirects or weights.
    HAProxy gets rules only for what is used."""

    routes: tuple[PlacedRoute, ...]
    rules: MatchOptions
    pools: frozenset[str]
    globs: bool = False
    """Whether any route's host or path is a glob pattern."""
    ports: bool = False
    """Whether routes are matched against the port in the Host header too."""
    treated: bool = False
    """Whether any route has actions: access rules, authentication, a redirect or rewriting."""
    has_access_rules: bool = False
    redirects: bool = False
    weighted: bool = False
    """Whether any route splits its requests between several targets by weight."""
    has_catch_all: bool = True
    """Whether the pool `main` exists, to take the requests that match no route."""
    users: Users = ()


def rules_of(settings: Settings) -> MatchOptions:
    fabio = settings.fabio
    return MatchOptions(
        matcher=fabio.matcher,
        tls=settings.gateway.tls_certificate is not None,
        exact_port=fabio.strict or fabio.matcher == "glob",
        glob_hosts=fabio.glob_hosts,
    )


def services_of(routes: Sequence[PlacedRoute], settings: Settings, users: Users = ()) -> Services:
    """Build `Services` from the routes and the users for basic authentication, noting whether any route uses globs,
    ports, access rules, redirects or weights."""
    rules = rules_of(settings)
    hosts = [normal_host(route.host, tls=rules.tls) for route in routes]
    treatments = [variant.treatment for route in routes for variant in route.variants]
    return Services(
        routes=tuple(routes),
        rules=rules,
        pools=frozenset(variant.pool for route in routes for variant in route.variants),
        globs=rules.matcher == "glob" or any(is_glob_host(host, rules) for host in hosts),
        ports=rules.exact_port or any(":" in host for host in hosts),
        treated=any(treatment.id for treatment in treatments),
        has_access_rules=any(t.closed or t.allow or t.deny for t in treatments),
        redirects=any(map(_redirects, routes)),
        weighted=any(len(route.variants) > 1 for route in routes),
        users=users,
    )


def maps_of(services: Services, guarded: GuardedPools) -> dict[str, Entries]:
    kinds = {pool: policy.kind for pool in services.pools if (policy := guarded.of(pool)) is not None}
    made = _maps(services, tuple(sorted(kinds.items())))
    return {name: dict(entries) for name, entries in made.items()}


# The maps are cached, because the routes rarely change between reconciliations.
@lru_cache(maxsize=4)
def _maps(services: Services, kinds: tuple[tuple[str, str], ...]) -> Mapping[str, Entries]:
    builder = _MapBuilder(rules=services.rules, kinds=dict(kinds))
    builder.add_routes(services.routes, "")
    if services.redirects:
        builder.add_routes([route for route in services.routes if not _redirects(route)], AFTER_REDIRECT)
    maps = {}
    if services.rules.matcher != "glob":
        maps[SERVICES] = builder.services
    if services.globs:
        maps[SERVICE_GLOBS] = builder.globs
    if services.weighted:
        maps[BUCKETS] = builder.buckets
    if services.treated:
        treatments = {v.treatment.id: v.treatment for route in services.routes for v in route.variants}
        maps[TREATMENTS] = {
            f"{name}/{key}": value
            for name, treatment in sorted(treatments.items())
            for key, value in treatment_entries(treatment).items()
        }
        stripped = [(name, each.strip) for name, each in sorted(treatments.items()) if each.strip]
        maps[STRIPS] = {f"{name}{prefix}": str(len(prefix)) for name, prefix in stripped}
        if services.has_access_rules:
            maps[NETWORKS], maps[ACCESS] = access_entries(treatments)
    return maps


def _redirects(route: PlacedRoute) -> bool:
    return any(variant.treatment.redirect is not None for variant in route.variants)


@dataclass(slots=True)
class _MapBuilder:
    rules: MatchOptions
    kinds: Mapping[str, str]
    services: Entries = field(default_factory=dict)
    globs: Entries = field(default_factory=dict)
    buckets: Entries = field(default_factory=dict)

    def add_routes(self, routes: Iterable[PlacedRoute], prefix: str) -> None:
        by_host: dict[str, list[PlacedRoute]] = {}
        for route in in_order(routes, self.rules):
            assert isinstance(route, PlacedRoute)
            by_host.setdefault(normal_host(route.host, tls=self.rules.tls), []).append(route)
        patterns = [host for host in by_host if is_glob_host(host, self.rules)]
        for host, each in by_host.items():
            if self.rules.matcher == "glob":
                self._add_patterns(host, each, prefix, whole=True)
            elif host in patterns:
                self._add_patterns(host, each, prefix, whole=False)
            else:
                self._add_prefixes(host, self._with_earlier_globs(host, each, patterns, by_host), prefix)

    def _with_earlier_globs(
        self, host: str, own: list[PlacedRoute], patterns: list[str], by_host: Mapping[str, list[PlacedRoute]]
    ) -> list[PlacedRoute]:
        """Return the routes of `host`, preceded by those of the host patterns (such as `*.example.com`) that match it
        and take precedence in Fabio's order."""
        if not host or (":" in host and not self.rules.exact_port):
            return own
        earlier = [
            pattern
            for pattern in patterns
            if host_key(pattern) > host_key(host) and host_matches(pattern, host, self.rules)
        ]
        return [route for pattern in earlier for route in by_host[pattern]] + own

    def _add_prefixes(self, host: str, routes: list[PlacedRoute], prefix: str) -> None:
        """Add a host's routes, given in order of precedence, to the map in which the longest path prefix wins.

        Fabio ranks routes by host before path, which that map cannot express. So a route for `/a/b` is left out if a
        higher-ranking host pattern has a route for `/a`, which must get those requests.
        """
        seen: list[tuple[str, str]] = []
        for route in routes:
            path = self._cased(route.path)
            if any(path.startswith(earlier) and earlier_host != route.host for earlier, earlier_host in seen):
                continue
            seen.append((path, route.host))
            self.services.setdefault(f"{prefix}{host}{path}", self._value(route))

    def _add_patterns(self, host: str, routes: list[PlacedRoute], prefix: str, *, whole: bool) -> None:
        """Add a host's routes to the map of regular expressions, in order: the first match wins. If `whole` is set, a
        route's path is a glob that must match the whole request path; otherwise it is a prefix."""
        host_regex = to_regex(host, IN_HOST) if is_glob_host(host, self.rules) else re.escape(host)
        for route in routes:
            if whole:
                path = to_regex(route.path, ANY) + "$"
            else:
                path = re.escape(self._cased(route.path))
            self.globs.setdefault(f"^{prefix}{host_regex}{path}", self._value(route))

    def _cased(self, path: str) -> str:
        return path.lower() if self.rules.matcher == "iprefix" else path

    def _value(self, route: PlacedRoute) -> str:
        values = []
        for variant in route.variants:
            value = f"{variant.pool}/{variant.treatment.id or 0}"
            if kind := self.kinds.get(variant.pool):
                value += f"/{kind}"
            values.append(value)
        if len(values) == 1:
            return values[0]
        name = hashlib.sha256(f"{route.host}{route.path}".encode()).hexdigest()[:10]
        # Each target gets buckets in proportion to its weight, and at least one.
        counts = [max(1, round(variant.share * BUCKET_COUNT)) for variant in route.variants]
        counts[counts.index(max(counts))] += BUCKET_COUNT - sum(counts)
        drawn = chain.from_iterable(map(repeat, values, counts))
        self.buckets |= {f"{name}/{number}": value for number, value in enumerate(drawn)}
        return f"~{name}"


def treatment_of(key: str) -> str:
    """Return the sample expression for one action of the request's route, such as `strip` or `auth` (see
    `treatment_entries`)."""
    return f"var({Var.TREATMENT}),concat(/{key}),map_str({map_reference(TREATMENTS)})"


def treatment_entries(treatment: RouteActions) -> Entries:
    """Return a route's actions as map entries, such as `{"strip": "/api", "auth": "staff"}`. The caller prefixes each
    key with the id of this set of actions."""
    access = ""
    if treatment.closed:
        access = "closed"
    elif treatment.allow:
        access = "allow"
    elif treatment.deny:
        access = "deny"
    entries = {
        "access": access,
        "auth": treatment.auth,
        "strip": treatment.strip,
        "prepend": treatment.prepend,
    }
    entries = {key: text for key, text in {**entries, "host": treatment.host}.items() if text}
    if treatment.redirect is not None:
        entries["code"] = str(treatment.redirect.code)
        entries |= location_entries(treatment.redirect.url)
    return entries


def location_entries(url: str) -> Entries:
    """Split a redirect URL into the map entries from which HAProxy builds the Location header.

    The keys `a`, `b` and `c` have literal strings, and `x` and `y` the placeholders between them. So
    `https://$host/v2$path` gives a=`https://`, x=`host`, b=`/v2` and y=`path`. The key `query` means that the request's
    query string is kept. `/$path` equals `$path`, which begins with a slash.
    """
    url = url.replace("/$path", "$path")
    scheme, slashes, rest = url.rpartition("://")
    if slashes and "/" not in rest and "$path" not in rest:
        rest += "/"
    pieces = re.split(r"\$(host|path)", scheme + slashes + rest)
    entries = {name: piece for name, piece in zip("axbyc", pieces, strict=False) if piece}
    if "path" in pieces[1::2] and "?" not in url:
        entries["query"] = "1"
    return entries


def access_entries(treatments: Mapping[str, RouteActions]) -> tuple[Entries, Entries]:
    """Return the two maps for the routes' allowlists and denylists.

    The first maps an address to the label of the smallest listed network that contains it, such as `n3`. The second has
    the key `ID/n3` if that network is covered by the allowlist or denylist of `treatments[ID]`.
    """
    lists = {
        name: [ipaddress.ip_network(text) for text in (*each.allow, *each.deny)]
        for name, each in treatments.items()
        if not each.closed and (each.allow or each.deny)
    }
    every = sorted({network for each in lists.values() for network in each}, key=str)
    numbered = {network: f"n{number}" for number, network in enumerate(every)}
    networks = {str(network): name for network, name in numbered.items()}
    access = {
        f"{name}/{numbered[network]}": "listed"
        for name, each in sorted(lists.items())
        for network in every
        if any(network.version == outer.version and network.subnet_of(outer) for outer in each)  # type: ignore[arg-type]
    }
    return networks, access
