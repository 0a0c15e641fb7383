"""Cache keys of calls, and the checks that a result must pass to be stored. Pure.

Results are validated as JSON, but only the few fields that identify their block are decoded."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from hashlib import blake2b
from typing import Any

import msgspec
from msgspec import Raw

from nodegate.relay.jsonrpc import Buffer

HASH = re.compile(r"0x[0-9a-fA-F]{64}|[1-9A-HJ-NP-Za-km-z]{32,44}")
"""Of a block or transaction: hexadecimal, or base58 on IOTA."""

_NUMBER = re.compile(r"0x[0-9a-fA-F]{1,14}|[0-9]{1,16}")
_HEX_STRING = re.compile(rb'(?<!\\)"0x[0-9a-f]*+[A-F][0-9a-fA-F]*+"(?!:)')
_PLAIN_ID = re.compile(rb'0|-?[1-9][0-9]{0,14}|"[ !#-\[\]-~]*"')
_EMPTY = re.compile(rb'\[\s*\]|\{\s*\}|"(?:0x)?"')

NULL = Raw(b"null")


class _Request(msgspec.Struct):
    method: str
    id: Raw
    params: Any = None


class _Response(msgspec.Struct):
    id: Raw
    result: Raw = NULL
    error: Raw = NULL


class Item(msgspec.Struct, rename="camel", gc=False):
    """The fields of a block, checkpoint, transaction, receipt, log or trace that say what it belongs to."""

    number: int | str | None = None
    block_number: int | str | None = None
    sequence_number: int | str | None = None
    hash: str | None = None
    digest: str | None = None
    block_hash: str | None = None
    transaction_hash: str | None = None
    transaction_index: int | str | None = None
    removed: bool | None = None
    error: Raw = NULL
    action: Raw = NULL

    @property
    def height(self) -> int | None:
        named = (self.block_number, self.number, self.sequence_number)
        return next((number_of(each) for each in named if each is not None), None)

    @property
    def hashes(self) -> set[str]:
        return {
            each.lower() for each in (self.hash, self.digest, self.block_hash, self.transaction_hash) if each
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """A JSON-RPC call; `text` and `id` are as the client wrote them, `request` is the canonical form of `params`. `block`
    is the number or hash that it names, or None if it is not cacheable."""

    text: bytes
    id: bytes
    method: str
    params: Any
    request: str
    block: int | str | None

    @property
    def key(self) -> str:
        return key_of(self.method, self.request)


def key_of(*parts: str) -> str:
    return blake2b("\n".join(parts).encode(errors="surrogateescape"), digest_size=16).hexdigest()


def canonical(value: object) -> str:
    """JSON without white space, with sorted fields and lower-case hexadecimal strings."""
    return _HEX_STRING.sub(
        lambda match: match[0].lower(), msgspec.json.encode(value, order="sorted")
    ).decode()


def number_of(value: object) -> int | None:
    """A block number: an integer, or a hexadecimal or decimal string."""
    if isinstance(value, str) and _NUMBER.fullmatch(value):
        return int(value, 16 if value.startswith("0x") else 10)
    return value if type(value) is int else None


def final_block(value: object, finalized: int) -> int | str | None:
    """The number in `value` if that block is final, or the hash, which may be. None for anything else, such as a tag."""
    if isinstance(value, dict):  # EIP-1898
        named = value.keys() - {"requireCanonical"}
        value = value[named.pop()] if named in ({"blockNumber"}, {"blockHash"}) else None
    if not isinstance(value, str):
        return None
    if (number := number_of(value)) is not None:
        return number if number <= finalized else None
    return value if HASH.fullmatch(value) else None


def parse_calls(body: bytes, methods: Mapping[str, str], finalized: int) -> list[Call] | None:
    """The calls of a body; `methods` is `PoolState.methods`. None if responses could not be matched to them safely."""
    try:
        is_batch = body.lstrip().startswith(b"[")
        raw_calls = (
            [bytes(each) for each in msgspec.json.decode(body, type=list[Raw])] if is_batch else [body]
        )
        calls = [_parse_call(text, methods, finalized) for text in raw_calls]
    except (ValueError, RecursionError):
        return None
    # Otherwise a client could have the result of one call stored for another.
    distinct = len({call.id for call in calls if _PLAIN_ID.fullmatch(call.id)}) == len(calls)
    return calls if distinct or len(calls) == 1 else None


def _parse_call(text: bytes, methods: Mapping[str, str], finalized: int) -> Call:
    call = msgspec.json.decode(text, type=_Request)
    block = None
    if (path := methods.get(call.method)) is not None:
        value = _argument(call.params, path)
        if value is None and "." in path:  # a filter may name one block instead of a range
            value = _argument(call.params, f"{path.rpartition('.')[0]}.blockHash")
        block = final_block(value, finalized)
    request = "" if block is None else canonical(call.params)
    return Call(
        text=text, id=bytes(call.id), method=call.method, params=call.params, request=request, block=block
    )


def _argument(value: Any, path: str) -> Any:
    for part in path.split("."):
        if isinstance(value, list) and part.isdecimal() and int(part) < len(value):
            value = value[int(part)]
        else:
            value = value.get(part) if isinstance(value, dict) else None
    return value


def result_of(response: Buffer, call_id: bytes) -> Raw | None:
    """The result of a well-formed, successful response to the call `call_id`; None otherwise, and for `null`."""
    try:
        parsed = msgspec.json.decode(response, type=_Response)
        is_own = msgspec.json.decode(parsed.id) == msgspec.json.decode(call_id)
    except (ValueError, RecursionError):
        return None
    return parsed.result if is_own and parsed.error == NULL and parsed.result != NULL else None


def is_empty(result: Raw) -> bool:
    """True for what nodes also return when they lack the data."""
    return _EMPTY.fullmatch(memoryview(result)) is not None


class Finding(Enum):
    UNUSABLE = auto()  # about another block than the requested one, or incomplete
    NO_HEIGHT = auto()  # the call names a hash, and the result does not say which block that is in


def height_of(result: Raw, block: int | str) -> int | Finding:
    """The height of the block that a non-empty result is about, after checking that it is the requested `block`."""
    try:
        parsed = msgspec.json.decode(result, type=Item | list[Item | str] | str | int)
    except (ValueError, RecursionError):
        return Finding.UNUSABLE
    items = [each for each in (parsed if isinstance(parsed, list) else [parsed]) if isinstance(each, Item)]
    # A block's trace has an error for each transaction whose tracer timed out. With an action, it is the transaction's own.
    if isinstance(parsed, list) and any(
        item.removed or (item.error != NULL and item.action == NULL) for item in items
    ):
        return Finding.UNUSABLE
    located = [item for item in items if item.height is not None]
    heights = {item.height for item in located}
    if isinstance(block, int):
        return block if heights <= {block} else Finding.UNUSABLE
    if len(heights) > 1 or any(block.lower() not in item.hashes for item in located):
        return Finding.UNUSABLE
    height = next(iter(heights), None)
    return Finding.NO_HEIGHT if height is None else height


class _RestBody(msgspec.Struct):
    data: Raw = NULL
    finalized: bool | None = None
    execution_optimistic: bool | None = None


def is_final_document(body: Buffer, content_type: str, block: int | str) -> bool:
    """Whether a beacon node's successful response may be stored. Only JSON states whether a root is finalized."""
    if "json" not in content_type:
        return isinstance(block, int) and len(body) > 0 and "octet-stream" in content_type
    try:
        parsed = msgspec.json.decode(body, type=_RestBody)
    except (ValueError, RecursionError):
        return False
    is_final = isinstance(block, int) if parsed.finalized is None else parsed.finalized
    return is_final and not parsed.execution_optimistic and parsed.data != NULL and not is_empty(parsed.data)
