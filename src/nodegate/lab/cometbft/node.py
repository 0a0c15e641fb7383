"""A simulated node of CometBFT 0.38: JSON-RPC by POST, and the same methods as `GET /METHOD`. Pure.

Each block has one transaction. There is no application, so the node accepts any transaction, but never includes it.
"""

from __future__ import annotations

import hashlib
import json
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from nodegate.lab.chain import RETAINED_BLOCKS, Chain, ChainNode
from nodegate.lab.cometbft.urls import CALL_ID, Encoding, method_of, params_in
from nodegate.lab.faults import FaultName
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Rejected, Reply, Upgraded, rpc_error_response, rpc_rejection, rpc_response
from nodegate.model import Instant, Seconds

CHAIN_ID: Final = "lab-1"
OTHER_CHAIN_ID: Final = "lab-2"
MAX_BATCH: Final = 10
MAX_BLOCK_METAS: Final = 20
MAX_MEMPOOL: Final = 1_000

_INTEGER: Final = re.compile(r"-?(0|[1-9][0-9]{0,17})")
_SEARCH: Final = re.compile(
    r"tx\.hash ?= ?'(?P<hash>\w+)'"
    r"|tx\.height ?= ?(?P<height>[0-9]{1,18})"
    r"|tx\.height ?>= ?(?P<first>[0-9]{1,18}) AND tx\.height ?<= ?(?P<last>[0-9]{1,18})"
)
_SEARCH_PAGE: Final = 30
_NOT_FOUND: Final = Reply(status=404, document=b"404 page not found\n")

Arguments = Mapping[str, Any]


class CometChain(Chain):
    def __init__(self, *, seed: str, now: Instant, step: float) -> None:
        super().__init__(seed=f"{seed}/cometbft", now=now, step=step)


