"""Beacon nodes behind a gateway as it ships: one that cannot serve validators is out, and events come as they happen."""

from __future__ import annotations

import asyncio

import pytest
from aiohttp import ClientSession, web

from nodegate.lab.beacon.node import EVENTS_PATH
from support import free_port
from support.gateway import ROUND_ROBIN, Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario


async def test_validators_get_a_node_that_can_serve_them_and_receive_each_event_at_once() -> None:
    news: asyncio.Queue[bytes] = asyncio.Queue()

    async def stream(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        while event := await news.get():
            await response.write(event)
        return response

    app = web.Application()
    app.router.add_get(EVENTS_PATH, stream)
    runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
    await runner.setup()
    port = free_port()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    plugins = {EVENTS_PATH: f"http://127.0.0.1:{port}"}
    async with ClientSession() as session, quick_lab(plugins=plugins) as lab:
        nodes = await lab.start(2, "beacon")
        async with Gateway(nodes, toml=ROUND_ROBIN) as gateway:
            await gateway.until_serving(*ids(nodes))
            await lab.fault(nodes[0].id, "unhealthy")  # its execution client is away
            await gateway.until_out(nodes[0].id, "not healthy")
            async with session.get(f"{gateway.url}/eth/v1/node/syncing") as answer:
                assert (await answer.json())["data"]["el_offline"] is False
            async with session.get(f"{gateway.url}/eth/v1/node/peers") as answer:
                assert answer.status == 403
            async with session.get(f"{gateway.url}{EVENTS_PATH}?topics=head,block") as answer:
                for slot in (b"7", b"8"):
                    news.put_nowait(b"event: head\ndata: " + slot + b"\n\n")
                    assert await answer.content.readuntil(b"\n\n") == b"event: head\ndata: " + slot + b"\n\n"
    await runner.cleanup()
