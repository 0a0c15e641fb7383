"""Connections to nodes: which are kept for further requests, and how a lost one is noticed.

A new TLS connection costs two round trips. But a router may forget a kept one without telling either end. So keepalives
hold the router's entry, and a request that its node's host does not acknowledge loses its connection, which causes a
retry. A node that is merely slow acknowledges at once.
"""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.haproxy.config.language.syntax import Words, milliseconds, words

ACK_TIMEOUT_KEYWORD = "tcp-ut"

MIN_ACK_TIMEOUT = 1.5
"""The least time, in seconds, that a node's host gets to acknowledge a TCP packet.

The timeout also limits a handshake, whose first packet is sent again after one second. For a request, Linux counts from
the first retransmission timeout, which adds 0.4 s for a nearby node, and 1.4 s at a round trip of 300 ms.
"""

_CONNECT_MARGIN = 0.5
"""Seconds by which the TCP acknowledgement timeout stays below `connect_timeout`. Linux repeats a handshake at whole
seconds, so the margin costs no attempt."""

IDLE_HALF_LIFE = "30s"
"""The time in which HAProxy closes half of its idle connections to a node. The default of five seconds is shorter than
a wallet's pauses between calls."""

_QUICK_KEEPALIVE = ("3s", "1s")
"""TCP keepalive idle time and interval for lanes with slow, retryable calls. A retry may pick another connection that a
router has dropped, so all dead connections must be detected before the call times out."""

_QUICKEST_KEEPALIVE = ("2s", "1s")
"""TCP keepalive idle time and interval for lanes with only quick reads. Even at a round trip of 300 ms, dead idle
connections are detected before the first retry. Slow calls would need more keepalives at this rate, and so lose their
connections more often."""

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
        # Connections with streams send TCP keepalives rarely: under an acknowledgement timeout, a single lost keepalive
        # would end the stream.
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
