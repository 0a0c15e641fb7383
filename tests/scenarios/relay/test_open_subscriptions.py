"""What clients have open at the gateway is shown wherever their requests are."""

from __future__ import annotations

import json
from typing import Any

import pytest
from aiohttp import ClientSession, ClientWebSocketResponse

from support import until
from support.gateway import TRUSTING, Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario


def call(method: str, *params: object) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": method, "method": method, "params": params}


async def ask(socket: ClientWebSocketResponse, method: str, *params: object) -> dict[str, Any]:
    """The response to a call; notifications that come before it are dropped."""
    await socket.send_json(call(method, *params))
    while (answer := await socket.receive_json()).get("id") != method:
        pass
    return dict(answer)


async def test_websockets_stay_open_that_haproxy_would_take_again() -> None:
    async with quick_lab() as lab, ClientSession() as session:
        nodes = await lab.start(1, "evm")
        async with Gateway(nodes, trusted=True) as gateway:
            log = gateway.state / "access.log"
            policy = gateway.home / "new.toml"
            policy.write_text(TRUSTING.format(kind="evm") + "max_subscriptions = 50\n")
            await gateway.until_serving(*ids(nodes))
            async with session.ws_connect(gateway.url) as socket:
                changes = (("clients", "ban", "127.0.0.1"), ("policy", "apply", str(policy)))
                for times, change in enumerate(changes, 1):
                    assert (await gateway.cli(*change)).code == 0
                    await until(lambda times=times: log.read_text().count('"status":204') == times)
                    assert "result" in await ask(socket, "eth_chainId")


async def test_websockets_subscriptions_and_filters_are_shown_everywhere() -> None:
    async with quick_lab() as lab, ClientSession() as session:
        nodes = await lab.start(1, "evm")
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            assert (await gateway.status())["subscriptions"]["open"]["websockets"] == 0
            async with session.post(gateway.url, json=call("eth_newBlockFilter")) as answer:
                assert "result" in await answer.json()
            async with session.ws_connect(gateway.url) as socket:
                await ask(socket, "eth_subscribe", "newHeads")
                await ask(socket, "eth_subscribe", "logs", {})
                assert "error" in await ask(socket, "admin_peers")
                expected = {"websockets": 1, "subscriptions": {"newHeads": 1, "logs": 1}, "filters": 1}

                (client,) = (await gateway.api("GET", "/api/v1/clients"))["clients"]
                assert (client["client"], client["kind"], client["open"]) == ("127.0.0.1", "evm", expected)
                await gateway.until_status(
                    lambda status: (
                        "newHeads 1, logs 1, filters 1; main at" in status["subscriptions"]["text"]
                    ),
                    "lists the open subscriptions",
                )

            def logged() -> str | None:
                lines = list(map(json.loads, (gateway.state / "access.log").read_text().splitlines()))
                has_both = sum(line["method"] == "eth_subscribe" for line in lines) == 2
                return next(
                    (line["id"] for line in lines if has_both and line["method"] == "admin_peers"), None
                )

            name = await until(logged, what="the access log has the WebSocket's calls")
            why = await gateway.api("GET", f"/api/v1/requests/{name}")
            assert f"in the WebSocket {why['websocket']} requested admin_peers" in why["asked"]
            assert why["batch"] == ["eth_subscribe: served with status 200 (2 times)"]
