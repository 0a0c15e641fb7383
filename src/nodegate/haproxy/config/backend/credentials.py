"""Clients' credentials for nodes: a request that has some goes to trusted nodes only, and no third party gets them.

HAProxy cannot change headers between attempts, and may retry on any server of a backend. So in a pool with third parties,
each lane has a second backend with only its trusted nodes. A request with credentials takes that one while it has a server.
Otherwise it takes the lane's usual backend, which removes them. See docs/concepts/trust.md.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.common.model.lanes import BACKEND_PREFIX, ISSUER_LANE, MAIN_LANE, TRUSTED_SUFFIX
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_clause,
    if_equals,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.decision import Part
from nodegate.haproxy.contract.variables import Var

_AUTHORIZATION = "authorization"

_ACL = "has_credentials"


def acl_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Declare the ACL of `lane_rules`. It is evaluated after the gateway has taken its own API keys out of the request."""
    if gateway.with_trusted_backends:
        yield words("acl", _ACL, f"req.fhdr({_AUTHORIZATION})", "-m", "found")
    for pool in sorted(gateway.with_trusted_backends):
        for name in gateway.pool(pool).credential_headers:
            yield words("acl", _ACL, f"req.fhdr({name}),length,concat(|,{Var.POOL})", "-m", "end", f"|{pool}")


def lane_rules(gateway: GatewaySpec, main_backend: str, lane: str | None, *when: str) -> Iterator[Words]:
    """The `use_backend` rules that send a request to a lane of its pool, under a condition without `or`.

    `main_backend` may be a dynamic name. A `lane` of None stands for the one in the guard's decision."""
    of_pool = f"str({BACKEND_PREFIX}),concat(,{Var.POOL})"
    if lane is None:
        suffix = f":%[{from_guard(Part.LANE)}]"
        name_lane = cond(f"{from_guard(Part.LANE)},set-var({Var.LANE})", "-m", "found")
        trusted_backend = f"{of_pool},concat(:,{Var.LANE},{TRUSTED_SUFFIX})"
    else:
        suffix = "" if lane == MAIN_LANE else f":{lane}"
        name_lane = ()
        trusted_backend = f"{of_pool},concat({suffix}{TRUSTED_SUFFIX})"
    if gateway.with_trusted_backends:
        has_server = cond(f"{trusted_backend},nbsrv", "-m", "bool")
        applies = (_ACL, *when, *unless_found(Var.PINNED_THIRD_PARTY), *name_lane, *has_server)
        # The name is dynamic because some pools lack this backend, and HAProxy would reject a static one.
        yield words("use_backend", f"%[{trusted_backend}]", "if", *applies)
    yield words("use_backend", main_backend + suffix, *if_clause(when))


def removal_lines(gateway: GatewaySpec, pool: str, lane: str) -> Iterator[Words]:
    """Remove the credentials in a backend that may have third parties."""
    if pool not in gateway.with_trusted_backends:
        return
    for name in _headers_of(gateway, pool):
        # A token in the issuer's lane is for the node that it goes to.
        if (lane, name) != (ISSUER_LANE, _AUTHORIZATION):
            yield words("http-request", "del-header", name)


def keeping_lines(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Keep the headers of a request with credentials, so that a referral sends it again with them."""
    for name in _headers_of(gateway, pool):
        yield set_var(Var.HEADERS, "req.hdrs", *_has_header(name))


def cache_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Make requests with a pool's `credential_headers` bypass the caches, as those with Authorization do."""
    for pool in sorted(gateway.guarded.names):
        for name in gateway.pool(pool).credential_headers:
            applies = (*_has_header(name), *if_equals(Var.POOL, pool))
            yield words("http-request", "set-header", "Cache-Control", "no-cache", "if", *applies)


def _headers_of(gateway: GatewaySpec, pool: str) -> list[str]:
    return sorted({_AUTHORIZATION, *gateway.pool(pool).credential_headers})


def _has_header(name: str) -> Words:
    return cond(f"req.fhdr({name})", "-m", "found")
