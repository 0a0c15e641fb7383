"""Cache keys of calls, and the checks that a result must pass to be stored. Pure.

Results are validated as JSON, but only the few fields that identify their block are decoded."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from functools import cache
from hashlib import blake2b
from typing import Any

import msgspec
from msgspec import Raw

from nodegate.kinds.fields import optional_quantity
from nodegate.relay.block_ids import TAGS, parse_block, parse_decimal_block
from nodegate.relay.jsonrpc import NULL, Buffer, Call

_HEX_STRING = re.compile(rb'(?<!\\)"0x[0-9a-f]*+[A-F][0-9a-fA-F]*+"(?!:)')
_PLAIN_ID = r'(?:0|-?[1-9][0-9]{0,14}|"[ !#-\[\]-~]*")'
_PLAIN_IDS = re.compile(rf"{_PLAIN_ID}(?:,{_PLAIN_ID})*")
_EMPTY = re.compile(rb'\[\s*\]|\{\s*\}|"(?:0x)?"|false')

_SORTED = msgspec.json.Encoder(order="sorted")
_EMPTY_DIGEST = blake2b(digest_size=16)


class Item(msgspec.Struct, rename="camel", gc=False):
    """The fields of a block, checkpoint, transaction, receipt, log or trace from which the cache learns which block a
    result is about, and whether the result is complete."""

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
        return next((optional_quantity(each) for each in named if each is not None), None)

    @property
    def hashes(self) -> set[str]:
        return {
            each.lower() for each in (self.hash, self.digest, self.block_hash, self.transaction_hash) if each
        }


_RESULT: msgspec.json.Decoder[Item | list[Item | str] | int | bool] = msgspec.json.Decoder(
    Item | list[Item | str] | int | bool
)


class CacheableCall(Call, frozen=True):
    """A call whose result may be in the persistent cache."""

    block: int | str
    """The number of the finalized block that the call names, or a block or transaction hash, which may be
    unfinalized."""
    request: str
    """The call's arguments as canonical JSON."""
    key: str
    path: str = ""
    """The URL path to which the call was sent; empty for the pool's default API."""


class MethodRules(msgspec.Struct, frozen=True, kw_only=True):
    """The settings from a method's policy that affect how its results are cached."""

    is_decimal: bool = False
    """Whether the chain writes block heights in decimal."""
    has_own_fields: bool = False
    """Whether the chain writes heights in hexadecimal, but not in the EVM's fields such as `blockNumber`. A result's
    height is then read at the paths that the policy names."""
    params: tuple[tuple[str, ...], ...] = ()
    """The accepted names of each positional argument, for calls that pass arguments by name."""
    conditions: dict[str, frozenset[str]] = {}
    """The JSON values that each argument, by position, must have for the call's result to be cached (the policy's
    `persist_if`)."""
    depth: int = 0
    """The number of later blocks that must also be finalized before a result is cached (the policy's
    `persist_depth`)."""
    height: str | None = None
    """The comma-separated paths at which a result may state its block's height."""


def key_of(*parts: str) -> str:
    # Copying a hash object is cheaper than creating one.
    digest = _EMPTY_DIGEST.copy()
    digest.update("\n".join(parts).encode("utf-8", "surrogateescape"))
    return digest.hexdigest()


def entry_key(block: int | str, method: str, request: str) -> str:
    """Return a call's cache key. Keys sort by block, so that reads of consecutive blocks touch adjacent index pages."""
    if isinstance(block, int):
        return f"{block:08x}{key_of(method, request)}"
    return block[-8:].lower() + key_of(method, request)


def canonical(value: object) -> str:
    """JSON without white space, with sorted fields and lower-case hexadecimal strings."""
    text = _SORTED.encode(value)
    if not text.islower():
        text = _HEX_STRING.sub(lambda match: match[0].lower(), text)
    return text.decode()


def final_block(argument: object, finalized: int) -> int | str | None:
    """Return the block number in a call's argument if it is at most `finalized`. Return a hash too, although its block
    may not be finalized. Return None for anything else, such as `latest`."""
    block = parse_block(argument)
    if isinstance(block, int):
        return block if block <= finalized else None
    if block in TAGS:
        return None
    return block


def as_cacheable(
    call: Call, methods: Mapping[str, str], finalized: int, rules: MethodRules | None = None, path: str = ""
) -> CacheableCall | None:
    """Return the call with its block and cache key, or None if its result cannot be in the cache.

    - `methods`: for each cacheable method, the path of the argument that names its block.
    - `finalized`: the height of the pool's finalized block.
    - `path`: the call's URL path; empty for the pool's default API."""
    argument = methods.get(call.method)
    if argument is None:
        return None
    if rules is None:
        block = final_block(_block_argument(call.params, argument), finalized)
    else:
        block = _final_block_under(rules, call.params, argument, finalized)
    if block is None:
        return None
    request = canonical(call.params)
    key = entry_key(block, call.method, path + request)
    return CacheableCall(call.text, call.id, call.method, call.params, block, request, key, path)


def _block_argument(params: Any, path: str) -> Any:
    argument = _argument(params, path)
    # If a log filter has no block range, its `blockHash` field names the block instead.
    if argument is None and "." in path:
        return _argument(params, f"{path.rpartition('.')[0]}.blockHash")
    return argument


