"""Reads and writes the stick table in which gateways exchange heartbeats, and in which each lists the peers to which it
has stopped forwarding clients. Also closes the WebSockets that were already forwarded to such a peer.
`config.cluster.standings` defines the table."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping

from nodegate.haproxy.config.cluster import forwarding
from nodegate.haproxy.config.cluster.standings import Heartbeat, exclusion_key, heartbeat_key
from nodegate.haproxy.config.firewall.sharing import STANDINGS, STANDINGS_EXPIRY
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.streams import (
    LIST_STREAMS,
    SHOW_STREAMS,
    end_stream,
    parse_paths,
    parse_streams,
)
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.tables import read_counter, read_remaining
from nodegate.haproxy.runtime.workers import all_workers
from nodegate.model import Seconds


class StandingsTable:
    """The replicated stick table with the gateways' heartbeats, and the peers to which each has stopped forwarding
    clients. All methods raise NodegateError if HAProxy does not respond or lacks the table."""

    def __init__(self, paths: Paths) -> None:
        self._runtime = RuntimeSocket(paths.runtime_socket)
        self._master = RuntimeSocket(paths.master_socket)

    async def read(self, me: str, others: Collection[str]) -> tuple[dict[str, Heartbeat], set[str]]:
        """Return the other gateways' last heartbeats by name, and the gateways to which this one forwards no clients.

        - `me`: this gateway's name.
        - `others`: the other gateways' names."""
        (reply,) = await self._runtime.send([wire.show_table(STANDINGS)])
        tags, standings = read_counter(reply, "gpt0"), read_counter(reply, "gpc0")
        remaining = read_remaining(reply)
        heartbeats = {
            name: Heartbeat(
                standing=standings[key], started=tags[key], age=Seconds(STANDINGS_EXPIRY - remaining[key])
            )
            for name in others
            if (key := heartbeat_key(name)) in tags
        }
        return heartbeats, {name for name in others if tags.get(exclusion_key(me, name))}

    async def write(self, me: str, *, standing: int, started: int, exclusions: Mapping[str, bool]) -> None:
        """Write this gateway's heartbeat, and the peers to which it forwards no clients, to the stick table.

        - `me`: this gateway's name.
        - `standing`: a code for whether its daemon is connected to the cluster.
        - `started`: its daemon's start time, in seconds.
        - `exclusions`: by gateway, True to stop forwarding clients there, or False to resume."""
        entries = {heartbeat_key(me): {"gpt0": started, "gpc0": standing}}
        entries |= {exclusion_key(me, name): {"gpt0": int(is_set)} for name, is_set in exclusions.items()}
        commands = [wire.set_table(STANDINGS, key, values) for key, values in entries.items()]
        for reply in await self._runtime.send(commands):
            wire.check_reply(reply)

    async def close_websockets(self, gateways: Collection[str]) -> bool:
        """Close the WebSockets that any worker has forwarded to these gateways, and let ordinary requests finish.
        Return True if nothing was still being forwarded to them, so that the call need not be repeated."""
        servers = set(map(forwarding.server_of, gateways))
        is_done = True
        async for worker in all_workers(self._runtime, self._master):
            (listing,) = await worker.send([LIST_STREAMS])
            paths = (path for path in parse_paths(listing) if path.backend.startswith(forwarding.BACKEND))
            if used := {(path.backend, path.server) for path in paths if path.server in servers}:
                is_done = False
                (details,) = await worker.send([SHOW_STREAMS])
                streams = await asyncio.to_thread(parse_streams, details, used)
                await worker.send([end_stream(stream) for stream in streams if stream.long_lived])
        return is_done
