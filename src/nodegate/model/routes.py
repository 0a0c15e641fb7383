"""Routes that services declare: their targets, traffic shares, request rewriting and matching order. The order is that
of the load balancer Fabio. Pure.

All matching hosts are tried, the most specific first: `z.abc.com`, `*.aaa.abc.com`, `*.abc.com`, then routes for any
host. This order results from comparing the host names backwards. Within a host, paths are tried in descending string
order, so longer prefixes come first. If no path of a host matches, the next host is tried."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Literal

Matcher = Literal["prefix", "iprefix", "glob"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Redirect:
    """A 3xx response. `url` may contain `$host` and `$path`, each once."""

    code: int
    url: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteActions:
    """The actions that are applied to a route's requests, in the order of the fields. An empty or None field means no
    action."""

    closed: str = ""
    """If set, the route denies all clients because its access rules are invalid. The text explains the error."""
    allow: tuple[str, ...] = ()
    """The only networks (CIDR) whose clients are admitted. It is never set together with `deny`."""
    deny: tuple[str, ...] = ()
    """The networks (CIDR) whose clients are refused."""
    auth: str = ""
    """The name of the basic authentication scheme in `[fabio.auth]` that clients must pass."""
    redirect: Redirect | None = None
    strip: str = ""
    """A prefix to remove from the request's path."""
    prepend: str = ""
    """A prefix to add to the request's path."""
    host: str = ""
    """The Host header to send to the node."""

    @property
    def id(self) -> str:
        """A short hash of the actions, "" if there are none."""
        if self == _NO_ACTIONS:
            return ""
        parts = (
            "closed" if self.closed else "",
            " ".join(sorted(self.allow)),
            " ".join(sorted(self.deny)),
            self.auth,
            f"{self.redirect.code} {self.redirect.url}" if self.redirect else "",
            self.strip,
            self.prepend,
            self.host,
        )
        return "t" + hashlib.sha256("\n".join(parts).encode()).hexdigest()[:10]


