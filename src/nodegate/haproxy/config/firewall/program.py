"""The files that HAProxy loads for the guard: a native library and a Lua program."""

from __future__ import annotations

from functools import cache

from nodegate.haproxy.config.firewall.counters import CLUSTER_COUNTERS, COUNTERS
from nodegate.haproxy.config.firewall.sharing import localpeer_line
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.lua import LuaProgram, hashed_file_name
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.paths import GUARD, map_reference
from nodegate.haproxy.guard import library

MAX_STREAMS = 20
"""Concurrent requests per HTTP/2 connection. It is low to bound memory: HAProxy allocates a buffer for each request
before any rule can refuse it."""

BEFORE_LUA = (
    words(".if", "version_atleast(3.1.1)"),
    words("tune.lua.bool-sample-conversion", "normal"),
    words(".endif"),
)
"""The `global` lines that make HAProxy pass boolean samples to Lua as booleans. They must precede all Lua programs.
HAProxy 3.1.1 and newer expect the setting, which earlier versions do not know."""

PARTS = (
    "guard/contract.lua",
    "config/language/booleans.lua",
    "guard/guard.lua",
    "guard/keys/binding.lua",
    "guard/cache/binding.lua",
    "config/firewall/batch.lua",
    "config/firewall/connections.lua",
    "config/backend/timeouts.lua",
    "guard/routing/binding.lua",
    "config/retries/attempts.lua",
    "config/retries/servers.lua",
    "config/retries/record.lua",
    "config/backend/writers.lua",
    "config/retries/failover.lua",
    "config/retries/referrals.lua",
    "config/retries/reviews.lua",
    "guard/latency/binding.lua",
    "config/firewall/provider_terms.lua",
    "config/relay/audits.lua",
    "config/relay/restarts.lua",
    "config/cluster/forwarding.lua",
)

PROGRAM = LuaProgram("guard", PARTS)


def process_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Return the `global` lines that load and tune the guard. Paths are absolute, because HAProxy releases before July
    2025 do not find a Lua file by a relative path."""
    if not gateway.policies:
        return ()
    program, native = (gateway.paths.directory / name for name in (PROGRAM.file_name, library_name()))
    pools = ",".join(f"{pool}={policy}" for pool, policy in sorted(gateway.guarded.names.items()))
    return (
        words("lua-load-per-thread", program, map_reference(GUARD), native, pools),
        words("tune.stick-counters", CLUSTER_COUNTERS if gateway.forwards else COUNTERS),
        words("tune.h2.fe.max-concurrent-streams", MAX_STREAMS),
        # Lua calls the relay with HAProxy's HTTP client, which must never repeat a request by itself.
        words("httpclient.retries", 0),
        words("httpclient.resolvers.disabled", "on"),
        words("httpclient.ssl.verify", "none"),  # it uses no TLS, but each start would load all system CAs
        localpeer_line(gateway.guarded.sharing),
        *(words("h1-case-adjust", name.lower(), name) for name in gateway.spelled_headers),
    )


@cache
def library_name() -> str:
    """Return the file name of the guard's native library beside the configuration. Raises GuardUnavailable if the
    library is missing."""
    return hashed_file_name("guard", library.content(), ".so")
