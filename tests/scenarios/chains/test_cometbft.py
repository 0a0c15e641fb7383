"""CometBFT nodes behind a gateway: calls by POST, in a URL and over a WebSocket, while nodes lag, fork and die."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from contextlib import AsyncExitStack
from itertools import pairwise

import aiohttp
import pytest
from aiohttp import ClientWebSocketResponse

from nodegate.lab.cometbft.node import MAX_BATCH
from nodegate.policy.values import key_hash
from support import TEST_TIMEOUT, running, until
from support.gateway import ROUND_ROBIN, Gateway, ids, quick_lab
from support.nodes.cometbft import (
    NEW_BLOCKS,
    Comet,
    Link,
    announced_height,
    call,
    height_of,
    needs_cometbft,
    request,
    response_to,
    result,
)

WITHOUT_LAG_LIMIT = ROUND_ROBIN + "max_lag = 1000\n"
"""A busy machine must not get a subscriber's node ejected."""

KEY = "k" * 43

LIMITS = f"""
kind = "cometbft"
[client]
max_subscriptions = 2
[methods.broadcast_tx_async]
rate = "2/1m"
[keys.reader]
hash = "{key_hash(KEY.encode())}"
methods = ["header"]
"""


async def next_heights(socket: ClientWebSocketResponse, until_height: int) -> list[int]:
    """The heights of the blocks that are announced, up to this one."""
    heights = [announced_height(await socket.receive_json(timeout=TEST_TIMEOUT))]
    while heights[-1] < until_height:
        heights.append(announced_height(await socket.receive_json(timeout=TEST_TIMEOUT)))
    return heights


def is_gapless(heights: list[int]) -> bool:
    return all(later == earlier + 1 for earlier, later in pairwise(heights))


async def test_the_policy_applies_by_post_in_a_url_and_over_a_websocket() -> None:
    async with quick_lab() as lab:
        (node,) = await lab.start(1, "cometbft")
        async with (
            Gateway([node], policy=LIMITS) as gateway,
            aiohttp.ClientSession() as session,
        ):
            await gateway.until_serving(node.id)
            url = gateway.url
            for target in ("/block?height=5", "/block?height=0", "/tx?hash=0xAB"):
                assert (await request("GET", url + target))[:2] == (await request("GET", node.url + target))[
                    :2
                ]
            repeated = await request("GET", f"{url}/block?height=5&height=6")
            assert (repeated.status, repeated.headers["x-nodegate-rule"]) == (400, "query")
            search = await request("GET", f'{url}/tx_search?query="tx.height>5"&page=1001')
            assert (search.status, search.headers["x-nodegate-rule"]) == (500, "arg-value")
            assert (await request("GET", f"{url}/header?height=5&apikey={KEY}")).status == 200
            assert (await request("GET", f"{url}/{KEY}/block")).headers["x-nodegate-rule"] == "key-method"
            batch = [call("header", number, height="5") for number in range(2 * MAX_BATCH + 1)]
            assert all("result" in each for each in (await request("POST", url, json=batch)).document)

            socket = await session.ws_connect(f"{url}/websocket")
            assert (await response_to(socket, call("net_info")))["error"]["code"] == -32601
            assert (await request("GET", f"{url}/net_info")).status == 404
            assert (await request("POST", f"{url}/net_info", json=call("health"))).status == 404
            assert node.requests["net_info"] == 0

            assert (await request("GET", f'{url}/broadcast_tx_async?tx="a=1"')).status == 200
            assert "result" in await response_to(socket, call("broadcast_tx_async", tx="Yj0x"))
            assert (await request("GET", f'{url}/broadcast_tx_async?tx="c=1"')).status == 429
            refused = await response_to(socket, call("broadcast_tx_async", tx="ZD0x"))
            assert "rate limit" in refused["error"]["message"]

            invalid = await response_to(socket, call("subscribe", query="no query"))
            assert invalid["error"]["data"].startswith("failed to parse query")
            for query in (NEW_BLOCKS, "tm.event='Tx'"):
                assert (await response_to(socket, call("subscribe", query=query)))["result"] == {}
            assert {(await socket.receive_json(timeout=TEST_TIMEOUT))["id"] for _ in range(4)} == {1}
            again = await response_to(socket, call("subscribe", query=NEW_BLOCKS))
            assert again["error"]["data"] == "already subscribed"
            third = await response_to(socket, call("subscribe", query="tx.height=1"))
            assert "client.max_subscriptions" in third["error"]["message"]
            for method in ["unsubscribe", "subscribe"] * 5:  # without waiting, like the Go client
                await socket.send_json(call(method, 2, query=NEW_BLOCKS))
            assert (await response_to(socket, call("unsubscribe", query=NEW_BLOCKS)))["result"] == {}
            assert (await response_to(socket, call("unsubscribe_all")))["result"] == {}
            await until(lambda: not node.simulated.subscribers, what="the node has no subscriber")
            await socket.close()


