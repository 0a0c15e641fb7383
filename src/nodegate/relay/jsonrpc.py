"""Parses and builds JSON-RPC messages, and the WebSocket frames that carry them. Pure.

Ids and results stay raw JSON, and a number such as `1.50` is not rewritten. The relay and the nodes read a request
alike, because the guard has already refused ambiguous ones: those with duplicate fields, with JSON-RPC's field names in
another case, or with very large integers."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

import msgspec
from msgspec import Raw

from nodegate.errors import Malformed
from nodegate.model.refusals import INTERNAL_ERROR, LIMIT_EXCEEDED

Buffer = bytes | bytearray | memoryview

NULL = Raw(b"null")


class Call(msgspec.Struct, frozen=True):
    text: bytes
    """The whole call's JSON, as the client wrote it."""
    id: str
    """The id's JSON, as the client wrote it; `null` for a notification."""
    method: str
    params: Any

    def with_params(self, params: Any) -> Call:
        """Return a copy of this call with other arguments."""
        message = {"jsonrpc": "2.0", "id": Raw(self.id), "method": self.method, "params": params}
        return Call(msgspec.json.encode(message), self.id, self.method, params)


class Response(msgspec.Struct, frozen=True):
    """A node's response to one call. Its fields are views into the HTTP body, not copies."""

    text: Buffer
    result: Raw | None
    """The result's raw JSON; None if the response is an error, or its result is `null`."""


class _CallMembers(msgspec.Struct):
    method: str
    id: Raw = NULL
    params: Any = None


class _ResponseMembers(msgspec.Struct, gc=False):
    id: Raw
    result: Raw = NULL
    error: Raw = NULL

    @property
    def successful_result(self) -> Raw | None:
        if self.error == NULL and self.result != NULL:
            return self.result
        return None


class _Id(msgspec.Struct, gc=False):
    id: Raw


_CALL = msgspec.json.Decoder(_CallMembers, float_hook=Raw)
_CALLS = msgspec.json.Decoder(list[_CallMembers], float_hook=Raw)
_RESPONSE = msgspec.json.Decoder(_ResponseMembers)
_IDS = msgspec.json.Decoder(list[_Id])
_ITEMS = msgspec.json.Decoder(list[Raw])


def parse_call(text: bytes) -> Call:
    """Parse a single JSON-RPC call. Raises Malformed."""
    try:
        members = _CALL.decode(text)
        return Call(text, str(members.id, "utf-8"), members.method, members.params)
    except (ValueError, RecursionError) as cause:
        raise Malformed(f"a call cannot be parsed: {cause}") from cause


def parse_batch(body: bytes) -> list[Call]:
    """Parse a JSON-RPC batch into its calls. Raises Malformed."""
    try:
        pairs = zip(_ITEMS.decode(body), _CALLS.decode(body), strict=True)
        return [Call(bytes(text), str(each.id, "utf-8"), each.method, each.params) for text, each in pairs]
    except (ValueError, RecursionError) as cause:
        raise Malformed(f"the batch cannot be parsed: {cause}") from cause


def call_texts(batch: bytes) -> list[Raw]:
    """Split a batch into the raw JSON of its items, without copying them. The batch must be valid JSON."""
    return _ITEMS.decode(batch)


def batch_ids(body: Buffer) -> list[Raw] | None:
    """Return the ids of a batch's calls or responses, or None unless the body is an array of objects that all have an
    id."""
    try:
        return [each.id for each in _IDS.decode(body)]
    except (ValueError, RecursionError):
        return None


def result_of(response: Buffer, call_id: str) -> Raw | None:
    """The result of a well-formed, successful response to the call `call_id`; None otherwise, and for `null`."""
    try:
        members = _RESPONSE.decode(response)
        is_own = members.id == Raw(call_id) or id_key(str(members.id, "utf-8")) == id_key(call_id)
    except (ValueError, RecursionError):
        return None
    if not is_own:
        return None
    return members.successful_result


def unparsed_result(response: bytes | bytearray, call_id: str) -> Raw | None:
    """Slice the result out of a response without parsing it. Return None unless the response has the usual form
    `{"jsonrpc":"2.0","id":ID,"result":…}`.

    The slice may include fields that follow the result, so the caller must still parse it, or compare it with a known
    result."""
    start = result_start(call_id)
    if not response.startswith(start) or not response.endswith((b"}", b"}\n")):
        return None
    return Raw(memoryview(response)[len(start) : response.rindex(b"}")])


def is_error(response: Buffer) -> bool:
    """Whether this is a well-formed response with an error."""
    try:
        return _RESPONSE.decode(response).error != NULL
    except (ValueError, RecursionError):
        return False


def items_of(response: Buffer, call_id: str) -> memoryview | None:
    """Return a response's array result without its brackets, or None if the response has no array as its result."""
    result = result_of(response, call_id)
    if result is None or (array := memoryview(result))[0] != ord("["):
        return None
    start = 1
    while array[start] in b" \t\r\n":
        start += 1
    return array[start:-1]


