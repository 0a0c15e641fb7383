"""JSON-RPC responses, errors and notifications, and the WebSocket frames that carry them. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

from nodegate.common.errors import Malformed
from nodegate.common.model.refusals import INTERNAL_ERROR, LIMIT_EXCEEDED

Buffer = bytes | bytearray | memoryview


class CallFailed(Exception):
    """A call fails with this JSON-RPC error object (code, message, any other fields from a node) and HTTP status."""

    def __init__(self, details: object, status: int = HTTPStatus.OK, retry_after: str = "") -> None:
        super().__init__(details)
        self.error = details
        self.status = status
        self.headers = {"retry-after": retry_after} if retry_after else {}


def error_object(code: int, message: str) -> dict[str, Any]:
    return {"code": code, "message": message}


NO_RESPONSE = error_object(INTERNAL_ERROR, "the gateway did not respond, try again")


OVER_BUDGET = error_object(
    LIMIT_EXCEEDED, "the gateway's memory budget for this client is exhausted, try again later"
)


@dataclass(frozen=True, slots=True)
class RawJson:
    """A result that is encoded already, in `chunks`: parsing and encoding megabytes would block the event loop."""

    chunks: Sequence[Buffer]


def to_bytes(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode()


def result(call: dict[str, Any], value: object) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": call.get("id"), "result": value}


def error(call: dict[str, Any], details: object) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": call.get("id"), "error": details}


def encode(response: dict[str, Any]) -> Sequence[Buffer]:
    """A response in chunks. Its result may be `RawJson`."""
    if not isinstance(raw := response.get("result"), RawJson):
        return [to_bytes(response)]
    return [b'{"jsonrpc":"2.0","id":%s,"result":' % to_bytes(response["id"]), *raw.chunks, b"}"]


def error_responses(ids: Iterable[str], details: object) -> bytes:
    """Comma-separated responses with the same error, for the calls with these `ids` (as JSON)."""
    text = to_bytes(details)
    return b",".join(b'{"jsonrpc":"2.0","id":%s,"error":%s}' % (each.encode(), text) for each in ids)


def parse_calls(body: bytes) -> tuple[list[dict[str, Any]], bool]:
    """Parse a body into its calls, and whether it is a batch. Raises Malformed."""
    try:
        document = json.loads(body)
    except ValueError as cause:
        raise Malformed("the body is not JSON") from cause
    calls = document if isinstance(document, list) else [document]
    if not all(isinstance(call, dict) for call in calls):
        raise Malformed("a call is not an object")
    return calls, isinstance(document, list)


def json_object(response: bytes | bytearray) -> dict[str, Any]:
    """A parsed JSON object; empty if `response` is not one."""
    try:
        document = json.loads(response)
    except (ValueError, RecursionError):
        return {}
    return document if isinstance(document, dict) else {}


def json_field(response: bytes | bytearray, name: str) -> Any:
    """One field of a JSON object; None if it is absent, or `response` is not a JSON object."""
    return json_object(response).get(name)


def hash_prefix(block_or_transaction: str) -> str:
    """The leading hex digits by which HAProxy identifies a hash."""
    return block_or_transaction[2:14]


def parsed_size(body: bytes | bytearray) -> int:
    """An estimate of the bytes that a request takes once it is parsed, split and encoded again. The guard limits its values."""
    return 3 * len(body) + 100 * min(body.count(b","), 100_000)


def notification(subscription: str, value: bytes) -> bytes:
    head = b'{"jsonrpc":"2.0","method":"eth_subscription","params":{"subscription":"'
    return text_frame(b"".join((head, subscription.encode(), b'","result":', value, b"}}")))


def text_frame(text: bytes, *, is_first: bool = True, is_last: bool = True) -> bytes:
    """A WebSocket frame of a server (RFC 6455, section 5.2): a message, or a fragment of one."""
    start, size = 0x80 * is_last | is_first, len(text)
    if size < 126:
        return bytes((start, size)) + text
    if size < 65_536:
        return bytes((start, 126)) + size.to_bytes(2, "big") + text
    return bytes((start, 127)) + size.to_bytes(8, "big") + text
