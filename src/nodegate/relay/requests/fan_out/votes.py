"""Compares nodes' responses to one call, and chooses the block at which they are compared, for quorum reads. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from nodegate.kinds.differences import Comparison, Differences, Level, digest_of
from nodegate.model import BlockRef
from nodegate.nodes.records.strictjson import strict_json
from nodegate.relay.block_ids import LATEST, PENDING, parse_block
from nodegate.relay.jsonrpc import Call


def vote_of(body: bytes | bytearray, known: Differences) -> str | None:
    """A digest that is equal for responses with the same meaning; None unless `body` is a JSON-RPC response.

    An error is compared by its `data`, such as a revert reason, or by its message if it has no data."""
    try:
        # With duplicate keys, the client's parser could keep a value that the quorum has not checked.
        response = Comparison(Level.EXACT, known).normal_form(strict_json(bytes(body)))
        if not isinstance(response, dict) or not response.keys() & {"jsonrpc", "id"}:
            return None
        # The version field is ignored, because JSON-RPC 1.0 has none.
        response.pop("jsonrpc", None)
        if isinstance(error := response.get("error"), dict):
            response["error"] = [error.get("data") or error.get("message")]
        return digest_of(response)
    except (ValueError, RecursionError):
        return None


def reads_latest(call: Call) -> bool:
    """Whether a call's result may depend on the node's head: it names `latest`, or it names no specific block or
    hash."""
    if not isinstance(call.params, list):
        return True
    blocks = set()
    for each in call.params:
        if isinstance(each, dict):
            blocks |= {parse_block(each), parse_block(each.get("toBlock"))}
        elif isinstance(each, str):
            blocks.add(parse_block(each))
    return LATEST in blocks or blocks <= {None, PENDING}


def newest_common(heads: Iterable[BlockRef], needed: int) -> BlockRef | None:
    """Given the heads of several nodes, return the newest block that at least `needed` nodes have reached; None if
    there are fewer heads than that."""
    ordered = sorted(heads, key=lambda head: head.height, reverse=True)
    if len(ordered) < needed:
        return None
    return ordered[needed - 1]


def at_block(call: Call, height: int) -> Call:
    """A call with the tag `latest` replaced by `height`, in its parameters and in their fields."""
    if not isinstance(call.params, list):
        return call

    def pinned(value: Any) -> Any:
        return hex(height) if value == LATEST else value

    params = []
    for each in call.params:
        if isinstance(each, dict):
            params.append({name: pinned(value) for name, value in each.items()})
        else:
            params.append(pinned(each))
    if params == call.params:
        return call
    return call.with_params(params)
