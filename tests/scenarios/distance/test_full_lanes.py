"""A distant node's lanes fill at a modest load. The relay's own calls must still reach it."""

from __future__ import annotations

import asyncio
import csv
from contextlib import AsyncExitStack
from functools import partial

import pytest
from aiohttp import ClientSession, TCPConnector

from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.relay.reads import NodeClient
from support import until
from support.dataplane.rpc_nodes import NONCE, rpc_pool
from support.gateway import Gateway
from support.links import Internet
from support.nodes.distant import distant
from support.nodes.rebased_pool import Client, extend, rpc, still_lab

pytestmark = pytest.mark.scenario

POOL = '[probe]\ninterval = 30\n[pools.main]\nkind = "bitcoin"\n'
"""No probe shows the gateway the new block."""

SLOTS = 6
"""Per node, in the lane `read` of the policy `bitcoin`."""


async def test_more_lookups_than_a_lane_has_slots_find_a_block_that_one_node_has(net: Internet) -> None:
    async with still_lab() as lab, AsyncExitStack() as stack:
        behind, ahead = [await lab.add("bitcoin", name=name) for name in ("own-1", "own-2")]
        nodes = [await stack.enter_async_context(distant(net, each, rtt=0.2)) for each in (behind, ahead)]
        gateway = await stack.enter_async_context(Gateway(toml=POOL + "".join(node.table for node in nodes)))
        await gateway.until_serving(behind.id, ahead.id)

        async def look_up(number: int, block_hash: str) -> dict:
            async with ClientSession(connector=TCPConnector(local_addr=(f"127.0.9.{number}", 0))) as session:
                return await Client(session, gateway.url).send(rpc("getblockheader", block_hash))

        await look_up(1, "f" * 64)  # starts the relay
        await lab.fault(behind.id, "lag", milestones=1)
        extend(ahead)
        async with ClientSession() as session:
            newest = (await Client(session, ahead.url).send(rpc("getbestblockhash")))["result"]
        hashes = [f"{number:064x}".replace("0", "e") for number in range(8 * SLOTS)]
        responses = await asyncio.gather(
            *(look_up(number, each) for number, each in enumerate([*hashes, newest], 2))
        )
    assert {each["error"]["message"] for each in responses[:-1]} == {"Block not found"}
    assert responses[-1]["result"]["hash"] == newest


async def test_an_urgent_call_of_the_relay_passes_the_clients_in_a_queue() -> None:
    async with rpc_pool("[classes.read]\nconcurrency = 1\n", size=1) as pool:
        (node,) = pool.nodes
        paths = pool.rig.driver.paths

        async def are_queued(count: int) -> bool:
            (stats,) = await RuntimeSocket(paths.runtime_socket).send(["show stat"])
            return sum(int(row["qcur"] or 0) for row in csv.DictReader(stats.splitlines())) == count

        reads = NodeClient("main", paths.reads_socket, is_urgent=True)
        node.gate.clear()
        async with reads.session, asyncio.TaskGroup() as calls:
            for _ in range(5):
                calls.create_task(pool.call(NONCE))
            await until(partial(are_queued, 4))
            calls.create_task(reads.request("eth_blockNumber", [], node.name))
            await until(partial(are_queued, 5))
            node.gate.set()
    assert b"eth_blockNumber" in node.requests[1].body
