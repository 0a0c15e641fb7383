"""Compares two nodes' results for the cache, and checks that logs and blocks are complete. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Set
from typing import Any

import msgspec
from msgspec import Raw

from nodegate.base.chains import of_all_chains
from nodegate.kinds.differences import ESSENTIAL, Comparison, Differences, Level
from nodegate.kinds.fields import optional_quantity
from nodegate.relay.cache import logs
from nodegate.relay.cache.calls import Item
from nodegate.relay.cache.logs import Span
from nodegate.relay.jsonrpc import Buffer
from nodegate.relay.known_calls import BLOCK_BY_NUMBER

LIMIT_STEPS = (10, 64)
"""An `eth_getLogs` result is suspected of truncation if its number of logs is a multiple of one of these. Nodes that
silently truncate logs do so at a round limit, such as 10,000 or 1,024."""

EXTRA_LOGS = 5
"""The number of extra logs to aim for at each end of a widened block range. To test whether a node has silently
truncated its logs, the cache asks a second node for a slightly wider range, which should return more."""

_EXECUTES = re.compile(r"trace|_call|estimate|simulate|accesslist|proof", re.IGNORECASE)

_EMPTY_TRIE = "0x56e81f171bcc55a6ff8345e692c0f86e5b48e01b996cadc001622fb5e363b421"

_LIST = re.compile(rb'"data"\s*:\s*\[\s*(\S)')


class Query(msgspec.Struct, frozen=True, kw_only=True):
    """A request that can be repeated at any node: a JSON-RPC call, or a REST request."""

    method: str
    params: Any = None
    target: str = ""
    """The path and query string of a REST request; empty for JSON-RPC."""
    accept: str = ""
    path: str = ""
    """The URL path of a JSON-RPC call; empty for the default. A node may serve each version of its API at its own
    path."""

    def for_span(self, span: Span) -> Query:
        """Return a copy of this `eth_getLogs` query with another block range."""
        criteria = {**self.params[0], "fromBlock": hex(span.first), "toBlock": hex(span.last)}
        return msgspec.structs.replace(self, params=[criteria])


def block_query(height: int, *, is_full: bool) -> Query:
    return Query(method=BLOCK_BY_NUMBER, params=[hex(height), is_full])


def parse(value: bytes | None) -> Any:
    """Parse a result's JSON. Return None if the result is missing or malformed."""
    try:
        return msgspec.json.decode(value or b"null")
    except (ValueError, RecursionError):
        return None


def is_empty_list(body: bytes) -> bool:
    """Whether a successful REST response lists nothing, in JSON or in a binary format."""
    start = _LIST.search(body)
    return not body or (start is not None and start[1] == b"]")


def pack_document(headers: Mapping[str, str], body: Buffer) -> bytes:
    """A REST response as one value: a line with its headers, and its body. Besides the type, only the headers that
    begin with a chain's `stored_headers` are kept."""
    prefixes = ("content-type", *of_all_chains("stored_headers"))
    kept = {name.lower(): text for name, text in headers.items() if name.lower().startswith(prefixes)}
    return msgspec.json.encode(kept) + b"\n" + body


def unpack_document(value: Buffer) -> tuple[dict[str, str], memoryview]:
    line = bytes(value[:16_384]).partition(b"\n")[0]
    return msgspec.json.decode(line), memoryview(value)[len(line) + 1 :]


def is_comparable(method: str) -> bool:
    """Whether all correct nodes return the same results for a method. Traces and simulations, for example, depend on a
    node's software and settings, such as its gas cap."""
    return _EXECUTES.search(method) is None


def is_same(query: Query, first: Buffer, second: Buffer, known: Differences) -> bool:
    """Whether two nodes' results for a query are interchangeable for clients."""
    return _agree(query, first, second, Comparison(Level.EQUIVALENT, known))


