"""Forwards a client's requests to its home gateway, which knows the client's floor, its transactions and its filters.

The first gateway that serves a client records itself as the client's home gateway in a replicated stick table. Any
other gateway only validates the client's requests and forwards them. So only the home gateway applies rate limits,
counts usage and logs. If it declines a request or is unreachable, the forwarding gateway serves the request itself.
Nothing is forwarded to a gateway whose daemon is dead or cut off from the cluster (standings.py). See
docs/concepts/clustering.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from http import HTTPStatus

from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.backend.affinity import has_affinity
from nodegate.haproxy.config.backend.servers import NO_SNI
from nodegate.haproxy.config.cluster import standings
from nodegate.haproxy.config.cluster.peers_port import ALPN, IDLE_TIMEOUT
from nodegate.haproxy.config.firewall import bans, identity
from nodegate.haproxy.config.firewall.counters import TRACK_HOME
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy
from nodegate.haproxy.config.firewall.sharing import HOMES, PeerGateway, gateway_number
from nodegate.haproxy.config.frontend.client_address import mark_proxied
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_found,
    if_guard,
    if_lane,
    if_outcome,
    if_pools,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.responses import return_action
from nodegate.haproxy.config.language.syntax import Backend, Words, words
from nodegate.haproxy.config.relay.handover import identity_headers, peer_line
from nodegate.haproxy.contract.decision import Outcome, Part
from nodegate.haproxy.contract.errors import Style
from nodegate.haproxy.contract.headers import (
    CLIENT,
    HOME_KEY,
    ID,
    JUDGES_HOMES,
    PEER,
    POLICY_VERSION,
    PREFIX,
    PROTO,
    ROUTE,
    SERVER,
)
from nodegate.haproxy.contract.paths import GUARD, POOL_KEY, map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import MAIN_LANE, SUBSCRIPTIONS_LANE, backend_name

FRONTEND = "forwarded"

BACKEND = "homes:"
"""The name prefix of the backends whose servers are gateways."""

CHECKS_BACKEND = f"{BACKEND}checks"

DECLINED = HTTPStatus.TOO_EARLY.value
"""The status with which a home gateway declines a forwarded request. HAProxy can retry on it, and it means that the
request had no effect."""

MAX_CONNECTION_SHARE = 1 / 8
"""The most concurrent forwarded requests that a gateway accepts, as a share of `gateway.maxconn`. Each takes two
connections: one to the peers port, and one to the frontend behind it."""

_PEER_SERVER = "gateway"
_OWN_SERVER = "self"

_POLICY_NAME = f"str({POOL_KEY}),concat(,{Var.POOL}),map_str({map_reference(GUARD)})"

_CHECKSUM = f"{_POLICY_NAME},concat({identity.SENT}),map_str({map_reference(GUARD)}),add(0)"
"""The sample for the checksum of the pool's policy that this gateway sends to the others. `add(0)` converts it to a
number."""

_IS_ACCEPTED = cond(
    f"{_POLICY_NAME},concat({identity.ACCEPTED},{Var.SENDER_VERSION}),map_str({map_reference(GUARD)})",
    "-m",
    "found",
)
"""The condition that the other gateway's checksum, in `Var.SENDER_VERSION`, matches this gateway's policy."""

_HAS_NO_NODES = ("!", *cond(f"str({backend_name('', MAIN_LANE)}),concat(,{Var.POOL}),nbsrv", "gt", 0))

_IS_UNBUFFERED = ("!", *cond("internal.htx.has_eom"), "!", *if_outcome(Outcome.UPGRADE))

_OWN_ADDRESSES = ("127.0.0.1", "::1")
"""Loopback addresses, whose clients get no home gateway: on each machine they stand for a different client."""


def is_forwarded(gateway: GatewaySpec, pool: str) -> bool:
    """Whether a pool's clients are forwarded to a home gateway. Clients of beacon nodes are not: a validator lists
    several gateways so that its duties depend on no single one."""
    traffic = gateway.traffic_of(pool)
    if not gateway.forwards or gateway.guarded.of(pool) is None or traffic.coded_style:
        return False
    return has_affinity(gateway.settings.pool(pool), traffic)


def _pools(gateway: GatewaySpec) -> list[str]:
    return [pool for pool in gateway.pools if is_forwarded(gateway, pool)]


def _policies(gateway: GatewaySpec) -> list[EnforcedPolicy]:
    names = {gateway.guarded.names[pool] for pool in _pools(gateway)}
    return [policy for policy in gateway.policies if policy.name in names]


def server_of(gateway_name: str) -> str:
    """Return the name of the HAProxy server through which requests are forwarded to the gateway `gateway_name`."""
    return f"{_PEER_SERVER}{gateway_number(gateway_name)}"


def _peers(gateway: GatewaySpec) -> list[PeerGateway]:
    others = (other for other in gateway.guarded.sharing.others if other.tls)
    return sorted(others, key=lambda other: gateway_number(other.name))


# ---- The sending gateway, which forwards a client's requests to its home gateway


def sender_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that look up the client's home gateway, or make this gateway its home. They run after the guard
    has validated the request, and before the request counts against any rate limit."""
    pools = _pools(gateway)
    if not pools:
        return
    is_remote = ("!", *cond(f"var({gateway.client})", "-m", "str", *_OWN_ADDRESSES))
    is_admitted = ("!", *if_outcome(Outcome.REFUSED, Outcome.PREFLIGHT))
    in_pool = f"concat(|,{Var.POOL})"
    for here in [()] if len(pools) == len(gateway.pools) else if_pools(pools):
        yield set_var(
            Var.HOME_KEY, f"var({gateway.client_network}),{in_pool}", *here, *is_remote, *is_admitted
        )
    yield words(
        "http-request", f"set-var({Var.HOME_KEY},ifexists)", f"{from_guard(Part.UNCROWDED_KEY)},{in_pool}"
    )
    yield from _lookup_lines()
    is_elsewhere = if_found(Var.HOME_SERVER)
    unset = words("http-request", f"unset-var({Var.HOME_SERVER})", "if")
    for peer in _peers(gateway):
        server = server_of(peer.name)
        is_home = cond(f"var({Var.HOME})", "eq", gateway_number(peer.name))
        yield set_var(
            Var.HOME_SERVER, f"str({server})", *is_home, *cond(f"srv_is_up({CHECKS_BACKEND}/{server})")
        )
        yield (*unset, *is_home, *standings.if_excluded(gateway.guarded.sharing.me, peer.name))
    yield from _claim_lines(gateway, *unless_found(Var.HOME_SERVER))
    stay = (*unset, *is_elsewhere)
    # A banned client is not forwarded but refused here, because its home gateway may not have the ban.
    for is_banned in (bans.if_address_banned(gateway), *bans.key_ban_conditions()):
        yield (*stay, *is_banned)
    # A home gateway declines a request if its policy differs from the sender's, and the sender then retries locally. A
    # request that exceeds HAProxy's buffer cannot be retried. So for such a request, the sender checks the home
    # gateway's checksum in advance, and sends none of its own.
    is_large = (*is_elsewhere, *_IS_UNBUFFERED)
    yield set_var(Var.SENDER_VERSION, f"var({Var.HOME_KEY}),table_gpt(1,{HOMES})", *is_large)
    yield (*unset, *is_large, "!", *_IS_ACCEPTED)
    yield set_var(Var.SENDER_VERSION, _CHECKSUM, *is_elsewhere)
    yield words("http-request", f"unset-var({Var.SENDER_VERSION})", "if", *is_large)
    for policy in _policies(gateway):
        # A WebSocket that is tunnelled to a node leaves no state in a gateway, so it is not forwarded to the client's
        # home gateway.
        if not policy.subscriptions:
            yield (*stay, *if_outcome(Outcome.UPGRADE), *gateway.under(policy))
    if streams := sorted({path for pool in pools for path in gateway.traffic_of(pool).lasting}):
        # A gRPC stream leaves no state in a gateway, so it is not forwarded to the client's home gateway.
        yield (*stay, *cond("path", *streams))
    yield words("http-request", "allow", "if", *is_elsewhere)


