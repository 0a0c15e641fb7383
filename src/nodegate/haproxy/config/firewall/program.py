"""The files that HAProxy loads for the guard: a native library and a Lua program."""

from __future__ import annotations

from functools import cache
from hashlib import sha256
from importlib import resources

from nodegate.haproxy.config.firewall.counters import CLUSTER_COUNTERS, COUNTERS
from nodegate.haproxy.config.firewall.sharing import localpeer_line
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.paths import GUARD, map_reference
from nodegate.haproxy.guard import library

MAX_STREAMS = 20
"""Concurrent requests per HTTP/2 connection. A request holds a buffer while its body arrives, before it counts towards
`client.max_concurrent`. With HAProxy's default of 100, one client's connections held 250 MB."""

BEFORE_LUA = (
    words(".if", "version_atleast(3.1)"),
    words("tune.lua.bool-sample-conversion", "normal"),
    words(".endif"),
)
"""Must precede all Lua programs in `global`. HAProxy 3.1 and newer want this setting, which 2.8 does not know."""

PARTS = (
    ("nodegate.haproxy.guard", "contract.lua"),
    ("nodegate.haproxy.guard", "guard.lua"),
    ("nodegate.haproxy.guard", "keys/binding.lua"),
    ("nodegate.haproxy.guard", "cache/binding.lua"),
    ("nodegate.haproxy.config.firewall", "batch.lua"),
    ("nodegate.haproxy.config.firewall", "connections.lua"),
    ("nodegate.haproxy.config.backend", "timeouts.lua"),
    ("nodegate.haproxy.guard", "routing/binding.lua"),
    ("nodegate.haproxy.config.retries", "attempts.lua"),
    ("nodegate.haproxy.config.retries", "servers.lua"),
    ("nodegate.haproxy.config.retries", "record.lua"),
    ("nodegate.haproxy.config.retries", "preference.lua"),
    ("nodegate.haproxy.config.backend", "writers.lua"),
    ("nodegate.haproxy.config.retries", "failover.lua"),
    ("nodegate.haproxy.config.retries", "referrals.lua"),
    ("nodegate.haproxy.config.retries", "reviews.lua"),
    ("nodegate.haproxy.guard", "latency/binding.lua"),
    ("nodegate.haproxy.config.firewall", "provider_terms.lua"),
    ("nodegate.haproxy.config.relay", "audits.lua"),
    ("nodegate.haproxy.config.relay", "restarts.lua"),
    ("nodegate.haproxy.config.cluster", "forwarding.lua"),
)


def process_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """The guard's `global` lines. Paths are absolute: releases before July 2025 do not find a Lua file by a relative one."""
    if not gateway.policies:
        return ()
    program, native = (gateway.paths.directory / name for name in (file_name(), library_name()))
    pools = ",".join(f"{pool}={policy}" for pool, policy in sorted(gateway.guarded.names.items()))
    binding = ("lua",) if gateway.settings.gateway.guard_binding == "lua" else ()
    return (
        words("lua-load-per-thread", program, map_reference(GUARD), native, pools, *binding),
        words("tune.stick-counters", CLUSTER_COUNTERS if gateway.forwards else COUNTERS),
        words("tune.h2.fe.max-concurrent-streams", MAX_STREAMS),
        # For Lua code that calls the relay: never retry, whatever the outcome.
        words("httpclient.retries", 0),
        words("httpclient.resolvers.disabled", "on"),
        localpeer_line(gateway.guarded.sharing),
        *(words("h1-case-adjust", name.lower(), name) for name in gateway.spelled_headers),
    )


@cache
def source() -> str:
    """The Lua source: all parts, concatenated."""
    return "".join((resources.files(package) / name).read_text(encoding="utf-8") for package, name in PARTS)


@cache
def file_name() -> str:
    """The name of the Lua file next to the configuration. Its digest makes an upgrade reload HAProxy, and lets an HAProxy
    that re-executes itself still find its old file."""
    return f"guard-{_digest(source().encode())}.lua"


@cache
def library_name() -> str:
    """The name of the library's copy next to the configuration. Raises GuardUnavailable."""
    return f"guard-{_digest(library.content())}.so"


def _digest(content: bytes) -> str:
    return sha256(content).hexdigest()[:12]
