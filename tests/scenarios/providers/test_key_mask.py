"""A provider repeats its key in every way that it can: no client gets it."""

from __future__ import annotations

import asyncio
import gzip
import json
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from urllib.parse import quote

import aiohttp
import pytest
from aiohttp import web

from support import TEST_TIMEOUT
from support.gateway import QUICK, Gateway, quick_lab

pytestmark = pytest.mark.scenario

KEY = "k3y/Zq+81&x=Lm"
"""Has no long run of letters and digits, and each encoding changes it."""
MASK = b"*" * len(KEY)
PREFIXES = b"k" * 40_000_000
"""Each buffer of it ends with what may be the beginning of the key."""


@asynccontextmanager
async def serving(handler: web.RouteDef) -> AsyncIterator[str]:
    app = web.Application()
    app.add_routes([handler])
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        yield f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


class Provider:
    """An HTTP service that repeats its credentials in the way that the last segment of the path names."""

    def __init__(self) -> None:
        self.resume = asyncio.Event()

    async def handle(self, request: web.Request) -> web.StreamResponse:
        match request.path.rpartition("/")[2]:
            case "encodings":
                return web.Response(status=400, text=" ".join(self.encodings(request)))
            case "redirect":
                headers = [("Location", request.raw_path), ("X-Seen", "nothing"), ("X-Seen", f"a, {KEY}")]
                return web.Response(status=301, reason=f"Moved {KEY}", headers=headers)
            case "negotiated":
                response = web.Response(status=400, text=KEY)
                response.enable_compression()
                return response
            case "compressed":
                return web.Response(body=gzip.compress(KEY.encode()), headers={"Content-Encoding": "gzip"})
            case "large":
                return web.Response(body=(KEY.encode() + b"k" * 997) * 5000)
            case "prefixes":
                return web.Response(body=PREFIXES)
            case "stream":
                return await self.stream(request)
        return web.Response(text="ok")

    @staticmethod
    def encodings(request: web.Request) -> list[str]:
        in_json = json.dumps(KEY)[1:-1]
        return [
            KEY,
            request.raw_path.split("/")[2],
            quote(KEY, safe=""),
            quote(request.raw_path.split("/")[2]),
            in_json.replace("/", "\\/"),
            in_json.replace("&", "\\u0026"),
            KEY.replace("&", "&amp;"),
        ]

    async def stream(self, request: web.Request) -> web.StreamResponse:
        """The key is cut at each of its positions, and the response ends with a part of it."""
        response = web.StreamResponse()
        await response.prepare(request)
        rest = ""
        for cut in range(1, len(KEY)):
            await response.write(f"{rest}\n{KEY[:cut]}".encode())
            await self.resume.wait()
            self.resume.clear()
            rest = KEY[cut:]
        await response.write(f"{rest}\n{KEY[:5]}".encode())
        return response


async def test_a_key_is_masked_in_headers_and_bodies_that_still_stream() -> None:
    provider = Provider()
    async with (
        serving(web.get("/{path:.*}", provider.handle)) as url,
        Gateway() as gateway,
        aiohttp.ClientSession(gateway.url, timeout=aiohttp.ClientTimeout(total=TEST_TIMEOUT)) as client,
    ):
        await gateway.api(
            "POST", "/api/v1/nodes", {"id": "p", "kind": "http", "url": url + "/v3/{key}", "key": KEY}
        )
        await gateway.until_serving("p")

        async with client.get("/encodings") as response:
            assert response.status == 400
            assert [set(form) for form in (await response.text()).split()] == [{"*"}] * 7
        async with client.get("/redirect", allow_redirects=False) as response:
            assert response.headers["Location"] == f"/v3/{'*' * (len(KEY) + 2)}/redirect"
            assert response.headers.getall("X-Seen") == ["nothing", f"a, {MASK.decode()}"]
            assert (response.status, response.reason) == (301, f"Moved {MASK.decode()}")
        async with client.get("/negotiated", headers={"Accept-Encoding": "gzip"}) as response:
            assert (response.status, await response.read()) == (400, MASK)
        async with client.get("/large") as response:
            assert await response.read() == (MASK + b"k" * 997) * 5000
        async with client.get("/prefixes") as response:
            assert await response.read() == PREFIXES
        async with client.get("/stream") as response:
            lines = []
            for _ in range(1, len(KEY)):
                lines.append(await response.content.readline())
                provider.resume.set()
            assert (
                b"".join(lines) + await response.read()
                == b"\n" + (MASK + b"\n") * (len(KEY) - 1) + KEY[:5].encode()
            )
        async with client.get("/compressed") as response:
            assert response.status == 502


async def test_a_password_is_masked_in_batches_over_websocket_and_in_the_cache() -> None:
    login = f"anna:{KEY}"
    repeated = f"{KEY} {b64encode(login.encode()).decode()}"

    async with quick_lab() as lab, aiohttp.ClientSession() as client:
        (node,) = await lab.start(1, "evm")

        async def respond(call: dict[str, object]) -> object:
            if call["method"] == "eth_gasPrice":
                return {"jsonrpc": "2.0", "id": call["id"], "error": {"code": -32000, "message": repeated}}
            if call["method"] == "net_version":
                return {"jsonrpc": "2.0", "id": call["id"], "result": repeated}
            async with client.post(node.url, json=call) as response:
                return await response.json()

        async def handle(request: web.Request) -> web.Response:
            body = await request.json()
            return web.json_response(
                [await respond(call) for call in body] if isinstance(body, list) else await respond(body)
            )

        toml = f'{QUICK}kind = "evm"\n'
        async with serving(web.post("/", handle)) as url, Gateway(toml=toml) as gateway:
            declared = {
                "id": "p",
                "kind": "evm",
                "url": url,
                "key": login,
                "headers": {"Authorization": "Basic {key}"},
            }
            await gateway.api("POST", "/api/v1/nodes", declared)
            await gateway.until_serving("p")
            failing, cached = (
                {"jsonrpc": "2.0", "id": 1, "method": name} for name in ("eth_gasPrice", "net_version")
            )
            texts = []
            for body in (failing, cached, cached, [{**failing, "id": number} for number in range(250)]):
                async with client.post(gateway.url, json=body) as response:
                    texts.append(await response.text())
            async with client.ws_connect(gateway.url) as socket:
                await socket.send_json(failing)
                texts.append(await socket.receive_str(timeout=TEST_TIMEOUT))
    masked = f"{MASK.decode()} {'*' * 28}"
    assert [text.count(masked) for text in texts] == [1, 1, 1, 250, 1]
