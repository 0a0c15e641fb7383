"""Healthy nodes with reorgs, uneven lag and clients that provoke errors are never ejected.

For a long run: `pytest -s --soak 1800 tests/scenarios/health/test_soak.py`."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Any

import aiohttp
import pytest

from nodegate.lab.lab import Lab
from nodegate.lab.server import NodeServer
from nodegate.model import Seconds
from support.gateway import Gateway, declared, ids, quick_lab

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(0)]

BLOCK_TIME = 1.0
MAX_DELAY = 4.0
"""Seconds by which a node may get blocks late: half of `max_lag`."""
POOL_SIZES = {"two": 2, "three": 3, "five": 5}

ADDRESS = "0x" + "11" * 20
UNKNOWN_HASH = "0x" + "ab" * 32
FUTURE = hex(2**40)
MISTAKES: Sequence[tuple[str, list[Any]]] = (
    ("eth_getLogs", [{"blockHash": UNKNOWN_HASH}]),
    ("eth_getLogs", [{"fromBlock": FUTURE, "toBlock": FUTURE}]),
    ("eth_getBlockByNumber", [FUTURE, False]),
    ("eth_getBlockByHash", [UNKNOWN_HASH, False]),
    ("eth_getTransactionReceipt", [UNKNOWN_HASH]),
    ("eth_getBalance", [ADDRESS, "0x1"]),
    ("eth_getProof", [ADDRESS, [], "latest"]),  # the lab's nodes lack it
    ("eth_sendRawTransaction", ["0x00"]),
    ("eth_call", []),
)


async def disturb(lab: Lab, nodes: Sequence[NodeServer], counts: Counter[str]) -> None:
    """Each block, let every node's delay drift, and now and then replace up to five blocks."""
    random = Random(1)
    for node in nodes:
        node.simulated.delay = Seconds(random.uniform(0, MAX_DELAY))
    while True:
        await asyncio.sleep(BLOCK_TIME)
        for node in nodes:
            node.simulated.delay = Seconds(
                min(MAX_DELAY, max(0.0, node.simulated.delay + random.uniform(-0.4, 0.4)))
            )
        if random.random() < 0.2:
            nodes[0].simulated.chain.reorg(random.choice((1, 1, 1, 2, 2, 3, 5)), lab.now())
            counts["reorgs"] += 1


async def provoke(gateway: Gateway, number: int, counts: Counter[str]) -> None:
    """One client, which sticks to one node of each pool and sends it nothing but mistakes."""
    random = Random(number)
    connector = aiohttp.TCPConnector(local_addr=(f"127.0.1.{number}", 0))
    async with aiohttp.ClientSession(connector=connector) as session:
        while True:
            (method, params) = random.choice(MISTAKES)
            pool = random.choice(list(POOL_SIZES))
            call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
            async with session.post(
                gateway.url, json=call, headers={"host": f"{pool}.example.org"}
            ) as response:
                counts["errors" if b'"error"' in await response.read() else "empty results"] += 1
            await asyncio.sleep(0.2)


async def test_healthy_nodes_are_never_ejected(request: pytest.FixtureRequest) -> None:
    counts: Counter[str] = Counter()
    ejections: dict[tuple[str, str], list[str]] = {}
    async with quick_lab(interval=BLOCK_TIME) as lab:
        toml = "[probe]\ntimeout = 10.0\n"  # a busy machine must not fail probes
        pools = {name: await lab.start(size, "evm") for name, size in POOL_SIZES.items()}
        toml += "".join(f'[pools.{name}]\nhosts = ["{name}.example.org"]\n' for name in pools)
        async with Gateway(
            toml=toml + "".join(declared(nodes, name) for name, nodes in pools.items())
        ) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(provoke(gateway, number, counts)) for number in range(1, 7)]
                tasks.append(group.create_task(disturb(lab, lab.nodes, counts)))
                end = time.monotonic() + request.config.getoption("soak")
                while time.monotonic() < end:  # an ejection lasts at least five seconds
                    await asyncio.sleep(0.5)
                    for name, row in (await gateway.nodes()).items():
                        if row["status"] == "down":
                            ejections.setdefault((name, row["since"]), row["reasons"])
                        elif row["status"] == "degraded":
                            counts["samples of degraded nodes"] += 1
                for task in tasks:
                    task.cancel()
            alerts = (await gateway.api("GET", "/api/v1/events?kind=alert-firing"))["events"]
    print(f"{len(ejections)} ejections, {len(alerts)} alerts; {dict(counts)}")
    assert (ejections, alerts) == ({}, [])
    assert counts["reorgs"] > 0
    assert counts["errors"] > 0
