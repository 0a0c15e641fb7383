"""A simulated IOTA Rebased full node: JSON-RPC without batches, and `/health`. Pure.

`tests/contract/test_rebased_node.py` checks it against a real node's behaviour."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import parse_qs

from nodegate.base.text.base58 import base58
from nodegate.lab.chain import ChainNode
from nodegate.lab.faults import FaultName
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Rejected, Reply, non_post_reply, rpc_error_response, rpc_response
from nodegate.lab.rebased import checkpoints, fields, history, objects, writes
from nodegate.lab.rebased.calls import INVALID_REQUEST, Method, Params, State
from nodegate.lab.rebased.ledger import Ledger
from nodegate.lab.rebased.transaction import Document
from nodegate.model import Instant, Seconds

PATHS: Final = ("/", "/json-rpc", "/public")
VERSION: Final = "1.38.2"
"""The release of `iota-node` that the lab imitates."""

_PLAIN_TEXT: Final = {"Content-Type": "text/plain; charset=utf-8"}


class RebasedNode(ChainNode):
    """A simulated IOTA Rebased full node. All such nodes of a lab share one ledger."""

    kind = "rebased"

    def __init__(self, ledger: Ledger, *, name: str, delay: Seconds) -> None:
        self.ledger = ledger
        super().__init__(ledger, name=name, delay=delay)

    @property
    def methods(self) -> Mapping[str, Method]:
        return METHODS

    def lowest(self, now: Instant) -> int:
        """The oldest checkpoint that the node still has."""
        kept = self.fault_blocks(FaultName.PRUNED) or self.fault_blocks(FaultName.PRUNED_CACHED)
        if not kept:
            return self._snapshot()
        return max(0, self.height(now) - kept + 1)

    @property
    def network(self) -> str:
        """The chain identifier: the first bytes of the genesis checkpoint's digest."""
        first = -1 if self.has_fault(FaultName.WRONG_CHAIN) else 0
        return self.chain.hash_of(first)[2:10]

    def state(self, now: Instant) -> State:
        height = self.height(now)
        lowest = self.lowest(now)
        is_pruned = self.has_fault(FaultName.PRUNED, FaultName.PRUNED_CACHED)
        # A pruned node has objects for only the newer half of its checkpoints, as with IOTA's published configuration.
        first_object = (lowest + height + 1) // 2 if is_pruned and lowest else lowest
        return State(
            ledger=self.ledger,
            name=self.name,
            now=now,
            network=self.network,
            height=height,
            next_checkpoint=self.chain.height(now) + 1,
            lowest=lowest,
            first_object=max(first_object, self.first_state(now)),
            first_indexed=None if self.has_fault(FaultName.NO_INDEXES) else lowest,
            first_owned=self._snapshot() if self.has_fault(FaultName.RESTORED_BARE) else 0,
            caches_pruned=self.has_fault(FaultName.PRUNED_CACHED),
            digest_of=lambda number: base58(bytes.fromhex(self.hash_of(number, now)[2:])),
            time_of=lambda number: self.time_of(number, now),
        )

    def dispatch(self, request: Request, now: Instant) -> tuple[str, Reply]:
        path, _, query = request.target.partition("?")
        if path == "/health" and request.method == "GET":
            return "health", self._health(query, now)
        if path not in PATHS:
            return "unreadable", Reply(status=404)
        if (reply := non_post_reply(request)) is not None:
            return reply
        if not request.headers.get("content-type", "").lower().startswith("application/json"):
            text = b"Expected request with `Content-Type: application/json`"
            return "unreadable", Reply(status=415, document=text, headers=_PLAIN_TEXT)
        try:
            call = json.loads(request.body)
        except (ValueError, RecursionError):
            text = b"Failed to parse the request body as JSON"
            return "unreadable", Reply(status=400, document=text, headers=_PLAIN_TEXT)
        name, document = self._respond(call, now)
        return name, Reply(document=document)

    def _respond(self, call: Any, now: Instant) -> tuple[str, Document]:
        if isinstance(call, list):
            return "batch", rpc_error_response(
                None, -32005, "Batched requests are not supported by this server"
            )
        if not isinstance(call, dict) or "id" not in call:
            return "unreadable", rpc_error_response(None, -32700, "Parse error")
        name = call.get("method")
        if call.get("jsonrpc") != "2.0" or not isinstance(name, str):
            return "unreadable", rpc_error_response(call["id"], INVALID_REQUEST, "Invalid request")
        if (method := self.methods.get(name)) is None:
            return "unknown", rpc_error_response(call["id"], -32601, "Method not found")
        try:
            result = method.run(self.state(now), method.positional(call.get("params")))
        except Rejected as rejected:
            return name, rpc_response(call["id"], error=rejected.reply.document)
        return name, rpc_response(call["id"], result=result)

    def _snapshot(self) -> int:
        """The first checkpoint after the snapshot from which the node was restored; 0 without one."""
        age = self.fault_blocks(FaultName.RESTORED_BARE) or self.fault_blocks(FaultName.RESTORED)
        return max(0, self.chain.height(self._since) - age + 1) if age else 0

    def _health(self, query: str, now: Instant) -> Reply:
        """Check the newest checkpoint's age against the caller's threshold."""
        wanted = parse_qs(query).get("threshold_seconds", [""])[-1]
        if wanted and not (wanted.isascii() and wanted.isdigit()):
            return Reply(status=400, document=b"Failed to deserialize query string")
        old = bool(wanted) and now - self.time_of(self.height(now), now) > int(wanted)
        if old:
            return Reply(status=503, document=b"down", headers=_PLAIN_TEXT)
        return Reply(status=200, document=b"up", headers=_PLAIN_TEXT)


def _discover(_state: State, _params: Params) -> Document:
    return {
        "openrpc": "1.2.6",
        "info": {"title": "JSON-RPC of a simulated IOTA Rebased node", "version": VERSION},
        "methods": [
            {"name": name, "params": [{"name": each} for each in method.names.split()]}
            for name, method in METHODS.items()
        ],
    }


METHODS: Final[Mapping[str, Method]] = {
    **checkpoints.METHODS,
    **objects.METHODS,
    **fields.METHODS,
    **history.METHODS,
    **writes.METHODS,
    "rpc.discover": Method(_discover),
}
