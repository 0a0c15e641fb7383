"""An invented chain that only a kind file describes: JSON-RPC 1.0, decimal heights, named arguments and hashes without 0x."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any

from aiohttp import web

from nodegate.base.documents import parse, validate
from nodegate.policy.values import Policy
from support import free_port

FINALITY_DEPTH = 6

PROBE = f"""
[probe]
finality_depth = {FINALITY_DEPTH}
height = {{ call = "info", path = "blocks" }}
hash = {{ call = "info", path = "best" }}
earliest = {{ call = "info", path = "first" }}
chain = {{ call = "blockhash", params = [0] }}
hash_at = {{ call = "blockhash", params = ["{{height}}"] }}
"""

POLICY = """
form = "jsonrpc"

[body]
jsonrpc_1 = true
named_params = true
max_batch = 10

[chain]
heights = "decimal"
header_request = { method = "header", further_params = ["json"], height = "height" }

[monotonic]
ask = ["info"]
height = "blocks"
hash = "best"

[methods.info]
idempotent = true
cache = 600
height = "blocks"
hash = "best"

[methods.blockhash]
params = ["height"]
idempotent = true
cache = 600
persist = "height"
args = { height = { required = true } }

[methods.block]
params = ["id", "verbose|verbosity"]
idempotent = true
lookup = true
blocks = "0"
persist = "0"
persist_if = { verbose = [0, false] }
args = { 0 = { required = true }, 1 = {} }

[methods.seal]
params = ["height"]
idempotent = true
blocks = "height"
height = "header.height"
persist = "height"
persist_depth = 1
args = { height = {} }
"""


def ledger_policy() -> Policy:
    return validate(Policy, parse(f'kind = "ledger"\n{POLICY}', file="ledger.toml"))


def call(method: str, params: object = (), call_id: int = 1) -> dict[str, Any]:
    """A JSON-RPC 1.0 call."""
    return {"id": call_id, "method": method, "params": params}


@dataclass
class Ledger:
    """A chain. The blocks from `forked_at` on have been replaced."""

    height: int
    forked_at: int | None = None

    def hash_at(self, height: int) -> str:
        """Begins with zeros, like a proof of work."""
        is_replaced = self.forked_at is not None and height >= self.forked_at
        return "0" * 20 + sha256(f"{height} {is_replaced}".encode()).hexdigest()[20:]

    def height_of(self, block: int | str) -> int | None:
        if len(str(block)) < 64:
            return int(block) if int(block) <= self.height else None
        return next((each for each in range(self.height + 1) if self.hash_at(each) == block), None)


@dataclass
class LedgerNode:
    """It has the blocks from `first` on, and all hashes. `blocks_read` has the heights that `block` was called for."""

    id: str
    chain: Ledger
    first: int = 0
    kind: str = "ledger"
    url: str = ""
    blocks_read: set[int] = field(default_factory=set)

    def respond(self, request: Any) -> Any:
        if isinstance(request, list):
            return [self.respond(each) for each in request]
        params = request.get("params") or []
        result = self._result(request["method"], *(params.values() if isinstance(params, dict) else params))
        error = {"code": -1, "message": "unknown or pruned"} if result is None else None
        if request.get("jsonrpc") != "2.0":
            return {"result": result, "error": error, "id": request["id"]}
        return {"jsonrpc": "2.0", "id": request["id"], **({"error": error} if error else {"result": result})}

    def _result(self, method: str, block: int | str = 0, verbose: object = True) -> object:
        chain = self.chain
        if method == "info":
            return {"blocks": chain.height, "best": chain.hash_at(chain.height), "first": self.first}
        height = chain.height_of(block)
        if method == "block" and height is not None:
            self.blocks_read.add(height)
        if height is None or (method != "blockhash" and height < self.first):
            return None
        if method == "blockhash":
            return chain.hash_at(height)
        if method == "seal":
            return {"header": {"height": str(height)}, "canonical": height < chain.height}
        if method == "header":
            return {"height": height} if verbose == "json" else "00"
        if not verbose:
            return chain.hash_at(height) * 4
        return {"hash": chain.hash_at(height), "height": height, "confirmations": chain.height - height + 1}

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async def handle(request: web.BaseRequest) -> web.Response:
            return web.json_response(self.respond(await request.json()))

        runner = web.ServerRunner(web.Server(handle, access_log=None))
        await runner.setup()
        try:
            port = free_port()
            await web.TCPSite(runner, "127.0.0.1", port).start()
            self.url = f"http://127.0.0.1:{port}"
            yield
        finally:
            await runner.cleanup()