def _lookup_lines() -> Iterator[Words]:
    yield set_var(Var.HOME, f"var({Var.HOME_KEY}),table_gpt(0,{HOMES})")
    is_new = cond(f"var({Var.HOME})", "eq", 0)
    # A request without a known home gateway normally waits until the table of home gateways has been replicated. Skip
    # that wait while this gateway has no nodes: it may still lack the cluster's policy, and a request that was admitted
    # without it could reach a node that is added during the wait.
    yield words("http-request", f"unset-var({Var.HOME_KEY})", "if", *is_new, *_HAS_NO_NODES)
    yield words("http-request", "lua.nodegate_await_homes", HOMES, "if", *is_new, *if_found(Var.HOME_KEY))


def _claim_lines(gateway: GatewaySpec, *when: str) -> Iterator[Words]:
    """Yield the rules that record this gateway as the client's home gateway in a replicated stick table. Each request
    renews the entry. If two gateways write it at once, they agree again once a later write has been replicated."""
    yield words("http-request", f"track-sc{TRACK_HOME}", f"var({Var.HOME_KEY})", "table", HOMES, "if", *when)
    yield words("http-request", f"sc-set-gpt(0,{TRACK_HOME})", gateway_number(gateway.guarded.sharing.me))
    yield words("http-request", f"sc-set-gpt(1,{TRACK_HOME})", _CHECKSUM)