def parse_responses(body: Buffer, ids: Sequence[str]) -> list[Response] | None:
    """Parse the responses in a body, and order them like the calls' ids. Return None if `ids` has duplicates, or unless
    each id has exactly one well-formed response. Ids are compared as raw JSON, so `1.0` does not match `1`."""
    by_id = {}
    try:
        if bytes(body[:1]) == b"[":
            texts = [memoryview(item) for item in _ITEMS.decode(body)]
        else:
            texts = [memoryview(body)]
        for text in texts:
            members = _RESPONSE.decode(text)
            by_id[str(members.id, "utf-8")] = Response(text, members.successful_result)
        if len(texts) == len(ids):
            return [by_id.pop(call_id) for call_id in ids]
        return None
    except (ValueError, RecursionError, KeyError):
        return None


def id_key(call_id: str) -> object:
    """Return a value that is equal for all JSON spellings of an id, because nodes decode ids and encode them again."""
    try:
        return json.loads(call_id)
    except (ValueError, RecursionError):
        return (call_id,)


def encode_call(method: str, params: Any) -> bytes:
    """Encode a JSON-RPC call that the relay makes itself. Its id is 1."""
    return msgspec.json.encode({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})


def encode_batch(calls: Iterable[tuple[str, Any]]) -> bytes:
    """Encode pairs of method and arguments as a JSON-RPC batch. The ids count from 0."""
    return msgspec.json.encode(
        [
            {"jsonrpc": "2.0", "id": index, "method": method, "params": params}
            for index, (method, params) in enumerate(calls)
        ]
    )


def join_batch(texts: Iterable[Buffer]) -> bytes:
    return b"[%b]" % b",".join(texts)


def result_start(call_id: str) -> bytes:
    """Return the bytes that precede the result in a response. The caller appends the result and a closing brace."""
    return b'{"jsonrpc":"2.0","id":%b,"result":' % call_id.encode()


def result_response(call_id: str, *result_parts: Buffer) -> bytes:
    """Build a successful JSON-RPC response, whose result is the concatenation of these pieces of JSON."""
    return b"".join((result_start(call_id), *result_parts, b"}"))


class CallFailed(Exception):
    """Raised to fail a call with a JSON-RPC error object (code, message, any other fields from a node) and HTTP
    status."""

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
    """A result that is already JSON, in `chunks`, and is sent to the client unchanged. Parsing and encoding a result of
    several megabytes would block the event loop."""

    chunks: Sequence[Buffer]


def to_bytes(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode()


def result(call: Call, value: object) -> Sequence[Buffer]:
    """Build the successful response to a call, as chunks to write. A `RawJson` value is not encoded again."""
    chunks = value.chunks if isinstance(value, RawJson) else [to_bytes(value)]
    return [result_start(call.id), *chunks, b"}"]


def error(call: Call, details: object) -> Sequence[Buffer]:
    """Build the error response to a call, as a list with one chunk to write."""
    return [error_responses([call.id], details)]


def error_responses(ids: Iterable[str], details: object) -> bytes:
    """Comma-separated responses with the same error, for the calls with these `ids` (as JSON)."""
    text = to_bytes(details)
    return b",".join(b'{"jsonrpc":"2.0","id":%s,"error":%s}' % (each.encode(), text) for each in ids)


def json_object(response: bytes | bytearray) -> dict[str, Any]:
    """A parsed JSON object; empty if `response` is not one."""
    try:
        document = json.loads(response)
    except (ValueError, RecursionError):
        return {}
    if not isinstance(document, dict):
        return {}
    return document


def json_field(response: bytes | bytearray, name: str) -> Any:
    """One field of a JSON object; None if it is absent, or `response` is not a JSON object."""
    return json_object(response).get(name)


def hash_prefix(block_or_transaction: str) -> str:
    """The leading hex digits by which HAProxy identifies a hash."""
    return block_or_transaction[2:14]


def parsed_size(body: bytes | bytearray) -> int:
    """Estimate the bytes of memory that a request takes once it is parsed, split and encoded again.

    The estimate is three copies of the body, plus an overhead for each JSON value. Values are counted by their commas,
    up to a cap, because the guard refuses requests with too many values."""
    return 3 * len(body) + 100 * min(body.count(b","), 100_000)


def notification(subscription: str, value: bytes) -> bytes:
    head = b'{"jsonrpc":"2.0","method":"eth_subscription","params":{"subscription":"'
    return text_frame(b"".join((head, subscription.encode(), b'","result":', value, b"}}")))


def text_frame(text: bytes, *, is_first: bool = True, is_last: bool = True) -> bytes:
    """Build an unmasked WebSocket frame, as a server sends it, for a text message or a fragment of one (RFC 6455,
    section 5.2)."""
    start = 0x80 * is_last | is_first
    size = len(text)
    if size < 126:
        return bytes((start, size)) + text
    if size < 65_536:
        return bytes((start, 126)) + size.to_bytes(2, "big") + text
    return bytes((start, 127)) + size.to_bytes(8, "big") + text