async def test_subscribers_share_a_node_and_miss_no_event_when_it_fails() -> None:
    async with quick_lab() as lab:
        nodes = await lab.start(4, "cometbft")
        async with Gateway(nodes, toml=WITHOUT_LAG_LIMIT) as gateway, aiohttp.ClientSession() as session:
            await gateway.until_serving(*ids(nodes))
            for fault in ("fork", "refuse"):
                sockets = [await session.ws_connect(f"{gateway.url}/websocket") for _ in range(2)]
                for number, socket in enumerate(sockets):
                    await socket.send_json(call("subscribe", number, query=NEW_BLOCKS))
                    assert await socket.receive_json(timeout=TEST_TIMEOUT) == {
                        "jsonrpc": "2.0",
                        "id": number,
                        "result": {},
                    }
                    assert (await socket.receive_json(timeout=TEST_TIMEOUT))["id"] == number
                (source,) = [node for node in nodes if node.simulated.subscribers]
                assert len(source.simulated.subscribers) == 1

                if fault == "fork":  # the daemon has to find the WebSocket in the old worker
                    gateway.config.write_text(
                        gateway.config.read_text().replace("max_lag", "connect_timeout = 3\nmax_lag")
                    )
                    assert (await gateway.cli("reload")).code == 0
                    for socket in sockets:
                        assert "result" in await response_to(socket, call("health", 7))
                await lab.fault(source.id, fault)
                await gateway.until_out(source.id)
                height = await height_of(gateway.url) + 3
                for socket in sockets:
                    assert is_gapless(await next_heights(socket, height))
                    await socket.close()
                await until(
                    lambda: not any(node.simulated.subscribers for node in nodes),
                    what="no node has a subscriber",
                )


async def test_an_old_block_comes_from_the_node_that_has_it() -> None:
    async with quick_lab() as lab:
        nodes = await lab.start(3, "cometbft")
        for node in nodes[1:]:
            await lab.fault(node.id, "pruned", milestones=50)
        async with Gateway(nodes, toml=WITHOUT_LAG_LIMIT) as gateway:
            await gateway.until_serving(*ids(nodes))
            await gateway.until_history(nodes[0].id, lane="blocks")
            for height in range(1, 6):
                response = await request("GET", f"{gateway.url}/block_results?height={height}")
                assert response.document["result"]["height"] == str(height)


@pytest.mark.system
@needs_cometbft
async def test_real_nodes_that_lag_fork_or_die_fail_no_call() -> None:
    async with AsyncExitStack() as stack:
        validator = await stack.enter_async_context(Comet("validator"))
        link = await stack.enter_async_context(Link(validator.peer_port))
        killed = Comet("killed", genesis_of=validator, peer=validator.peer_at())
        lagging = Comet("lagging", genesis_of=validator, peer=validator.peer_at(link.port))
        # It starts later, and must catch up: otherwise a busy machine has it out for its lag instead.
        forked = Comet("forked", genesis_of=validator, block_time="900ms")
        nodes = [killed, lagging, forked]
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        gateway = await stack.enter_async_context(Gateway([validator, *nodes], toml=ROUND_ROBIN))
        await gateway.until_serving(validator.id, killed.id, lagging.id)
        await gateway.until_out(forked.id, "fork")

        sent = await result(gateway.url, "broadcast_tx_commit", tx=b64encode(b"name=value").decode())

        async def is_found() -> bool:  # nodes index a block after they have announced it
            found = await request("GET", f'{gateway.url}/tx_search?query="tx.height>0"')
            return [each["hash"] for each in found.document["result"]["txs"]] == [sent["hash"]]

        await until(is_found, what="the transaction is found", every=0.5)
        heights: list[int] = []

        async def keep_calling() -> None:
            while True:
                heights.append(await height_of(gateway.url))
                assert (await request("GET", f'{gateway.url}/abci_query?data="name"')).status == 200
                await asyncio.sleep(0.05)

        async with running(keep_calling()):
            link.switch(None)
            await gateway.until_out(lagging.id, "behind")
            await killed.kill()
            await gateway.until_out(killed.id)
        assert heights
