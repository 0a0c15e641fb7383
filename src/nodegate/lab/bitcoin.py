"""A simulated Bitcoin node that behaves like Bitcoin Core before version 28 and its forks, such as Litecoin Core. Pure.

It requires Basic authentication, responds in JSON-RPC 1.0, and gives a failed call an HTTP error status. Each block has
one transaction. There are no coins, so it accepts any transaction of a plausible size.
"""

from __future__ import annotations

import hashlib
import json
import re
from base64 import b64encode
from collections.abc import Callable, Mapping
from typing import Any, Final

from nodegate.lab.chain import Chain, ChainNode
from nodegate.lab.faults import FaultName
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Rejected, Reply, rpc_rejection
from nodegate.model import Instant, Seconds

FIRST_HEIGHT: Final = 900_000
PEERS: Final = 10
MIN_TRANSACTION_BYTES: Final = 60
MAX_MEMPOOL: Final = 1_000

_STATUSES: Final = {-32600: 400, -32601: 404}
"""The HTTP status of a failed call, by error code. Any other code has status 500."""

_HEX: Final = re.compile(r"(?:[0-9a-fA-F]{2})+")
_HEIGHT_DIGITS: Final = 8
_NO_INDEX: Final = (
    "No such mempool transaction. Use -txindex or provide a block hash to enable blockchain transaction queries. "
    "Use gettransaction for wallet transactions."
)
_CHALLENGE: Final = {"WWW-Authenticate": 'Basic realm="jsonrpc"'}

Arguments = Mapping[str, Any]


class BitcoinChain(Chain):
    def __init__(self, *, seed: str, now: Instant, step: float) -> None:
        super().__init__(seed=f"{seed}/bitcoin", now=now, step=step, first=FIRST_HEIGHT)


class BitcoinNode(ChainNode):
    """A simulated Bitcoin node with its own RPC password. All Bitcoin nodes of a lab share one chain."""

    kind = "bitcoin"

    def __init__(self, chain: Chain, *, name: str, delay: Seconds) -> None:
        super().__init__(chain, name=name, delay=delay)
        self.login = "lab:" + _digest(f"{chain.seed}/password/{name}")[:20]
        self.mempool: dict[str, str] = {}  # raw transactions by txid; they are not gossiped to other nodes

    def headers(self) -> Mapping[str, str]:
        return {"Content-Type": "application/json"}

    def encode(self, reply: Reply, duration: Seconds) -> bytes:
        body = super().encode(reply, duration)
        if not isinstance(reply.document, dict | list):
            return body
        return body + b"\n"

    def dispatch(self, request: Request, now: Instant) -> tuple[str, Reply]:
        if request.target != "/":
            return "unreadable", Reply(status=404)
        if request.method != "POST":
            return "unreadable", Reply(status=405, document=b"JSONRPC server handles only POST requests")
        if request.headers.get("authorization") != f"Basic {b64encode(self.login.encode()).decode()}":
            return "unauthorized", Reply(status=401, headers=_CHALLENGE)
        try:
            data = json.loads(request.body)
        except (ValueError, RecursionError):
            return "unreadable", _reply(_failure(None, -32700, "Parse error"))
        if isinstance(data, list):
            return "batch", Reply(document=[self._call(item, now) for item in data])
        if not isinstance(data, dict):
            return "unreadable", _reply(_failure(None, -32700, "Top-level object parse error"))
        name = str(data.get("method"))
        return name if name in METHODS else "unknown", _reply(self._call(data, now))

    def _call(self, call: object, now: Instant) -> dict[str, Any]:
        if not isinstance(call, dict):
            return _failure(None, -32600, "Invalid Request object")
        try:
            result = self._execute(call.get("method"), call.get("params"), now)
        except Rejected as rejected:
            return _failure(call.get("id"), **rejected.reply.document)
        return {"result": result, "error": None, "id": call.get("id")}

    def _execute(self, name: object, params: object, now: Instant) -> Any:
        if name is None:
            raise rpc_rejection(-32600, "Missing method")
        if not isinstance(name, str):
            raise rpc_rejection(-32600, "Method must be a string")
        if not isinstance(params, list | dict | None):
            raise rpc_rejection(-32600, "Params must be an array or object")
        if name not in METHODS:
            raise rpc_rejection(-32601, "Method not found")
        method, names = METHODS[name]
        return method(self, _named(name, names, params or []), now)

    def block_hash(self, height: int, now: Instant) -> str:
        """A block's hash. It begins with zeros like a real one, and ends with the height, for lookups by hash."""
        digits = self.hash_of(height, now).removeprefix("0x")
        if self.has_fault(FaultName.WRONG_CHAIN):
            digits = _digest(f"other network/{digits}")
        return f"{0:019}{digits[:37]}{height:0{_HEIGHT_DIGITS}x}"

    def txid(self, height: int, now: Instant) -> str:
        """The id of the block's only transaction. It ends with the block's height, for lookups by id."""
        return f"{_digest(self.block_hash(height, now))[:56]}{height:0{_HEIGHT_DIGITS}x}"

    def first_block(self, now: Instant) -> int:
        """The oldest block that is not pruned. A pruned node keeps all headers."""
        return self.oldest_kept(FaultName.PRUNED, now)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _failure(call_id: object, code: int, message: str) -> dict[str, Any]:
    return {"result": None, "error": {"code": code, "message": message}, "id": call_id}


