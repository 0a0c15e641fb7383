"""Compares nodes' responses to one call, for quorum reads. Pure."""

from __future__ import annotations

import hashlib
import json
from typing import Any

from nodegate.relay.jsonrpc import to_bytes

NOT_COMPARED = frozenset({"totalDifficulty", "yParity", "blockTimestamp", "author", "sealFields"})
"""Fields of blocks, transactions and logs that only some node software returns."""

LATEST = "latest"


def vote_of(body: bytes | bytearray) -> bytes | None:
    """A digest that is equal for responses with the same meaning; None unless `body` is a JSON-RPC response.

    Formatting, the order of fields and null fields do not matter. Nor does an error's wording, if it has data."""
    try:
        response = json.loads(body, object_pairs_hook=_comparable_fields)
        if not isinstance(response, dict) or "jsonrpc" not in response:
            return None
        if isinstance(error := response.get("error"), dict):
            response["error"] = [error.get("data") or error.get("message")]
        return hashlib.sha256(json.dumps(response, sort_keys=True).encode()).digest()
    except (ValueError, RecursionError):
        return None


def _comparable_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    # A client's parser may take another one of two equal fields than this one does.
    if len(fields := dict(pairs)) != len(pairs):
        raise ValueError("duplicate field")
    return {name: value for name, value in fields.items() if value is not None and name not in NOT_COMPARED}


def at_block(body: bytes, height: int | None) -> bytes:
    """A call with the tag `latest` replaced by `height`, in its parameters and in their fields."""
    call = json.loads(body)
    if height is None or not isinstance(params := call.get("params"), list):
        return body

    def pinned(value: Any) -> Any:
        return hex(height) if value == LATEST else value

    params = [
        {name: pinned(value) for name, value in each.items()} if isinstance(each, dict) else pinned(each)
        for each in params
    ]
    return body if params == call["params"] else to_bytes(call | {"params": params})
