"""The limits on clients' connections.

An address may be a NAT with thousands of clients. So near its limit, HAProxy only disables keep-alive for it, which
costs each request a handshake. At the limit, HAProxy refuses its new connections. HTTP/2 has no `Connection: close`, so
the daemon closes idle HTTP/2 connections instead (`runtime.connections`).
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.firewall.counters import (
    CONNECTIONS,
    REFUSED_CONNECTIONS,
    TRACK_CONNECTIONS,
    TRACK_REFUSED_CONNECTION,
)
from nodegate.haproxy.config.firewall.policies import LIMITS, PROXY, UNLIMITED, policy_map
from nodegate.haproxy.config.frontend.client_address import connection_rule, is_trusted_proxy
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import any_of, cond, if_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var

KEPT_PERCENT = 75
"""The percentage of a connection limit up to which connections are kept alive. Above it, HAProxy closes connections
after each response, so that idle ones cannot lock out new clients."""

GUARANTEED_CONNECTIONS = 300
"""The number of connections that one address may have even on a nearly full gateway, if no policy sets a limit."""

ADDRESS_SHARE = 1 / 2
"""The share of `gateway.maxconn` that one address may have at most."""

FULL_SHARE = 7 / 8
"""The share of `gateway.maxconn` above which the gateway counts as full. It then refuses new connections from addresses
that already have their guaranteed minimum."""

_LIMIT = f"str(connections),map_str_int({map_reference(LIMITS)},{UNLIMITED})"
"""The sample for the connection limit of one address. It is the highest limit of all policies, because a new
connection's policy and API key are still unknown."""

_HAS_NO_LIMIT = cond(_LIMIT, "ge", UNLIMITED)


def kept_of(limit: float) -> int:
    """Return how many of `limit` allowed connections may use keep-alive. The rest is reserved for new clients."""
    return int(limit * KEPT_PERCENT / 100)


def kept_per_address(limit: int, total: int, maxconn: int) -> int | None:
    """Return how many connections one address may keep alive, or None for any number. This mirrors the HAProxy
    condition in `_is_near_limit`.

    - `limit`: the policies' connection limit for an address.
    - `total`: the open connections of all clients.
    """
    if limit < UNLIMITED:
        return (limit * KEPT_PERCENT + 99) // 100
    if total > kept_of(maxconn * ADDRESS_SHARE):
        return kept_of(GUARANTEED_CONNECTIONS)
    return None


def connection_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that count a new connection, and reject it if its address is over the limit. Most addresses are
    far below the limit, and are accepted early."""
    if not gateway.policies:
        return
    options = gateway.settings.gateway
    rule = connection_rule(options)
    address = f"var({Var.SESS_CLIENT_NETWORK})"
    for is_exempt in _exemptions(gateway):
        yield words(*rule, "accept", "if", *is_exempt)
    yield words(*rule, f"track-sc{TRACK_CONNECTIONS}", address, "table", CONNECTIONS)
    yield words(*rule, f"set-var({Var.SESS_CONNECTIONS})", f"sc_conn_cur({TRACK_CONNECTIONS})")
    yield words(*rule, "accept", "unless", *_is_near_limit(options.maxconn))
    yield words(*rule, f"set-var({Var.SESS_CROWDED})", "bool(1)")
    yield words(*rule, "accept", "unless", *_is_over_limit(options.maxconn))
    yield words(*rule, f"track-sc{TRACK_REFUSED_CONNECTION}", address, "table", REFUSED_CONNECTIONS)
    yield words(*rule, "reject")


def closing_line(gateway: GatewaySpec) -> Words:
    """Return the rule that disables keep-alive when the gateway or the client's address nears its connection limit. New
    clients matter more than idle connections."""
    causes = [cond("fe_conn", "gt", kept_of(gateway.settings.gateway.maxconn))]
    if gateway.policies:
        causes.append(if_found(Var.SESS_CROWDED))
    closes = any_of([(*cause, "!", *cond("status", 101)) for cause in causes])
    return words("http-after-response", "set-header", "Connection", "close", "if", *closes)


def _exemptions(gateway: GatewaySpec) -> Iterator[Words]:
    source = f"var({Var.SESS_CLIENT})" if gateway.has_ipv6 else "src"
    for policy in gateway.policies:
        for name, value in (("networks", "trusted"), ("proxies", PROXY)):
            yield cond(f"{source},map_ip({map_reference(policy_map(name, policy.name))})", "-m", "str", value)
    if gateway.settings.gateway.trusted_proxies:
        yield is_trusted_proxy(source)


def _is_near_limit(maxconn: int) -> Words:
    # Adding 99 rounds the division up.
    kept = f"{_LIMIT},mul({KEPT_PERCENT}),add(99),div(100)"
    is_busy = cond("fe_conn", "gt", kept_of(maxconn * ADDRESS_SHARE))
    by_default = (*_has_more_than(kept_of(GUARANTEED_CONNECTIONS)), *is_busy, *_HAS_NO_LIMIT)
    return any_of([_exceeds(kept), by_default])


def _is_over_limit(maxconn: int) -> Words:
    is_extra = (*_has_more_than(GUARANTEED_CONNECTIONS), *_HAS_NO_LIMIT)
    is_full = cond("fe_conn", "gt", int(maxconn * FULL_SHARE))
    is_over_share = _has_more_than(int(maxconn * ADDRESS_SHARE))
    return any_of([_exceeds(_LIMIT), (*is_extra, *is_full), (*is_extra, *is_over_share)])


def _has_more_than(count: int) -> Words:
    return cond(f"var({Var.SESS_CONNECTIONS})", "gt", count)


def _exceeds(sample: str) -> Words:
    return cond(f"{sample},sub({Var.SESS_CONNECTIONS})", "lt", 0)
