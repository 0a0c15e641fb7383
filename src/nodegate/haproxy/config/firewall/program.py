"""What HAProxy loads for the guard: a native library, and a program in Lua."""

from __future__ import annotations

from functools import cache
from hashlib import sha256
from importlib import resources

from nodegate.haproxy.config.firewall.counters import COUNTERS
from nodegate.haproxy.config.firewall.policies import GUARD
from nodegate.haproxy.config.firewall.sharing import name_line
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.paths import map_reference
from nodegate.haproxy.guard import library

STREAMS = 20
"""Requests at once on one HTTP/2 connection. A request takes a buffer while its body comes in, and counts for
`client.max_concurrent` only after that: with HAProxy's 100, one client's connections held 250 MB."""

BEFORE_LUA = (
    words(".if", "version_atleast(3.1)"),
    words("tune.lua.bool-sample-conversion", "normal"),
    words(".endif"),
)
"""What `global` needs before any program in Lua: from 3.1 on HAProxy wants to be told how Lua sees booleans, with a word
that 2.8 does not know."""

PARTS = (
    ("nodegate.haproxy.guard", "guard.lua"),
    ("nodegate.haproxy.guard", "answers.lua"),
    ("nodegate.haproxy.config.firewall", "batch.lua"),
    ("nodegate.haproxy.config.firewall", "history.lua"),
    ("nodegate.haproxy.config.firewall", "provider_terms.lua"),
)


def process_lines(gateway: Gateway) -> tuple[Words, ...]:
    """What `global` needs for the guard. Its files have whole paths: HAProxies before July 2025 do not find a program that is relative
    to the configuration."""
    if not gateway.policies:
        return ()
    program, native = (gateway.paths.directory / name for name in (file_name(), library_name()))
    pools = ",".join(f"{pool}={policy}" for pool, policy in sorted(gateway.guarded.names.items()))
    binding = ("lua",) if gateway.settings.gateway.guard_binding == "lua" else ()
    return (
        words("lua-load-per-thread", program, map_reference(GUARD), native, pools, *binding),
        words("tune.stick-counters", COUNTERS),
        words("tune.h2.fe.max-concurrent-streams", STREAMS),
        # For the programs that ask nodes: nothing is sent again, whatever became of the answer.
        words("httpclient.retries", 0),
        words("httpclient.resolvers.disabled", "on"),
        name_line(gateway.guarded.sharing),
    )


@cache
def source() -> str:
    """The program's source: the parts of one program."""
    return "".join((resources.files(package) / name).read_text(encoding="utf-8") for package, name in PARTS)


@cache
def file_name() -> str:
    """The name of the program's file, beside the configuration. It carries a digest, so that an upgrade reloads, and
    an HAProxy that starts itself anew still finds the one it knows."""
    return f"guard-{_digest(source().encode())}.lua"


@cache
def library_name() -> str:
    """The name of the library's copy there. Raises GuardUnavailable."""
    return f"guard-{_digest(library.content())}.so"


def _digest(content: bytes) -> str:
    return sha256(content).hexdigest()[:12]
