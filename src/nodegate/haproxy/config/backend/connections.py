"""Connections to nodes: which are kept for further requests, and how a lost one is noticed.

A new TLS connection costs two round trips. But a router may forget a kept one without telling either end. So keepalives hold
the router's entry, and a request that its node's host does not acknowledge loses its connection, which causes a retry.
A node that is merely slow acknowledges at once."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.haproxy.config.language.syntax import Words, milliseconds, words

ACK_TIMEOUT_KEYWORD = "tcp-ut"

MIN_ACK_TIMEOUT = 1.5
"""Seconds. It also limits a handshake, whose first packet is sent again after one second. For a request, Linux counts
it from the first retransmission timeout: that adds 0.4 s nearby, and 1.4 s at 300 ms."""

_CONNECT_MARGIN = 0.5
"""Seconds by which the limit stays below `connect_timeout`. Handshakes are repeated at whole seconds, so none is left out."""

IDLE_HALF_LIFE = "30s"
"""HAProxy closes half of the unused connections in this time. Its own five seconds are shorter than a wallet's pauses."""

_QUICK_KEEPALIVE = ("3s", "1s")
"""Idle time and interval. A retry may find another forgotten connection, so all must be gone before the call times out."""

_QUICKEST_KEEPALIVE = ("2s", "1s")
"""The same for plain reads. At 300 ms, idle connections are then gone before the first retry. Slow calls would need more
keepalives, and so lose their connections more often."""

_SLOW_KEEPALIVE = ("20s", "5s")
"""The same where a connection may carry something that is not retried. Some routers forget after 30 s."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Connections:
    """How one backend treats its connections to nodes."""

    are_kept: bool = True
    """False where a request cannot be repeated: its node may close the connection just as it is sent."""
    ack_timeout: float | None = None
    """Seconds for which the node's host may leave packets unacknowledged; None for the system's many minutes."""
    has_streams: bool = False
    has_slow_calls: bool = True

    def reuse_line(self) -> Words:
        return words("http-reuse", "always") if self.are_kept else words("option", "http-server-close")

    def keepalive_lines(self) -> tuple[Words, ...]:
        # With an `ack_timeout`, one lost keepalive ends the connection.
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
    """An operator who allows a slow link more time for connecting also gives it more for acknowledging."""
    return max(MIN_ACK_TIMEOUT, connect_timeout - _CONNECT_MARGIN)
