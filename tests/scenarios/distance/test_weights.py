"""Which nodes get the clients when some are distant, and when some are slow."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter

import aiohttp
import pytest

from support import until
from support.gateway import Gateway, calm_lab

pytestmark = pytest.mark.scenario

CLIENTS = 36
PATIENT = "[probe]\ninterval = 0.25\ntimeout = 20.0\n[pools.main]\n"

_accounts = (f"0x{number:040x}" for number in itertools.count(1))


async def served(gateway: Gateway) -> Counter[str]:
    """Each client makes one call that no cache has. Returns how many each node has served."""

    async def call(client: int) -> str:
        body = {"jsonrpc": "2.0", "id": 1, "method": "eth_getBalance", "params": [next(_accounts), "latest"]}
        connector = aiohttp.TCPConnector(local_addr=(f"127.0.1.{client + 1}", 0))
        async with aiohttp.ClientSession(connector=connector) as session:
            response = await session.post(gateway.url, json=body)
            assert "result" in await response.json()
            return response.headers["X-Nodegate-Node"]

    return Counter(await asyncio.gather(*map(call, range(CLIENTS))))


async def until_deprioritised(gateway: Gateway, node: str, reason: str) -> None:
    await gateway.until_node(
        node, lambda row: row["deprioritised"] == reason, f"is deprioritised as {reason}"
    )


async def test_a_slow_node_loses_its_clients_and_a_distant_one_with_its_latency_does_not(net) -> None:
    async with calm_lab() as lab:
        *_, slow, distant = [await lab.add("evm") for _ in range(5)]
        net.link(distant.url, rtt=0.3)
        async with Gateway(lab.nodes, toml=PATIENT) as gateway:
            await gateway.until_serving(distant.id)
            for _ in range(4):
                await served(gateway)
            await lab.fault(slow.id, "slow", seconds=0.3)
            await until_deprioritised(gateway, slow.id, "slow")
            assert "deprioritised: slow" not in (await gateway.cli("nodes", "show", distant.id)).out


@pytest.mark.parametrize("affinity", ["true", "false"])
async def test_a_near_node_serves_while_it_is_up(net, affinity: str) -> None:
    async with calm_lab() as lab:
        near, middle, far = [await lab.add("evm") for _ in range(3)]
        net.link(middle.url, rtt=0.1)
        net.link(far.url, rtt=0.3)
        async with Gateway(
            lab.nodes, toml=f"{PATIENT}prefer_near = true\naffinity = {affinity}\n"
        ) as gateway:
            for node in (middle, far):
                await until_deprioritised(gateway, node.id, "distant")
            assert (await served(gateway))[near.id] > 0.8 * CLIENTS
            assert "distant" in (await gateway.cli("nodes", "list")).out

            await lab.fault(near.id, "refuse")

            async def has_moved() -> bool:
                return (await served(gateway))[middle.id] > 0.8 * CLIENTS

            await until(has_moved, what="the next nearest node serves")