class CometNode(ChainNode):
    """A simulated CometBFT node. All CometBFT nodes of a lab share one chain."""

    kind = "cometbft"

    def __init__(self, chain: Chain, *, name: str, delay: Seconds) -> None:
        super().__init__(chain, name=name, delay=delay)
        self.mempool: dict[bytes, None] = {}  # oldest first; not gossiped to other nodes
        self.subscribers: set[object] = set()  # the WebSockets that have a subscription

    @property
    def chain_id(self) -> str:
        if self.has_fault(FaultName.WRONG_CHAIN):
            return OTHER_CHAIN_ID
        return CHAIN_ID

    def earliest(self, now: Instant) -> int:
        kept = self.fault_blocks(FaultName.PRUNED)
        if kept:
            return max(1, self.height(now) - kept + 1)
        return 1

    def first_indexed(self, now: Instant) -> int:
        """The oldest block that is in the node's index of transactions and blocks."""
        kept = self.fault_blocks(FaultName.PRUNED_INDEX)
        return max(self.earliest(now), kept and self.height(now) - kept + 1)

    def block_hash(self, height: int, now: Instant) -> str:
        return self.hash_of(height, now).removeprefix("0x").upper()

    def header(self, height: int, now: Instant) -> dict[str, Any]:
        previous_hash = ""
        if height > 1:
            previous_hash = self.block_hash(height - 1, now)
        return {
            "version": {"block": "11"},
            "chain_id": self.chain_id,
            "height": str(height),
            "time": datetime.fromtimestamp(self.time_of(height, now), UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            "last_block_id": {"hash": previous_hash},
        }

    def block(self, height: int, now: Instant) -> dict[str, Any]:
        data = {"txs": [b64encode(transaction_of(height)).decode()]}
        block = {"header": self.header(height, now), "data": data}
        return {"block_id": {"hash": self.block_hash(height, now)}, "block": block}

    def dispatch(self, request: Request, now: Instant) -> tuple[str, Reply | Upgraded]:
        path = method_of(request.target)
        if path == "websocket":
            if request.headers.get("upgrade", "").lower() != "websocket":
                return "unreadable", Reply(status=400, document=b"Bad Request\n")
            return "websocket", Upgraded()
        if path:
            if path in METHODS:
                return (path, self._url_call(request, now))
            return ("unknown", _NOT_FOUND)
        try:
            data = json.loads(request.body)
        except (ValueError, RecursionError):
            failure = rpc_error_response(None, -32700, "Parse error. Invalid JSON")
            return "unreadable", Reply(status=500, document=failure)
        if isinstance(data, list):
            return "batch", self._batch(data, now)
        name = ""
        if isinstance(data, dict):
            name = str(data.get("method"))
        return name if name in METHODS else "unknown", self._batch([data], now)

    def _url_call(self, request: Request, now: Instant) -> Reply:
        """Handle a call of the form `/METHOD?arguments`. With any HTTP method, a form body extends the query."""
        target = request.target
        if "?" not in target:
            target += "?"
        if request.headers.get("content-type") == "application/x-www-form-urlencoded":
            target += "&" + request.body.decode(errors="replace")
        try:
            method = method_of(target)
            call = {"id": CALL_ID, "method": method, "params": params_in(target, METHODS[method][1])}
        except ValueError as error:
            return Reply(
                status=500, document=rpc_response(CALL_ID, error=_invalid(str(error)).reply.document)
            )
        response = self.call(call, now)
        return Reply(status=500 if "error" in response else 200, document=response)

    def _batch(self, calls: list[Any], now: Instant) -> Reply:
        """Handle a batch as CometBFT does: calls without an id are skipped, and a lone response is not in an array."""
        if len(calls) > MAX_BATCH:
            return Reply(document=rpc_error_response(None, -32600, "Invalid Request"))
        answered = [call for call in calls if isinstance(call, dict) and call.get("id") is not None]
        responses = [self.call(call, now) for call in answered]
        if len(responses) == 1:
            return Reply(document=responses[0])
        return Reply(document=responses or None)

    def call(self, call: Mapping[str, Any], now: Instant) -> dict[str, Any]:
        name = str(call.get("method"))
        if name not in METHODS:
            return rpc_error_response(call["id"], -32601, "Method not found")
        method, encodings = METHODS[name]
        try:
            return rpc_response(call["id"], result=method(self, _decode(call.get("params"), encodings), now))
        except Rejected as rejected:
            return rpc_response(call["id"], error=rejected.reply.document)


def transaction_of(height: int) -> bytes:
    """The bytes of the only transaction in the block at `height`."""
    return f"block={height}".encode()


def transaction_hash(transaction: bytes) -> str:
    return hashlib.sha256(transaction).hexdigest().upper()


def internal_error(cause: str) -> Rejected:
    """Build CometBFT's internal error, which it returns for any failing method, even if the client is at fault."""
    return rpc_rejection(-32603, "Internal error", data=cause)


def _invalid(cause: str) -> Rejected:
    return rpc_rejection(-32602, "Invalid params", data=cause)


def _decode(params: object, encodings: Mapping[str, Encoding]) -> Arguments:
    """Decode named or positional arguments by their `encodings`, and return them by name."""
    if isinstance(params, list):
        if len(params) != len(encodings):
            raise _invalid(f"expected {len(encodings)} parameters, got {len(params)}")
        params = dict(zip(encodings, params, strict=True))
    given = params if isinstance(params, dict) else {}
    try:
        return {
            name: _decode_value(given[name], encoding)
            for name, encoding in encodings.items()
            if given.get(name) is not None
        }
    except (ValueError, TypeError) as error:
        raise _invalid("error converting json params to arguments") from error


def _decode_value(value: Any, encoding: Encoding) -> Any:
    if encoding is Encoding.DECIMAL:
        if _INTEGER.fullmatch(value) is None:
            raise ValueError(value)
        return int(value)
    if encoding is Encoding.BASE64:
        return b64decode(value, validate=True)
    if encoding is Encoding.HEX:
        return bytes.fromhex(value)
    return value


def _height(node: CometNode, arguments: Arguments, now: Instant) -> int:
    """The `height` argument, which defaults to the head. Raises Rejected if the node does not have that block."""
    head = node.height(now)
    height: int = arguments.get("height", head)
    if height <= 0:
        raise internal_error(f"height must be greater than 0, but got {height}")
    if height > head:
        raise internal_error(
            f"height {height} must be less than or equal to the current blockchain height {head}"
        )
    if height < node.earliest(now):
        raise internal_error(f"height {height} is not available, lowest height is {node.earliest(now)}")
    return height


def _recent_height(node: CometNode, now: Instant, matches: Callable[[int], bool]) -> int | None:
    head = node.height(now)
    heights = range(head, max(node.earliest(now) - 1, head - RETAINED_BLOCKS), -1)
    return next(filter(matches, heights), None)


def _status(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    """The `status` method. `catching_up` is always false: a real node sets it only during its initial sync."""
    head = node.height(now)
    return {
        "node_info": {"network": node.chain_id, "version": "0.38.21", "moniker": node.name},
        "sync_info": {
            "latest_block_hash": node.block_hash(head, now),
            "latest_block_height": str(head),
            "latest_block_time": node.header(head, now)["time"],
            "earliest_block_height": str(node.earliest(now)),
            "catching_up": False,
        },
    }


def _block(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    return node.block(_height(node, arguments, now), now)


def _header(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    return {"header": node.header(_height(node, arguments, now), now)}


def _height_by_hash(node: CometNode, arguments: Arguments, now: Instant) -> int | None:
    wanted = arguments.get("hash", b"").hex().upper()
    return _recent_height(node, now, lambda height: node.block_hash(height, now) == wanted)


def _block_by_hash(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    height = _height_by_hash(node, arguments, now)
    if height is None:
        return {"block_id": {"hash": ""}, "block": None}
    return node.block(height, now)


def _header_by_hash(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    height = _height_by_hash(node, arguments, now)
    return {"header": None if height is None else node.header(height, now)}


def _commit(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    height = _height(node, arguments, now)
    commit = {"height": str(height), "round": 0, "block_id": {"hash": node.block_hash(height, now)}}
    signed_header = {"header": node.header(height, now), "commit": commit}
    return {"signed_header": signed_header, "canonical": height < node.height(now)}


def _blockchain(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    """The `blockchain` method: the headers from `minHeight` to `maxHeight`, limited to the blocks that the node has.

    As in CometBFT's rpc/core/blocks.go, a height of 0 leaves that end of the range open."""
    lowest = arguments.get("minHeight", 0)
    highest = arguments.get("maxHeight", 0)
    if min(lowest, highest) < 0:
        raise internal_error("heights must be non-negative")
    head = node.height(now)
    highest = min(highest or head, head)
    lowest = max(lowest, node.earliest(now), highest - MAX_BLOCK_METAS + 1)
    if lowest > highest:
        raise internal_error(f"min height {lowest} can't be greater than max height {highest}")
    metas = [
        {"block_id": {"hash": node.block_hash(height, now)}, "header": node.header(height, now)}
        for height in range(highest, lowest - 1, -1)
    ]
    return {"last_height": str(head), "block_metas": metas}


def _block_results(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    return {"height": str(_height(node, arguments, now)), "txs_results": [{"code": 0}]}


def _height_of_tx(node: CometNode, wanted: str, now: Instant) -> int | None:
    height = _recent_height(node, now, lambda each: transaction_hash(transaction_of(each)) == wanted)
    return height if height and height >= node.first_indexed(now) else None


def _tx_at(height: int) -> dict[str, Any]:
    transaction = transaction_of(height)
    return {
        "hash": transaction_hash(transaction),
        "height": str(height),
        "index": 0,
        "tx_result": {"code": 0},
        "tx": b64encode(transaction).decode(),
    }


def _tx(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    wanted = arguments.get("hash", b"").hex().upper()
    height = _height_of_tx(node, wanted, now)
    if height is None:
        raise internal_error(f"tx ({wanted}) not found")
    return _tx_at(height)


def _tx_search(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    """The first page of `tx_search`, only by hash, by height or by a range of heights. Transactions that the node has
    pruned, or does not have yet, are silently omitted."""
    query = _SEARCH.fullmatch(str(arguments.get("query")))
    if query is None:
        raise internal_error("failed to parse query")
    if query["hash"]:
        first = last = _height_of_tx(node, query["hash"].upper(), now) or 0
    else:
        first, last = (int(query["height"] or query[end]) for end in ("first", "last"))
    heights = range(max(first, node.first_indexed(now)), min(last, node.height(now)) + 1)
    return {"txs": [_tx_at(height) for height in heights[:_SEARCH_PAGE]], "total_count": str(len(heights))}


def _abci_query(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    """The `abci_query` method. It returns the queried height as the value of any key; only the store key 0x00 has none.

    As in the Cosmos SDK, a failure is a result with a code and a log message, not a JSON-RPC error."""
    head = node.height(now)
    height = arguments.get("height") or head
    response = {
        "code": 0,
        "log": "",
        "value": b64encode(str(height).encode()).decode(),
        "height": str(height),
    }
    is_pruned = height < max(node.earliest(now), node.first_state(now))
    if str(arguments.get("path")).startswith("/store/"):
        if (is_pruned or height > head) and arguments.get("prove"):
            log = "proof is unexpectedly empty; ensure height has not been pruned: invalid request"
            response |= {"code": 7, "log": log, "value": None, "codespace": "store"}
        elif is_pruned or height > head:
            response |= {"log": "version does not exist", "value": None}
        elif arguments.get("data") == b"\0":
            response["value"] = None
    elif height > head:
        response |= {"code": 26, "log": "cannot query with height in the future", "value": None}
    elif is_pruned:
        log = f"failed to load state at height {height}; version does not exist (latest height: {head})"
        response |= {"code": 18, "log": log, "value": None}
    return {"response": response}


def _broadcast(node: CometNode, arguments: Arguments, now: Instant) -> Any:
    transaction = arguments.get("tx", b"")
    if transaction in node.mempool:
        raise internal_error("tx already exists in cache")
    node.mempool[transaction] = None
    if len(node.mempool) > MAX_MEMPOOL:
        del node.mempool[next(iter(node.mempool))]
    return {"code": 0, "data": "", "log": "", "codespace": "", "hash": transaction_hash(transaction)}


_HEIGHT: Final = {"height": Encoding.DECIMAL}
_TRANSACTION: Final = {"tx": Encoding.BASE64}
_SEARCH_ARGUMENTS: Final = {
    "query": Encoding.TEXT,
    "prove": Encoding.JSON,
    "page": Encoding.DECIMAL,
    "per_page": Encoding.DECIMAL,
    "order_by": Encoding.TEXT,
}

METHODS: Final[
    Mapping[str, tuple[Callable[[CometNode, Arguments, Instant], Any], Mapping[str, Encoding]]]
] = {
    "abci_query": (
        _abci_query,
        {"path": Encoding.TEXT, "data": Encoding.HEX, **_HEIGHT, "prove": Encoding.JSON},
    ),
    "block": (_block, _HEIGHT),
    "block_by_hash": (_block_by_hash, {"hash": Encoding.BASE64}),
    "block_results": (_block_results, _HEIGHT),
    "blockchain": (_blockchain, {"minHeight": Encoding.DECIMAL, "maxHeight": Encoding.DECIMAL}),
    "broadcast_tx_async": (_broadcast, _TRANSACTION),
    "broadcast_tx_sync": (_broadcast, _TRANSACTION),
    "commit": (_commit, _HEIGHT),
    "header": (_header, _HEIGHT),
    "header_by_hash": (_header_by_hash, {"hash": Encoding.HEX}),
    "health": (lambda node, arguments, now: {}, {}),
    "net_info": (lambda node, arguments, now: {"listening": True, "n_peers": "0", "peers": []}, {}),
    "status": (_status, {}),
    "tx": (_tx, {"hash": Encoding.BASE64, "prove": Encoding.JSON}),
    "tx_search": (_tx_search, _SEARCH_ARGUMENTS),
}
"""Each method's function, and the names and encodings of its arguments in order."""
