"""When the service ends, and what HAProxy hears of calls that it cannot answer."""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from nodegate.chains.evm import relay as evm
from nodegate.haproxy.contract.headers import (
    CLIENT,
    CLIENT_NETWORK,
    CONNECTION,
    ID,
    POLICY_VERSION,
    POOL,
    ROUTE,
    SUBSCRIPTION_LIMIT,
    WORKER,
)
from nodegate.haproxy.contract.paths import Paths
from nodegate.model.refusals import INTERNAL_ERROR, INVALID_PARAMS
from nodegate.relay.__main__ import LOG_REPEAT_INTERVAL, RepeatFilter
from nodegate.relay.server import Server, serve
from support import TEST_TIMEOUT


async def test_the_relay_exits_if_haproxys_directory_is_already_gone(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "socket"))
        async with asyncio.timeout(TEST_TIMEOUT):
            await serve(tmp_path / "gone", listener, asyncio.Event())


async def test_a_websocket_is_counted_served_without_a_gateway_and_closed_with_service_restart(
    tmp_path: Path,
) -> None:
    server = Server(Paths(directory=tmp_path))
    place = str(tmp_path / "socket")
    client = {
        CLIENT_NETWORK: "ann",
        POOL: "main",
        ROUTE: "/evm",
        WORKER: "1",
        POLICY_VERSION: "a",
        CLIENT: "192.0.2.1",
        ID: "x",
    }
    async with (
        await asyncio.get_running_loop().create_unix_server(server.http, place),
        aiohttp.ClientSession(connector=aiohttp.UnixConnector(place)) as session,
        session.ws_connect("http://service/", headers=client) as socket,
        asyncio.timeout(TEST_TIMEOUT),
    ):

        async def get_json(path: str) -> Any:
            async with session.get(f"http://service{path}") as response:
                return await response.json()

        await socket.send_json({"jsonrpc": "2.0", "id": 7, "method": "eth_chainId"})
        answer = await socket.receive_json()
        assert (answer["id"], answer["error"]["code"]) == (7, INTERNAL_ERROR)
        numbers = {"websockets": 1, "subscriptions": {}, "filters": 0}
        assert (await get_json("/"))["pools"] == {"main": numbers}
        assert await get_json("/clients") == [{"pool": "main", "client": "ann", **numbers}]
        for headers, status in ((client, 426), ({"Upgrade": "websocket", CONNECTION: "1-1"}, 204)):
            async with session.get("http://service/", headers=headers) as response:
                assert response.status == status
        closing = asyncio.create_task(server.close())
        assert (await socket.receive()).data == aiohttp.WSCloseCode.SERVICE_RESTART
        async with session.get("http://service/alive") as response:
            assert response.status == 503
        await socket.close()
        await closing


async def asked(directory: Path, call: dict[str, Any]) -> Any:
    """The code of the error with which the service answers a call that HAProxy hands to it."""
    server = Server(Paths(directory=directory))
    place = str(directory / "socket")
    headers = {CLIENT: "192.0.2.1", CLIENT_NETWORK: "somebody", POOL: "main", SUBSCRIPTION_LIMIT: "1"}
    try:
        async with (
            await asyncio.get_running_loop().create_unix_server(server.http, place),
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(place)) as session,
            session.post("http://service/", json=call, headers=headers) as response,
        ):
            return (await response.json())["error"]["code"]
    finally:
        await server.close()


@pytest.mark.parametrize("params", [1, {"address": 1}, "x", [1], [[]], [{"topics": 1}]])
async def test_odd_parameters_are_the_clients_fault(tmp_path: Path, params: object) -> None:
    assert await asked(tmp_path, {"id": 1, "method": "eth_newFilter", "params": params}) == INVALID_PARAMS


async def test_a_bug_in_the_relay_is_an_internal_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(evm.Part, "_ready")
    assert await asked(tmp_path, {"id": 1, "method": "eth_newFilter"}) == INTERNAL_ERROR


def here() -> None:
    raise ValueError


def there() -> None:
    raise ValueError


def record(block: int, at: float, line: int, fails: Callable[[], None] | None = None) -> logging.LogRecord:
    """What `line` of a program says of a block."""
    error = None
    if fails is not None:
        try:
            fails()
        except ValueError:
            error = sys.exc_info()
    made = logging.LogRecord("x", logging.ERROR, "x.py", line, "block %d", (block,), error)
    made.created = at
    return made


def test_a_repeated_message_is_logged_once_an_hour() -> None:
    seldom = RepeatFilter()
    kinds = ((1, None), (2, None), (2, here), (2, there))
    for at, is_said in ((0.0, True), (1.0, False), (LOG_REPEAT_INTERVAL, True)):
        for line, fails in kinds:
            assert seldom.filter(record(int(at), at, line, fails)) is is_said
