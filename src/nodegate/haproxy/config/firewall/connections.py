"""The limits on clients' connections.

An address may be a NAT with thousands of clients. So near its limit, HAProxy only disables keep-alive for it, which
costs each request a handshake. At the limit, HAProxy refuses its new connections. HTTP/2 has no `Connection: close`, so
the daemon closes idle HTTP/2 connections instead (`runtime.connections`).

`crowding` says whom a nearly full gateway refuses.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config import buffers
from nodegate.haproxy.config.firewall import bans
from nodegate.haproxy.config.firewall.counters import (
    CONNECTIONS,
    REFUSED_CONNECTIONS,
    TOTALS,
    TRACK_CONNECTIONS,
    TRACK_ESTABLISHED,
    TRACK_REFUSED_CONNECTION,
)
from nodegate.haproxy.config.firewall.crowding import FEW, FULL_SHARE, USUAL, if_crowding_out
from nodegate.haproxy.config.firewall.policies import (
    CLOSED_NETWORKS,
    LIMITS,
    PROXY,
    UNLIMITED,
    EnforcedPolicy,
    policy_map,
)
from nodegate.haproxy.config.frontend.client_address import connection_rule, is_trusted_proxy
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import any_of, cond, if_found, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var

KEPT_PERCENT = 75
"""The percentage of a connection limit up to which connections are kept alive. Above it, HAProxy closes connections
after each response, so that idle ones cannot lock out new clients."""

ADDRESS_SHARE = 1 / 2
"""The largest share of `gateway.maxconn` that one address may hold if the policies set no connection limit. The
resulting limit is never below `USUAL`."""

_LIMIT = f"str(connections),map_str_int({map_reference(LIMITS)},{UNLIMITED})"
"""The sample for the connection limit of one address. It is the highest limit of all policies, because a new
connection's policy and API key are still unknown."""

_HAS_NO_LIMIT = cond(_LIMIT, "ge", UNLIMITED)

_ESTABLISHED = "str(established)"
"""The stick table key under which connections are counted once their TLS handshake is done. Unfinished handshakes are
derived from this count, because HAProxy has none for them."""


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
        return kept_of(USUAL)
    return None


def connection_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that count a new connection, and reject it if its address is over a limit. Most addresses are
    far below all limits, and are accepted early."""
    if not gateway.policies:
        return
    options = gateway.settings.gateway
    rule = connection_rule(options)
    address = f"var({Var.SESS_CLIENT_NETWORK})"
    is_near_limit = _is_near_limit(options.maxconn)
    for is_exempt in exemptions(gateway, _source(gateway)):
        yield words(*rule, "accept", "if", *is_exempt)
    yield words(*rule, f"track-sc{TRACK_CONNECTIONS}", address, "table", CONNECTIONS)
    yield words(*rule, f"set-var({Var.SESS_CONNECTIONS})", f"sc_conn_cur({TRACK_CONNECTIONS})")
    yield words(*rule, "accept", "unless", *any_of([_has_more_than(FEW), is_near_limit]))
    yield words(*rule, f"set-var({Var.SESS_CROWDED})", "bool(1)", "if", *is_near_limit)
    refuse = (*rule, f"set-var({Var.SESS_REFUSED})", "bool(1)", "if")
    for is_over_limit in _limit_conditions(options.maxconn):
        yield words(*refuse, *is_over_limit)
    if _limits_handshakes(gateway):
        yield from _handshake_lines(gateway)
    # Apply bans and denylists to connections only if every pool has a policy. They do not apply to a pool without one,
    # and a new connection may be for any pool.
    if gateway.all_guarded:
        yield words(*rule, f"set-var({Var.SESS_BAN_END})", bans.ban_end(address))
        yield words(*refuse, *_has_more_than(FEW), *bans.if_banned_by_operator(address))
        yield from _denial_lines(gateway)
    yield words(*rule, "accept", "unless", *if_found(Var.SESS_REFUSED))
    yield words(*rule, f"track-sc{TRACK_REFUSED_CONNECTION}", address, "table", REFUSED_CONNECTIONS)
    yield words(*rule, "reject")
    if _limits_handshakes(gateway):
        yield words("tcp-request", "session", f"track-sc{TRACK_ESTABLISHED}", _ESTABLISHED, "table", TOTALS)


def _limits_handshakes(gateway: GatewaySpec) -> bool:
    """Whether HAProxy must limit unfinished TLS handshakes, because they could exceed their share of memory. It cannot
    do so behind the PROXY protocol, where a client's address is known only after the handshake."""
    options = gateway.settings.gateway
    has_tls = bool(options.https_addresses) and not options.proxy_protocol
    return has_tls and buffers.handshake_capacity(gateway) < options.maxconn


