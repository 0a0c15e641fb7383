"""Stick tables for rate limits, bans and statistics."""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.haproxy.config.firewall.sharing import table_words
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import Backend, Words, stick_table
from nodegate.model.clients import MAX_CLIENT_ID_BYTES

COUNTERS = 13
"""The number of stick counter slots that a request has. They track its connection, its client in two time windows, its
method, the method's rate per client and overall, the refusing rule, a ban, the open requests of its address and of all
addresses, its upload, all uploads that exceed HAProxy's buffer, and all connections that are past their handshake."""
(
    TRACK_CONNECTIONS,
    TRACK_SHORT,
    TRACK_LONG,
    TRACK_METHOD,
    TRACK_RATE,
    TRACK_RATE_ALL,
    TRACK_RULE,
    TRACK_BAN,
    TRACK_OPEN,
    TRACK_OPEN_ALL,
    TRACK_UPLOAD,
    TRACK_UNBUFFERED,
    TRACK_ESTABLISHED,
) = range(COUNTERS)

CLUSTER_COUNTERS = COUNTERS + 2
"""The number of stick counter slots in a cluster, which also tracks the client's home gateway and the pool's newest
block. Each slot slows down every request, so a single gateway has fewer."""
TRACK_HOME, TRACK_TIP = range(COUNTERS, CLUSTER_COUNTERS)

TRACK_FIRST = TRACK_BAN
"""The stick counter slot for the first of several coalesced cache misses. It reuses the slot for bans, which only
refused requests need."""

TRACK_BACKLOG = TRACK_RULE
"""The stick counter slot in which load shedding counts a lane's unfinished requests. It reuses the slot that counts
refusals by firewall rule, because a refused request never reaches a lane."""

TRACK_STREAMED = TRACK_RULE
"""The stick counter slot that detects whether a streamed response breaks off, in which case it does not count towards
its API key's usage. Load shedding uses the same slot for queued requests, and has precedence."""

TRACK_TUNNEL = TRACK_BAN
"""The stick counter slot for a WebSocket or event stream with an API key (`api_keys`). It reuses the slot for bans and
coalesced calls, which an open stream does not need."""

TRACK_STRIKES = TRACK_METHOD
"""The stick counter slot for the refusals of a client with an API key. It reuses the method's slot, because a refused
request does not count for its method."""

TRACK_REFUSED_CONNECTION = TRACK_RULE
"""The stick counter slot that counts, by address, the refusals for too many connections or open requests. It reuses the
slot for a policy's refusals, which such a connection or request never reaches."""

THROUGHPUT_SECONDS = 3
"""Seconds over which load shedding counts a lane's completed requests."""

CONNECTIONS = "st_connections"
REFUSED_CONNECTIONS = "st_refused_connections"
OPEN_REQUESTS = "st_open_requests"
UPLOADS = "st_uploads"
TOTALS = "st_totals"
CLIENTS = "st_clients"
CLIENTS_1M = "st_clients_1m"
METHODS = "st_methods"
RATES = "st_rates"
RULES = "st_rules"
BANS = "st_bans"
KEY_BANS = "st_key_bans"
FIRST = "st_first"
BACKLOGS = "st_backlogs"
KEYLESS = "-"
"""With a pool's name appended, this stands in `TUNNELS` for the key of a stream that has none."""

TUNNELS = "st_tunnels"
STREAMED = "st_streamed"

TABLES: Mapping[str, tuple[int, str, str, str]] = {
    # name: (key length, entries, expiry, counters)
    CONNECTIONS: (48, "200k", "10s", "conn_cur"),
    REFUSED_CONNECTIONS: (48, "1k", "1m", "conn_cnt"),
    OPEN_REQUESTS: (48, "200k", "1s", "conn_cur,gpc0,gpc0_rate(10s)"),
    UPLOADS: (80, "200k", "1s", "conn_cur,gpc0"),
    TOTALS: (16, "16", "1m", "conn_cur"),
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
"""The definitions of the firewall's stick tables, by name.

All are created even if unused, so that any limit can change at run time. An entry takes about 200 bytes.
- `CLIENTS_1M` counts an account's compute units, the refusals that count towards a ban, and all its refusals.
- `OPEN_REQUESTS` counts in `gpc0` the uploads that the relay has given up.
- `UPLOADS` marks in `gpc0` the uploads whose response has begun.
- `TOTALS` has a fixed key for each count that spans all addresses.

In the tables of bans, `gpt0` is the time at which a ban ends. `gpc0` is 0 if an operator has set the ban, `BY_NODE` if
a node has, and otherwise the number of automatic bans. Entries expire after 595 hours, which is longer than the longest
ban (24 days), and just below HAProxy's maximum. API keys have their own table of bans, because peers of earlier
releases replicate `BANS` only if its key length is unchanged.
"""

BY_NODE = 1_000_000_000
"""The value of a ban's `gpc0` which says that a node has requested the ban."""

PER_PROCESS_TABLES = (
    CONNECTIONS,
    REFUSED_CONNECTIONS,
    OPEN_REQUESTS,
    UPLOADS,
    TOTALS,
    FIRST,
    TUNNELS,
    STREAMED,
    BACKLOGS,
)
"""The stick tables that count one HAProxy worker's in-flight work, and so are not handed over at a reload."""

RATE_LIMIT_TABLES = (CLIENTS, CLIENTS_1M, RATES)
"""The stick tables for rate limits. In a cluster, each gateway counts a client in an entry of its own, and HAProxy
compares the sum of these entries with the limit."""


def tables(gateway: GatewaySpec) -> tuple[Backend, ...]:
    if not gateway.policies:
        return (Backend(name=TUNNELS, lines=(stick_table(*TABLES[TUNNELS]),)),)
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
