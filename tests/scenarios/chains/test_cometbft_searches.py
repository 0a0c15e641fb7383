"""A CometBFT search finds what another client has seen, although its own node lags and would silently omit it."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
from aiohttp import ClientSession, TCPConnector

from nodegate.lab.cometbft.node import transaction_hash, transaction_of
from nodegate.lab.outcomes import Reply
from nodegate.lab.server import NodeServer
from support.gateway import Gateway, ids
from support.nodes.cometbft import call
from support.nodes.rebased_pool import Client, extend, intercept, still_lab

pytestmark = pytest.mark.scenario

RARELY_PROBED = "[probe]\ninterval = 600\ntimeout = 60\n[health]\nmax_age = 3600\n[pools.main]\n"
"""Only the clients' own calls can show the gateway a new block."""


@dataclass
class Pool:
    """The first node has the block `head`. The others are one block behind, unless they are pruned."""

    nodes: Sequence[NodeServer]
    head: int
    leader: Client
    """A client of the first node."""
    follower: Client
    """A client of the second node."""


@asynccontextmanager
async def lagging_pool(*, pruned: Collection[int] = ()) -> AsyncIterator[Pool]:
    async with still_lab() as lab, AsyncExitStack() as stack:
        ahead, *behind = nodes = await lab.start(3, "cometbft")
        for index in pruned:
            await lab.fault(nodes[index].id, "pruned", milestones=300)
        archives = [node for index, node in enumerate(nodes) if index not in pruned]
        gateway = await stack.enter_async_context(Gateway(nodes, toml=RARELY_PROBED))
        await gateway.until_serving(*ids(nodes))
        if pruned:
            await gateway.until_history(*ids(archives), lane="receipts")
        clients: dict[str, Client] = {}
        for number in range(2, 40):
            session = ClientSession(connector=TCPConnector(local_addr=(f"127.0.9.{number}", 0)))
            client = Client(await stack.enter_async_context(session), gateway.url)
            await client.send(call("health"))
            clients[client.node] = client
        for node in set(behind) & set(archives):
            await lab.fault(node.id, "frozen")
        await asyncio.sleep(0.01)  # the next block must be later
        extend(ahead)
        yield Pool(nodes, ahead.simulated.height(lab.now()), clients[ahead.id], clients[behind[0].id])


def search(first: int, last: int) -> dict[str, object]:
    query = f"tx.height={last}" if first == last else f"tx.height>={first} AND tx.height<={last}"
    return call("tx_search", query=query)


def reply_to_search(sent: Any, heights: Sequence[int]) -> Any:
    """A node's response with matches at these heights, or None if `sent` is no search."""
    result = {"txs": [{"height": str(height)} for height in heights], "total_count": str(len(heights))}
    is_search = isinstance(sent, dict) and sent["method"] == "tx_search"
    return {"jsonrpc": "2.0", "id": sent["id"], "result": result} if is_search else None


def heights_in(response: Any) -> list[int]:
    (single,) = [each for each in response if each["id"] == 1] if isinstance(response, list) else [response]
    return [int(each["height"]) for each in single["result"]["txs"]]


@pytest.mark.parametrize("form", ["single", "batch"])
@pytest.mark.parametrize(
    ("seen_by", "blocks"), [("tx", 1), ("tx_search", 1), ("tx", 3), ("status", 1), ("status", 3)]
)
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


async def test_a_search_that_ends_beyond_every_node_fails_unless_it_has_no_end() -> None:
    async with lagging_pool() as pool:
        response = await pool.leader.send(search(pool.head, pool.head + 5))
        assert f"block {pool.head + 5} is not available yet" in response["error"]["message"]
        assert heights_in(await pool.leader.send(search(pool.head, 10**12))) == [pool.head]


async def test_an_empty_search_is_not_repeated_if_its_node_has_all_its_blocks() -> None:
    async with lagging_pool() as pool:
        await pool.leader.send(call("status"))
        for node in pool.nodes:
            intercept(node, lambda sent: reply_to_search(sent, []))
            node.requests.clear()  # a probe has searched too
        body = search(pool.head - 5, pool.head - 1)
        assert heights_in(await pool.follower.send(body)) == []
        assert [node.requests["tx_search"] for node in pool.nodes] == [0, 1, 0]


async def test_a_match_beyond_the_last_block_does_not_hold_up_the_clients_next_call() -> None:
    async with lagging_pool() as pool:
        false_heights: list[int] = []
        intercept(pool.nodes[1], lambda sent: reply_to_search(sent, false_heights))
        for height in (pool.head, pool.head + 1_000_000):
            false_heights[:] = [height]
            await pool.follower.send(search(pool.head - 5, pool.head - 1))
            assert "result" in await pool.follower.send(call("status"))
            assert pool.follower.node == pool.nodes[1].id


@pytest.mark.parametrize("has_written", [False, True])
async def test_a_search_of_all_blocks_does_not_go_back_at_a_lagging_archive_node(has_written: bool) -> None:
    async with lagging_pool(pruned=[0, 2]) as pool:
        await pool.leader.send(call("status"))
        if has_written:
            broadcast = call("broadcast_tx_sync", tx=b64encode(b"a=b").decode())
            assert "result" in await pool.leader.send(broadcast)
        response = await pool.leader.send(search(1, 10**12))
        assert f"block {pool.head}, which you have seen" in response["error"]["message"]


async def test_a_search_of_all_blocks_does_not_go_back_after_a_failover() -> None:
    async with lagging_pool(pruned=[2]) as pool:
        await pool.leader.send(call("status"))
        dispatch = pool.nodes[0].simulated.dispatch
        failures = [("tx_search", Reply(status=503, document=b"busy"))]
        pool.nodes[0].simulated.dispatch = lambda request, now: (
            failures.pop() if failures and b"tx_search" in request.body else dispatch(request, now)
        )
        response = await pool.leader.send(search(1, 10**12))
        assert (response["result"]["total_count"], failures) == (str(pool.head), [])
