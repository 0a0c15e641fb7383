"""Gives each node its own Host header on HAProxy 3.3 and later, which refuse to send a server's name in that header.

All requests of an affected pool take a second trip through HAProxy, in which the *rewriting frontend* (`rewriting.py`)
sets the header. A lane's connection to that frontend always succeeds, so the frontend reports a failed connection to
the node in a response. The rules here make the lane treat that response like a refused connection.

Pools of HTTP/2 nodes need this from HAProxy 3.2 on, which does not retry refused HTTP/2 connections. See
docs/decisions/providers.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import sha256

from nodegate.haproxy.config.backend.connections import Connections
from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found, set_var
from nodegate.haproxy.config.language.lua import LuaProgram
from nodegate.haproxy.config.language.syntax import NO_DELAY, Words, milliseconds, words
from nodegate.haproxy.config.retries.referrals import Referrals
from nodegate.haproxy.contract.errors import GRPC_CODES
from nodegate.haproxy.contract.headers import LINK, UNREACHED
from nodegate.haproxy.contract.variables import Var

PROGRAM = LuaProgram("host-header", ("config/providers/host_header.lua",))

UNREACHED_STATUS = 502
"""The HTTP status with which the rewriting frontend reports that it could not connect to a node. Lanes retry repeatable
requests on this status."""

UNREACHED_ONCE_STATUS = 504
"""The HTTP status with which the rewriting frontend reports that it could not connect to a node, if the lane never
sends a request twice. The lane retries on this status, which must therefore have no other cause. It is a 5xx, because
only those make HAProxy check the node again."""

_NODES_TIMEOUT_STATUS = 599
"""The HTTP status that stands in for a node's own 504 between the rewriting frontend and a lane that retries on 504.
The lane changes it back."""

_TIMEOUT_MARGIN_MS = 5000
"""The milliseconds by which the server timeout behind the rewriting frontend exceeds the lane's. That trip needs its
own timeout: while a frozen node blocks an upload, HAProxy does not notice there that the lane has given up."""

_ONCE = ".once"
"""The suffix of `Link.name` for lanes that never send a request twice."""

_IS_UNREACHED = cond(f"res.hdr({UNREACHED})", "-m", "found")


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """A lane's options for connecting to its nodes. The rewriting frontend connects on the lane's behalf, so it has
    backends for each distinct link."""

    connect_timeout: float
    connections: Connections
    has_streams: bool
    is_never_repeated: bool

    @property
    def name(self) -> str:
        digest = sha256(repr(self).encode()).hexdigest()[:8]
        return digest + _ONCE if self.is_never_repeated else digest


def process_lines(gateway: GatewaySpec) -> Iterator[Words]:
    if gateway.rewrites_host:
        yield words("lua-load-per-thread", gateway.paths.directory / PROGRAM.file_name)


def request_lines(gateway: GatewaySpec, link: Link) -> Iterator[Words]:
    """Yield a lane's rules that prepare a request for the rewriting frontend: a header passes on the name of `link` and
    the server timeout."""
    yield words("http-request", "set-header", LINK, f"{link.name},%[cur_server_timeout]")
    if link.is_never_repeated:
        # Wait for a small body, because HAProxy can retry a request only if it had all of it before the first attempt.
        timeout = milliseconds(gateway.settings.gateway.client_timeout)
        is_small = cond("req.hdr_val(content-length)", f"1:{MAX_BUFFERED_BYTES}")
        yield words("http-request", "wait-for-body", "time", timeout, "if", *is_small)


def response_lines(link: Link, referrals: Referrals | None) -> Iterator[Words]:
    """Yield a lane's rules that handle the rewriting frontend's report that it could not connect to a node. They must
    precede all checks of responses, which would mistake the report for the node's own response.

    - `referrals`: the lane's rules for consulting the relay; None if the relay cannot resend the lane's requests.
    """
    yield words("tcp-response", "content", "lua.nodegate_mark_down", "if", *_IS_UNREACHED)
    yield words("tcp-response", "content", "accept", "if", *_IS_UNREACHED)
    # The `http-response` rules see a failed connection only if HAProxy cannot retry, so the relay must resend the
    # request. HAProxy may have no retries left, and it keeps no copy of a request that is large or must not be sent
    # twice.
    if referrals is not None:
        yield referrals.action("http-response", "resend", *_IS_UNREACHED)
        yield words("http-response", f"set-var({Var.UNREACHED})", "int(1)", "if", *_IS_UNREACHED)
        for_executor = (*if_found(Var.UNREACHED), *if_found(Var.HAS_EXECUTOR))
        yield words("http-after-response", "set-header", UNREACHED, 1, "if", *for_executor)
    yield words("http-response", "deny", "deny_status", 503, "if", *_IS_UNREACHED)
    if link.is_never_repeated:
        yield words("http-response", "set-status", 504, "if", *cond("status", _NODES_TIMEOUT_STATUS))


def frontend_lines() -> Iterator[Words]:
    """Yield the rewriting frontend's rules that read the lane's `Link` name and timeout from a header. They also keep a
    node's response from passing for the report of a failed connection."""
    yield set_var(Var.LINK, f"req.hdr({LINK},1)")
    yield set_var(Var.LINK_TIMEOUT, f"req.hdr_val({LINK},2),add({_TIMEOUT_MARGIN_MS})")
    yield words("http-request", "del-header", LINK)
    yield words("http-response", "del-header", UNREACHED)
    is_once = cond(f"var({Var.LINK})", "-m", "end", _ONCE)
    yield words("http-response", "set-status", _NODES_TIMEOUT_STATUS, "if", *cond("status", 504), *is_once)


def backend_lines(link: Link) -> Iterator[Words]:
    """Yield the lines for connection reuse and timeouts in a backend that connects to nodes with the options in
    `link`."""
    yield link.connections.reuse_line()
    if link.has_streams:
        yield NO_DELAY
    yield words("http-request", "set-timeout", "server", f"var({Var.LINK_TIMEOUT})")


def unreached_lines(link: Link, *, http2: bool) -> Iterator[Words]:
    """Yield the lines with which a backend of the rewriting frontend reports to the lane that it could not connect to
    the node."""
    # These backends have no queue, so HAProxy's own 503 means that it could not connect.
    yield words("http-error", "status", 503, "hdr", UNREACHED, 1)
    if http2:
        # HAProxy returns 502 both for a failed HTTP/2 connection and for an invalid response. The round-trip time
        # distinguishes the two, because the kernel measures it only after a completed handshake.
        has_no_handshake = (*cond("status", 502), *cond("bc_rtt(us)", "eq", 0))
        yield words("http-error", "status", 502, "hdr", "grpc-status", GRPC_CODES[502])
        yield words("http-after-response", "set-header", UNREACHED, 1, "if", *has_no_handshake)
    status = UNREACHED_ONCE_STATUS if link.is_never_repeated else UNREACHED_STATUS
    yield words("http-after-response", "set-status", status, "if", *_IS_UNREACHED)
