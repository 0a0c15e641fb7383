"""Releases the clients of nodes that are out of service, so that they reconnect to a healthy one.

HAProxy leaves a request with its node however long that takes, and WebSockets, gRPC streams and event streams stay for
hours. What is closed depends on why the node is out:

| node | pending requests | WebSockets and streams |
|---|---|---|
| does not respond | fail over, if they may be retried | closed |
| down for another reason | complete | closed |
| drained or removed | complete | closed after the pool's `drain_timeout`; nodegate's own at once |
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping, Set

from nodegate.common.model import FailureKind, FleetHealth, Instant, Routing, Server, ServerState, Status
from nodegate.common.model.lanes import pool_and_lane
from nodegate.common.settings import Settings
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.haproxy.contract.paths import HUNG_SERVERS
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.streams import SHOW_STREAMS, Stream, end_stream, moves_requests, parse_streams
from nodegate.haproxy.runtime.changes import Key, key_of
from nodegate.haproxy.runtime.lifecycle import read_info
from nodegate.haproxy.runtime.socket import RuntimeSocket


class StreamReleaser:
    def __init__(self, runtime: RuntimeSocket, settings: Settings) -> None:
        self._runtime = runtime
        self._settings = settings
        self._drained: dict[Key, Instant] = {}
        self._routing: Routing | None = None
        self._replaced: Set[Key] = frozenset()
        self._suspects: Set[str] = frozenset()
        self._hung: Set[str] | None = None
        self._map_lock = asyncio.Lock()

    async def run(self, routing: Routing, fleet_health: FleetHealth, now: Instant) -> Mapping[str, int]:
        """Close the streams that must leave the out-of-service servers of `routing`. Returns how many long-lived streams
        they had, by node id. Raises Unavailable if HAProxy does not respond."""
        out = {
            (server.backend, server_name(server)): server
            for server in routing.servers.values()
            if server.state is not ServerState.READY
        }
        drained = (key_of(server) for server in out.values() if server.state is ServerState.DRAIN)
        self._drained = {key: self._drained.get(key, now) for key in drained}
        replaced = _replaced(routing, fleet_health) if out else frozenset()
        self._routing = routing
        self._replaced = replaced
        await self._update_hung_map()
        if not any(server.sessions for server in out.values()):
            return {}
        info, reply = await self._runtime.send([wire.SHOW_INFO, SHOW_STREAMS])
        streams = await asyncio.to_thread(parse_streams, reply, out.keys())
        if not moves_requests(read_info(info).version):
            replaced = frozenset()
        servers = [out[stream.backend, stream.server] for stream in streams]
        await self._runtime.send(
            [
                end_stream(stream)
                for stream, server in zip(streams, servers, strict=True)
                if self._should_close(stream, server, now, replaced=replaced)
            ]
        )
        return Counter(
            server.node_id for stream, server in zip(streams, servers, strict=True) if stream.long_lived
        )

    async def suspect(self, nodes: Set[str]) -> None:
        """Mark nodes that respond neither to clients nor, so far, to a probe. HAProxy 3 checks a waiting request only once,
        possibly before its node is marked down. Raises as `run`."""
        self._suspects = nodes
        await self._update_hung_map()

    async def _update_hung_map(self) -> None:
        """Update the map of hung servers, whose requests HAProxy 3 fails over itself (`backends`). Older ones ignore it."""
        async with self._map_lock:
            servers = self._routing.servers if self._routing and (self._replaced or self._suspects) else {}
            names = {
                server_name(server)
                for key, server in servers.items()
                if key in self._replaced or server.node_id in self._suspects
            }
            if names == self._hung:
                return
            (prepared,) = await self._runtime.send([wire.prepare_map(HUNG_SERVERS)])
            if not wire.is_refusal(prepared):
                entries = dict.fromkeys(sorted(names), "1")
                await self._runtime.send(wire.fill_map(HUNG_SERVERS, wire.map_version(prepared), entries))
            self._hung = names

    def _should_close(self, stream: Stream, server: Server, now: Instant, *, replaced: Set[Key]) -> bool:
        """Whether to close the stream now. Requests at `replaced` servers can go to other servers."""
        pool = self._settings.pool(pool_and_lane(server.backend)[0])
        if not stream.long_lived:
            return stream.movable and key_of(server) in replaced and pool.retries > 0
        since = self._drained.get(key_of(server))
        return stream.internal or since is None or now - since >= pool.drain_timeout


def _replaced(routing: Routing, fleet_health: FleetHealth) -> frozenset[Key]:
    """The servers of unresponsive nodes whose backend has another serving node."""
    serving = {server.backend for server in routing.servers.values() if server.is_up and server.weight}
    silent = {
        health.node_id
        for health in fleet_health.nodes.values()
        if health.status is Status.DOWN and FailureKind.TIMEOUT in health.rules
    }
    return frozenset(
        key
        for key, server in routing.servers.items()
        if server.state is ServerState.MAINT and server.backend in serving and server.node_id in silent
    )
