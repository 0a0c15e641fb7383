"""Subscribers get true heads, logs and transactions although most nodes lie, also after the operator's node has died."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any

import aiohttp
import pytest

from nodegate.chains.evm.topics import PENDING
from support import TEST_TIMEOUT, until
from support.dataplane.cache_rig import rpc
from support.gateway import QUICK, Gateway, declared
from support.nodes.hashed_chain import HashedChain, HashedNode

pytestmark = pytest.mark.scenario

LIES = {
    "eth_getLogs": lambda logs: [*logs, *({**each, "data": "0xbad0"} for each in logs[:1])],
    "eth_getBlockByNumber": lambda block: {**block, "extraData": "0xbad0"},
}


def as_volunteer(node: HashedNode) -> str:
    owner = node.id.partition("-")[0]
    return (
        declared([node])
        + f'ownership = "third-party"\nlabels = {{ volunteer = "{owner}", probation = "passed" }}\n'
    )


async def receive(socket: aiohttp.ClientWebSocketResponse) -> Any:
    message = await socket.receive_json(timeout=TEST_TIMEOUT)
    return message.get("params", message)["result"]


async def expect_true_data(
    socket: aiohttp.ClientWebSocketResponse, honest: list[HashedNode], liars: list[HashedNode]
) -> None:
    await until(lambda: all(PENDING in node.sockets for node in honest))
    for node in (*liars, *honest):
        if PENDING in node.sockets:
            await node.push(PENDING, "0xbad0" if node in liars else "0x600d")
    assert await receive(socket) == "0x600d"
    chain = honest[0].chain
    for _ in range(2):
        block = chain.mine()
        assert await receive(socket) == {name: block[name] for name in block.keys() - {"transactions"}}
        for receipt in chain.receipts[-1]:
            assert await receive(socket) == receipt["logs"][0]


async def test_subscriptions_follow_the_own_node_and_then_the_honest_owners() -> None:
    chain = HashedChain(50)
    own, *honest = (HashedNode(name, chain) for name in ("own", "ann", "bob"))
    liars = [HashedNode(f"liar-{number}", chain, **LIES) for number in range(4)]
    async with AsyncExitStack() as stack:
        for node in (own, *honest, *liars):
            await stack.enter_async_context(node)
        # Without the comparisons, the liars stay in service, as they would by recognising the probes.
        toml = QUICK + 'checks = "none"\n' + "".join(map(as_volunteer, (*honest, *liars)))
        gateway = await stack.enter_async_context(Gateway([own], toml=toml))
        await gateway.until_serving(*(node.id for node in (own, *honest, *liars)))

        nonce = rpc("eth_getTransactionCount", "0x" + "11" * 20, "pending")  # the result names the node
        for client in range(1, 9):
            connector = aiohttp.TCPConnector(local_addr=(f"127.0.1.{client}", 0))
            session = await stack.enter_async_context(aiohttp.ClientSession(connector=connector))
            socket = await stack.enter_async_context(session.ws_connect(gateway.url))
            async with session.post(gateway.url, json=nonce) as response:
                await socket.send_json(nonce)
                assert await receive(socket) == (await response.json())["result"]

        for topic in ("newHeads", "logs", PENDING):
            await socket.send_json(rpc("eth_subscribe", topic))
            await receive(socket)
        await expect_true_data(socket, [own], liars)
        await own.stop()
        await expect_true_data(socket, honest, liars)