def destination_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the `use_backend` rules that forward a request to its client's home gateway. They must precede the rules
    that route by the guard's decision."""
    for policy in _policies(gateway):
        here = (*if_found(Var.HOME_SERVER), *gateway.under(policy))
        yield words(
            "use_backend", _backend_name(policy, is_repeatable=True), "if", *here, *if_guard(Part.IDEMPOTENT)
        )
        yield words("use_backend", _backend_name(policy, is_repeatable=False), "if", *here)


def backends(gateway: GatewaySpec) -> Iterator[Backend]:
    policies = _policies(gateway)
    if policies:
        yield _checks_backend(gateway)
    for policy in policies:
        yield _backend(gateway, policy, is_repeatable=True)
        yield _backend(gateway, policy, is_repeatable=False)


def _backend_name(policy: EnforcedPolicy, *, is_repeatable: bool) -> str:
    return f"{BACKEND}{'repeatable' if is_repeatable else 'once'}.{policy.name}"


def _peer_server(gateway: GatewaySpec, peer: PeerGateway) -> Words:
    """Return the server line for another gateway. It uses `server-template`, because nodegate takes every `server` line
    for a node."""
    tls = (*gateway.guarded.sharing.tls, *NO_SNI)
    number = gateway_number(peer.name)
    return words("server-template", _PEER_SERVER, f"{number}-{number}", peer.address, *tls, "alpn", ALPN)


def _checks_backend(gateway: GatewaySpec) -> Backend:
    """Build the backend that health-checks the other gateways. A gateway also fails the check if it is too far
    away."""
    check = words("check", "check-alpn", ALPN, "inter", "1s", "fall", 3, "rise", 2)
    lines = (
        words("option", "httpchk"),
        # Without this header, a gateway of release 0.9.0 fails the check while its daemon is dead or cut off, which
        # aborts the requests in flight. The heartbeats decide that instead.
        words("http-check", "send", "hdr", JUDGES_HOMES, 1),
        words("timeout", "check", "2s"),
        *((*_peer_server(gateway, peer), *check) for peer in _peers(gateway)),
    )
    return Backend(name=CHECKS_BACKEND, lines=lines)


