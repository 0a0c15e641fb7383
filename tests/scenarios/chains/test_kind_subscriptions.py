"""The subscriptions of kind files: they work, and every message on their WebSocket is validated."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest
from aiohttp import ClientWebSocketResponse, WSCloseCode, WSMsgType

from nodegate.relay.subscriptions.handover import CHECK_INTERVAL
from support import TEST_TIMEOUT, until
from support.clients.programs import needs_chain_clients, output_of
from support.gateway import QUICK, Gateway, ids, run
from support.manual import Page
from support.nodes.subscribing import SLOT, SubscribingNode

pytestmark = pytest.mark.scenario

(SOLANA,) = Page.read("reference/kind-files.md").section("Subscriptions").blocks("toml")

SUBSTRATE = """
[probe]
height = { call = "chain_getHeader", path = "number" }
[head]
websocket = true
[methods]
chain_getHeader = { idempotent = true }
chain_subscribeNewHead = { subscription = true, unsubscribe = "chain_unsubscribeNewHead" }
chain_unsubscribeNewHead = { subscription = true, args.0 = {} }
"""


@asynccontextmanager
async def serving(kind_file: str, *nodes: SubscribingNode, options: bool = True) -> AsyncIterator[Gateway]:
    """With `options`, the nodes' WebSocket ports are in their records."""
    toml = QUICK
    for node in nodes:
        toml += f'[[nodes]]\nid = "{node.id}"\nkind = "{node.kind}"\nurl = "{node.url}"\n'
        toml += f"options = {{ websocket_port = {node.socket_port} }}\n" if options else ""
    async with Gateway(toml=toml, start=False) as gateway:
        (gateway.home / "kinds").mkdir()
        (gateway.home / "kinds" / f"{nodes[0].kind}.toml").write_text(kind_file)
        await gateway.start()
        await gateway.until_serving(*ids(nodes))
        yield gateway


async def ask(socket: ClientWebSocketResponse, method: str, *params: object) -> Any:
    """The next message after a call."""
    await socket.send_json({"jsonrpc": "2.0", "id": 7, "method": method, "params": params})
    return await socket.receive_json(timeout=TEST_TIMEOUT)


async def subscribe(socket: ClientWebSocketResponse, method: str, *params: object) -> int:
    """The id of a new subscription, whose first notification must follow its confirmation."""
    name = (await ask(socket, method, *params))["result"]
    assert (await socket.receive_json(timeout=TEST_TIMEOUT))["params"]["subscription"] == name
    return int(name)


async def test_declared_subscriptions_work_within_the_allowlist_and_end_with_their_node() -> None:
    async with (
        SubscribingNode("one", "solana") as one,
        SubscribingNode("two", "solana") as two,
        serving(SOLANA + "[client]\nmax_subscriptions = 2\n", one, two) as gateway,
        aiohttp.ClientSession() as session,
    ):
        socket = await session.ws_connect(gateway.url)
        other = await session.ws_connect(gateway.url)
        assert (await ask(socket, "getSlot"))["result"] == SLOT
        for method in ("requestAirdrop", "accountSubscribe"):
            assert (await ask(socket, method))["error"]["code"] == -32601
            assert one.calls[method] == two.calls[method] == 0

        slots = await subscribe(socket, "slotSubscribe")
        source, spare = (one, two) if one.subscriptions else (two, one)
        for _ in range(3):  # each ends with its notification, and so leaves room for the next
            await subscribe(socket, "signatureSubscribe", "1" * 88)
        second = await subscribe(socket, "slotSubscribe")
        assert "client.max_subscriptions" in (await ask(other, "slotSubscribe"))["error"]["message"]

        assert (await ask(other, "slotUnsubscribe", slots))["result"] is False
        assert (await ask(socket, "signatureUnsubscribe", slots))["result"] is False
        assert (await ask(socket, "slotUnsubscribe", second))["result"] is True
        assert second not in source.subscriptions
        await source.notify(slots)
        assert (await socket.receive_json(timeout=TEST_TIMEOUT))["params"]["subscription"] == slots

        await source.stop()
        closing = await socket.receive(timeout=TEST_TIMEOUT)
        assert (closing.type, closing.data) == (WSMsgType.CLOSE, WSCloseCode.SERVICE_RESTART)
        await subscribe(other, "slotSubscribe")
        await other.close()
        await until(lambda: not spare.subscriptions, what="the node's WebSocket ends with the client's")


