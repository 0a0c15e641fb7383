"""Service routes: targets, traffic shares, request rewriting and Fabio's matching order. Pure.

All matching hosts are tried, the most specific first: hosts are compared as reversed strings, and the greater one is
more specific (`z.abc.com` > `*.aaa.abc.com` > `*.abc.com`); routes for any host come last. Within a host, paths are
tried in reverse string order, so longer prefixes come first. A host without a matching path falls through to the next.
"""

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
    """The actions applied to a route's requests, in field order; empty or None: no action.

    `closed` explains why the route denies everybody: its access rules are invalid. `allow` and `deny` are CIDR
    networks; at most one of them is set. `auth` names a scheme in the settings. `host` is the Host header sent to the
    node. `strip` and `prepend` are path prefixes.
    """

    closed: str = ""
    allow: tuple[str, ...] = ()
    deny: tuple[str, ...] = ()
    auth: str = ""
    redirect: Redirect | None = None
    strip: str = ""
    prepend: str = ""
    host: str = ""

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
    """One node of a route. `weight` is its fixed share of the requests (0: it shares the remainder in proportion to
    `part`). `pool` and `kind` are the node's. `service`, `url`, `options` and `tags` are as registered, for route
    listings; `command` is the equivalent Fabio command, by which targets are sorted. A node may be several targets of
    one route, with different actions or weights."""

    node_id: str
    pool: str
    kind: str
    weight: float = 0.0
    part: int = 1
    treatment: RouteActions = field(default_factory=RouteActions)
    service: str = ""
    url: str = ""
    options: str = ""
    tags: tuple[str, ...] = ()
    command: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """Requests for `host` (empty: any; may be a glob and may have a port) below `path`, and their targets."""

    host: str
    path: str
    targets: tuple[Target, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Variant:
    """A share (0 to 1) of a route's requests that go to one pool with the same actions."""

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
"""The weight of nodes with equal shares. `MAX_SERVER_WEIGHT` is HAProxy's maximum."""


def shares(targets: Sequence[Target], out: Set[str] = frozenset()) -> tuple[float, ...]:
    """Each target's share of a route's requests; the sum is 1 unless all weights are 0.

    Fixed weights are used as they are, but are normalised if their sum exceeds 1 or no target is dynamic. Otherwise
    the dynamic targets split the remainder, which may be 0, in proportion to `part`. Nodes in `out` do not affect the
    others' shares, unless all are out; each gets the share that it would have if it came back.
    """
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
"""Regexes for a wildcard character: any character, or any host character. The latter excludes `!`, which the gateway
uses to prefix the keys of an additional table."""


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
    # re.escape has escaped any caret, so it cannot negate the class.
    if letters == body:
        return f"[{inside}]"
    return f"[^{inside}{'' if any_one == ANY else '/!'}]"


AnyRoute = Route | PlacedRoute


@dataclass(frozen=True, slots=True, kw_only=True)
class MatchOptions:
    """Route matching options. `tls`: clients use TLS, so the default port is 443, not 80. `exact_port`: a port in the
    Host header must be in the route too; otherwise a route with that exact host and port comes first, and the others
    ignore the port. `glob_hosts`: hosts may be globs."""

    matcher: Matcher = "prefix"
    tls: bool = False
    exact_port: bool = False
    glob_hosts: bool = True


def normal_host(host: str, *, tls: bool) -> str:
    """Normalise a host: lower-case, without the default port and a trailing dot."""
    host = host.strip().lower()
    return host.removesuffix(":443" if tls else ":80").rstrip(".")


def host_key(host: str) -> tuple[bool, str]:
    """Sorts hosts from the least to the most specific."""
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
