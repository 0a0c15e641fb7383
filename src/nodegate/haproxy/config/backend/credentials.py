"""The backends without third parties, for requests that have a client's credentials or the option `trusted_only`.

HAProxy cannot change headers between attempts, and may retry on any server of a backend. So in a pool with third
parties, each lane has a second backend with only its trusted nodes. A request with credentials goes to the trusted
backend if any server is up there. Otherwise it goes to the lane's usual backend, which removes the credentials. A
request with `trusted_only` always goes to the trusted backend, so neither a retry nor the relay's choice of a node can
reach a third party. A call with `prefer_trusted` starts there too (`retries.preference`). See docs/concepts/trust.md.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_clause,
    if_equals,
    if_found,
    if_lane,
    if_pools,
    set_var,
    stop_if_refused,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.attempts import Preference
from nodegate.haproxy.contract.decision import Part, TrustNeed
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import (
    BACKEND_PREFIX,
    ISSUER_LANE,
    MAIN_LANE,
    SUBSCRIPTIONS_LANE,
    TRUSTED_SUFFIX,
)
from nodegate.model.refusals import NO_SUCH_METHOD

_AUTHORIZATION = "authorization"

_ACL = "prefers_trusted"

_STRICT_ACL = "needs_trusted"

NAMES_TRUSTED_NODE = (f"var({Var.PREFERENCE})", "-m", "beg", f"{Preference.TRUSTED} ")
"""The test whether the relay has named the trusted node that is to get this attempt."""

_NEEDS_TRUSTED = (f"var({Var.TRUST})", "-m", "str", TrustNeed.ONLY)


def trust_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that read from the guard's decision whether a request needs a trusted node. They must come after
    the checks of the client's rate limits, and before the cache lookups."""
    if not gateway.mixed:
        return
    for here in [()] if gateway.mixed == gateway.pools else if_pools(gateway.mixed):
        yield set_var(Var.TRUST, from_guard(Part.TRUST), *here)
    # A request that needs a trusted node bypasses the head cache: a cached or coalesced response may come from a third
    # party.
    yield words("http-request", "set-header", "Cache-Control", "no-cache", "if", *if_found(Var.TRUST))
    if any(policy.subscriptions for policy in gateway.policies):
        # Refuse subscriptions and filters if the client demands trusted nodes (`trusted_only`). The relay serves all
        # subscribers from one feed of blocks, which comes from third parties while no trusted node is available.
        yield set_var(Var.RULE, "str(trusted-only)", *cond(*_NEEDS_TRUSTED), *if_lane(SUBSCRIPTIONS_LANE))
        yield set_var(Var.CODE, f"int({NO_SUCH_METHOD})", *if_found(Var.RULE))
        yield stop_if_refused()


def acl_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Declare the ACLs by which `lane_rules` choose a backend without third parties. HAProxy evaluates them after the
    gateway's own API keys have been removed from the request."""
    if gateway.mixed:
        yield words("acl", _STRICT_ACL, *_NEEDS_TRUSTED)
        # The relay's attempt at a named trusted node ends with the last such node, because the relay makes the next.
        yield words("acl", _STRICT_ACL, *NAMES_TRUSTED_NODE)
        yield words("acl", _ACL, f"var({Var.PREFERENCE})", "-m", "beg", Preference.TRUSTED)
    all_hide = gateway.hiding_credentials == gateway.with_trusted_backends
    if gateway.hiding_credentials and all_hide:
        yield words("acl", _ACL, f"req.fhdr({_AUTHORIZATION})", "-m", "found")
    for pool in sorted(gateway.hiding_credentials):
        for name in gateway.pool(pool).credential_headers if all_hide else _headers_of(gateway, pool):
            yield words("acl", _ACL, f"req.fhdr({name}),length,concat(|,{Var.POOL})", "-m", "end", f"|{pool}")


def lane_rules(gateway: GatewaySpec, main_backend: str, lane: str | None, *when: str) -> Iterator[Words]:
    """Yield the `use_backend` rules that send a request to a lane, or to the lane's backend with only trusted nodes.

    - `main_backend`: the name of the pool's backend without a lane suffix, such as `pool_eth`. It may be a log-format
      string.
    - `lane`: the lane's name, or None for the lane in the guard's decision.
    - `when`: the rules' condition, which must not contain `or`.
    """
    of_pool = f"str({BACKEND_PREFIX}),concat(,{Var.POOL})"
    if lane is None:
        suffix = f":%[{from_guard(Part.LANE)}]"
        name_lane = cond(f"{from_guard(Part.LANE)},set-var({Var.LANE})", "-m", "found")
        trusted_backend = f"{of_pool},concat(:,{Var.LANE},{TRUSTED_SUFFIX})"
    else:
        suffix = "" if lane == MAIN_LANE else f":{lane}"
        name_lane = ()
        trusted_backend = f"{of_pool},concat({suffix}{TRUSTED_SUFFIX})"
    if gateway.mixed:
        yield words("use_backend", f"%[{trusted_backend}]", "if", _STRICT_ACL, *when, *name_lane)
    if gateway.with_trusted_backends:
        has_server = cond(f"{trusted_backend},nbsrv", "-m", "bool")
        applies = (_ACL, *when, *unless_found(Var.PINNED_THIRD_PARTY), *name_lane, *has_server)
        # HAProxy builds the name of the trusted nodes' backend per request. Some pools lack that backend, and a literal
        # name of a missing backend is a configuration error.
        yield words("use_backend", f"%[{trusted_backend}]", "if", *applies)
    yield words("use_backend", main_backend + suffix, *if_clause(when))


def removal_lines(gateway: GatewaySpec, pool: str, lane: str) -> Iterator[Words]:
    """Yield the rules that remove a client's Authorization and other credential headers, in a backend that may have
    third parties."""
    if pool not in gateway.hiding_credentials:
        return
    for name in _headers_of(gateway, pool):
        # The lane for requests with a node's JWT keeps Authorization, because HAProxy sends each token only to the node
        # that issued it.
        if (lane, name) != (ISSUER_LANE, _AUTHORIZATION):
            yield words("http-request", "del-header", name)


def keeping_lines(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Save the headers of a request that has credentials, so that the relay can resend the request with them."""
    for name in _headers_of(gateway, pool):
        yield set_var(Var.HEADERS, "req.hdrs", *_has_header(name))


def cache_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Make requests with a pool's `credential_headers` bypass the caches, as those do whose names suggest a credential."""
    for pool in sorted(gateway.guarded.names):
        for name in gateway.pool(pool).credential_headers:
            applies = (*_has_header(name), *if_equals(Var.POOL, pool))
            yield words("http-request", "set-header", "Cache-Control", "no-cache", "if", *applies)


def _headers_of(gateway: GatewaySpec, pool: str) -> list[str]:
    return sorted({_AUTHORIZATION, *gateway.pool(pool).credential_headers})


def _has_header(name: str) -> Words:
    return cond(f"req.fhdr({name})", "-m", "found")
