"""Moves clients off nodes that are out of service, by closing their connections or retrying their requests elsewhere.

HAProxy leaves a request with its node however long that takes, and WebSockets, gRPC streams and event streams stay for
hours. What is closed depends on why the node is out:

| node | pending requests | WebSockets and streams |
|---|---|---|
| does not respond | fail over, if they may be retried | closed |
| down for another reason | complete | closed |
| drained or removed | complete | closed after the pool's `drain_timeout`; the relay's own by `HANDOVER_TIMEOUT` |"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Mapping, Set

from nodegate.haproxy.config.backend.backends import is_never_repeated
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.haproxy.contract.paths import HUNG_SERVERS
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.streams import SHOW_STREAMS, Stream, end_stream, move_request, parse_streams
from nodegate.haproxy.runtime.changes import Key, key_of
from nodegate.haproxy.runtime.lifecycle import read_info
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import FailureKind, FleetHealth, Instant, Routing, Server, ServerState, Status
from nodegate.model.lanes import TRUSTED_SUFFIX, Topology, backend_name, pool_and_lane
from nodegate.settings.pools import PoolSettings
from nodegate.settings.sections import Settings

MAX_REMEMBERED_MOVES = 2000
"""How many requests are remembered after being moved off a hung node, so that none is moved twice. This is enough,
because the lanes' concurrency limits seldom allow more requests in flight at one node."""

HANDOVER_TIMEOUT = 20.0
"""The most seconds for which the relay's own WebSockets to a drained node stay open. The relay closes each as soon as
another node continues its subscriptions (`nodegate.relay.subscriptions.handover`)."""


class StreamReleaser:
    """Closes long-lived streams to nodes that are out of service, and moves waiting requests off hung nodes."""

    def __init__(self, runtime: RuntimeSocket, settings: Settings) -> None:
        self._runtime = runtime
        self._settings = settings
        self._drained: dict[Key, Instant] = {}
        self._routing: Routing | None = None
        self._hung: Set[Key] = frozenset()
        self._suspects: Set[str] = frozenset()
        self._sent_names: Set[str] | None = None
        self._map_lock = asyncio.Lock()
        self._moved: deque[str] = deque(maxlen=MAX_REMEMBERED_MOVES)

    async def run(
        self, routing: Routing, fleet_health: FleetHealth, topology: Topology, now: Instant
    ) -> Mapping[str, int]:
        """Close the long-lived streams on servers that are out of service, and make requests that wait at a hung node
        fail over. Return how many long-lived streams were found on servers out of service, by node id. Raises
        Unavailable if HAProxy does not respond."""
        ready = ServerState.READY
        out = {
            (server.backend, server_name(server)): server
            for server in routing.servers.values()
            if server.state is not ready
        }
        drained = (key_of(server) for server in out.values() if server.state is ServerState.DRAIN)
        self._drained = {key: self._drained.get(key, now) for key in drained}
        self._routing = routing
        self._hung = _hung_servers(routing, fleet_health, topology) if out else frozenset()
        await self._update_hung_map()
        if not any(server.sessions for server in out.values()):
            return {}
        info, reply = await self._runtime.send([wire.SHOW_INFO, SHOW_STREAMS])
        streams = await asyncio.to_thread(parse_streams, reply, out.keys())
        version = read_info(info).version
        moved = frozenset(self._moved)
        served = {pool_and_lane(server.backend)[0] for server in routing.servers.values() if server.is_up}
        commands = []
        long_lived: Counter[str] = Counter()
        for stream in streams:
            server = out[stream.backend, stream.server]
            if stream.long_lived:
                long_lived[server.node_id] += 1
                has_successor = pool_and_lane(server.backend)[0] in served
                if self._should_close(stream, server, now, has_successor=has_successor):
                    commands.append(end_stream(stream))
            # A request is moved off a hung node only once. If the request itself makes nodes hang, it thus takes down
            # two at most.
            elif stream.label not in moved and (command := self._move(stream, server, version)):
                self._moved.append(stream.label)
                commands.append(command)
        await self._runtime.send(commands)
        return long_lived

    async def suspect(self, nodes: Set[str]) -> None:
        """Send HAProxy the nodes that seem hung, so that it retries their waiting requests on other nodes. These nodes
        respond neither to clients nor, so far, to a probe. Raises Unavailable.

        This cannot wait until a node is marked down, because HAProxy checks only in a request's first seconds whether
        to move it off a hung node."""
        self._suspects = nodes
        await self._update_hung_map()

    async def _update_hung_map(self) -> None:
        """Send HAProxy the names of the hung servers, if they have changed. In each pool's default lane, HAProxy
        retries the requests that wait at these servers on another node (`config.retries.hedging`)."""
        async with self._map_lock:
            servers = self._routing.servers if self._routing and (self._hung or self._suspects) else {}
            names = {
                server_name(server)
                for key, server in servers.items()
                if key in self._hung or server.node_id in self._suspects
            }
            if names == self._sent_names:
                return
            (prepared,) = await self._runtime.send([wire.prepare_map(HUNG_SERVERS)])
            if not wire.is_refusal(prepared):
                entries = dict.fromkeys(sorted(names), "1")
                await self._runtime.send(wire.fill_map(HUNG_SERVERS, wire.map_version(prepared), entries))
            self._sent_names = names

    def _move(self, stream: Stream, server: Server, version: str) -> str | None:
        """Return the command that retries a waiting request on another node; None unless its node hangs and the request
        can still be retried."""
        has_retry = stream.retries < self._pool_of(server).retries
        if stream.movable and has_retry and key_of(server) in self._hung:
            return move_request(stream, version)
        return None

    def _should_close(self, stream: Stream, server: Server, now: Instant, *, has_successor: bool) -> bool:
        """Whether to close a long-lived stream to an out-of-service node now. Only streams to a draining node may
        stay for a while.

        - `has_successor`: whether the pool has a node in service, to which the relay can move its subscriptions."""
        since = self._drained.get(key_of(server))
        if since is None:
            return True
        if stream.internal and (not has_successor or now - since >= HANDOVER_TIMEOUT):
            return True
        return now - since >= self._pool_of(server).drain_timeout

    def _pool_of(self, server: Server) -> PoolSettings:
        return self._settings.pool(pool_and_lane(server.backend)[0])


def _hung_servers(routing: Routing, fleet_health: FleetHealth, topology: Topology) -> frozenset[Key]:
    """Return the servers whose waiting requests should fail over: the node is down for timeouts, and the backend allows
    retries and has another node in service."""
    down = Status.DOWN
    silent = {
        health.node_id
        for health in fleet_health.nodes.values()
        if health.status is down and FailureKind.TIMEOUT in health.rules
    }
    if not silent:
        return frozenset()
    serving = {server.backend for server in routing.servers.values() if server.is_up and server.weight}
    serving -= {
        backend_name(pool, name) + suffix
        for pool, traffic in topology.traffic.items()
        for name, lane in topology.lanes.get(pool, {}).items()
        if is_never_repeated(lane, traffic, has_policy=pool in topology.policy_names)
        for suffix in ("", TRUSTED_SUFFIX)
    }
    return frozenset(
        key
        for key, server in routing.servers.items()
        if server.state is ServerState.MAINT and server.backend in serving and server.node_id in silent
    )