def _handshake_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that refuse the addresses with the most connections while unfinished TLS handshakes nearly fill
    their share of memory."""
    rule = connection_rule(gateway.settings.gateway)
    yield words(*rule, f"set-var({Var.SESS_ESTABLISHED})", f"{_ESTABLISHED},table_conn_cur({TOTALS})")
    handshakes = f"fe_conn,sub({Var.SESS_ESTABLISHED})"
    is_crowding_out = if_crowding_out(Var.SESS_CONNECTIONS, handshakes, buffers.handshake_capacity(gateway))
    yield words(*rule, f"set-var({Var.SESS_REFUSED})", "bool(1)", "if", *is_crowding_out)


def _denial_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that limit an address to a few connections if every policy denies it. Each policy has its own
    rule, because a configuration line has a limited length."""
    rule = connection_rule(gateway.settings.gateway)
    is_undecided = unless_found(Var.SESS_REFUSED)
    for policy in gateway.policies:
        yield words(*rule, "accept", "if", *is_undecided, "!", *if_denied(policy, _source(gateway)))
    yield words(*rule, f"set-var({Var.SESS_REFUSED})", "bool(1)", "if", *_has_more_than(FEW))


def closing_line(gateway: GatewaySpec) -> Words:
    """Return the rule that disables keep-alive when the gateway or the client's address nears its connection limit. New
    clients matter more than idle connections."""
    causes = [cond("fe_conn", "gt", kept_of(gateway.settings.gateway.maxconn))]
    if gateway.policies:
        causes.append(if_found(Var.SESS_CROWDED))
    closes = any_of([(*cause, "!", *cond("status", 101)) for cause in causes])
    return words("http-after-response", "set-header", "Connection", "close", "if", *closes)


def exemptions(gateway: GatewaySpec, address: str) -> Iterator[Words]:
    """Yield conditions, any of which exempts the sample `address` from the limits on connections and open requests."""
    for policy in gateway.policies:
        yield _is_listed(address, "networks", policy, "trusted")
        yield if_policys_proxy(policy, address)
    if gateway.settings.gateway.trusted_proxies:
        yield is_trusted_proxy(address)


def if_denied(policy: EnforcedPolicy, address: str) -> Words:
    """Return the condition that the policy's denylist or allowlist excludes the sample `address`."""
    return _is_listed(address, "networks", policy, *CLOSED_NETWORKS)


def if_policys_proxy(policy: EnforcedPolicy, address: str) -> Words:
    """Return the condition that the sample `address` is among the policy's own trusted proxies."""
    return _is_listed(address, "proxies", policy, PROXY)


def _is_listed(address: str, name: str, policy: EnforcedPolicy, *values: str) -> Words:
    return cond(f"{address},map_ip({map_reference(policy_map(name, policy.name))})", "-m", "str", *values)


def _source(gateway: GatewaySpec) -> str:
    return f"var({Var.SESS_CLIENT})" if gateway.has_ipv6 else "src"


def _is_near_limit(maxconn: int) -> Words:
    # Adding 99 rounds the division up.
    kept = f"{_LIMIT},mul({KEPT_PERCENT}),add(99),div(100)"
    is_busy = cond("fe_conn", "gt", kept_of(maxconn * ADDRESS_SHARE))
    by_default = (*_has_more_than(kept_of(USUAL)), *is_busy, *_HAS_NO_LIMIT)
    return any_of([_exceeds(kept), by_default])


def _limit_conditions(maxconn: int) -> Iterator[Words]:
    """Yield conditions, any of which means that the address has too many connections."""
    share = int(maxconn * ADDRESS_SHARE)
    yield _exceeds(_LIMIT)
    yield (*_has_more_than(max(share, USUAL)), *_HAS_NO_LIMIT)
    # A nearly full gateway refuses the addresses with the most connections. This does not apply if the gateway is
    # small, or if a policy's limit is above `share`: the operator then accepts that one address holds most connections.
    if maxconn * FULL_SHARE > USUAL:
        is_crowding_out = if_crowding_out(Var.SESS_CONNECTIONS, "fe_conn", maxconn)
        yield (*is_crowding_out, *_HAS_NO_LIMIT)
        yield (*is_crowding_out, *cond(_LIMIT, "le", share))


def _has_more_than(count: int) -> Words:
    return cond(f"var({Var.SESS_CONNECTIONS})", "gt", count)


def _exceeds(sample: str) -> Words:
    return cond(f"{sample},sub({Var.SESS_CONNECTIONS})", "lt", 0)
