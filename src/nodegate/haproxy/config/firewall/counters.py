"""Stick tables: what is counted, for whom, and the ceilings on connections."""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.haproxy.config.firewall.policies import LIMITS, PROXY, UNLIMITED, own_map
from nodegate.haproxy.config.firewall.sharing import table_words
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import cond
from nodegate.haproxy.config.language.syntax import Backend, Words, stick_table, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import map_reference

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

TRACK_FIRST = TRACK_BAN
"""That of the first of equal calls. It has reached a lane, so no rule has refused it."""

TRACK_BACKLOG = TRACK_RULE
"""That of a lane's backlog (`shedding`). It is free in lanes, because only refusals count their rule."""

THROUGHPUT_SECONDS = 3
"""The window in which a lane's completed requests are counted."""

CONNECTIONS = "st_connections"
CLIENTS = "st_clients"
CLIENTS_1M = "st_clients_1m"
METHODS = "st_methods"
RATES = "st_rates"
RULES = "st_rules"
BANS = "st_bans"
FIRST = "st_first"
BACKLOGS = "st_backlogs"

TABLES: Mapping[str, tuple[int, str, str, str]] = {
    # name: (length of a key, entries, forgotten after, counters)
    CONNECTIONS: (48, "200k", "10m", "conn_cur"),
    CLIENTS: (112, "200k", "10m", "conn_cur,http_req_cnt,http_req_rate(10s),gpc(1),gpc_rate(1,10s),gpt0"),
    CLIENTS_1M: (112, "200k", "10m", "gpc(2),gpc_rate(2,1m)"),
    METHODS: (
        160,
        "10k",
        "24h",
        "http_req_cnt,http_req_rate(10s),http_err_cnt,http_fail_cnt,bytes_out_cnt,gpc(1)",
    ),
    RATES: (192, "200k", "10m", "gpc0,gpc0_rate(10s),gpc1,gpc1_rate(1m)"),
    RULES: (128, "10k", "24h", "gpc0,gpc0_rate(1m)"),
    BANS: (48, "100k", "595h", "gpt0,gpc0"),
    FIRST: (24, "50k", "10m", "conn_cur"),
    BACKLOGS: (12, "10k", "10m", f"conn_cur,conn_rate(1s),gpc0,gpc0_rate({THROUGHPUT_SECONDS}s)"),
}
"""Made always, so that any limit can change at run time. An entry costs about 200 bytes. A ban is forgotten so long
after it was made, however long it is: 24 days at most, and HAProxy knows no more than 596 hours."""

OF_PROCESS = (CONNECTIONS, FIRST, BACKLOGS)
"""Tables of what a process has under way: the next one has others."""

LIMITING = (CLIENTS, CLIENTS_1M, RATES)
"""Tables that several gateways add up, each in entries of its own (`nodegate.haproxy.config.firewall.sharing`)."""


def tables(gateway: Gateway) -> tuple[Backend, ...]:
    """The counters, each table in a backend of its name."""
    if not gateway.policies:
        return ()
    sharing = gateway.guarded.sharing
    shared = {BANS, *(LIMITING if sharing.limits else ())}

    def peer_words(name: str) -> Words:
        return () if name in OF_PROCESS else table_words(sharing, shared=name in shared)

    return tuple(
        Backend(name=name, lines=(stick_table(*columns, *peer_words(name)),))
        for name, columns in TABLES.items()
    )


MANY_CONNECTIONS = 300
"""Connections that one client may still open when half of all are taken, where no policy sets a number."""


def connection_lines(gateway: Gateway) -> tuple[Words, ...]:
    """Ceilings on connections, before anything of a request is read. The bound is the largest of all
    policies, because nobody knows yet which one the request is for. Without one, a client gets as many of the `maxconn` as
    there is room for: idle ones could lock all others out."""
    if not gateway.policies:
        return ()
    source, maxconn = f"var({Var.SESS_CLIENT})" if gateway.mapped else "src", gateway.settings.gateway.maxconn
    exempt = [
        cond(f"{source},map_ip({map_reference(own_map(name, policy.name))})", "-m", "str", value)
        for policy in gateway.policies
        for name, value in (("networks", "trusted"), ("proxies", PROXY))
    ]
    bound = f"str(connections),map_str_int({map_reference(LIMITS)},{UNLIMITED})"
    rule, tracked = ("tcp-request", "connection"), f"track-sc{TRACK_CONNECTIONS}"
    return (
        *(words(*rule, "accept", "if", *each) for each in exempt),
        words(*rule, tracked, f"var({Var.SESS_WHO})", "table", CONNECTIONS),
        words(*rule, f"set-var({Var.SESS_CONNECTIONS})", f"sc_conn_cur({TRACK_CONNECTIONS})"),
        words(*rule, "reject", "if", *cond(f"{bound},sub({Var.SESS_CONNECTIONS})", "lt", 0)),
        words(
            *(*rule, "reject", "if", *cond(f"var({Var.SESS_CONNECTIONS})", "gt", MANY_CONNECTIONS)),
            *(*cond("fe_conn", "gt", maxconn // 2), *cond(bound, "ge", UNLIMITED)),
        ),
    )
