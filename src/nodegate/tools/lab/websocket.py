"""WebSockets of simulated EVM nodes: calls are answered as by HTTP, and subscribers hear of new blocks and their logs.

aiohttp speaks the protocol, on the connection that the client made.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from secrets import token_hex
from typing import Any, Final

from aiohttp import WSMsgType, web

from nodegate.common.errors import Malformed
from nodegate.common.model.refusals import INVALID_PARAMS, SERVER_ERROR
from nodegate.relay.subscriptions.topics import HEADS, LOGS, Topic, read_topic
from nodegate.tools.lab.answers import node_error, rpc_answer
from nodegate.tools.lab.evm import EvmNode
from nodegate.tools.lab.faults import FaultName
from nodegate.tools.lab.http1 import Request, written
from nodegate.tools.lab.server import NodeServer

_LOOK: Final = 0.01
"""Seconds between two looks whether the node has a new block."""
_MOST_NEW: Final = 10
"""Blocks that are told after a jump."""


def talk(
    node: NodeServer, transport: asyncio.Transport, request: Request, lost: Callable[[Exception | None], None]
) -> None:
    """Open the WebSocket that the request asks for. `lost` is called when the client's connection has ended."""

    async def handle(opening: web.BaseRequest) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        try:
            await node.through_fault()
            await socket.prepare(opening)
            await _Conversation(node, socket, request.target).run()
        finally:
            lost(None)
        return socket

    protocol = web.Server(handle, access_log=None)()
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    protocol.data_received(written(request))


class _Conversation:
    """One WebSocket and its subscriptions."""

    def __init__(self, node: NodeServer, socket: web.WebSocketResponse, target: str) -> None:
        self._node, self._socket, self._target = node, socket, target
        self._topics: dict[str, Topic] = {}

    async def run(self) -> None:
        """Answer calls one after the other, until the client leaves."""
        telling = asyncio.create_task(self._tell())
        try:
            async for message in self._socket:
                if message.type in {WSMsgType.TEXT, WSMsgType.BINARY}:
                    await self._socket.send_str(await self._answer(message.data))
        except ConnectionError:
            return
        finally:
            telling.cancel()

    async def _answer(self, text: str | bytes) -> str:
        try:
            call = json.loads(text)
        except ValueError:
            call = None
        method = call.get("method") if isinstance(call, dict) else None
        if method in {"eth_subscribe", "eth_unsubscribe"}:
            self._node.requests[method] += 1
            return json.dumps(self._subscribe(call) if method == "eth_subscribe" else self._unsubscribe(call))
        body = text.encode() if isinstance(text, str) else text
        request = Request(method="POST", target=self._target, headers={}, body=body, keep_alive=True)
        response = await self._node.answer(request)
        assert isinstance(response, bytes)  # a POST is neither passed on nor a WebSocket
        return response.partition(b"\r\n\r\n")[2].decode(errors="replace")

    def _subscribe(self, call: dict[str, Any]) -> dict[str, Any]:
        try:
            topic = read_topic(call.get("params"))
        except Malformed as fault:
            return node_error(call.get("id"), INVALID_PARAMS, str(fault))
        name = f"0x{token_hex(16)}"
        self._topics[name] = topic
        return rpc_answer(call.get("id"), result=name)

    def _unsubscribe(self, call: dict[str, Any]) -> dict[str, Any]:
        params = call.get("params") or [None]
        if self._topics.pop(str(params[0]), None) is None:
            return node_error(call.get("id"), SERVER_ERROR, "subscription not found")
        return rpc_answer(call.get("id"), result=True)

    async def _tell(self) -> None:
        """Tell of each new block. All WebSockets look at the same moments, so that all clients hear of it together."""
        node, loop = self._node, asyncio.get_running_loop()
        assert isinstance(node.simulated, EvmNode)
        known = node.simulated.height(node.now())
        while True:
            await asyncio.sleep(_LOOK - loop.time() % _LOOK)
            if node.simulated.has(FaultName.HANG):
                continue
            height = node.simulated.height(node.now())
            for new in range(max(known + 1, height - _MOST_NEW), height + 1):
                header, logs = node.simulated.news(new, node.now())
                for name, topic in list(self._topics.items()):
                    for value in _of_topic(topic, header, logs):
                        await self._notify(name, value)
            known = height

    async def _notify(self, name: str, value: object) -> None:
        params = {"subscription": name, "result": value}
        await self._socket.send_str(
            json.dumps({"jsonrpc": "2.0", "method": "eth_subscription", "params": params})
        )


def _of_topic(topic: Topic, header: dict[str, Any], logs: list[dict[str, Any]]) -> list[dict[str, Any]]:
    if topic.name == HEADS:
        return [header]
    if topic.name == LOGS and topic.logs is not None:
        return [log for log in logs if topic.logs.takes(log)]
    return []  # no transaction waits, and the node is never syncing
