"""The interface by which a chain adds to the relay: a class `Part` in the module `relay` of the chain's folder.

A part claims requests by what HAProxy or the policy says about them, not by the pool's kind. So a kind file that copies
a chain's API gets the same service."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from aiohttp import web

from nodegate.haproxy.contract.decision import Route
from nodegate.haproxy.contract.paths import Paths
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.http.client import Client
from nodegate.relay.http.server import Request
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.dispatch import Handler
from nodegate.relay.requests.results.pools import Pools
from nodegate.relay.requests.sending.chosen_nodes import Lanes
from nodegate.relay.subscriptions.calls import Method
from nodegate.relay.subscriptions.connection import Connection
from nodegate.relay.subscriptions.relayed import Limits

Endpoint = Callable[[Request], Awaitable[None]]
StreamEndpoint = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Services:
    """What the relay shares with its parts."""

    paths: Paths
    budget: MemoryBudget
    guards: Pools
    gateway: Client
    """Sends requests to HAProxy on a client's behalf."""
    nodes: Nodes
    """Sends the relay's own requests to one chosen node."""
    lanes: Lanes
    limits: Limits


class Subprotocol(NamedTuple):
    """A protocol that a WebSocket speaks in place of JSON-RPC. `serve` also gets the client's limit on subscriptions."""

    name: str
    max_message_bytes: int
    serve: Callable[[Connection, int], Awaitable[None]]


class RelayPart:
    """A chain's part of one relay process. A subclass sets and overrides what it needs."""

    routes: Mapping[Route, Handler] = {}
    """Handlers for the requests to which the guard gives these routes."""
    methods: Mapping[str, Method] = {}
    """Handlers for the JSON-RPC methods that the relay serves instead of a node."""
    jobs: Sequence[Callable[[], Awaitable[None]]] = ()
    """Endless loops for the main process."""

    def __init__(self, services: Services) -> None:
        self.services = services

    def endpoint_for(self, request: Request) -> Endpoint | None:
        """Claim a request that is neither for a node nor for a routing decision."""
        return None

    def stream_for(self, headers: Mapping[str, str]) -> StreamEndpoint | None:
        """Claim a request whose response is a stream with trailers."""
        return None

    def subprotocol_for(self, headers: Mapping[str, str]) -> Subprotocol | None:
        """Claim a WebSocket."""
        return None

    def forget(self, connection: Connection) -> None:
        """End the subscriptions of a WebSocket that has closed."""

    def filters(self) -> Iterable[tuple[str, str]]:
        """The pool and the client of each subscription that is polled, and so needs no connection."""
        return ()

    def heads(self) -> Mapping[str, Mapping[str, object]]:
        """The `head` and its `node` for each pool whose chain this part follows."""
        return {}

    def stop(self) -> None:
        """Called when the relay begins to shut down, before requests in flight are awaited."""

    async def close(self) -> None:
        """Called after the last request."""
