"""A CometBFT node with all blocks but a short index does not hide the transactions that other nodes find."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import quote

import pytest
from aiohttp import ClientSession, TCPConnector

from nodegate.lab.cometbft.node import transaction_hash, transaction_of
from support import until
from support.gateway import Gateway, ids, quick_lab
from support.nodes.cometbft import Comet, call, height_of, needs_cometbft, response_to, result

pytestmark = pytest.mark.scenario


@asynccontextmanager
async def client_of(gateway: Gateway, node: str) -> AsyncIterator[ClientSession]:
    for number in range(2, 250):
        async with (
            ClientSession(connector=TCPConnector(local_addr=(f"127.0.9.{number}", 0))) as session,
            session.post(gateway.url, json=call("health")) as response,
        ):
            if response.headers["X-Nodegate-Node"] == node:
                yield session
                return
    raise AssertionError(f"{node} has no client")


async def in_each_form(
    session: ClientSession, url: str, method: str, argument: Mapping[str, str], query: str
) -> list[Any]:
    """The responses to a call alone, in a batch, in a URL with this `query`, and over a WebSocket."""
    body = call(method, **argument)
    async with (
        session.post(url, json=body) as alone,
        session.post(url, json=[call("health", 2), body]) as batch,
        session.get(f"{url}/{method}?{query}") as in_url,
        session.ws_connect(f"{url}/websocket") as socket,
    ):
        (in_batch,) = [each for each in await batch.json() if each["id"] == 1]
        return [await alone.json(), in_batch, await in_url.json(), await response_to(socket, body)]


async def lookups(session: ClientSession, url: str, transaction: bytes) -> list[Any]:
    digest = transaction_hash(transaction)
    argument = {"hash": b64encode(bytes.fromhex(digest)).decode()}
    return await in_each_form(session, url, "tx", argument, f"hash=0x{digest}")


async def searches(session: ClientSession, url: str, method: str, query: str) -> list[str | None]:
    """The number of matches in each form of the call; None for an error."""
    responses = await in_each_form(session, url, method, {"query": query}, "query=" + quote(f'"{query}"'))
    return [each.get("result", {}).get("total_count") for each in responses]


async def assert_found(session: ClientSession, url: str, transaction: bytes, height: int) -> None:
    found = await lookups(session, url, transaction)
    assert [each.get("result", each).get("height") for each in found] == [str(height)] * 4, found
    for query in (f"tx.height={height}", f"tx.hash='{transaction_hash(transaction)}'"):
        assert await searches(session, url, "tx_search", query) == ["1"] * 4, query


async def test_old_transactions_come_from_a_complete_index_or_are_an_error() -> None:
    async with quick_lab(interval=1.0) as lab:
        short, complete = nodes = await lab.start(2, "cometbft")
        await lab.fault(short.id, "pruned-index", milestones=300)
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            await gateway.until_history(complete.id, lane="receipts")
            head = await height_of(short.url)
            async with client_of(gateway, short.id) as session:
                await assert_found(session, gateway.url, transaction_of(head - 500), head - 500)

                await lab.fault(complete.id, "refuse")
                await gateway.until_out(complete.id)
                for response in await lookups(session, gateway.url, transaction_of(head - 600)):
                    assert "not found" not in str(response["error"])
                assert (
                    await searches(session, gateway.url, "tx_search", f"tx.height={head - 600}") == [None] * 4
                )
                await assert_found(session, gateway.url, transaction_of(head - 5), head - 5)


@pytest.mark.system
@needs_cometbft
async def test_a_real_node_that_ran_without_its_indexer_is_recognised_among_empty_blocks() -> None:
    transaction = b"old=1"
    async with (
        # A follower cannot keep up with a faster chain.
        Comet("complete", block_time="600ms") as complete,
        Comet(
            "short", genesis_of=complete, peer=complete.peer_at(), block_time="100ms", indexer="null"
        ) as short,
    ):
        sent = await result(complete.url, "broadcast_tx_commit", tx=b64encode(transaction).decode())
        height = int(sent["height"])

        async def has_grown() -> bool:
            return await height_of(short.url) > height + 150

        await until(has_grown, within=180, every=0.5)
        await short.restart(indexer="kv")
        async with Gateway([short, complete]) as gateway:
            await gateway.until_serving("short", "complete")
            await gateway.until_history("complete", lane="receipts")
            async with client_of(gateway, "short") as session:
                await assert_found(session, gateway.url, transaction, height)
                for block in (height, height + 140):
                    assert (
                        await searches(session, gateway.url, "block_search", f"block.height={block}")
                        == ["1"] * 4
                    )
