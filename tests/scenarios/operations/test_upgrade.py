"""HAProxy and the relay each work with the other's release 0.4.0, which has other names for some headers.

`released/test_upgrade.py` does the same with the last release's real code, under load."""

from __future__ import annotations

import base64
from contextlib import AsyncExitStack

import aiohttp
import pytest
from aiohttp import web

from nodegate.enforcement.program import program_parts
from nodegate.haproxy.config import rendering
from nodegate.haproxy.config.language.syntax import Config, to_text
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.guard.library import Guard
from nodegate.nodes.kinds.policies import load_policy
from support.dataplane.cache_rig import TOKEN, CacheRig, ChainNode, block, get_logs, rpc, without_deadlines

pytestmark = pytest.mark.scenario

RELEASED_NAMES = {
    "x-nodegate-announced": "x-nodegate-told",
    "x-nodegate-cached-calls": "x-nodegate-divided",
    "x-nodegate-client-network": "x-nodegate-who",
    "x-nodegate-decision": "x-nodegate-verdict",
    "x-nodegate-subscription-limit": "x-nodegate-most",
}

LARGE_CALL = rpc("eth_call", {"to": TOKEN, "data": "0x" + "12" * 20_000}, "latest")


def with_released_names(config: Config) -> str:
    text = to_text(config)
    for current, released in RELEASED_NAMES.items():
        text = text.replace(current, released)
    return text


async def test_the_relay_serves_a_worker_that_knows_only_the_released_names(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    without_deadlines(monkeypatch)
    monkeypatch.setattr(rendering, "to_text", with_released_names)
    large_batch = [rpc("eth_getBalance", TOKEN, "latest", id=number) for number in range(150)]
    async with CacheRig(trust_single_node=True) as rig:
        await rig.chain_node()
        assert not any(name in rig.driver_text() for name in RELEASED_NAMES)
        for request in (block(101), get_logs(1, 12), LARGE_CALL, large_batch):
            response = await rig.post(request)
            assert (response.status, response.json) == (200, ChainNode().respond(request))
        await rig.until_stored(block(101))
        assert (await rig.post(rpc("eth_uninstallFilter", "0x1"))).json["result"] is False
        async with (
            aiohttp.ClientSession() as session,
            session.ws_connect(f"http://127.0.0.1:{rig.port}/") as socket,
        ):
            await socket.send_json(block(102))
            assert await socket.receive_json() == ChainNode().respond(block(102))


async def test_haproxy_works_with_a_relay_that_knows_only_the_released_names() -> None:
    guard = Guard("evm", program_parts(load_policy("evm").policy))
    async with CacheRig() as rig, AsyncExitStack() as stack:
        await rig.chain_node()
        await rig.stop_relay()
        paths = Paths(directory=rig.state / "haproxy")
        calls = aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(paths.calls_socket)))
        await stack.enter_async_context(calls)

        async def released_relay(request: web.BaseRequest) -> web.Response:
            client = request.headers["x-nodegate-who"]
            if "x-nodegate-heights" not in request.headers:
                return web.json_response([client, int(request.headers["x-nodegate-most"]) > 0])
            body = await request.read()
            lines = guard.validate("POST", b"/", [], body, peer=client).uncached().serialize().split("\n")
            del lines[4]  # that release has no route
            headers = {name: request.headers[name] for name in ("x-nodegate-client", "x-nodegate-route")}
            headers["x-nodegate-verdict"] = base64.b64encode("\n".join(lines).encode()).decode()
            async with calls.post("http://calls/", data=body, headers=headers) as response:
                return web.Response(status=response.status, body=await response.read())

        runner = web.ServerRunner(web.Server(released_relay))
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        for path in (paths.requests_socket, paths.subscriptions_socket):
            path.unlink(missing_ok=True)
            await web.UnixSite(runner, path).start()

        assert (await rig.post(LARGE_CALL)).json == ChainNode().respond(LARGE_CALL)
        assert (await rig.post(rpc("eth_uninstallFilter", "0x1"))).json == ["192.0.2.1", True]
