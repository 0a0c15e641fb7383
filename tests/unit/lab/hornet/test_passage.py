"""Requests that a HORNET node passes on to its plug-ins."""

from __future__ import annotations

import asyncio

import pytest
from aiohttp import ClientPayloadError, ClientSession, WSMsgType, web
from aiohttp.test_utils import TestServer

from nodegate.lab.lab import Lab, LabOptions
from support import TEST_TIMEOUT, free_port


async def _echo(request: web.Request) -> web.StreamResponse:
    if "upgrade" not in request.headers:
        return web.Response(text=f"{request.method} {request.path_qs} {await request.text()}")
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    async for message in socket:
        if message.type is WSMsgType.TEXT:
            await socket.send_str(f"heard {message.data}")
    return socket


async def test_a_plug_in_is_served_under_the_nodes_own_address() -> None:
    app = web.Application()
    app.router.add_route("*", "/api/poi/v1{rest:.*}", _echo)
    async with TestServer(app) as plugin, ClientSession() as session:
        options = LabOptions(
            plugins={"poi/v1": str(plugin.make_url("")), "gone/v1": f"http://127.0.0.1:{free_port()}"}
        )
        async with Lab(options) as lab:
            (node,) = await lab.start(1, "hornet")
            async with session.post(f"{node.url}/api/poi/v1/create?x=1", data="7") as answer:
                assert await answer.text() == "POST /api/poi/v1/create?x=1 7"
            async with session.ws_connect(f"{node.url}/api/poi/v1") as socket:
                await socket.send_str("hello")
                assert await socket.receive_str() == "heard hello"
            async with session.get(f"{node.url}/api/gone/v1") as answer:
                assert answer.status == 502
            async with session.get(f"{node.url}/api/routes") as answer:
                assert (await answer.json())["routes"] == ["core/v2", "indexer/v1", "poi/v1", "gone/v1"]
            await lab.fault(node.id, "unplugged")
            async with session.get(f"{node.url}/api/poi/v1") as answer:
                assert answer.status in {400, 404}
            assert node.requests["poi/v1"] == 2


async def test_a_plug_in_that_breaks_off_ends_the_clients_connection() -> None:
    async def broken(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf")
        await writer.drain()
        writer.transport.abort()

    async with await asyncio.start_server(broken, "127.0.0.1", 0) as server, ClientSession() as session:
        port = server.sockets[0].getsockname()[1]
        async with Lab(LabOptions(plugins={"poi/v1": f"http://127.0.0.1:{port}"})) as lab:
            (node,) = await lab.start(1, "hornet")
            async with session.get(f"{node.url}/api/poi/v1") as answer:
                with pytest.raises(ClientPayloadError):
                    await asyncio.wait_for(answer.read(), TEST_TIMEOUT)


@pytest.mark.parametrize("text", ["mqtt/v1", "=http://127.0.0.1:1", "mqtt/v1=127.0.0.1:1"])
async def test_a_plug_in_without_route_or_url_is_named(text: str) -> None:
    from nodegate.cli.lab import _parse_plugin
    from nodegate.errors import BadDocument

    with pytest.raises(BadDocument, match="--plugin"):
        _parse_plugin(text)