async def test_a_drain_moves_subscriptions_with_their_ids_but_repeats_no_write() -> None:
    kind_file = SOLANA.replace("once = true,", 'once = true, class = "write",').replace("once = true, ", "")
    async with (
        SubscribingNode("one", "solana") as one,
        SubscribingNode("two", "solana") as two,
        serving(kind_file, one, two) as gateway,
        aiohttp.ClientSession() as session,
    ):
        socket = await session.ws_connect(gateway.url)
        writing = await subscribe(socket, "signatureSubscribe", "1" * 88)
        slots = await subscribe(socket, "slotSubscribe")
        old, new = (one, two) if one.subscriptions else (two, one)
        await gateway.intend(old.id, "drain")
        await old.notify(slots, {"slot": SLOT + 1})
        assert (await socket.receive_json(timeout=TEST_TIMEOUT))["params"]["result"] == {"slot": SLOT + 1}
        await asyncio.sleep(3 * CHECK_INTERVAL)
        assert not new.calls["slotSubscribe"]

        assert (await ask(socket, "signatureUnsubscribe", writing))["result"] is True
        await until(lambda: not old.subscriptions, what="the drained node has no subscription")
        (moved,) = new.subscriptions
        assert moved != slots
        for slot in (SLOT + 1, SLOT + 2):  # the new node is behind
            await new.notify(moved, {"slot": slot})
        params = (await socket.receive_json(timeout=TEST_TIMEOUT))["params"]
        assert params == {"subscription": slots, "result": {"slot": SLOT + 2}}

        second = await subscribe(socket, "slotSubscribe")
        assert slots in new.subscriptions, "the node has assigned an id that the client already has"
        assert second != slots
        assert (await ask(socket, "slotUnsubscribe", slots))["result"] is True
        assert list(new.subscriptions) == [slots]
        assert not new.calls["signatureSubscribe"]


async def test_the_usual_websocket_port_is_found_and_a_tunnel_causes_warnings() -> None:
    async with SubscribingNode("one", "solana") as node, aiohttp.ClientSession() as session:
        tunnel = SOLANA.partition("slotSubscribe")[0]
        tunnel = tunnel.replace("8899", str(node.port)).replace("8900", str(node.socket_port))
        async with serving(tunnel, node, options=False) as gateway:
            await subscribe(await session.ws_connect(gateway.url), "slotSubscribe")
            checked = await run("config", "check", str(gateway.config))
            assert checked.code == 0
            assert "solana.toml:9: head.websocket: calls inside a WebSocket bypass the guard" in checked.out
            for text in (gateway.log, json.dumps((await gateway.status())["notes"])):
                assert "solana: head.websocket: calls inside a WebSocket bypass the guard" in text


@pytest.mark.system
@needs_chain_clients
async def test_web3_js_confirms_a_transaction() -> None:
    async with SubscribingNode("one", "solana") as node, serving(SOLANA, node) as gateway:
        assert await output_of("chains/solana.mjs", gateway.url) == {"confirmed": 3}
        assert node.calls["signatureSubscribe"] == 3


@pytest.mark.system
@needs_chain_clients
async def test_polkadot_js_subscribes_but_cannot_call_an_unlisted_method() -> None:
    async with SubscribingNode("one", "substrate") as node, serving(SUBSTRATE, node) as gateway:
        output = await output_of("chains/polkadot.mjs", f"ws://{gateway.listen}")
        assert output == {"head": hex(SLOT), "unsubscribed": True, "refusal": -32601}
        assert node.calls["author_rotateKeys"] == 0
