"""The network round trip to a node, as the kernel has measured it. It does not include the node's service time."""

from __future__ import annotations

import asyncio
import socket
import struct

import aiohttp
from aiohttp.connector import Connection

from nodegate.model import Seconds

_MIN_RTT = struct.Struct("148xI")
"""The layout of Linux's `tcp_info` up to `tcpi_min_rtt`, which is in microseconds. The smoothed round trip is not used,
because it includes delayed acknowledgements."""

_UNMEASURED = 0xFFFF_FFFF


def round_trip_of(transport: asyncio.BaseTransport | None) -> Seconds | None:
    """The shortest recent round trip of a TCP connection; None if it is closed, or if the system reports none."""
    connection = transport.get_extra_info("socket") if transport else None
    if connection is None or not hasattr(socket, "TCP_INFO"):
        return None
    try:
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _MIN_RTT.size)
        (microseconds,) = _MIN_RTT.unpack(info)
    except (OSError, ValueError, struct.error):
        return None
    return None if microseconds == _UNMEASURED else Seconds(microseconds / 1e6)


class MeasuredResponse(aiohttp.ClientResponse):
    """A response that records its connection's round trip early, because aiohttp may release the connection before it
    returns the response."""

    round_trip: Seconds | None = None

    async def start(self, connection: Connection) -> aiohttp.ClientResponse:
        self.round_trip = round_trip_of(connection.transport)
        return await super().start(connection)
