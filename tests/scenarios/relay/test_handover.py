"""Subscriptions and event streams lose and repeat nothing while their nodes are drained, die or hang."""

from __future__ import annotations

import asyncio
import json
import re
from base64 import b64encode
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import aiohttp
import pytest

from support import running, until
from support.clients.programs import JS, NODE, needs_chain_clients
from support.gateway import QUICK, Gateway, ids, quick_lab
from support.manual import Page
from support.nodes.cometbft import Comet, call, needs_cometbft, result

pytestmark = pytest.mark.scenario

TOLERANT = QUICK + "max_lag = 1000\n"
"""Nodes that are behind stay in service."""

_HEIGHT = re.compile(r'"(?:height|slot)": ?"(\d+)"')


def is_consecutive(numbers: Sequence[int]) -> bool:
    return list(numbers) == list(range(numbers[0], numbers[0] + len(numbers)))


async def more(*lists: list[Any], count: int = 4) -> None:
    """Wait until each list has grown by `count`."""
    sizes = [len(each) + count for each in lists]
    await until(
        lambda: all(len(each) >= size for each, size in zip(lists, sizes, strict=True)), what="events come"
    )


async def drain_each(gateway: Gateway, names: Sequence[str], *lists: list[Any]) -> None:
    """Drain one node after the other, each until it has no connection left."""
    for name in names:
        await gateway.intend(name, "drain")
        await gateway.until_node(name, lambda row: not row["sessions"], "has no connection")
        await more(*lists)
        await gateway.intend(name, "serve")
        await gateway.until_serving(*names)


async def test_cometbft_queries_survive_drains_of_nodes_that_are_behind_or_ahead_and_their_deaths() -> None:
    async with quick_lab() as lab, aiohttp.ClientSession() as session, AsyncExitStack() as stack:
        nodes = await lab.start(3, "cometbft")
        await lab.fault(nodes[1].id, "lag", milestones=4)
        gateway = await stack.enter_async_context(Gateway(nodes, toml=TOLERANT))
        await gateway.until_serving(*ids(nodes))

        async def listen(socket: aiohttp.ClientWebSocketResponse, heights: list[int]) -> None:
            async for message in socket:
                heights += map(int, _HEIGHT.findall(message.data)[:1])

        queries = [f"tm.event='{name}'" for name in ("NewBlock", "NewBlock", "NewBlockHeader", "Tx")]
        heard: list[list[int]] = []
        sockets = []
        for query in (*queries, "tm.event='Tx' AND transfer.recipient='nobody'"):
            sockets.append(await session.ws_connect(f"{gateway.url}/websocket"))
            await sockets[-1].send_json(call("subscribe", query=query))
            heard.append([])
            await stack.enter_async_context(running(listen(sockets[-1], heard[-1])))
        *busy, quiet = heard

        await more(*busy)
        await drain_each(gateway, ids(nodes), *busy)
        for node, fault in ((nodes[0], "refuse"), (nodes[1], "hang")):
            await lab.fault(node.id, fault)
            await more(*busy, count=8)
        await until(lambda: len(nodes[2].simulated.subscribers) == 4, what="the last node has all queries")
        await more(*busy)
        assert all(map(is_consecutive, busy)), busy
        assert not quiet
        assert not any(socket.closed for socket in sockets)

        await lab.fault(nodes[2].id, "refuse")
        await until(lambda: all(socket.closed for socket in sockets), what="the connections are closed")
        assert {socket.close_code for socket in sockets} == {aiohttp.WSCloseCode.SERVICE_RESTART}


async def test_a_beacon_event_stream_survives_drains_of_nodes_that_are_behind_or_ahead() -> None:
    async with quick_lab() as lab, aiohttp.ClientSession() as session:
        nodes = await lab.start(2, "beacon")
        await lab.fault(nodes[1].id, "lag", milestones=2)
        async with Gateway(nodes, toml=TOLERANT + "drain_timeout = 300\n") as gateway:
            await gateway.until_serving(*ids(nodes))
            slots: list[int] = []

            async def listen() -> None:
                async with session.get(f"{gateway.url}/eth/v1/events?topics=head") as response:
                    async for line in response.content:
                        slots.extend(map(int, _HEIGHT.findall(line.decode())))

            async with running(listen()):
                await more(slots)
                await drain_each(gateway, ids(nodes), slots)
                await drain_each(gateway, ids(nodes)[:1], slots)
            assert is_consecutive(slots), slots


@asynccontextmanager
async def printing(take: Callable[[Any], None], *arguments: str) -> AsyncIterator[None]:
    """Run Node.js with the chains' client libraries, and pass on each line of its output, as JSON."""
    process = await asyncio.create_subprocess_exec(
        NODE, *arguments, cwd=JS / "chains", stdout=asyncio.subprocess.PIPE
    )

    async def read() -> None:
        assert process.stdout is not None
        async for line in process.stdout:
            take(json.loads(line))

    try:
        async with running(read()):
            yield
    finally:
        process.kill()
        await process.wait()


@asynccontextmanager
async def transacting(node: Comet) -> AsyncIterator[None]:
    """Send the transactions `key=0`, `key=1` and so on. Every tenth has the key `rare`."""

    async def send() -> None:
        for number in range(10_000):
            text = f"{'key' if number % 10 else 'rare'}={number}"
            await result(node.url, "broadcast_tx_sync", tx=b64encode(text.encode()).decode())
            await asyncio.sleep(0.2)

    async with running(send()):
        yield


@pytest.mark.system
@needs_cometbft
@needs_chain_clients
async def test_cosmjs_misses_nothing_while_real_nodes_are_drained_killed_and_frozen() -> None:
    async with AsyncExitStack() as stack:
        validator = await stack.enter_async_context(Comet("validator"))
        nodes = [Comet(name, genesis_of=validator, peer=validator.peer_at()) for name in "abc"]
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        gateway = await stack.enter_async_context(Gateway(nodes, toml=TOLERANT))
        await gateway.until_serving(*ids(nodes))
        await stack.enter_async_context(transacting(validator))
        heard: defaultdict[str, list[Any]] = defaultdict(list)
        url = f"ws://{gateway.listen}"
        await stack.enter_async_context(
            printing(lambda line: heard[line[0]].append(line[1]), "cosmjs-subscribers.mjs", url)
        )

        await more(heard["rare"], count=1)
        await drain_each(gateway, ids(nodes), heard["transactions"])
        nodes[0].freeze()
        await gateway.until_out(nodes[0].id)
        await more(heard["blocks"])
        await nodes[1].kill()
        await more(*heard.values(), count=3)

        def numbers(name: str) -> list[int]:
            return [int(text.partition("=")[2]) for text in heard[name]]

        assert is_consecutive(heard["blocks"]), heard
        assert is_consecutive(numbers("transactions")), heard
        assert is_consecutive([number // 10 for number in numbers("rare")]), heard


@pytest.mark.system
@needs_cometbft
@needs_chain_clients
async def test_the_guides_cosmjs_program_notices_a_closed_connection() -> None:
    (program,) = Page.read("guides/cometbft.md").blocks("js")
    async with Comet("validator") as node, transacting(node), Gateway([node], toml=TOLERANT) as gateway:
        await gateway.until_serving(node.id)
        program = program.replace("gateway.example:14267", gateway.listen).replace("30000", "5000")
        heights: list[int] = []
        async with printing(heights.append, "--input-type=module", "--eval", program):
            await more(heights)
            await gateway.down()
            await gateway.ended()
            await asyncio.sleep(6)  # an attempt to connect fails
            await gateway.start()
            await more(heights)
