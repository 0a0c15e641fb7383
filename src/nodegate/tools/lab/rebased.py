"""A simulated IOTA Rebased full node: JSON-RPC without batches, and `/health`. Pure."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar
from urllib.parse import parse_qs

from nodegate.common.errors import Malformed, Refused
from nodegate.common.model import Instant, Seconds
from nodegate.tools.lab import rebased_documents as documents
from nodegate.tools.lab.chain import ChainNode
from nodegate.tools.lab.faults import FaultName
from nodegate.tools.lab.http1 import Request
from nodegate.tools.lab.outcomes import (
    Rejected,
    Reply,
    non_post_reply,
    rpc_error_response,
    rpc_rejection,
    rpc_response,
)
from nodegate.tools.lab.rebased_ledger import (
    GAS_PRICE,
    Coin,
    Effects,
    Executed,
    Ledger,
    execute,
    validate_inputs,
)
from nodegate.tools.lab.rebased_transaction import Document, Transaction, base58, decode, digest_of

PATHS: Final = ("/", "/json-rpc", "/public")
CHECKPOINTS_PER_EPOCH: Final = 100_000
"""Large enough that a lab never reaches the end of an epoch."""
VERSION: Final = "1.15.1"
MAX_PAGE: Final = 50
MAX_CHECKPOINTS: Final = 100
_INVALID: Final = -32602
_TRANSACTION_REFUSED: Final = -32002
_NO_SIGNATURE: Final = "A" * 64  # lab checkpoints are not signed
_ADDRESS: Final = re.compile(r"0x[0-9a-fA-F]{1,64}")
_NUMBER: Final = re.compile(r"[0-9]{1,18}")
Value = TypeVar("Value")
Params = list[Any]


class RebasedNode(ChainNode):
    """One node; the ledger is shared by all."""

    kind = "rebased"

    def __init__(self, ledger: Ledger, *, name: str, delay: Seconds) -> None:
        self.ledger = ledger
        super().__init__(ledger, name=name, delay=delay)

    def lowest(self, now: Instant) -> int:
        """The oldest checkpoint that the node still has, apart from the very first one."""
        kept = self.fault_blocks(FaultName.PRUNED)
        if not kept:
            return 0
        return max(0, self.height(now) - kept + 1)

    @property
    def network(self) -> str:
        """The chain identifier: the first bytes of the genesis checkpoint's digest."""
        first = -1 if self.has_fault(FaultName.WRONG_CHAIN) else 0
        return self.chain.hash_of(first)[2:10]

    def knows(self, executed: Executed, now: Instant) -> bool:
        """True if the node has seen a transaction: its own immediately, others with their checkpoint."""
        return executed.node == self.name or executed.checkpoint <= self.height(now)

    def dispatch(self, request: Request, now: Instant) -> tuple[str, Reply]:
        path, _, query = request.target.partition("?")
        if path == "/health" and request.method == "GET":
            return "health", self._health(query, now)
        if path not in PATHS:
            return "unreadable", Reply(status=404)
        if (reply := non_post_reply(request)) is not None:
            return reply
        try:
            call = json.loads(request.body)
        except (ValueError, RecursionError):
            return "unreadable", Reply(document=rpc_error_response(None, -32700, "Parse error"))
        if isinstance(call, list):
            message = "Batched requests are not supported by this server"
            return "batch", Reply(document=rpc_error_response(None, -32005, message))
        if not isinstance(call, dict) or not isinstance(call.get("method"), str):
            return "unreadable", Reply(document=rpc_error_response(None, -32600, "Invalid request"))
        name = call["method"]
        id_ = call.get("id")
        params = call.get("params")
        if name not in METHODS:
            return "unknown", Reply(document=rpc_error_response(id_, -32601, "Method not found"))
        try:
            if not isinstance(params, list | None):
                raise rpc_rejection(_INVALID, "Invalid params")
            return name, Reply(document=rpc_response(id_, result=METHODS[name](self, params or [], now)))
        except Rejected as rejected:
            return name, Reply(document=rpc_response(id_, error=rejected.reply.document))

    def _health(self, query: str, now: Instant) -> Reply:
        """Check the newest checkpoint's age against the caller's threshold."""
        wanted = parse_qs(query).get("threshold_seconds", [""])[-1]
        if wanted and not (wanted.isascii() and wanted.isdigit()):
            return Reply(status=400, document=b"Failed to deserialize query string")
        old = bool(wanted) and now - self.time_of(self.height(now), now) > int(wanted)
        headers = {"Content-Type": "text/plain; charset=utf-8"}
        if old:
            return Reply(status=503, document=b"down", headers=headers)
        return Reply(status=200, document=b"up", headers=headers)


