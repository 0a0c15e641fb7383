"""A gateway with simulated nodes and clients. A test file can share one, and give each case nodes and clients of its own."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from aiohttp import ClientSession, TCPConnector

from nodegate.lab.lab import Kind, Lab
from nodegate.lab.server import NodeServer
from support import new_address
from support.dataplane.dataplane_support import Response
from support.dataplane.rpc_nodes import rpc
from support.gateway import Declared, Gateway, ids, quick_lab

MAX_CANDIDATES = 500


def volunteered(owner: str) -> dict[str, Any]:
    """The fields for `Site.register` of a volunteer's node that most clients stick to. A suspension outlasts the node,
    so each case needs its own `owner`."""
    return {"weight": 256, "labels": {"volunteer": owner, "probation": "passed"}}


@dataclass
class Client:
    """A client with a loopback address of its own. `node` has sent its last response."""

    session: ClientSession
    url: str
    address: str = ""
    node: str = ""

    async def request(self, method: str, path: str = "/", **options: Any) -> Response:
        """Send a request with aiohttp's `options`."""
        async with self.session.request(method, self.url + path, **options) as response:
            headers = {name.lower(): text for name, text in response.headers.items()}
            self.node = headers.get("x-nodegate-node", "")
            return Response(response.status, headers, await response.read())

    async def send(self, document: object, path: str = "/", **options: Any) -> Any:
        """Post a JSON document, and return the response's."""
        return (await self.request("POST", path, json=document, **options)).json

    async def result(self, method: str, *params: object) -> Any:
        """Make a JSON-RPC call that must succeed."""
        response = await self.send(rpc(method, *params))
        assert "result" in response, response
        return response["result"]


@dataclass
class Site:
    """`nodes` are those that were added through it. They and its clients end with it."""

    lab: Lab
    gateway: Gateway
    _stack: AsyncExitStack
    nodes: list[NodeServer] = field(default_factory=list)

    def client(self, **headers: str) -> Client:
        """Return a client that the gateway has not seen."""
        address = new_address()
        session = ClientSession(connector=TCPConnector(local_addr=(address, 0)), headers=headers)
        self._stack.push_async_callback(session.close)
        return Client(session, self.gateway.url, address)

    async def clients_of(self, nodes: Sequence[Declared], read: object) -> list[Client]:
        """Return a new client for each node, which is its sticky one. `read` is a call that no cache serves."""
        found: dict[str, Client] = {}
        for _ in range(MAX_CANDIDATES):
            client = self.client()
            await client.send(read)
            found.setdefault(client.node, client)
            if found.keys() >= set(ids(nodes)):
                return [found[node.id] for node in nodes]
        raise AssertionError(f"clients reach only {sorted(found)}")

    async def add(self, count: int, kind: Kind, **record: Any) -> list[NodeServer]:
        """Start nodes with new names, register them with these further fields, and wait until they serve."""
        nodes = [await self.lab.add(kind) for _ in range(count)]
        await self.register(nodes, **record)
        await self.gateway.until_serving(*ids(nodes))
        return nodes

    async def register(self, nodes: Sequence[NodeServer], **record: Any) -> None:
        """Add nodes to the gateway, for a test that prepares them first or expects them not to serve."""
        for node in nodes:
            declared = {"id": node.id, "url": node.url, "kind": node.kind, "pool": "main"}
            await self.gateway.api("POST", "/api/v1/nodes", declared | record)
            self.nodes.append(node)

    async def keep_mixed(self, kind: Kind) -> None:
        """Register a volunteer's node that never serves. Otherwise each case's volunteer causes two reloads."""
        node = await self.lab.add(kind, name="absent")
        await self.lab.fault(node.id, "refuse")
        await self.register([node], intent="drain", **volunteered(node.id))

    @asynccontextmanager
    async def case(self) -> AsyncIterator[Site]:
        """Yield a site with the same gateway and chain, whose nodes and clients are removed afterwards.

        Give the gateway's pool a `kind`. Otherwise its first node causes a reload, which costs as much as a new gateway."""
        async with AsyncExitStack() as stack:
            case = Site(self.lab, self.gateway, stack)
            stack.push_async_callback(case._remove_nodes)
            yield case

    async def _remove_nodes(self) -> None:
        async def remove(name: str) -> None:
            await self.gateway.api("DELETE", f"/api/v1/nodes/{name}?now=true&wait=60")
            # The node keeps its name in the lab, so that no later one inherits what the gateway remembers of it.
            if name in ids(self.lab.nodes):
                await self.lab.fault(name, "refuse")

        if self.gateway.alive:
            await asyncio.gather(*map(remove, ids(self.nodes)))


@asynccontextmanager
async def site(lab: Lab | None = None, **options: Any) -> AsyncIterator[Site]:
    """Start a lab, by default a quick one, and a gateway with `Gateway`'s options."""
    async with AsyncExitStack() as stack:
        started = await stack.enter_async_context(lab or quick_lab())
        yield Site(started, await stack.enter_async_context(Gateway(**options)), stack)