def _reply(response: Mapping[str, Any]) -> Reply:
    if response["error"] is None:
        return Reply(document=response)
    return Reply(status=_STATUSES.get(response["error"]["code"], 500), document=response)


def _named(method: str, names: tuple[str, ...], params: list[Any] | dict[str, Any]) -> Arguments:
    """Map a call's arguments to their `names`, of which the first is required.

    A wrong number of arguments is rejected with a usage line, in place of a real node's help text."""
    if isinstance(params, dict) and (unknown := [name for name in params if name not in names]):
        raise rpc_rejection(-8, f"Unknown named parameter {unknown[0]}")
    if len(params) > len(names) or (names and not params):
        raise rpc_rejection(-1, " ".join((method, *names)))
    if isinstance(params, dict):
        return params
    return dict(zip(names, params, strict=False))


def _hash_argument(value: object, name: str) -> str:
    if not isinstance(value, str):
        raise rpc_rejection(-1, "JSON value is not a string as expected")
    if len(value) != 64:
        raise rpc_rejection(-8, f"{name} must be of length 64 (not {len(value)}, for '{value}')")
    if _HEX.fullmatch(value) is None:
        raise rpc_rejection(-8, f"{name} must be hexadecimal string (not '{value}')")
    return value.lower()


def _find_block(node: BitcoinNode, value: object, now: Instant, *, name: str) -> int:
    """The height of the block with this hash."""
    block_hash = _hash_argument(value, name)
    height = int(block_hash[-_HEIGHT_DIGITS:], 16)
    if height > node.height(now) or node.block_hash(height, now) != block_hash:
        raise rpc_rejection(-5, "Block not found")
    return height


def _header(node: BitcoinNode, height: int, now: Instant) -> dict[str, Any]:
    header = {
        "hash": node.block_hash(height, now),
        "confirmations": node.height(now) - height + 1,
        "height": height,
        "version": 0x20000000,
        "merkleroot": node.txid(height, now),
        "time": node.time_of(height, now),
        "nonce": 0,
        "bits": "207fffff",
        "nTx": 1,
    }
    if height > 0:
        header["previousblockhash"] = node.block_hash(height - 1, now)
    if height < node.height(now):
        header["nextblockhash"] = node.block_hash(height + 1, now)
    return header


def _raw(name: str, size: int) -> str:
    """`size` bytes of deterministic filler in hex, standing in for the header, block or transaction `name`."""
    return hashlib.shake_128(name.encode()).hexdigest(size)


def _blockchain_info(node: BitcoinNode, arguments: Arguments, now: Instant) -> Any:
    height = node.height(now)
    info = {
        "chain": "regtest",
        "blocks": height,
        "headers": node.latest(now),
        "bestblockhash": node.block_hash(height, now),
        "mediantime": node.time_of(height - 5, now),
        # As on a real node, this stays false even if the node falls behind later.
        "initialblockdownload": False,
        "pruned": node.first_block(now) > 0,
        "warnings": "",
    }
    if info["pruned"]:
        info["pruneheight"] = node.first_block(now)
    return info


