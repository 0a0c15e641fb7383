"""WebSockets of simulated EVM nodes: calls work as over HTTP, and subscribers are notified of new blocks and logs.

aiohttp takes over the client's connection and handles the protocol.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from secrets import token_hex
from typing import Any, Final

from aiohttp import WSMsgType, web

from nodegate.lab.cometbft.node import CometNode
from nodegate.lab.cometbft.websocket import CometSession
from nodegate.lab.evm.filters import Matcher, matcher_of
from nodegate.lab.evm.node import EvmNode
from nodegate.lab.faults import FaultName
from nodegate.lab.http1 import Request, format_request
from nodegate.lab.outcomes import Rejected, rpc_error_response, rpc_response
from nodegate.lab.server import NodeServer
from nodegate.model.refusals import INVALID_PARAMS, SERVER_ERROR

_TOPICS: Final = ("newHeads", "logs", "newPendingTransactions", "syncing")

_POLL_INTERVAL: Final = 0.01
"""Seconds between checks for a new block."""
_MAX_CATCH_UP_BLOCKS: Final = 10
"""If the node's height jumps ahead, subscribers are notified of only about this many of the newest blocks."""


def serve_websocket(
    node: NodeServer, transport: asyncio.Transport, request: Request, lost: Callable[[Exception | None], None]
) -> None:
    """Upgrade the connection to a WebSocket. `lost` is called when the connection ends."""

    async def handle(opening: web.BaseRequest) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        try:
            await node.fault_delay()
            await socket.prepare(opening)
            if isinstance(node.simulated, CometNode):
                await CometSession(node, node.simulated, socket).run()
            else:
                await _Session(node, socket, request.target).run()
        finally:
            lost(None)
        return socket

    protocol = web.Server(handle, access_log=None)()
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    protocol.data_received(format_request(request))


class _Session:
    def __init__(self, node: NodeServer, socket: web.WebSocketResponse, target: str) -> None:
        self._node = node
        self._socket = socket
        self._target = target
        self._topics: dict[str, tuple[str, Matcher]] = {}

    async def run(self) -> None:
        publisher = asyncio.create_task(self._publish())
        try:
            async for message in self._socket:
                if message.type in {WSMsgType.TEXT, WSMsgType.BINARY}:
                    await self._socket.send_str(await self._respond(message.data))
        except ConnectionError:
            return
        finally:
            publisher.cancel()

    async def _respond(self, text: str | bytes) -> str:
        try:
            call = json.loads(text)
        except ValueError:
            call = None
        method = call.get("method") if isinstance(call, dict) else None
        if method in {"eth_subscribe", "eth_unsubscribe"}:
            self._node.requests[method] += 1
            if method == "eth_subscribe":
                return json.dumps(self._subscribe(call))
            return json.dumps(self._unsubscribe(call))
        body = text.encode() if isinstance(text, str) else text
        request = Request(method="POST", target=self._target, headers={}, body=body, keep_alive=True)
        response = await self._node.handle(request)
        assert isinstance(response, bytes)  # a POST is never forwarded or upgraded
        return response.partition(b"\r\n\r\n")[2].decode(errors="replace")

    def _subscribe(self, call: dict[str, Any]) -> dict[str, Any]:
        params = call.get("params")
        topic, criteria, *_ = [*params, None, None] if isinstance(params, list) else [None, None]
        if topic not in _TOPICS:
            message = f'no "{topic}" subscription in eth namespace'
            return rpc_error_response(call.get("id"), INVALID_PARAMS, message)
        try:
            matches = matcher_of(criteria if topic == "logs" and criteria is not None else {})
        except Rejected as rejection:
            return rpc_response(call.get("id"), error=rejection.reply.document)
        name = f"0x{token_hex(16)}"
        self._topics[name] = topic, matches
        return rpc_response(call.get("id"), result=name)

    def _unsubscribe(self, call: dict[str, Any]) -> dict[str, Any]:
        params = call.get("params") or [None]
        if self._topics.pop(str(params[0]), None) is None:
            return rpc_error_response(call.get("id"), SERVER_ERROR, "subscription not found")
        return rpc_response(call.get("id"), result=True)

    async def _publish(self) -> None:
        """Announce each new block. All WebSockets poll at the same instants, so clients are notified together."""
        node = self._node
        loop = asyncio.get_running_loop()
        assert isinstance(node.simulated, EvmNode)
        known = node.simulated.height(node.now())
        while True:
            await asyncio.sleep(_POLL_INTERVAL - loop.time() % _POLL_INTERVAL)
            if node.simulated.has_fault(FaultName.HANG):
                continue
            height = node.simulated.height(node.now())
            for new in range(max(known + 1, height - _MAX_CATCH_UP_BLOCKS), height + 1):
                header, logs = node.simulated.header_and_logs(new, node.now())
                for name, (topic, matches) in list(self._topics.items()):
                    # The mempool is empty, and the node is never syncing.
                    for value in {"newHeads": [header], "logs": [*filter(matches, logs)]}.get(topic, ()):
                        await self._notify(name, value)
            known = height

    async def _notify(self, name: str, value: object) -> None:
        params = {"subscription": name, "result": value}
        await self._socket.send_str(
            json.dumps({"jsonrpc": "2.0", "method": "eth_subscription", "params": params})
        )
