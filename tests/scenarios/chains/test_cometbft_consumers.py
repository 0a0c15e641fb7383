"""What cosmjs and Hermes send to CometBFT, in the usual pool of one archive node and two pruned ones."""

from __future__ import annotations

import asyncio
import json
from base64 import b64encode
from contextlib import AsyncExitStack
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from nodegate.lab.cometbft.node import transaction_hash, transaction_of
from support import TEST_TIMEOUT, free_port, until
from support.clients.programs import needs_chain_clients, output_of
from support.gateway import QUICK, Gateway, calm_lab, ids
from support.nodes.cometbft import Comet, call, height_of, needs_cometbft, request, result

pytestmark = pytest.mark.scenario


def by_hash(height: int) -> str:
    return f"tx.hash='{transaction_hash(transaction_of(height))}'"


async def from_client(number: int, url: str, body: object) -> Any:
    """The response that the client at this loopback address gets."""
    connector = aiohttp.TCPConnector(local_addr=(f"127.0.0.{10 + number}", 0))
    async with (
        aiohttp.ClientSession(connector=connector) as session,
        session.post(url, json=body) as response,
    ):
        return await response.json()


async def test_every_client_gets_what_any_node_in_service_has_and_no_false_absence() -> None:
    async with calm_lab() as lab:
        archive, *pruned = nodes = await lab.start(3, "cometbft")
        for node in pruned:
            await lab.fault(node.id, "pruned", milestones=50)
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            await gateway.until_history(archive.id, lane="receipts")
            url = gateway.url
            head = await height_of(url)
            for client, height in enumerate(range(head - 90, head - 80)):
                digest = b64encode(bytes.fromhex(transaction_hash(transaction_of(height)))).decode()
                for body in (
                    call("tx", hash=digest),
                    call("tx_search", query=by_hash(height), per_page="200"),
                    call("tx_search", query=f"tx.height={height}"),
                    call("abci_query", path="/height", height=str(height)),
                ):
                    text = json.dumps((await from_client(client, url, body))["result"])
                    assert f'"height": "{height}"' in text
                    assert "failed to load" not in text

            for _ in range(150):  # more polls than the rate limit of other searches allows
                assert (await result(url, "tx_search", query=by_hash(head + 99)))["txs"] == []

            await lab.fault(archive.id, "refuse")
            await gateway.until_out(archive.id)
            for query in (by_hash(head - 1), f"tx.height={head - 1}"):
                assert (await result(url, "tx_search", query=query))["total_count"] == "1"
            for query in (by_hash(head - 70), f"tx.height={head - 70}", "tx.height>0"):
                response = await request("POST", url, json=call("tx_search", query=query))
                assert "error" in response.document


async def test_clients_of_other_versions_are_served() -> None:
    async with calm_lab() as lab:
        (node,) = await lab.start(1, "cometbft")
        async with Gateway([node]) as gateway, aiohttp.ClientSession() as session:
            await gateway.until_serving(node.id)
            expected = await result(node.url, "header", height="5")
            bare = {"id": 1, "method": "header", "params": {"height": "5"}}
            assert (await request("POST", gateway.url, json=bare)).document["result"] == expected
            assert await result(f"{gateway.url}/v1", "header", height="5") == expected
            assert (await request("GET", f"{gateway.url}/v1/header?height=5")).document["result"] == expected
            await result(gateway.url, "tx_search", query="tx.height=5", match_events=True)
            async with session.ws_connect(f"{gateway.url}/v1/websocket") as socket:
                await socket.send_json(call("header", height="5"))
                assert (await socket.receive_json(timeout=TEST_TIMEOUT))["result"] == expected


async def test_a_subscriber_gets_a_burst_of_events_and_one_of_14_megabytes() -> None:
    sizes = [60_000] * 190 + [14_000_000]
    has_sent = asyncio.Event()

    async def publish(incoming: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(incoming)
        envelope = {"jsonrpc": "2.0", "id": (await socket.receive_json())["id"]}
        for event in ({}, *({"data": "x" * size} for size in sizes)):
            await socket.send_str(json.dumps(envelope | {"result": event}))
        has_sent.set()
        await socket.receive()
        return socket

    app = web.Application()
    app.router.add_get("/websocket", publish)
    async with calm_lab() as lab, aiohttp.ClientSession() as session, AsyncExitStack() as stack:
        runner = web.AppRunner(app)
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        port = free_port()
        await web.TCPSite(runner, "127.0.0.1", port).start()
        (node,) = await lab.start(1, "cometbft")
        toml = f'[[nodes]]\nid = "busy"\nkind = "cometbft"\nurl = "{node.url}"\noptions = {{ websocket_port = {port} }}\n'
        gateway = await stack.enter_async_context(Gateway(toml=QUICK + toml))
        await gateway.until_serving("busy")
        socket = await stack.enter_async_context(
            session.ws_connect(f"{gateway.url}/websocket", max_msg_size=0)
        )
        await socket.send_json(call("subscribe", query="tm.event='Tx'"))
        await until(has_sent.is_set, what="the node has sent all events, although the client does not read")
        messages = [await socket.receive_json(timeout=TEST_TIMEOUT) for _ in range(1 + len(sizes))]
    assert [len(each["result"]["data"]) for each in messages[1:]] == sizes


async def hermes_calls(url: str, height: str, digest: str) -> list[Any]:
    """The results of what a relayer asks about a transaction in the block at `height`."""
    page = {"prove": False, "page": "1", "per_page": "1", "order_by": "asc"}
    calls = (
        call("health"),
        call("tx_search", query=f"tx.hash = '{digest}'", **page),
        call("tx_search", query=f"app.key = 'name' AND tx.height <= {height}", **page),
        call("block_search", query=f"block.height = {height}", page="1", per_page="10", order_by="desc"),
        call("block_results", height=height),
        call("header", height=height),
        call("commit", height=height),
        call("validators", height=height, page="1", per_page="100"),
        call("consensus_params", height=height),
    )
    return [(await request("POST", url, json=each)).document["result"] for each in calls]


@pytest.mark.system
@needs_cometbft
@needs_chain_clients
async def test_cosmjs_and_a_relayer_get_from_three_real_nodes_what_they_get_from_one() -> None:
    async with AsyncExitStack() as stack:
        validator = await stack.enter_async_context(Comet("validator"))
        nodes = [
            Comet(f"node-{number}", genesis_of=validator, peer=validator.peer_at()) for number in range(3)
        ]
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        gateway = await stack.enter_async_context(Gateway(nodes))
        await gateway.until_serving(*ids(nodes))
        sent = await result(validator.url, "broadcast_tx_commit", tx=b64encode(b"name=value").decode())
        expected = await output_of("chains/cosmjs.mjs", validator.url, "direct")
        assert expected["confirmed"] == 150

        async def kill_own_node() -> None:
            await until(has_last_transaction, what="cosmjs has sent everything, and still polls")
            own = (await request("POST", gateway.url, json=call("health"))).headers["x-nodegate-node"]
            await next(node for node in nodes if node.id == own).kill()

        async def has_last_transaction() -> bool:  # a node that dies before its gossip loses a transaction
            state = await result(validator.url, "abci_query", data=b"gateway149".hex())
            return state["response"]["value"] is not None

        output, _ = await asyncio.gather(
            output_of("chains/cosmjs.mjs", gateway.url, "gateway"), kill_own_node()
        )
        assert output == expected
        direct = await hermes_calls(validator.url, sent["height"], sent["hash"])
        assert await hermes_calls(gateway.url, sent["height"], sent["hash"]) == direct
