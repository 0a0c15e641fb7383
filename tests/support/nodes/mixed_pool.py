"""A gateway with two own nodes and a volunteer's, which record their clients' requests."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import aiohttp
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from support import new_address
from support.dataplane.rpc_nodes import ADDRESS, NONCE, rpc
from support.gateway import QUICK, Gateway, ids, quick_lab
from support.nodes.volunteer import CLIENT, Volunteer
from support.site import MAX_CANDIDATES

CLIENTS = [f"192.0.2.{number}" for number in range(1, 21)]
SETTINGS = '[gateway]\ntrusted_proxies = ["127.0.0.1"]\n' + QUICK + 'credential_headers = ["X-Tenant"]\n'


FORMS: dict[str, Any] = {
    "call": NONCE,
    "cacheable": rpc("eth_chainId"),
    "finalized": rpc("eth_getBlockByNumber", "0x5", False),
    "held": rpc("eth_getBlockByNumber", "latest", True),
    "logs": rpc("eth_getLogs", {}),
    "batch": [NONCE, rpc("eth_blockNumber", call_id=2)],
    "large batch": [NONCE | {"id": number} for number in range(110)],
    "large body": rpc("eth_call", {"to": ADDRESS, "data": "0x" + "ab" * 50_000}, "latest"),
    "transaction": rpc("eth_sendRawTransaction", "0x02" + "ab" * 110),
}
"""EVM requests, one for each way through the gateway."""


@dataclass
class Recorder(Volunteer):
    """Records for each request of a client whether it has credentials, and fails them while `is_failing`."""

    seen: list[bool] = field(default_factory=list)
    addresses: set[str] = field(default_factory=set)
    """The IP addresses in their headers, apart from `Host`."""
    is_failing: bool = False
    transactions: int = 0
    """Including the copies of broadcasts."""

    async def handle(self, request: web.BaseRequest) -> web.Response:
        self.transactions += b"eth_sendRawTransaction" in await request.read()
        has_credentials = "letmein" in str(request.headers)
        if has_credentials or request.headers.get("User-Agent") == CLIENT["User-Agent"]:
            self.seen.append(has_credentials)
            values = " ".join(value for name, value in request.headers.items() if name.lower() != "host")
            self.addresses.update(re.findall(r"\d+\.\d+\.\d+\.\d+|2001:db8:[\w:]+", values))
            if self.is_failing:
                return web.Response(status=502)
        return await super().handle(request)


@dataclass
class Pool:
    gateway: Gateway
    session: aiohttp.ClientSession
    own: list[Recorder]
    volunteer: Recorder
    servers: list[RawTestServer]
    clients: list[str] = field(default_factory=lambda: CLIENTS)

    async def keep_few_clients(self) -> None:
        """Keep three of the volunteer's clients, and one of an own node, for a test with many requests."""
        volunteers, others = [], []
        for _ in range(MAX_CANDIDATES):
            self.clients = [new_address(10)]
            assert await self.served({}, rpc("net_peerCount"))
            (volunteers if self.volunteer.seen else others).extend(self.clients)
            if len(volunteers) >= 3 and others:
                self.clients = volunteers[:3] + others[:1]
                self.volunteer.addresses.clear()
                return
        raise AssertionError(f"the volunteer has {len(volunteers)} clients, and the own nodes {len(others)}")

    async def stop_own_nodes(self) -> None:
        for server in self.servers[:2]:
            await server.close()

    async def served(self, headers: Mapping[str, str], body: Any = NONCE, path: str = "/") -> int:
        """Forget what the nodes have seen, send a request from each client, and count the successes."""
        for node in (*self.own, self.volunteer):
            node.seen.clear()
        count = 0
        for client in self.clients:
            sent = {**CLIENT, **headers, "X-Forwarded-For": client}
            verb = "POST" if body else "GET"
            async with self.session.request(verb, self.gateway.url + path, json=body, headers=sent) as reply:
                count += reply.ok and '"error"' not in await reply.text()
        return count

    @property
    def seen(self) -> tuple[set[bool], set[bool]]:
        """What the own nodes have recorded, and what the volunteer has."""
        return {each for node in self.own for each in node.seen}, set(self.volunteer.seen)


@asynccontextmanager
async def mixed_pool(kind: str = "evm", toml: str = "", policy: str | None = None) -> AsyncIterator[Pool]:
    async with quick_lab() as lab, aiohttp.ClientSession() as session, AsyncExitStack() as stack:
        upstream = await lab.add("hornet" if kind == "http" else kind)
        nodes = [Recorder(name, kind, upstream.url, session) for name in ("own-1", "own-2", "volunteer")]
        servers = [await stack.enter_async_context(RawTestServer(node.handle)) for node in nodes]
        gateway = await stack.enter_async_context(
            Gateway(toml=f'{SETTINGS}kind = "{kind}"\n{toml}', policy=policy)
        )
        for node, server in zip(nodes, servers, strict=True):
            fields: dict[str, Any] = {"id": node.id, "kind": kind, "url": f"http://127.0.0.1:{server.port}"}
            if kind == "http":
                fields["options"] = {"path": "/health"}
            if node.id == "volunteer":
                fields |= {"ownership": "third-party", "labels": {"probation": "passed"}, "weight": 256}
            await gateway.api("POST", "/api/v1/nodes", fields)
        await gateway.until_serving(*ids(nodes))
        yield Pool(gateway, session, nodes[:2], nodes[2], servers)