def _final_block_under(rules: MethodRules, params: Any, path: str, finalized: int) -> int | str | None:
    """Return the finalized block number or the hash that a call names. Return None if it names neither, or if the
    policy's `persist_if` or `persist_depth` forbids caching the call."""
    if rules.params and isinstance(params, dict):
        params = [next((params[name] for name in names if name in params), None) for names in rules.params]
    if any(canonical(_argument(params, each)) not in values for each, values in rules.conditions.items()):
        return None
    if not rules.is_decimal:
        return final_block(_block_argument(params, path), finalized - rules.depth)
    block = parse_decimal_block(_argument(params, path))
    if isinstance(block, int) and block + rules.depth > finalized:
        return None
    return block


def has_distinct_ids(calls: Sequence[Call]) -> bool:
    """Whether a batch's ids are distinct, and so simple that they stay distinct however a node decodes them.

    Other batches bypass the cache. With ids such as `1` and `1.0`, a client could get one call's result cached as
    another's."""
    ids = {call.id for call in calls}
    return len(ids) == len(calls) and _PLAIN_IDS.fullmatch(",".join(ids)) is not None


def _argument(value: Any, path: str) -> Any:
    for name, index in _steps(path):
        if isinstance(value, list) and index is not None and index < len(value):
            value = value[index]
        elif isinstance(value, dict):
            value = value.get(name)
        else:
            return None
    return value


@cache
def _steps(path: str) -> list[tuple[str, int | None]]:
    """Parse a dotted path that locates a value in a call's arguments. Return each step both as a field name and, if it
    is numeric, as a list index: `0.toBlock` gives `[("0", 0), ("toBlock", None)]`."""
    return [(part, int(part) if part.isdecimal() else None) for part in path.split(".")]


def is_empty(result: Buffer | Raw) -> bool:
    """Whether a result is `[]`, `{}`, `""`, `"0x"` or `false`, which nodes may also return when they lack the data."""
    return _EMPTY.fullmatch(memoryview(result)) is not None


class Finding(Enum):
    """The reason why no block height could be taken from a result."""

    UNUSABLE = auto()
    """The result is malformed, incomplete, or about a block other than the requested one."""
    NO_HEIGHT = auto()
    """The call names a hash, and the result does not state the height of its block."""


def height_of(result: Raw, block: int | str) -> int | Finding:
    """Return the height of the block that a result is about, after checking that the result matches the requested block
    number or hash. If the check fails or the height is unknown, return the reason instead."""
    # A string result, such as a balance, names no block, so it is assumed to be about the requested one.
    if memoryview(result)[0] == ord('"'):
        return block if isinstance(block, int) else Finding.NO_HEIGHT
    try:
        parsed = _RESULT.decode(result)
    except (ValueError, RecursionError):
        return Finding.UNUSABLE
    elements = parsed if isinstance(parsed, list) else [parsed]
    items = [each for each in elements if isinstance(each, Item)]
    # A list is not cached if it has a log that a reorg has removed, or a trace that timed out. A timeout shows as an
    # item with `error` but no `action`. An item with both is just the trace of a failed transaction.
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
    if height is None:
        return Finding.NO_HEIGHT
    return height


def height_in_fields(result: Buffer | Raw, block: int | str, fields: str | None) -> int | Finding:
    """Return the block height of a non-EVM result, and check it against the requested block number. `fields` has the
    comma-separated paths at which the result may state its height."""
    if fields is None or memoryview(result)[0] not in b"{[":
        return block if isinstance(block, int) else Finding.NO_HEIGHT
    found = _height_pattern(fields).match(memoryview(result))
    if found is None:
        return Finding.UNUSABLE
    height = int(found[1], 16) if found[1].startswith(b"0x") else int(found[1])
    if isinstance(block, str) or height == block:
        return height
    return Finding.UNUSABLE


@cache
def _height_pattern(fields: str) -> re.Pattern[bytes]:
    """Compile a regular expression that finds a block's height in raw JSON, in the same way as the guard.

    `fields` has alternative paths, separated by commas. For example, `header.height` matches the first `"height"` field
    after `"header"`."""
    paths = ("".join(rf'(?>.*?"{name}"\s*:\s*)' for name in path.split(".")) for path in fields.split(","))
    return re.compile(
        rf'(?:{"|".join(paths)})"?(0x[0-9a-fA-F]{{1,15}}|[0-9]{{1,18}})[",}}\s]'.encode(), re.DOTALL
    )


class _RestBody(msgspec.Struct):
    data: Raw = NULL
    finalized: bool | None = None
    execution_optimistic: bool | None = None


def is_final_document(body: Buffer, content_type: str, block: int | str) -> bool:
    """Whether a beacon node's successful response is about a finalized block, and so may be cached. If the request
    names the block by its root, the response must be JSON, because SSZ has no `finalized` flag."""
    if "json" not in content_type:
        return isinstance(block, int) and len(body) > 0 and "octet-stream" in content_type
    try:
        parsed = msgspec.json.decode(body, type=_RestBody)
    except (ValueError, RecursionError):
        return False
    is_final = parsed.finalized
    if is_final is None:
        is_final = isinstance(block, int)
    return is_final and not parsed.execution_optimistic and parsed.data != NULL and not is_empty(parsed.data)
