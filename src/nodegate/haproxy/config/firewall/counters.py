"""Stick tables for rate limits, bans and statistics, and the per-client connection limit."""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.common.model.clients import MAX_CLIENT_ID_BYTES
from nodegate.haproxy.config.firewall.policies import LIMITS, PROXY, UNLIMITED, policy_map
from nodegate.haproxy.config.firewall.sharing import table_words
from nodegate.haproxy.config.frontend.client_address import connection_rule, is_trusted_proxy
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond
from nodegate.haproxy.config.language.syntax import Backend, Words, stick_table, words
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var

COUNTERS = 8
"""Stick counters: connections, account in two windows, method, rates in two scopes, rule, ban."""
(
    TRACK_CONNECTIONS,
    TRACK_SHORT,
    TRACK_LONG,
    TRACK_METHOD,
    TRACK_RATE,
    TRACK_RATE_ALL,
    TRACK_RULE,
    TRACK_BAN,
) = range(COUNTERS)

CLUSTER_COUNTERS = COUNTERS + 2
"""Further ones for the client's home gateway and the pool's tip. Each slot costs every request, so only a cluster has them."""
TRACK_HOME, TRACK_TIP = range(COUNTERS, CLUSTER_COUNTERS)

TRACK_FIRST = TRACK_BAN
"""Tracks the first of several coalesced calls. The slot is free: a request that reaches a lane was not refused."""

TRACK_BACKLOG = TRACK_RULE
"""Tracks a lane's backlog (`shedding`). The slot is free in lanes, because only refusals count their rule."""

TRACK_STREAMED = TRACK_RULE
"""Tracks a response with an API key that is billed only at its end (`api_keys`), unless its request was in a backlog."""

TRACK_TUNNEL = TRACK_BAN
"""Tracks a WebSocket or event stream with an API key (`api_keys`). The slot is free: it is neither refused nor coalesced."""

TRACK_STRIKES = TRACK_METHOD
"""Tracks the refusals of a client with an API key. The slot is free: a refused request does not count for its method."""

THROUGHPUT_SECONDS = 3
"""The window in which a lane's completed requests are counted."""

CONNECTIONS = "st_connections"
CLIENTS = "st_clients"
CLIENTS_1M = "st_clients_1m"
METHODS = "st_methods"
RATES = "st_rates"
RULES = "st_rules"
BANS = "st_bans"
KEY_BANS = "st_key_bans"
FIRST = "st_first"
BACKLOGS = "st_backlogs"
TUNNELS = "st_tunnels"
STREAMED = "st_streamed"

TABLES: Mapping[str, tuple[int, str, str, str]] = {
    # name: (key length, entries, expiry, counters)
    CONNECTIONS: (48, "200k", "10m", "conn_cur"),
    CLIENTS: (112, "200k", "10m", "conn_cur,http_req_cnt,http_req_rate(10s),gpc(1),gpc_rate(1,10s),gpt0"),
    CLIENTS_1M: (112, "200k", "10m", "http_req_rate(1m),gpc(3),gpc_rate(3,1m)"),
    METHODS: (
        160,
        "10k",
        "24h",
        "http_req_cnt,http_req_rate(10s),http_err_cnt,http_fail_cnt,bytes_out_cnt,gpc(1)",
    ),
    RATES: (192, "200k", "10m", "gpc0,gpc0_rate(10s),gpc1,gpc1_rate(1m)"),
    RULES: (128, "10k", "24h", "gpc0,gpc0_rate(1m)"),
    BANS: (48, "100k", "595h", "gpt0,gpc0"),
    KEY_BANS: (MAX_CLIENT_ID_BYTES, "100k", "595h", "gpt0,gpc0"),
    FIRST: (24, "50k", "10m", "conn_cur,gpt0,gpc0"),
    TUNNELS: (128, "200k", "10s", "conn_cur"),
    STREAMED: (32, "100k", "10s", "conn_cur,http_fail_cnt"),
    BACKLOGS: (12, "10k", "10m", f"conn_cur,conn_rate(1s),gpc0,gpc0_rate({THROUGHPUT_SECONDS}s)"),
}
"""Always created, so that any limit can change at run time. An entry takes about 200 bytes. A ban's entry expires a fixed
time after its creation: bans last at most 24 days, and HAProxy supports at most 596 hours.

`CLIENTS_1M` counts an account's units, its strikes, and all its refusals.

A ban has its end in `gpt0`. Its `gpc0` is 0 if an operator has set it, `BY_NODE` if a node has, and otherwise counts the
automatic bans. Keys have their own table, because peers of earlier releases share `BANS` only with its key length."""

BY_NODE = 1_000_000_000

PER_PROCESS_TABLES = (CONNECTIONS, FIRST, TUNNELS, STREAMED, BACKLOGS)
"""Tables of one process's in-flight work, which are not handed to its successor."""

RATE_LIMIT_TABLES = (CLIENTS, CLIENTS_1M, RATES)
"""Tables that are summed across gateways, each of which writes its own entries (`sharing`)."""


def tables(gateway: GatewaySpec) -> tuple[Backend, ...]:
    if not gateway.policies:
        return ()
    sharing = gateway.guarded.sharing
    shared = {BANS, KEY_BANS, *(RATE_LIMIT_TABLES if sharing.limits else ())}

    def peer_words(name: str) -> Words:
        if name in PER_PROCESS_TABLES:
            return ()
        return table_words(sharing, shared=name in shared)

    return tuple(
        Backend(name=name, lines=(stick_table(*columns, *peer_words(name)),))
        for name, columns in TABLES.items()
    )


BUSY_CONNECTION_LIMIT = 300
"""Connections per client once half of `maxconn` is in use, if no policy sets a limit."""


def connection_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Connection limits per address, applied before the request is read. Its policy and its API key are still unknown, so the
    highest limit of all policies applies. Without any, a client is limited only as `maxconn` fills up: its idle connections could
    otherwise lock everyone else out."""
    if not gateway.policies:
        return ()
    source = f"var({Var.SESS_CLIENT})" if gateway.has_ipv6 else "src"
    maxconn = gateway.settings.gateway.maxconn
    exempt = [
        cond(f"{source},map_ip({map_reference(policy_map(name, policy.name))})", "-m", "str", value)
        for policy in gateway.policies
        for name, value in (("networks", "trusted"), ("proxies", PROXY))
    ]
    bound = f"str(connections),map_str_int({map_reference(LIMITS)},{UNLIMITED})"
    if gateway.settings.gateway.trusted_proxies:
        exempt.append(is_trusted_proxy(source))
    rule = connection_rule(gateway.settings.gateway)
    tracked = f"track-sc{TRACK_CONNECTIONS}"
    return (
        *(words(*rule, "accept", "if", *each) for each in exempt),
        words(*rule, tracked, f"var({Var.SESS_CLIENT_NETWORK})", "table", CONNECTIONS),
        words(*rule, f"set-var({Var.SESS_CONNECTIONS})", f"sc_conn_cur({TRACK_CONNECTIONS})"),
        words(*rule, "reject", "if", *cond(f"{bound},sub({Var.SESS_CONNECTIONS})", "lt", 0)),
        words(
            *(*rule, "reject", "if", *cond(f"var({Var.SESS_CONNECTIONS})", "gt", BUSY_CONNECTION_LIMIT)),
            *(*cond("fe_conn", "gt", maxconn // 2), *cond(bound, "ge", UNLIMITED)),
        ),
    )