Method = Callable[[RebasedNode, list[Any], Instant], Any]
"""Returns a call's result. Raises Rejected with the error."""


def _param(params: Params, index: int, kind: type[Value], default: Value | None = None) -> Value:
    """A positional parameter, or `default` if omitted. Raises Rejected if it has the wrong type."""
    if index < len(params) and params[index] is not None:
        value = params[index]
    else:
        value = default
    if not isinstance(value, kind) or (kind is int and isinstance(value, bool)):
        raise _invalid(f"parameter {index} is missing or has the wrong type")
    return value


def _invalid(message: str) -> Rejected:
    return rpc_rejection(_INVALID, f"Invalid params: {message}")


def _address(text: object) -> str:
    """Normalise an address or object id to its full length."""
    if not isinstance(text, str) or _ADDRESS.fullmatch(text) is None:
        raise _invalid("not a 0x-prefixed hexadecimal address")
    return "0x" + text[2:].lower().zfill(64)


# ---- Checkpoints


def _checkpoint(node: RebasedNode, number: int, now: Instant) -> Document:
    ledger = node.ledger
    own = digest_of("TransactionData", f"{ledger.seed}/{number}".encode())
    return {
        "epoch": str(number // CHECKPOINTS_PER_EPOCH),
        "sequenceNumber": str(number),
        "digest": _digest(node, number, now),
        "networkTotalTransactions": str(ledger.total(number)),
        **({"previousDigest": _digest(node, number - 1, now)} if number else {}),
        "epochRollingGasCostSummary": documents.gas(),
        "timestampMs": str(node.time_of(number, now) * 1000),
        "transactions": [own, *ledger.included(number)],
        "checkpointCommitments": [],
        "validatorSignature": _NO_SIGNATURE,
    }


def _digest(node: RebasedNode, number: int, now: Instant) -> str:
    return base58(bytes.fromhex(node.hash_of(number, now)[2:]))


def _available(node: RebasedNode, number: int, now: Instant) -> int:
    """Return `number` if the node has that checkpoint; genesis is never pruned. Raises Rejected."""
    if number > node.height(now) or 0 < number < node.lowest(now):
        raise rpc_rejection(_INVALID, f"Verified checkpoint not found for sequence number {number}")
    return number


def _get_checkpoint(node: RebasedNode, params: Params, now: Instant) -> Any:
    wanted = str(_param(params, 0, object))
    newest = node.height(now)
    if _NUMBER.fullmatch(wanted) is not None:
        return _checkpoint(node, _available(node, int(wanted), now), now)
    recent = range(newest, max(node.lowest(now), newest - 1_000), -1)
    found = next((number for number in recent if _digest(node, number, now) == wanted), None)
    if found is None:
        raise rpc_rejection(_INVALID, f"Verified checkpoint not found for digest {wanted[:64]}")
    return _checkpoint(node, found, now)


def _get_checkpoints(node: RebasedNode, params: Params, now: Instant) -> Any:
    cursor = str(_param(params, 0, object, ""))
    limit = _param(params, 1, int, MAX_CHECKPOINTS)
    if _param(params, 2, bool, default=False):
        step = -1
        end = -1
    else:
        step = 1
        end = node.height(now) + 1
    if cursor and _NUMBER.fullmatch(cursor) is None:
        raise _invalid("the cursor is not a number")
    if cursor:
        first = int(cursor) + step
    elif step > 0:
        first = 0
    else:
        first = node.height(now)
    numbers = range(first, end, step)[: min(max(limit, 1), MAX_CHECKPOINTS)]
    next_cursor = cursor or None
    if numbers:
        next_cursor = str(numbers[-1])
    return {
        "data": [_checkpoint(node, _available(node, number, now), now) for number in numbers],
        "nextCursor": next_cursor,
        "hasNextPage": bool(numbers) and numbers[-1] + step != end,
    }


# ---- Coins, which are the only objects


def _coins(node: RebasedNode, params: Params, now: Instant, kind: object = documents.COIN) -> list[Coin]:
    """The coins of the address in the first parameter, if they are of this kind."""
    found = node.ledger.coins(_address(_param(params, 0, object)), lambda executed: node.knows(executed, now))
    if str(kind or documents.COIN).endswith("::iota::IOTA"):
        return found
    return []


def _page(coins: list[Coin], params: Params, first: int, show: Callable[[Coin], Any]) -> Document:
    """One page of coins; its cursor and its limit are the parameters from `first` on."""
    cursor = _param(params, first, str, "")
    limit = _param(params, first + 1, int, MAX_PAGE)
    names = [coin.id for coin in coins]
    begin = 0
    if cursor in names:
        begin = names.index(cursor) + 1
    shown = coins[begin : begin + min(max(limit, 1), MAX_PAGE)]
    next_cursor = cursor or None
    if shown:
        next_cursor = shown[-1].id
    return {
        "data": [show(coin) for coin in shown],
        "nextCursor": next_cursor,
        "hasNextPage": begin + len(shown) < len(coins),
    }


def _get_coins(node: RebasedNode, params: Params, now: Instant) -> Any:
    found = _coins(node, params, now, _param(params, 1, object, documents.COIN))
    return _page(found, params, 2, documents.coin_document)


def _get_balance(node: RebasedNode, params: Params, now: Instant) -> Any:
    kind = _param(params, 1, str, documents.COIN)
    found = _coins(node, params, now, kind)
    total = str(sum(coin.balance for coin in found))
    return {"coinType": kind, "coinObjectCount": len(found), "totalBalance": total}


def _get_owned_objects(node: RebasedNode, params: Params, now: Instant) -> Any:
    options = _param(params, 1, dict, {}).get("options") or {}
    return _page(_coins(node, params, now), params, 2, lambda coin: documents.object_document(coin, options))


def _object(node: RebasedNode, name: Any, options: Mapping[str, Any], now: Instant) -> Any:
    id_ = _address(name)
    coin = node.ledger.coin(id_, lambda executed: node.knows(executed, now))
    if coin is None:
        return {"error": {"code": "notExists", "object_id": id_}}
    if coin.owner is None:
        gone = {"object_id": id_, "version": coin.version, "digest": coin.ref.digest}
        return {"error": {"code": "deleted", **gone}}
    return documents.object_document(coin, options)


def _multi_get(
    show: Callable[[RebasedNode, Any, Mapping[str, Any], Instant], Any],
) -> Method:
    def method(node: RebasedNode, params: Params, now: Instant) -> Any:
        wanted = _param(params, 0, list)
        if len(wanted) > MAX_PAGE:
            raise _invalid(f"Input exceeds limit of {MAX_PAGE}")
        return [show(node, each, _param(params, 1, dict, {}), now) for each in wanted]

    return method


# ---- Transactions


def _known(node: RebasedNode, digest: Any, now: Instant) -> Executed | None:
    executed = None
    if isinstance(digest, str):
        executed = node.ledger.executed.get(digest)
    if executed is not None and node.knows(executed, now) and executed.checkpoint >= node.lowest(now):
        return executed
    return None


def _transaction(node: RebasedNode, digest: Any, options: Mapping[str, Any], now: Instant) -> Any:
    executed = _known(node, digest, now)
    if executed is None:
        raise rpc_rejection(
            _INVALID, f"Could not find the referenced transaction [TransactionDigest({digest})]."
        )
    document = documents.transaction_document(executed, options, executed.checkpoint // CHECKPOINTS_PER_EPOCH)
    if executed.checkpoint <= node.height(now):
        document["timestampMs"] = str(node.time_of(executed.checkpoint, now) * 1000)
        document["checkpoint"] = str(executed.checkpoint)
    return document


def _execute(node: RebasedNode, params: Params, now: Instant) -> Any:
    raw = _bytes(params[0] if params else None)
    signatures = tuple(_param(params, 1, list))
    for signature in signatures:
        _bytes(signature)
    options = _param(params, 2, dict, {})
    wait = _param(params, 3, str, "")
    digest = digest_of("TransactionData", raw)
    executed = node.ledger.executed.get(digest)
    if executed is None:
        transaction, outcome = _simulate(node, raw, paid=True)
        next_one = node.chain.height(now) + 1
        executed = Executed(
            transaction=transaction,
            raw=raw,
            signatures=signatures,
            outcome=outcome,
            node=node.name,
            checkpoint=next_one,
        )
        node.ledger.add(executed)
    document = documents.transaction_document(executed, options, executed.checkpoint // CHECKPOINTS_PER_EPOCH)
    return document | {"confirmedLocalExecution": wait == "WaitForLocalExecution"}


def _dry_run(node: RebasedNode, params: Params, now: Instant) -> Any:
    transaction, outcome = _simulate(node, _bytes(params[0] if params else None), paid=False)
    return {
        "effects": documents.effects(transaction, outcome, node.height(now) // CHECKPOINTS_PER_EPOCH),
        "events": [],
        "objectChanges": documents.object_changes(transaction, outcome),
        "balanceChanges": documents.balance_changes(outcome),
        "input": transaction.document(),
    }


def _bytes(text: object) -> bytes:
    try:
        return base64.b64decode(text if isinstance(text, str) else "-", validate=True)
    except ValueError as error:
        raise _invalid("not a base64 string") from error


def _simulate(node: RebasedNode, raw: bytes, *, paid: bool) -> tuple[Transaction, Effects]:
    """Decode and simulate a transaction. Raises Rejected if nodes would not accept it."""
    try:
        transaction = decode(raw)
        if paid and not transaction.payment:
            raise Refused("No gas payment")
        return transaction, execute(transaction, validate_inputs(transaction, node.ledger))
    except Malformed as error:
        raise _invalid(str(error)) from error
    except Refused as error:
        raise rpc_rejection(
            _TRANSACTION_REFUSED,
            "Transaction execution failed due to issues with transaction inputs, please review the errors and "
            f"try again:\n- {error}",
        ) from error


def _discover(node: RebasedNode, params: Params, now: Instant) -> Any:
    return {
        "openrpc": "1.2.6",
        "info": {"title": "JSON-RPC of a simulated IOTA Rebased node", "version": VERSION},
        "methods": [{"name": name, "params": []} for name in METHODS],
    }


METHODS: Final[Mapping[str, Method]] = {
    "iota_dryRunTransactionBlock": _dry_run,
    "iota_executeTransactionBlock": _execute,
    "iota_getChainIdentifier": lambda node, params, now: node.network,
    "iota_getCheckpoint": _get_checkpoint,
    "iota_getCheckpoints": _get_checkpoints,
    "iota_getLatestCheckpointSequenceNumber": lambda node, params, now: str(node.height(now)),
    "iota_getObject": lambda node, params, now: _object(
        node, _param(params, 0, str), _param(params, 1, dict, {}), now
    ),
    "iota_getTotalTransactionBlocks": lambda node, params, now: str(node.ledger.total(node.height(now))),
    "iota_getTransactionBlock": lambda node, params, now: _transaction(
        node, _param(params, 0, str), _param(params, 1, dict, {}), now
    ),
    "iota_isTransactionIndexedOnNode": lambda node, params, now: (
        _known(node, _param(params, 0, str), now) is not None
    ),
    "iota_multiGetObjects": _multi_get(_object),
    "iota_multiGetTransactionBlocks": _multi_get(_transaction),
    "iotax_getAllBalances": lambda node, params, now: [_get_balance(node, params[:1], now)],
    "iotax_getAllCoins": lambda node, params, now: _page(
        _coins(node, params, now), params, 1, documents.coin_document
    ),
    "iotax_getBalance": _get_balance,
    "iotax_getCoins": _get_coins,
    "iotax_getOwnedObjects": _get_owned_objects,
    "iotax_getReferenceGasPrice": lambda node, params, now: str(GAS_PRICE),
    "rpc.discover": _discover,
}
