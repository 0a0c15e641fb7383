"""Lets go of the clients of nodes that are out of service, so that they come back at a healthy one.

HAProxy leaves a request where it is, however long a node takes, and for hours what stays open: a WebSocket, a stream by gRPC.
What is ended depends on why its node is out:

| node | requests without an answer | WebSockets, gRPC streams |
|---|---|---|
| does not answer | go to another node, if they may be sent twice | end |
| down for another reason | are answered | end |
| drained or removed | are answered | end after the pool's `drain_timeout`; nodegate's own at once |
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping, Set

from nodegate.common.model import FailureKind, Instant, Judgement, Routing, Server, ServerState, Status
from nodegate.common.model.lanes import pool_and_lane
from nodegate.common.settings import Settings
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.haproxy.config.paths import SILENT
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.streams import SHOW_STREAMS, Stream, end_stream, moves_requests, read_streams
from nodegate.haproxy.runtime.changes import Key, key_of
from nodegate.haproxy.runtime.lifecycle import read_info
from nodegate.haproxy.runtime.socket import RuntimeSocket


class Release:
    """Works on the HAProxy that listens at `runtime`."""

    def __init__(self, runtime: RuntimeSocket, settings: Settings) -> None:
        self._runtime = runtime
        self._settings = settings
        self._drained: dict[Key, Instant] = {}
        self._routing: Routing | None = None
        self._replaced: Set[Key] = frozenset()
        self._suspects: Set[str] = frozenset()
        self._silent: Set[str] | None = None
        self._naming = asyncio.Lock()

    async def run(self, routing: Routing, judgement: Judgement, now: Instant) -> Mapping[str, int]:
        """End what should not stay at the servers of `routing` that are out. Returns how many that stay open they had,
        by node id. Raises Unavailable when HAProxy does not answer."""
        out = {
            (server.backend, server_name(server)): server
            for server in routing.servers.values()
            if server.state is not ServerState.READY
        }
        drained = (key_of(server) for server in out.values() if server.state is ServerState.DRAIN)
        self._drained = {key: self._drained.get(key, now) for key in drained}
        replaced = _replaced(routing, judgement) if out else frozenset()
        self._routing, self._replaced = routing, replaced
        await self._name_silent()
        if not any(server.sessions for server in out.values()):
            return {}
        info, reply = await self._runtime.send([wire.SHOW_INFO, SHOW_STREAMS])
        streams = await asyncio.to_thread(read_streams, reply, out.keys())
        if not moves_requests(read_info(info).version):
            replaced = frozenset()
        places = [out[stream.backend, stream.server] for stream in streams]
        await self._runtime.send(
            [
                end_stream(stream)
                for stream, server in zip(streams, places, strict=True)
                if self._ends(stream, server, now, replaced=replaced)
            ]
        )
        return Counter(
            server.node_id for stream, server in zip(streams, places, strict=True) if stream.lasting
        )

    async def suspect(self, nodes: Set[str]) -> None:
        """These nodes respond neither to clients nor, so far, to a probe. HAProxy 3 looks at a waiting request only once, which
        may be before the verdict on its node. Raises as `run`."""
        self._suspects = nodes
        await self._name_silent()

    async def _name_silent(self) -> None:
        """Tell HAProxy 3 whose requests it is to move itself (`nodegate.haproxy.config.backend.backends`); no other asks for that map."""
        async with self._naming:
            servers = self._routing.servers if self._routing and (self._replaced or self._suspects) else {}
            names = {
                server_name(server)
                for key, server in servers.items()
                if key in self._replaced or server.node_id in self._suspects
            }
            if names == self._silent:
                return
            (prepared,) = await self._runtime.send([wire.prepare_map(SILENT)])
            if not wire.is_refusal(prepared):
                entries = dict.fromkeys(sorted(names), "1")
                await self._runtime.send(wire.fill_map(SILENT, wire.map_version(prepared), entries))
            self._silent = names

    def _ends(self, stream: Stream, server: Server, now: Instant, *, replaced: Set[Key]) -> bool:
        """Whether the stream is to end now. Other servers take the requests of those that are `replaced`."""
        pool = self._settings.pool(pool_and_lane(server.backend)[0])
        if not stream.lasting:
            return stream.movable and key_of(server) in replaced and pool.retries > 0
        since = self._drained.get(key_of(server))
        return stream.own or since is None or now - since >= pool.drain_timeout


def _replaced(routing: Routing, judgement: Judgement) -> frozenset[Key]:
    """The servers of nodes that do not answer, where the same backend has another one."""
    serving = {server.backend for server in routing.servers.values() if server.is_up and server.weight}
    silent = {
        verdict.node_id
        for verdict in judgement.verdicts.values()
        if verdict.status is Status.DOWN and FailureKind.TIMEOUT in verdict.rules
    }
    return frozenset(
        key
        for key, server in routing.servers.items()
        if server.state is ServerState.MAINT and server.backend in serving and server.node_id in silent
    )
