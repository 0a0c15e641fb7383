"""Kind files for nodes with REST routes, several versions of their API, or hexadecimal heights."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
from aiohttp import web

from support import free_port, until
from support.gateway import QUICK, Gateway
from support.nodes.cometbft import request

pytestmark = pytest.mark.scenario

HEAD = 1000

REST = """
form = "rest"
[probe]
height = { get = "/latest", path = "height" }
[methods]
trace = { path = "/traces/{denom}", idempotent = true, encoded_slash = true }
secret = { path = "/traces/{denom}/secret", deny = true }
balance = { path = "/balances/{address}", idempotent = true }
send = { path = "/txs", http = ["post"], class = "write" }
"""

VERSIONED = """
[probe]
finality_depth = 10
height = { call = "header", path = "number" }
hash_at = { call = "hash", params = ["{height}"] }
[head]
paths = ["/", "/v8", "/v9"]
[chain.header_request]
method = "header"
height = "number"
[methods]
numbered = { idempotent = true, persist = "0", args.0 = {} }
hashed = { idempotent = true, persist = "0", args.0 = {} }
"""


@asynccontextmanager
async def serving(
    kind_file: str, handle: Callable[[web.Request], Awaitable[web.Response]]
) -> AsyncIterator[Gateway]:
    """A gateway with two nodes that `handle` serves."""
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    toml = QUICK
    for name in ("one", "two"):
        port = free_port()
        await web.TCPSite(runner, "127.0.0.1", port).start()
        toml += f'[[nodes]]\nid = "{name}"\nkind = "trial"\nurl = "http://127.0.0.1:{port}"\n'
    try:
        async with Gateway(toml=toml, start=False) as gateway:
            (gateway.home / "kinds").mkdir()
            (gateway.home / "kinds/trial.toml").write_text(kind_file)
            await gateway.start()
            await gateway.until_serving("one", "two")
            yield gateway
    finally:
        await runner.cleanup()


async def test_a_rest_kind_serves_its_routes_and_no_others() -> None:
    async def handle(incoming: web.Request) -> web.Response:
        return web.json_response({"height": HEAD, "path": incoming.raw_path})

    async with serving(REST, handle) as gateway:
        for verb, path in (("GET", "/balances/a"), ("POST", "/txs"), ("GET", "/traces/ibc%2F27AB")):
            assert (await request(verb, gateway.url + path)).document["path"] == path
        for verb, path, rule in (
            ("DELETE", "/balances/a", "http-method"),
            ("GET", "/balances/a%2Fb", "path-encoding"),
            ("GET", "/traces/a%2Fsecret", "path-encoding"),
            ("GET", "/traces/..%2Flatest", "path-form"),
        ):
            assert (await request(verb, gateway.url + path)).headers["x-nodegate-rule"] == rule


async def test_each_api_version_has_its_own_cache_entries_also_with_hexadecimal_heights() -> None:
    calls: Counter[str] = Counter()

    async def handle(incoming: web.Request) -> web.Response:
        def respond(call: dict[str, Any]) -> dict[str, Any]:
            calls[call["method"]] += 1
            named = (call.get("params") or [HEAD])[0]
            height = int(named, 16) if isinstance(named, str) else named
            results = {"hash": f"0x{height:064x}", "header": {"number": hex(height)}}
            result = results.get(call["method"], {"block": {"number": hex(height)}, "version": incoming.path})
            return {"jsonrpc": "2.0", "id": call["id"], "result": result}

        body = await incoming.json()
        return web.json_response(list(map(respond, body)) if isinstance(body, list) else respond(body))

    async def is_hit(path: str, method: str, block: object) -> bool:
        before = calls[method]
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": [block]}
        response = await request("POST", gateway.url + path, json=body)
        assert response.document["result"]["version"] == path
        return response.headers.get("x-cache") == "hit" and calls[method] == before

    async with serving(VERSIONED, handle) as gateway:
        for method, block in (("numbered", 26), ("hashed", f"0x{26:064x}")):
            for path in ("/", "/v9", "/v8", "/"):
                await until(lambda: is_hit(path, method, block), what=f"{method} is cached at {path}")  # noqa: B023
