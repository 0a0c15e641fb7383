"""Clients' connections in the running HAProxy. `config.firewall.connections` has their limits."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence

from nodegate.haproxy.config.firewall.connections import kept_of, kept_per_address
from nodegate.haproxy.config.firewall.counters import CONNECTIONS, REFUSED_CONNECTIONS
from nodegate.haproxy.config.firewall.crowding import FEW
from nodegate.haproxy.config.firewall.policies import policy_map
from nodegate.haproxy.config.static_config import StaticConfig
from nodegate.haproxy.protocol import client_sockets, wire
from nodegate.haproxy.protocol.client_sockets import ClientSocket
from nodegate.haproxy.protocol.streams import Connection
from nodegate.haproxy.protocol.uploads import Exclusion
from nodegate.haproxy.runtime.exclusions import bans_of, exclusions_of
from nodegate.haproxy.runtime.lifecycle import read_load
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.tables import read_counter
from nodegate.settings.sections import GatewaySettings


class ClientConnections:
    """Reads and closes clients' connections in HAProxy. All methods raise NodegateError.

    - `static`: a function that returns HAProxy's current configuration."""

    def __init__(self, runtime: RuntimeSocket, static: Callable[[], StaticConfig]) -> None:
        self._runtime = runtime
        self._static = static
        self._expelled: set[str] = set()
        """The banned addresses whose connections have been closed."""
        self._applied_networks: list[Mapping[str, str]] = []
        """Each policy's map of networks, as it was when the open connections were last checked for denied addresses."""

    async def refused(self) -> dict[str, int]:
        """Return how many connections and requests were refused, by client address. This covers the limits on
        connections and open requests, and the connections of banned or denied addresses. HAProxy forgets an address a
        minute after its last refusal."""
        if not self._static().guarded.used:
            return {}
        (reply,) = await self._runtime.send([wire.show_table(REFUSED_CONNECTIONS)])
        return read_counter(reply, "conn_cnt")

    async def close_idle(self, options: GatewaySettings) -> int:
        """Close idle HTTP/2 connections while the gateway or one address has too many, and return how many were closed.
        HTTP/1 needs no such help, because HAProxy itself turns keep-alive off at the same connection counts."""
        if not self._static().guarded.used:
            return 0
        info = await read_load(self._runtime, self._static())
        excess = info.connections - kept_of(info.max_connections)
        by_address = await self._excess_by_address(info.connections, info.max_connections)
        if excess <= 0 and not by_address:
            return 0
        chosen = client_sockets.to_close(
            await self._idle(), excess=excess, excess_by_address=by_address, balancers=options.proxy_protocol
        )
        commands = [client_sockets.close(each) for each in chosen]
        await self._runtime.send(commands)
        return len(commands)

    async def expel_excluded(self) -> int:
        """Close the connections of addresses that an operator has banned or every policy denies, and return how many
        were closed. Addresses with only a few connections are spared. HAProxy itself refuses further connections, so
        this is needed only once per new ban or change of the policies' networks."""
        static = self._static()
        guarded = static.guarded
        if not guarded.used or not static.all_guarded:
            return 0
        holders = await self._holding_more_than(FEW)
        bans = await bans_of(self._runtime, holders)
        banned = {address for address, exclusion in bans.items() if exclusion is Exclusion.ALL}
        networks = [policy.maps[policy_map("networks", policy.name)] for policy in guarded.used]
        may_be_denied = bool(holders) and all(networks) and networks != self._applied_networks
        commands = []
        if may_be_denied or banned - self._expelled:
            (listing,) = await self._runtime.send([client_sockets.SHOW_DESCRIPTORS])
            connections = await asyncio.to_thread(client_sockets.parse_all_descriptors, listing)
            held = [each for each in await self._sockets(connections) if each.network in holders]
            exclusions = await exclusions_of(self._runtime, guarded, {str(each.peer) for each in held})
            excluded = [each for each in held if exclusions.get(str(each.peer)) is Exclusion.ALL]
            commands = [client_sockets.expel(each) for each in excluded]
            await self._runtime.send(commands)
        self._expelled = banned
        self._applied_networks = networks
        return len(commands)

    async def _excess_by_address(self, total: int, maxconn: int) -> dict[str, int]:
        kept = kept_per_address(self._static().guarded.max_connections, total, maxconn)
        if kept is None or total <= kept:
            return {}
        return {address: count - kept for address, count in (await self._holding_more_than(kept)).items()}

    async def _holding_more_than(self, count: int) -> dict[str, int]:
        (reply,) = await self._runtime.send([f"{wire.show_table(CONNECTIONS)} data.conn_cur gt {count}"])
        return read_counter(reply, "conn_cur")

    async def _idle(self) -> list[ClientSocket]:
        start = time.monotonic()
        (listing,) = await self._runtime.send([client_sockets.SHOW_DESCRIPTORS])
        found = await self._sockets(await asyncio.to_thread(client_sockets.parse_idle_descriptors, listing))
        # A connection that HAProxy listed as idle may have received a request since. So it counts as idle only if its
        # last traffic was before this function started.
        min_silence_ms = max(client_sockets.MIN_SILENCE_MS, (time.monotonic() - start) * 1000)
        return [each for each in found if each.silent_ms > min_silence_ms]

    async def _sockets(self, connections: Sequence[Connection]) -> list[ClientSocket]:
        replies = await self._runtime.send([client_sockets.show_socket(each) for each in connections])
        found = map(client_sockets.parse_socket, connections, replies)
        return [each for each in found if each is not None]