_NO_ACTIONS = RouteActions()


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A node that receives some of a route's requests. A node may appear several times in one route, with different
    actions or weights.

    `pool` and `kind` are those of the node. `service`, `url`, `options` and `tags` repeat the service's registration,
    for display in route listings."""

    node_id: str
    pool: str
    kind: str
    weight: float = 0.0
    """The target's fixed fraction of the route's requests; 0 if it has none, and shares what the fixed fractions leave
    over."""
    part: int = 1
    """The target's relative weight among the targets that have no fixed fraction."""
    treatment: RouteActions = field(default_factory=RouteActions)
    service: str = ""
    url: str = ""
    options: str = ""
    tags: tuple[str, ...] = ()
    command: str = ""
    """The Fabio route command that would create this target. Targets are sorted by it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """Requests for `host` (empty: any; may be a glob and may have a port) below `path`, and their targets."""

    host: str
    path: str
    targets: tuple[Target, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Variant:
    """One destination of a route: the `pool` that gets a `share` (0 to 1) of the route's requests, and the actions that
    are applied to those requests."""

    pool: str
    share: float = 1.0
    treatment: RouteActions = field(default_factory=RouteActions)


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacedRoute:
    host: str
    path: str
    variants: tuple[Variant, ...]


MAX_SERVER_WEIGHT = 256
BASE_WEIGHT = 100
"""The HAProxy weight that each node of a route gets if all have equal shares of its traffic."""


def shares(targets: Sequence[Target], out: Set[str] = frozenset()) -> tuple[float, ...]:
    """Each target's fraction of a route's requests. The fractions add up to 1, unless all weights are 0.

    A target with a `weight` gets that fixed fraction. The targets without one split the remainder, which may be 0, in
    proportion to `part`. Fixed fractions are scaled to add up to 1 if their sum exceeds 1, or if no target is left to
    take the remainder.

    `out` has the ids of out-of-service nodes. They do not affect the other targets' fractions, unless all nodes are
    out. Each of them is given the fraction that it would have if it came back."""
    alive = [target for target in targets if target.node_id not in out]
    shared = iter(_shares(alive or targets))
    return tuple(
        next(shared) if not alive or target.node_id not in out else _shares([*alive, target])[-1]
        for target in targets
    )


def _shares(targets: Sequence[Target]) -> list[float]:
    fixed = sum(target.weight for target in targets)
    parts = sum(target.part for target in targets if not target.weight)
    scale = 1.0 if fixed <= 1 and parts else 1.0 / (fixed or 1.0)
    rest = max(0.0, 1.0 - fixed)
    return [
        target.weight * scale if target.weight else rest * target.part / (parts or 1) for target in targets
    ]


def by_node(targets: Sequence[Target], shared: Sequence[float]) -> dict[str, float]:
    together: dict[str, float] = {}
    for target, share in zip(targets, shared, strict=True):
        together[target.node_id] = together.get(target.node_id, 0.0) + share
    return together


def weights(shared: Mapping[str, float]) -> dict[str, int]:
    """Convert shares to server weights. The smallest share gets `BASE_WEIGHT`, or less if the largest would then exceed
    the maximum. A positive share gets at least 1."""
    positive = [share for share in shared.values() if share > 0]
    if not positive:
        return dict.fromkeys(shared, 0)
    least = min(positive)
    factor = min(BASE_WEIGHT, MAX_SERVER_WEIGHT * min(positive) / max(positive))
    return {name: max(1, round(share / least * factor)) if share > 0 else 0 for name, share in shared.items()}


_SPECIAL = frozenset("*?[]{}\\")


def is_glob(text: str) -> bool:
    return not _SPECIAL.isdisjoint(text)


ANY = "."
IN_HOST = "[^/!]"
"""The regexes that a glob's wildcard character becomes: `ANY` in a path, and `IN_HOST` in a host name. `IN_HOST` does
not match `!`, because that prefix marks the keys of a second route lookup, which ignores redirects."""


_PART = re.compile(r"\*+|\[(?P<letters>.[^\]]*)\]|\\(?P<plain>.)|.", re.DOTALL)
_UNBALANCED = {
    "}": "has a } without its {",
    "]": "has a ] without its [",
    "[": "has a [ without its ]",
    "\\": "ends with a backslash",
}


def to_regex(glob: str, any_one: str = ANY) -> str:
    """Translate a glob to an unanchored regex valid in both HAProxy and Python. `*` and `**` match anything, including
    dots and slashes; `?`, `[a-z]`, `[!a]`, `{a,b}` and backslash work as usual. Raises ValueError for an invalid
    glob."""
    parts: list[str] = []
    braces = 0
    for found in _PART.finditer(glob):
        part = found[0]
        if part[0] == "*":
            parts.append(f"{any_one}*")
        elif part == "?":
            parts.append(any_one)
        elif found["letters"]:
            parts.append(_class(glob, found["letters"], any_one))
        elif part == "{" or (braces and part in {",", "}"}):
            braces += {"{": 1, ",": 0, "}": -1}[part]
            parts.append({"{": "(?:", ",": "|", "}": ")"}[part])
        elif part in _UNBALANCED:
            raise ValueError(f"{glob!r} {_UNBALANCED[part]}")
        else:
            parts.append(re.escape(found["plain"] or part))
    if braces:
        raise ValueError(f"{glob!r} has a {{ without its }}")
    return "".join(parts)


def _class(glob: str, body: str, any_one: str) -> str:
    letters = body.removeprefix("!")
    if not letters:
        raise ValueError(f"{glob!r} has an empty [ ]")
    if re.fullmatch(r".-.", letters):
        if letters[0] > letters[2]:
            raise ValueError(f"{glob!r} has a range that ends before it begins")
        inside = f"{re.escape(letters[0])}-{re.escape(letters[2])}"
    else:
        inside = re.escape(letters)
    # Only a leading `!` in the glob negates the character class. A `^` stays literal, because re.escape has escaped it.
    if letters == body:
        return f"[{inside}]"
    return f"[^{inside}{'' if any_one == ANY else '/!'}]"


AnyRoute = Route | PlacedRoute


@dataclass(frozen=True, slots=True, kw_only=True)
class MatchOptions:
    """Options for matching requests to routes."""

    matcher: Matcher = "prefix"
    tls: bool = False
    """Whether clients use TLS, which makes the default port 443 instead of 80."""
    exact_port: bool = False
    """Whether a Host header with a port matches only routes that name this port. If False, such routes are tried first,
    and then the other routes with the port ignored."""
    glob_hosts: bool = True
    """Whether the hosts of routes may be globs."""


def normal_host(host: str, *, tls: bool) -> str:
    """Normalise a host: lower-case, without the default port and a trailing dot."""
    host = host.strip().lower()
    return host.removesuffix(":443" if tls else ":80").rstrip(".")


def host_key(host: str) -> tuple[bool, str]:
    """A sort key that orders the host patterns of routes from the least to the most specific."""
    return bool(host), host[::-1]


def in_order(routes: Iterable[AnyRoute], rules: MatchOptions) -> list[AnyRoute]:
    return sorted(
        routes, key=lambda route: (host_key(normal_host(route.host, tls=rules.tls)), route.path), reverse=True
    )


def is_glob_host(host: str, rules: MatchOptions) -> bool:
    return rules.glob_hosts and is_glob(host)


def host_matches(pattern: str, host: str, rules: MatchOptions) -> bool:
    """Match a route's host `pattern` against an already normalised `host`."""
    if not pattern:
        return True
    wanted = normal_host(pattern, tls=rules.tls)
    if is_glob_host(wanted, rules):
        return _compiled(wanted).fullmatch(host) is not None
    return wanted == host


@lru_cache(maxsize=4096)
def _compiled(glob: str) -> re.Pattern[str]:
    return re.compile(to_regex(glob), re.DOTALL)
