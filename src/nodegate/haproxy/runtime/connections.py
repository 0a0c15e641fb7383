"""Clients' connections in the running HAProxy. `config.firewall.connections` has their limits."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from nodegate.common.settings import GatewaySettings
from nodegate.haproxy.config.firewall.connections import kept_of, kept_per_address
from nodegate.haproxy.config.firewall.counters import CONNECTIONS, REFUSED_CONNECTIONS
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.frontend.listeners import RESERVED_CONNECTIONS
from nodegate.haproxy.protocol import idle_connections, wire
from nodegate.haproxy.protocol.idle_connections import IdleConnection
from nodegate.haproxy.runtime.lifecycle import read_info
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.tables import read_counter


class ClientConnections:
    """Reads and closes clients' connections in HAProxy. All methods raise NodegateError.

    - `guarded`: a function that returns the pools that have a policy."""

    def __init__(self, runtime: RuntimeSocket, guarded: Callable[[], GuardedPools]) -> None:
        self._runtime = runtime
        self._guarded = guarded

    async def refused(self) -> dict[str, int]:
        """Return the number of refused connections by client address. HAProxy forgets an address a minute after its
        last refusal."""
        if not self._guarded().used:
            return {}
        (reply,) = await self._runtime.send([wire.show_table(REFUSED_CONNECTIONS)])
        return read_counter(reply, "conn_cnt")

    async def close_idle(self, options: GatewaySettings) -> int:
        """Close idle HTTP/2 connections while the gateway or one address has too many, and return how many were closed.
        HTTP/1 needs no such help, because HAProxy itself turns keep-alive off at the same connection counts."""
        if not self._guarded().used:
            return 0
        (reply,) = await self._runtime.send([wire.SHOW_INFO])
        info = read_info(reply)
        # The connection limit is read from HAProxy, because it is lower than the setting `gateway.maxconn` if the limit
        # on open files is too low.
        maxconn = info.max_connections - RESERVED_CONNECTIONS
        excess = info.connections - kept_of(maxconn)
        by_address = await self._excess_by_address(info.connections, maxconn)
        if excess <= 0 and not by_address:
            return 0
        chosen = idle_connections.to_close(
            await self._idle(), excess=excess, excess_by_address=by_address, balancers=options.proxy_protocol
        )
        commands = [idle_connections.close(each) for each in chosen]
        await self._runtime.send(commands)
        return len(commands)

    async def _excess_by_address(self, total: int, maxconn: int) -> dict[str, int]:
        kept = kept_per_address(self._guarded().max_connections, total, maxconn)
        if kept is None or total <= kept:
            return {}
        (reply,) = await self._runtime.send([f"{wire.show_table(CONNECTIONS)} data.conn_cur gt {kept}"])
        return {address: count - kept for address, count in read_counter(reply, "conn_cur").items()}

    async def _idle(self) -> list[IdleConnection]:
        start = time.monotonic()
        (listing,) = await self._runtime.send([idle_connections.SHOW_DESCRIPTORS])
        connections = await asyncio.to_thread(idle_connections.parse_descriptors, listing)
        replies = await self._runtime.send([idle_connections.show_socket(each) for each in connections])
        # A connection that HAProxy listed as idle may have received a request since. So it counts as idle only if its
        # last traffic was before this function started.
        min_silence_ms = max(idle_connections.MIN_SILENCE_MS, (time.monotonic() - start) * 1000)
        found = map(idle_connections.parse_socket, connections, replies)
        return [each for each in found if each is not None and each.silent_ms > min_silence_ms]