def contradicts(
    query: Query, first: Buffer, second: Buffer, known: Differences, fields: Set[str] = ESSENTIAL
) -> bool:
    """Whether two nodes' results for a query differ so that one must be wrong. In blocks, transactions, receipts and
    logs, only the given `fields` are compared."""
    return not _agree(query, first, second, Comparison(Level.CONSISTENT, known, fields))


def _agree(query: Query, first: Buffer, second: Buffer, comparison: Comparison) -> bool:
    """Compare two encoded results. Of a beacon node's REST responses, only the body's `data` field counts."""
    if query.target:
        first = unpack_document(first)[1]
        second = unpack_document(second)[1]
    if first == second:
        return True
    try:
        values = [msgspec.json.decode(each) for each in (first, second)]
        if query.target:
            values = [each["data"] for each in values]
        return comparison.agree(*values)
    except (ValueError, RecursionError, KeyError, TypeError):
        return False


# The following functions detect whether a node has silently truncated its result for `eth_getLogs`.


def may_be_truncated(count: int) -> bool:
    """Whether a number of logs is so round that several nodes may have silently truncated the result at the same
    limit."""
    return count > 0 and any(count % step == 0 for step in LIMIT_STEPS)


def widened(span: Span, count: int, retained: Span) -> Span:
    """Widen a block range that has `count` logs, so that it probably has a few more. If a node returns more for the
    wider range, `count` is not a limit at which it truncates results.

    The returned range stays within `retained`, the blocks whose logs that node has."""
    margin = -(-(span.last - span.first + 1) * EXTRA_LOGS // count)
    return Span(max(retained.first, span.first - margin), min(retained.last, span.last + margin))


def confirms_complete(query: Query, span: Span, result: bytes, wider: bytes, known: Differences) -> bool:
    """Whether a second node's logs for a wider block range (`wider`) prove that `result`, the logs for `span`, was not
    silently truncated.

    The two must agree within `span`. `wider` must also have logs outside it, which rules out that both nodes stopped at
    the same limit."""
    inside, has_more = logs_within(span, wider)
    return has_more and is_same(query, result, inside, known)


def logs_within(span: Span, wider: bytes) -> tuple[bytes, bool]:
    """Filter the logs of a wider block range down to `span`. Return them as JSON, and whether any were outside it."""
    heights = logs.heights_of(wider)
    if heights is None:
        return wider, False
    located = zip(heights, logs.logs_of(wider), strict=True)
    inside = [log for height, log in located if span.first <= height <= span.last]
    return msgspec.json.encode(inside), len(inside) < len(heights)


# The following code checks that a block's transactions are consistent with its header.


def block_methods() -> tuple[str, ...]:
    """The methods that return a block's header together with its body, so that the two can be checked against each
    other."""
    return of_all_chains("block_methods")


class _Block(msgspec.Struct, rename="camel"):
    transactions: list[Item | str]
    hash: str = ""
    digest: str = ""
    transactions_root: str = _EMPTY_TRIE
    gas_used: str = "0x0"


def transaction_count(result: Buffer | Raw) -> int | None:
    """Return the number of transactions in a block or checkpoint. Return None if it is malformed, or if its
    transactions contradict its header. For example, a pruned node may return an empty list for a block that has used
    gas."""
    try:
        block = msgspec.json.decode(result, type=_Block)
    except (ValueError, RecursionError):
        return None
    if not block.hash and not block.digest:
        return None
    if not block.transactions:
        # Some chains have no transaction trie, so their `transactionsRoot` is all zeros even in an empty block.
        has_no_trie = not block.transactions_root.removeprefix("0x").strip("0")
        is_empty = has_no_trie or block.transactions_root == _EMPTY_TRIE
        if is_empty and not optional_quantity(block.gas_used):
            return 0
        return None
    for index, transaction in enumerate(block.transactions):
        if isinstance(transaction, str):
            continue
        if transaction.block_hash not in {None, block.hash}:
            return None
        if optional_quantity(transaction.transaction_index) not in {None, index}:
            return None
    return len(block.transactions)
