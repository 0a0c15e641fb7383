"""The kind file of the guide "Add a chain", and a small simulated node for it, after nearcore's JSON-RPC."""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from aiohttp import web

from support import free_port
from support.manual import Page

_GUIDE = Path(__file__).parents[3] / "docs/guides/add-a-chain.md"
KIND_FILE = Page(_GUIDE.read_text("utf-8")).blocks("toml")[0]
FINALITY_DEPTH = 2


@dataclass
class NearNode:
    """A node whose blocks differ from the other nodes' from `forked_at` on. It serves inside `async with`."""

    id: str = "near"
    kind: str = "near"
    url: str = ""
    height: int = 1000
    earliest: int = 1
    forked_at: int | None = None
    skipped: frozenset[int] = frozenset()
    calls: Counter[str] = field(default_factory=Counter)
    """By method and parameters."""

    async def __aenter__(self) -> Self:
        async def handle(request: web.Request) -> web.Response:
            call = json.loads(await request.read() or b"{}")
            return web.json_response(self.respond(call if isinstance(call, dict) else {}))

        app = web.Application()
        app.router.add_post("/", handle)
        self._runner = web.AppRunner(app)
        await self._runner.setup()
        port = free_port()
        await web.TCPSite(self._runner, "127.0.0.1", port).start()
        self.url = f"http://127.0.0.1:{port}"
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._runner.cleanup()

    def hash_of(self, height: int) -> str:
        is_forked = self.forked_at is not None and height >= self.forked_at
        return hashlib.sha256(f"{height} {is_forked}".encode()).hexdigest()[:44].replace("0", "Z")

    def respond(self, call: dict[str, Any]) -> dict[str, Any]:
        method = call.get("method")
        params = call.get("params")
        self.calls[f"{method} {json.dumps(params)}"] += 1
        envelope = {"jsonrpc": "2.0", "id": call.get("id")}
        if method == "status":
            return envelope | {"result": self._status()}
        if method not in {"block", "query"}:
            return envelope | {"error": {"code": -32601, "message": "Method not found", "data": method}}
        height = (
            params[0] if isinstance(params, list) else params.get("block_id", self.height - FINALITY_DEPTH)
        )
        if height in self.skipped or not self.earliest <= height <= self.height:
            error = {
                "name": "HANDLER_ERROR",
                "cause": {"name": "UNKNOWN_BLOCK", "info": {}},
                "code": -32000,
                "message": "Server error",
                "data": f"DB Not Found Error: BLOCK HEIGHT: {height} \n Cause: Unknown",
            }
            return envelope | {"error": error}
        if method == "query":
            return envelope | {
                "result": {"amount": "1", "block_height": height, "block_hash": self.hash_of(height)}
            }
        header = {"height": height, "hash": self.hash_of(height)}
        return envelope | {"result": {"author": "node0", "header": header, "chunks": []}}

    def _status(self) -> dict[str, Any]:
        sync_info = {
            "latest_block_hash": self.hash_of(self.height),
            "latest_block_height": self.height,
            "latest_block_time": "2026-03-09T10:02:27.129971340Z",
            "earliest_block_height": self.earliest,
            "syncing": False,
        }
        return {
            "chain_id": "mainnet",
            "version": {"version": "2.6.3", "build": "2.6.3"},
            "sync_info": sync_info,
        }
