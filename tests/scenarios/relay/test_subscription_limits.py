"""Misbehaving WebSocket and filter clients get a clear error, and other clients are unaffected."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest
from aiohttp import ClientSession, ClientWebSocketResponse, WSCloseCode, WSMsgType

from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.haproxy.contract.paths import Paths
from support import until
from support.gateway import Gateway
from support.nodes.anvil import SharedChain, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil]


class Client:
    """A WebSocket that asks one thing after the other."""

    def __init__(self, socket: ClientWebSocketResponse) -> None:
        self.socket = socket

    async def ask(self, method: str, *params: object) -> Any:
        """The result, or the error's code."""
        return await self.say(
            json.dumps({"jsonrpc": "2.0", "id": method, "method": method, "params": params})
        )

    async def say(self, text: str) -> Any:
        await self.socket.send_str(text)
        while "method" in (answer := await self.socket.receive_json()):
            pass
        return answer["result"] if "result" in answer else answer["error"]["code"]

    async def hear(self, block: int) -> None:
        """Read until this block comes; no other is missing."""
        number = None
        while number != block:
            head = int((await self.socket.receive_json())["params"]["result"]["number"], 16)
            assert number is None or head == number + 1
            number = head

    async def closed(self) -> int | None:
        """The code with which the gateway ends the connection."""
        while (await self.socket.receive()).type is WSMsgType.TEXT:
            pass
        return self.socket.close_code


@asynccontextmanager
async def client(session: ClientSession, gateway: Gateway) -> AsyncIterator[Client]:
    async with session.ws_connect(gateway.url, max_msg_size=0) as socket:
        yield Client(socket)


@asynccontextmanager
async def raw(gateway: Gateway) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """A WebSocket whose frames the test itself writes, and whose client has a small receive buffer."""
    host, port = gateway.listen.split(":")
    with socket.socket() as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        connection.connect((host, int(port)))
        reader, writer = await asyncio.open_connection(sock=connection, limit=4096)
        writer.write(
            f"GET / HTTP/1.1\r\nHost: {gateway.listen}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n".encode()
        )
        await reader.readuntil(b"\r\n\r\n")
        try:
            yield reader, writer
        finally:
            writer.close()


async def subscribed(gateway: Gateway, heads: int) -> bool:
    """Whether there are so many subscriptions to blocks in all."""
    service = RelayProcess(Paths(directory=gateway.state / "haproxy"), lambda: True)
    state = await service.state()
    return state is not None and state["pools"]["main"]["subscriptions"].get("newHeads") == heads


async def apply(gateway: Gateway, policy: str) -> None:
    file = gateway.home / "new.toml"
    file.write_text(f'kind = "evm"\n{policy}')
    assert (await gateway.cli("policy", "apply", str(file))).code == 0


async def test_misbehaving_clients_get_a_clear_error_and_others_are_unaffected() -> None:
    async with (
        SharedChain("one") as chain,
        Gateway(chain.peers) as gateway,
        ClientSession() as session,
    ):
        await gateway.until_serving("one")

        async def ask(method: str, *params: object) -> Any:
            call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
            async with session.post(gateway.url, json=call) as response:
                answer = await response.json()
            return answer["result"] if "result" in answer else answer["error"]["code"]

        async with client(session, gateway) as honest, client(session, gateway) as odd:
            heads = await honest.ask("eth_subscribe", "newHeads")
            assert await odd.say("no JSON") == -32700
            assert await odd.ask("eth_subscribe", "nonsense") == -32602
            assert await odd.ask("eth_subscribe", {}) == -32602
            assert await odd.ask("eth_subscribe", "logs", {"address": "0x1"}) == -32602
            assert await odd.ask("eth_unsubscribe", heads) == -32000  # somebody else's
            assert await odd.ask("eth_sign") == -32601
            said = [await odd.ask("eth_subscribe", "newHeads") for _ in range(100)]
            assert len({each for each in said if isinstance(each, str)}) == 99
            assert said[-1] == -32005

            assert await ask("eth_subscribe", "newHeads") == -32601
            for each in said[:-1]:
                assert await odd.ask("eth_unsubscribe", each)
            logs = await ask("eth_newFilter", {"topics": []})
            number = await chain.mine()
            (found,) = await until(lambda: ask("eth_getFilterChanges", logs), what="the filter has the log")
            assert int(found["blockNumber"], 16) == number
            assert await ask("eth_getFilterLogs", logs) == [found]
            assert await ask("eth_getFilterChanges", logs) == []
            assert (await ask("eth_uninstallFilter", logs), await ask("eth_uninstallFilter", logs)) == (
                True,
                False,
            )
            assert await ask("eth_getFilterChanges", logs) == -32000

            async with raw(gateway) as (reader, writer):
                writer.write(b"\x83\x80" + bytes(4))  # there is no such frame
                assert (await reader.read()).startswith(b"\x88")

            async with raw(gateway) as (reader, writer):
                subscribe = b'{"jsonrpc":"2.0","id":1,"method":"eth_subscribe","params":["newHeads"]}'
                writer.write((b"\x81" + bytes((0x80 | len(subscribe),)) + bytes(4) + subscribe) * 90)
                await until(partial(subscribed, gateway, 91), what="a client that never reads has subscribed")

                async def dropped() -> bool:
                    nonlocal number
                    number = await chain.mine()
                    return await subscribed(gateway, 1)

                # It has some seconds to read why, so no further block may come first.
                await until(dropped, what="too much waits for it")
                assert (await reader.read()).endswith(b"notifications are not read fast enough")
            await honest.hear(number)

            await apply(gateway, "[head]\nwebsocket = false\n")
            assert await odd.closed() == WSCloseCode.POLICY_VIOLATION
        await apply(gateway, "[head]\nwebsocket = true\n")
        async with client(session, gateway) as banned:
            assert isinstance(await banned.ask("eth_subscribe", "newHeads"), str)
            assert (await gateway.cli("clients", "ban", "127.0.0.1")).code == 0
            assert await banned.closed() == WSCloseCode.POLICY_VIOLATION