def _backend(gateway: GatewaySpec, policy: EnforcedPolicy, *, is_repeatable: bool) -> Backend:
    """Build a backend that sends a request to its client's home gateway, and falls back to this gateway if that fails.

    A `use-server` rule selects the home gateway for the first attempt. HAProxy ignores that rule on a retry, and
    balances among the primary servers. These all point to this gateway, because the others are declared as backups.
    """
    client = identity_headers(gateway)
    headers = {name: client[name] for name in (CLIENT, PEER, PROTO, ID, ROUTE)}
    headers[HOME_KEY] = f"%[var({Var.HOME_KEY})]"
    version = words("http-request", "add-header", POLICY_VERSION, f"%[var({Var.SENDER_VERSION})]")
    protocol = ("proto", "h2") if policy.style is Style.GRPC else ()
    own_socket = f"unix@{gateway.paths.forwarded_socket}"
    lines = [
        words("balance", "roundrobin"),
        words("timeout", "connect", "1s"),
        words("timeout", "server", IDLE_TIMEOUT),
        # After a reload, the old HAProxy worker runs no health checks, so only this timeout closes its WebSockets to a
        # home gateway that has died. A live home gateway never reaches the timeout, because it pings every 30 s.
        words("timeout", "tunnel", "2m"),
        words("http-reuse", "always"),
        words("retries", 1),
        words("retry-on", "conn-failure", DECLINED, *(("empty-response",) if is_repeatable else ())),
        # Clients must not be able to forge internal headers.
        words("http-request", "del-header", PREFIX, "-m", "beg"),
        peer_line(),
        *(words("http-request", "add-header", name, text) for name, text in headers.items()),
        (*version, "if", *if_found(Var.SENDER_VERSION)),
        words("http-send-name-header", SERVER),
        words("http-response", "set-log-level", "silent"),
        *error_responses.http_errors(policy.style, policy=policy.name),
        words("use-server", f"%[var({Var.HOME_SERVER})]", "if", "TRUE"),
        # This gateway is listed twice, because HAProxy pauses before a retry in a backend with a single primary server.
        words("server-template", _OWN_SERVER, 2, own_socket, "pool-max-conn", 0, *protocol),
    ]
    # A gateway that has lost power acknowledges no packets. With this TCP user timeout, HAProxy soon notices that, and
    # retries idempotent requests locally. Otherwise they would hang until the health check fails, which aborts them
    # without a retry.
    early_retry = ("tcp-ut", "1500ms") if is_repeatable else ()
    for peer in _peers(gateway):
        tracking = (
            "track",
            f"{CHECKS_BACKEND}/{server_of(peer.name)}",
            "on-marked-down",
            "shutdown-sessions",
        )
        lines.append((*_peer_server(gateway, peer), "backup", *tracking, *early_retry, *protocol))
    return Backend(name=_backend_name(policy, is_repeatable=is_repeatable), lines=tuple(lines))


# ---- The home gateway, which receives forwarded requests


def arrival_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the first rules for a forwarded request: respond to health checks, and decline if this gateway is full or
    has no nodes.

    The rules must run before the internal headers are removed. They also see the requests that this gateway failed to
    forward, and now serves itself. Those are never declined, and do not change their client's home gateway.
    """
    is_check = ("!", *cond(f"req.hdr({ROUTE})", "-m", "found"))
    yield from _respond(HTTPStatus.OK.value, *is_check)
    yield set_var(
        Var.HOME_KEY, f"req.fhdr({HOME_KEY})", *cond(f"req.hdr({SERVER})", "-m", "beg", _PEER_SERVER)
    )
    from_peer = if_found(Var.HOME_KEY)
    yield set_var(Var.SENDER_VERSION, f"req.hdr_val({POLICY_VERSION})", *from_peer)
    # Mark a forwarded request as proxied, so that the guard never allows it the methods for local clients, whatever
    # client address the other gateway reports.
    yield mark_proxied(*from_peer)
    yield set_var(Var.POOL, f"req.hdr({ROUTE}),field(1,/)")
    is_full = cond("fe_conn", "gt", int(gateway.settings.gateway.maxconn * MAX_CONNECTION_SHARE))
    yield from _decline(_HAS_NO_NODES, is_full)


def receiver_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules by which a home gateway accepts or declines a forwarded request. They run after the guard has
    validated the request, and before it counts against any rate limit.

    Forwarding must not change what a client may do, so the home gateway declines if its policy differs from the
    sender's, or if its guard refuses the request, for example for an API key that it does not know yet. Calls such as
    `eth_getFilterChanges` are accepted even if the policies differ: only the home gateway has the filter, and both
    gateways have validated the whole call.
    """
    yield from _decline(("!", *_IS_ACCEPTED, "!", *if_lane(SUBSCRIPTIONS_LANE)), if_outcome(Outcome.REFUSED))
    yield from _lookup_lines()
    yield from _claim_lines(gateway, *if_found(Var.HOME_KEY))


def _decline(one: Words, other: Words) -> Iterator[Words]:
    """Return the rules that decline a forwarded request if either condition holds and the sending gateway can retry it.
    The sender signals that it can by including its policy's checksum."""
    can_retry = if_found(Var.SENDER_VERSION)
    return _respond(DECLINED, *can_retry, *one, "or", *can_retry, *other)


def _respond(status: int, *when: str) -> Iterator[Words]:
    yield words("http-request", "set-log-level", "silent", "if", *when)
    yield words("http-request", *return_action(status, {}), "if", *when)