def _network_info(node: BitcoinNode, arguments: Arguments, now: Instant) -> Any:
    return {"version": 210200, "subversion": "/NodegateLab:0.21.2/", "connections": PEERS, "warnings": ""}


def _block_hash(node: BitcoinNode, arguments: Arguments, now: Instant) -> Any:
    height = arguments["height"]
    if not isinstance(height, int) or isinstance(height, bool):
        raise rpc_rejection(-1, "JSON value is not an integer as expected")
    if not 0 <= height <= node.height(now):
        raise rpc_rejection(-8, "Block height out of range")
    return node.block_hash(height, now)


def _block_header(node: BitcoinNode, arguments: Arguments, now: Instant) -> Any:
    header = _header(node, _find_block(node, arguments.get("blockhash"), now, name="hash"), now)
    if arguments.get("verbose") is False:
        return _raw(header["hash"], 80)
    return header


def _block(node: BitcoinNode, arguments: Arguments, now: Instant) -> Any:
    height = _find_block(node, arguments.get("blockhash"), now, name="blockhash")
    if height < node.first_block(now):
        raise rpc_rejection(-1, "Block not available (pruned data)")
    header = _header(node, height, now)
    txid = node.txid(height, now)
    verbosity = arguments.get("verbosity")
    if verbosity in (0, False):
        return _raw(header["hash"], 80) + "01" + _raw(txid, 100)
    if verbosity in (1, None):
        return {**header, "tx": [txid]}
    return {**header, "tx": [{"txid": txid, "hex": _raw(txid, 100)}]}


def _transaction(node: BitcoinNode, arguments: Arguments, now: Instant) -> Any:
    """getrawtransaction, as with `-txindex`. A pruned node has no such index, so it searches only its mempool."""
    txid = _hash_argument(arguments.get("txid"), "parameter 1")
    height = int(txid[-_HEIGHT_DIGITS:], 16)
    found: dict[str, Any]
    if txid in node.mempool:
        found = {"txid": txid, "hex": node.mempool[txid]}
    elif node.first_block(now):
        raise rpc_rejection(-5, _NO_INDEX)
    elif height <= node.height(now) and node.txid(height, now) == txid:
        found = {
            "txid": txid,
            "hex": _raw(txid, 100),
            "blockhash": node.block_hash(height, now),
            "confirmations": node.height(now) - height + 1,
        }
    else:
        raise rpc_rejection(
            -5, "No such mempool or blockchain transaction. Use gettransaction for wallet transactions."
        )
    if arguments.get("verbose"):
        return found
    return found["hex"]


def _send(node: BitcoinNode, arguments: Arguments, now: Instant) -> Any:
    text = arguments.get("hexstring")
    if not isinstance(text, str) or _HEX.fullmatch(text) is None or len(text) < 2 * MIN_TRANSACTION_BYTES:
        raise rpc_rejection(-22, "TX decode failed. Make sure the tx has at least one input.")
    txid = hashlib.sha256(hashlib.sha256(bytes.fromhex(text)).digest()).digest()[::-1].hex()
    node.mempool[txid] = text
    if len(node.mempool) > MAX_MEMPOOL:
        del node.mempool[next(iter(node.mempool))]
    return txid


METHODS: Final[Mapping[str, tuple[Callable[[BitcoinNode, Arguments, Instant], Any], tuple[str, ...]]]] = {
    "getbestblockhash": (lambda node, arguments, now: node.block_hash(node.height(now), now), ()),
    "getblock": (_block, ("blockhash", "verbosity")),
    "getblockchaininfo": (_blockchain_info, ()),
    "getblockcount": (lambda node, arguments, now: node.height(now), ()),
    "getblockhash": (_block_hash, ("height",)),
    "getblockheader": (_block_header, ("blockhash", "verbose")),
    "getconnectioncount": (lambda node, arguments, now: PEERS, ()),
    "getnetworkinfo": (_network_info, ()),
    "getrawmempool": (lambda node, arguments, now: list(node.mempool), ()),
    "getrawtransaction": (_transaction, ("txid", "verbose")),
    "sendrawtransaction": (_send, ("hexstring", "maxfeerate")),
}
"""Each method's function, and the names of its arguments in order."""
