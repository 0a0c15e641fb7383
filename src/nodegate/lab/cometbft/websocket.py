"""WebSockets of simulated CometBFT nodes: calls, and subscriptions to `tm.event='NewBlock'`, `'NewBlockHeader'` and `'Tx'`.
Other queries are accepted, but match nothing."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import suppress
from typing import Any, Final

from aiohttp import WSMsgType, web

from nodegate.lab.cometbft.node import CometNode, internal_error, transaction_hash, transaction_of
from nodegate.lab.outcomes import Rejected, rpc_error_response, rpc_response
from nodegate.lab.server import NodeServer

MAX_SUBSCRIBERS: Final = 100
MAX_SUBSCRIPTIONS_PER_SOCKET: Final = 5

_POLL_INTERVAL: Final = 0.01
"""Seconds between checks for a new block."""
_MAX_CATCH_UP_BLOCKS: Final = 1_000
"""If the node's height jumps ahead, subscribers are notified of only about this many of the newest blocks."""
_CONDITION: Final = r"\s*[\w.]+\s*(EXISTS|(=|<=?|>=?|CONTAINS)\s*('[^']*'|[0-9.]+))\s*"
_QUERY: Final = re.compile(f"{_CONDITION}(AND{_CONDITION})*")
_EVENT_TYPE: Final = re.compile(r"\s*tm\.event\s*=\s*'(\w+)'\s*")


class CometSession:
    def __init__(self, server: NodeServer, node: CometNode, socket: web.WebSocketResponse) -> None:
        self._server = server
        self._node = node
        self._socket = socket
        self._ids: dict[str, object] = {}  # the id of each subscribe call, by its query

    async def run(self) -> None:
        publisher = asyncio.create_task(self._publish())
        try:
            with suppress(ConnectionError):
                async for message in self._socket:
                    if message.type in {WSMsgType.TEXT, WSMsgType.BINARY}:
                        await self._server.fault_delay()
                        if response := self._respond(message.data):
                            await self._socket.send_json(response)
        finally:
            publisher.cancel()
            self._node.subscribers.discard(self)

    def _respond(self, text: str | bytes) -> dict[str, Any] | None:
        call = None
        with suppress(ValueError):
            call = json.loads(text)
        if not isinstance(call, dict):
            return rpc_error_response(None, -32700, "Parse error. Invalid JSON")
        if call.get("id") is None:
            return None
        methods = {
            "subscribe": self._subscribe,
            "unsubscribe": self._unsubscribe,
            "unsubscribe_all": self._unsubscribe_all,
        }
        name = str(call.get("method"))
        if name not in methods:
            return self._node.call(call, self._server.now())
        self._server.requests[name] += 1
        try:
            methods[name](call)
        except Rejected as rejected:
            return rpc_response(call["id"], error=rejected.reply.document)
        if not self._ids:
            self._node.subscribers.discard(self)
        return rpc_response(call["id"], result={})

    def _subscribe(self, call: dict[str, Any]) -> None:
        if len(self._node.subscribers) >= MAX_SUBSCRIBERS:
            raise internal_error(f"max_subscription_clients {MAX_SUBSCRIBERS} reached")
        if len(self._ids) >= MAX_SUBSCRIPTIONS_PER_SOCKET:
            raise internal_error(f"max_subscriptions_per_client {MAX_SUBSCRIPTIONS_PER_SOCKET} reached")
        query = _query_of(call)
        if query in self._ids:
            raise internal_error("already subscribed")
        self._ids[query] = call["id"]
        self._node.subscribers.add(self)

    def _unsubscribe(self, call: dict[str, Any]) -> None:
        if self._ids.pop(_query_of(call), None) is None:
            raise internal_error("subscription not found")

    def _unsubscribe_all(self, call: dict[str, Any]) -> None:
        if not self._ids:
            raise internal_error("subscription not found")
        self._ids.clear()

    async def _publish(self) -> None:
        known = self._node.height(self._server.now())
        with suppress(ConnectionError):
            while True:
                await asyncio.sleep(_POLL_INTERVAL)
                await self._server.fault_delay()
                head = self._node.height(self._server.now())
                for height in range(max(known + 1, head - _MAX_CATCH_UP_BLOCKS), head + 1):
                    for query, call_id in list(self._ids.items()):
                        if event := self._event(query, height):
                            await self._socket.send_json(rpc_response(call_id, result=event))
                known = max(known, head)

    def _event(self, query: str, height: int) -> dict[str, Any] | None:
        match = _EVENT_TYPE.fullmatch(query)
        if match is None or match[1] not in {"NewBlock", "NewBlockHeader", "Tx"}:
            return None
        events = {"tm.event": [match[1]]}
        value = self._node.block(height, self._server.now())
        if match[1] == "NewBlockHeader":
            value = {"header": value["block"]["header"]}
        if match[1] == "Tx":
            events |= {"tx.hash": [transaction_hash(transaction_of(height))], "tx.height": [str(height)]}
            value = {"TxResult": {"height": str(height), "tx": value["block"]["data"]["txs"][0]}}
        data = {"type": f"tendermint/event/{match[1]}", "value": value}
        return {"query": query, "data": data, "events": events}


def _query_of(call: dict[str, Any]) -> str:
    params = call.get("params") or {}
    if isinstance(params, list):
        query = params[0]
    else:
        query = isinstance(params, dict) and params.get("query")
    if not isinstance(query, str) or _QUERY.fullmatch(query) is None:
        raise internal_error("failed to parse query: syntax error")
    return query
