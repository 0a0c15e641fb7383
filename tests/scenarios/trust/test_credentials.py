"""A client's credentials reach the trusted nodes of a pool, and never its third parties."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from support import until
from support.dataplane.rpc_nodes import ADDRESS, NONCE, rpc
from support.gateway import QUICK, Gateway, ids, quick_lab
from support.nodes.volunteer import CLIENT, Volunteer

pytestmark = pytest.mark.scenario

LOGIN = {"Authorization": "Bearer letmein"}
TENANT = {"X-Tenant": "letmein"}
CLIENTS = [f"192.0.2.{number}" for number in range(1, 21)]
SETTINGS = '[gateway]\ntrusted_proxies = ["127.0.0.1"]\n' + QUICK + 'credential_headers = ["X-Tenant"]\n'


@dataclass
class Recorder(Volunteer):
    """Records for each request of a client whether it has credentials, and fails them while `is_failing`."""

    seen: list[bool] = field(default_factory=list)
    is_failing: bool = False

    async def handle(self, request: web.BaseRequest) -> web.Response:
        has_credentials = "letmein" in str(request.headers)
        if has_credentials or request.headers.get("User-Agent") == CLIENT["User-Agent"]:
            self.seen.append(has_credentials)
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

    async def served(self, headers: Mapping[str, str], body: Any = NONCE, path: str = "/") -> int:
        """Forget what the nodes have seen, send a request from each client, and count the successes."""
        for node in (*self.own, self.volunteer):
            node.seen.clear()
        count = 0
        for client in CLIENTS:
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
async def mixed_pool(kind: str = "evm", toml: str = "") -> AsyncIterator[Pool]:
    async with quick_lab() as lab, aiohttp.ClientSession() as session, AsyncExitStack() as stack:
        upstream = await lab.add("hornet" if kind == "http" else kind)
        nodes = [Recorder(name, kind, upstream.url, session) for name in ("own-1", "own-2", "volunteer")]
        servers = [await stack.enter_async_context(RawTestServer(node.handle)) for node in nodes]
        gateway = await stack.enter_async_context(Gateway(toml=f'{SETTINGS}kind = "{kind}"\n{toml}'))
        for node, server in zip(nodes, servers, strict=True):
            fields: dict[str, Any] = {"id": node.id, "kind": kind, "url": f"http://127.0.0.1:{server.port}"}
            if kind == "http":
                fields["options"] = {"path": "/health"}
            if node.id == "volunteer":
                fields |= {"ownership": "third-party", "labels": {"probation": "passed"}, "weight": 256}
            await gateway.api("POST", "/api/v1/nodes", fields)
        await gateway.until_serving(*ids(nodes))
        yield Pool(gateway, session, nodes[:2], nodes[2], servers)


async def test_a_request_with_credentials_goes_to_own_nodes_in_every_form() -> None:
    forms = {
        "call": NONCE,
        "cacheable": rpc("eth_chainId"),
        "finalized": rpc("eth_getBlockByNumber", "0x5", False),
        "held": rpc("eth_getBlockByNumber", "latest", True),
        "logs": rpc("eth_getLogs", {}),
        "batch": [NONCE, rpc("eth_blockNumber", call_id=2)],
        "large batch": [NONCE | {"id": number} for number in range(110)],
        "large body": rpc("eth_call", {"to": ADDRESS, "data": "0x" + "ab" * 50_000}, "latest"),
        "transaction": rpc("eth_sendRawTransaction", "0x02" + os.urandom(110).hex()),
    }
    async with mixed_pool() as pool:
        for name, body in forms.items():
            for headers in (LOGIN, TENANT):
                assert await pool.served(headers, body) == len(CLIENTS), name
                assert pool.seen == ({True}, set()), name
                assert sum(len(node.seen) for node in pool.own) >= len(CLIENTS), name
        for client in CLIENTS:
            headers = {**CLIENT, **LOGIN, "X-Forwarded-For": client}
            async with pool.session.ws_connect(pool.gateway.url, headers=headers) as socket:
                await socket.send_json(NONCE)
                assert "result" in await socket.receive_json()
        assert pool.seen == ({True}, set())


async def test_the_gateways_own_api_key_is_no_credential_for_nodes() -> None:
    origin = "https://dapp.example"  # the clients of such a key are spread by their addresses
    async with mixed_pool() as pool:
        issued = await pool.gateway.api("POST", "/api/v1/keys", {"name": "dapp", "origins": [origin]})
        headers = {"Authorization": f"Bearer {issued['secret']}", "Origin": origin}
        assert await pool.served(headers) == len(CLIENTS)
        assert pool.volunteer.seen


@pytest.mark.parametrize(
    ("kind", "toml", "request_"),
    [
        ("evm", "", (NONCE,)),
        ("evm", 'policy = "off"\n', (NONCE,)),
        ("rebased", "", (rpc("iota_getLatestCheckpointSequenceNumber"),)),
        ("hornet", "", (None, "/api/core/v2/info")),
        ("http", "", (None, "/health")),
    ],
    ids=["evm", "no policy", "rebased", "hornet", "http"],
)
async def test_no_failover_takes_credentials_to_a_third_party(kind: str, toml: str, request_: Any) -> None:
    headers = LOGIN | TENANT
    async with mixed_pool(kind, toml) as pool:
        pool.own[0].is_failing = True
        assert await pool.served(headers, *request_) == len(CLIENTS)
        assert pool.seen == ({True}, set())

        pool.own[1].is_failing = True
        await pool.served(headers, *request_)
        assert not any(pool.volunteer.seen)

        for server in pool.servers[:2]:
            await server.close()

        async def is_served_by_the_volunteer() -> bool:
            count = await pool.served(headers, *request_)
            assert not any(pool.volunteer.seen)
            return count == len(CLIENTS)

        await until(is_served_by_the_volunteer)


async def test_credentials_reach_neither_a_standby_nor_a_node_that_has_become_a_third_party() -> None:
    async with mixed_pool() as pool:
        await pool.gateway.api("PATCH", "/api/v1/nodes/own-1?wait=60", {"ownership": "third-party"})
        await pool.gateway.api("PATCH", "/api/v1/nodes/own-2?wait=60", {"tier": 2})

        async def is_served_without_them() -> bool:
            return await pool.served(LOGIN) == len(CLIENTS) and not pool.own[1].seen

        await until(is_served_without_them)
        assert not any(pool.own[0].seen + pool.volunteer.seen)
