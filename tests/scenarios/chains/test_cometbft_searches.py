"""A CometBFT search finds what another client has seen, although its own node lags and would silently omit it."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
from aiohttp import ClientSession, TCPConnector

from nodegate.tools.lab.cometbft.node import transaction_hash, transaction_of
from nodegate.tools.lab.server import NodeServer
from support.gateway import Gateway, ids
from support.nodes.cometbft import call
from support.nodes.rebased_pool import Client, extend, still_lab

pytestmark = pytest.mark.scenario

RARELY_PROBED = "[probe]\ninterval = 600\ntimeout = 60\n[health]\nmax_age = 3600\n[pools.main]\n"
"""Only the clients' own calls can show the gateway a new block."""


@dataclass
class Pool:
    """One node has the block `head`, and the two others are one block behind."""

    nodes: Sequence[NodeServer]
    head: int
    leader: Client
    """The client of the node that is ahead."""
    follower: Client


@asynccontextmanager
async def lagging_pool() -> AsyncIterator[Pool]:
    async with still_lab() as lab, AsyncExitStack() as stack:
        ahead, *behind = nodes = await lab.start(3, "cometbft")
        gateway = await stack.enter_async_context(Gateway(nodes, toml=RARELY_PROBED))
        await gateway.until_serving(*ids(nodes))
        clients: dict[str, Client] = {}
        for number in range(2, 40):
            session = ClientSession(connector=TCPConnector(local_addr=(f"127.0.9.{number}", 0)))
            client = Client(await stack.enter_async_context(session), gateway.url)
            await client.send(call("health"))
            clients[client.node] = client
        for node in behind:
            await lab.fault(node.id, "frozen")
        await asyncio.sleep(0.01)  # the next block must be later
        extend(ahead)
        yield Pool(nodes, ahead.simulated.height(lab.now()), clients[ahead.id], clients[behind[0].id])


def search(first: int, last: int) -> dict[str, object]:
    query = f"tx.height={last}" if first == last else f"tx.height>={first} AND tx.height<={last}"
    return call("tx_search", query=query)


def heights_in(response: Any) -> list[int]:
    (single,) = [each for each in response if each["id"] == 1] if isinstance(response, list) else [response]
    return [int(each["height"]) for each in single["result"]["txs"]]


@pytest.mark.parametrize("form", ["single", "batch"])
@pytest.mark.parametrize(("seen_by", "blocks"), [("tx", 1), ("tx_search", 1), ("status", 1), ("status", 3)])
async def test_a_search_finds_the_transaction_that_another_client_has_seen(
    seen_by: str, blocks: int, form: str
) -> None:
    async with lagging_pool() as pool:
        digest = b64encode(bytes.fromhex(transaction_hash(transaction_of(pool.head)))).decode()
        params = {"tx": {"hash": digest}, "tx_search": {"query": f"tx.height = {pool.head}"}, "status": {}}
        assert str(pool.head) in str(await pool.leader.send(call(seen_by, **params[seen_by])))

        first = pool.head - blocks + 1
        body = search(first, pool.head)
        response = await pool.follower.send(body if form == "single" else [call("health", 2), body])
        assert heights_in(response) == list(range(first, pool.head + 1))


async def test_a_search_beyond_every_node_is_neither_an_error_nor_repeated() -> None:
    async with lagging_pool() as pool:
        future = pool.head + 5
        assert heights_in(await pool.follower.send(search(future, future))) == []
        assert heights_in(await pool.leader.send(search(pool.head, future))) == [pool.head]
        assert sum(node.requests["tx_search"] for node in pool.nodes) == 2
