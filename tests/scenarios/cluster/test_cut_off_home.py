"""Two whole gateways, each with a Consul agent of its own."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from nodegate.haproxy.config.cluster.standings import GRACE
from nodegate.haproxy.config.firewall.sharing import HOMES
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.lab.lab import Lab
from support import TEST_TIMEOUT, free_port, until
from support.cluster.consul import ConsulAgent
from support.cluster.consulservers import ConsulServers
from support.cluster.haproxy_peers import reachable_homes, until_learned
from support.dataplane.policy_rig import BEHIND
from support.dataplane.rpc_nodes import NONCE, rpc
from support.gateway import STEADY, Gateway

pytestmark = pytest.mark.scenario


def gateway_on(agent: ConsulAgent, name: str) -> Gateway:
    cluster = f'name = "{name}"\naddress = "127.0.0.1"\npeers = "127.0.0.1:{free_port()}"\n'
    registry = f'url = "consul://127.0.0.1:{agent.ports.http}"\n'
    toml = f'{STEADY}kind = "evm"\n[cluster]\n{cluster}[registry]\n{registry}'
    return Gateway(toml=toml, policy=f'kind = "evm"\n{BEHIND}', start=False)


async def call(gateway: Gateway, client: str, body: object) -> dict[str, Any]:
    async with (
        aiohttp.ClientSession(headers={"X-Forwarded-For": client}) as session,
        session.post(gateway.url, json=body) as response,
    ):
        reply: dict[str, Any] = await response.json()
        return reply


async def filter_at(home: Gateway, other: Gateway, client: str) -> object:
    """The call that polls a new filter, once the `other` gateway forwards it."""
    poll = rpc("eth_getFilterChanges", (await call(home, client, rpc("eth_newBlockFilter")))["result"])
    await until(lambda: knows_home(other, client), what="the claim is replicated")
    assert "result" in await call(other, client, poll)
    return poll


async def knows_home(gateway: Gateway, client: str) -> bool:
    (reply,) = await RuntimeSocket(socket_of(gateway)).send([f"show table {HOMES}"])
    return f"key={client}|" in reply


def socket_of(gateway: Gateway) -> Path:
    return Paths(directory=gateway.state / "haproxy").runtime_socket


async def until_excluded(gateway: Gateway, *names: str) -> None:
    async def holds() -> bool:
        rows = (await gateway.api("GET", "/api/v1/gateways"))["gateways"]
        return tuple(row["name"] for row in rows if row["excluded"]) == names

    await until(holds, within=GRACE + TEST_TIMEOUT, every=0.3, what=f"{names} are excluded")


async def until_forwarding(gateway: Gateway) -> None:
    await gateway.until_serving("n1")
    await until(lambda: reachable_homes(socket_of(gateway)), what="the other gateway is reachable")
    await until_learned(socket_of(gateway))


async def test_a_gateway_without_its_agent_is_nobodys_home_until_it_returns() -> None:
    async with AsyncExitStack() as stack:
        agents = stack.enter_context(ConsulServers()).agents
        (node,) = await (await stack.enter_async_context(Lab())).start(1, "evm")
        a = await stack.enter_async_context(gateway_on(agents[0], "a"))
        b = await stack.enter_async_context(gateway_on(agents[1], "b"))
        await asyncio.gather(a.start(), b.start())
        await b.api("POST", "/api/v1/nodes", {"id": "n1", "kind": "evm", "pool": "main", "url": node.url})
        await asyncio.gather(until_forwarding(a), until_forwarding(b))
        poll_of_a, poll_of_b = await filter_at(a, b, "192.0.2.1"), await filter_at(b, a, "192.0.2.2")

        await a.restart()
        assert "result" in await call(b, "192.0.2.1", poll_of_a)

        workers = b.haproxy_pids
        agents[0].kill()
        await until_excluded(b, "a")
        assert "result" in await call(a, "192.0.2.2", poll_of_b)
        await b.intend("n1", "drain")
        await b.until_node("n1", lambda row: not row["serving"], "the drain is applied")
        assert "error" in await call(b, "192.0.2.1", NONCE)
        assert "result" in await call(a, "192.0.2.3", NONCE)  # it has missed the drain

        await b.intend("n1", "serve")
        agents[0].start()
        await until_excluded(b)
        await a.until_serving("n1")
        await filter_at(a, b, "192.0.2.4")
        assert b.haproxy_pids == workers
