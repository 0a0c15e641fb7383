"""Connections to nodes: which are kept for further requests, and how a lost one is noticed.

Connections are reused, because a new TLS connection costs two round trips. But a NAT router or firewall may silently
drop an idle connection. TCP keepalives usually prevent that. If it still happens, the next request is never
acknowledged: the TCP user timeout (`tcp-ut`) closes the connection, and HAProxy retries. A node that is merely slow is
unaffected, because its kernel acknowledges at once.
"""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.haproxy.config.language.syntax import Words, milliseconds, words

ACK_TIMEOUT_KEYWORD = "tcp-ut"

MIN_ACK_TIMEOUT = 1.5
"""The least time, in seconds, that a node's host gets to acknowledge a TCP packet.

It exceeds one second because it also applies while connecting, and Linux resends a lost SYN only after one second. On
an established connection, Linux starts the timer at the first retransmission. So a dead connection is noticed 0.4 s
later than this for a nearby node, and 1.4 s later at a round trip of 300 ms.
"""

_CONNECT_MARGIN = 0.5
"""Seconds by which the TCP user timeout (`tcp-ut`) is shorter than the pool's `connect_timeout`. Linux resends a lost
SYN only at whole seconds, so giving up half a second earlier allows just as many SYNs."""

IDLE_HALF_LIFE = "30s"
"""The time in which HAProxy closes half of its idle connections to a node. With the default of five seconds,
connections would close during a wallet's usual pause between calls."""

_QUICK_KEEPALIVE = ("3s", "1s")
"""TCP keepalive idle time and interval for lanes with slow, retryable calls. They are short because a NAT router may
drop many idle connections at once. Keepalives must find and close all of them well within a call's timeout, or its
retries would pick one dead connection after another."""

_QUICKEST_KEEPALIVE = ("2s", "1s")
"""TCP keepalive idle time and interval for lanes with only quick reads. They are so short that, when a request fails on
a dead connection, the other dead connections are closed before its retry can pick one, even at a round trip of 300 ms.
Lanes with slow calls use a longer idle time, because every keepalive that is lost during a call may close its
connection."""

_SLOW_KEEPALIVE = ("20s", "5s")
"""TCP keepalive idle time and interval for connections that may carry something which is not retried, such as a stream.
Some routers drop a connection after 30 s of silence."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Connections:
    """How one backend treats its connections to nodes."""

    are_kept: bool = True
    """Whether connections are reused for further requests. False where a request cannot be repeated, because a node may
    close an idle connection just as the request is sent."""
    ack_timeout: float | None = None
    """Seconds for which the node's host may leave TCP packets unacknowledged. None keeps the kernel's default of many
    minutes."""
    has_streams: bool = False
    has_slow_calls: bool = True

    def reuse_line(self) -> Words:
        return words("http-reuse", "always") if self.are_kept else words("option", "http-server-close")

    def keepalive_lines(self) -> tuple[Words, ...]:
        # Connections with streams send TCP keepalives rarely: with a TCP user timeout (`tcp-ut`), a single lost
        # keepalive would end the stream.
        if self.ack_timeout is None or self.has_streams:
            idle, interval = _SLOW_KEEPALIVE
        else:
            idle, interval = _QUICK_KEEPALIVE if self.has_slow_calls else _QUICKEST_KEEPALIVE
        return (words("option", "srvtcpka"), words("srvtcpka-idle", idle), words("srvtcpka-intvl", interval))

    def server_options(self) -> Words:
        if self.ack_timeout is None:
            return ()
        return words(ACK_TIMEOUT_KEYWORD, milliseconds(self.ack_timeout), "pool-purge-delay", IDLE_HALF_LIFE)


def ack_timeout_for(connect_timeout: float) -> float:
    """Return the seconds that a node's host gets to acknowledge a TCP packet. The time grows with `connect_timeout`,
    which operators raise for slow links."""
    return max(MIN_ACK_TIMEOUT, connect_timeout - _CONNECT_MARGIN)
