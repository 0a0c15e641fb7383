"""JSON-RPC as the service speaks it: answers, errors, notifications, and the frames that carry them. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

from nodegate.common.errors import Malformed
from nodegate.haproxy.config.replies import INTERNAL_ERROR, LIMIT_EXCEEDED


class CallFailed(Exception):
    """A call is answered with the error `problem`: its code, its message, and whatever else a node may say. By HTTP it has this
    status."""

    def __init__(self, problem: object, status: int = HTTPStatus.OK, retry_after: str = "") -> None:
        super().__init__(problem)
        self.problem = problem
        self.status = status
        self.headers = {"retry-after": retry_after} if retry_after else {}


def problem(code: int, message: str) -> dict[str, Any]:
    return {"code": code, "message": message}


NO_ANSWER = problem(INTERNAL_ERROR, "the gateway did not answer, try again")


OVER_BUDGET = problem(
    LIMIT_EXCEEDED, "the gateway's memory budget for this client is exhausted, try again later"
)


@dataclass(frozen=True, slots=True)
class RawJson:
    """A result that is encoded already, in `chunks`: parsing and encoding megabytes would block the event loop."""

    chunks: list[bytes]


def to_bytes(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode()


def result(call: dict[str, Any], value: object) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": call.get("id"), "result": value}


def error(call: dict[str, Any], problem: object) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": call.get("id"), "error": problem}


def errors(ids: Iterable[str], problem: object) -> bytes:
    """Answers with the same error to the calls with these `ids`, which are JSON."""
    text = to_bytes(problem)
    return b",".join(b'{"jsonrpc":"2.0","id":%s,"error":%s}' % (each.encode(), text) for each in ids)


def read_calls(body: bytes) -> tuple[list[dict[str, Any]], bool]:
    """The calls of a body, and whether it is a batch. Raises Malformed."""
    try:
        document = json.loads(body)
    except ValueError as fault:
        raise Malformed("the body is not JSON") from fault
    calls = document if isinstance(document, list) else [document]
    if not all(isinstance(call, dict) for call in calls):
        raise Malformed("a call is not an object")
    return calls, isinstance(document, list)


def member(answer: bytes, name: str) -> Any:
    """What an answer has under this name, None also where it is no object at all."""
    try:
        document = json.loads(answer)
    except (ValueError, RecursionError):
        return None
    return document.get(name) if isinstance(document, dict) else None


LONGEST_REFUSAL = 1000
"""Bytes of an error that is about a request as a whole."""

MOST_ANSWERED = 1000
"""Calls of one request that are told of it."""

_NO_ID = re.compile(rb'"id"\s*:\s*null')


def lacks_ids(answer: bytes) -> bool:
    """Whether an answer may be an error about a request as a whole."""
    return len(answer) <= LONGEST_REFUSAL and _NO_ID.search(answer) is not None


def with_ids(answer: bytes, body: bytes) -> bytes:
    """The error about a request as a whole as one for each of its calls: who has sent them through a WebSocket waits for these.
    Requests that are no JSON have no calls."""
    try:
        refusal, (calls, several) = json.loads(answer), read_calls(body)
    except (ValueError, Malformed, RecursionError):
        return answer
    ids = [call["id"] for call in calls[:MOST_ANSWERED] if isinstance(call.get("id"), str | int | float)]
    if not ids or not isinstance(refusal, dict):
        return answer
    answers = [{**refusal, "id": each} for each in ids]
    return to_bytes(answers if several else answers[0])


def notification(subscription: str, value: bytes) -> bytes:
    """The frame that tells `value`, which is JSON, to all who have the same subscription id."""
    head = b'{"jsonrpc":"2.0","method":"eth_subscription","params":{"subscription":"'
    return text_frame(b"".join((head, subscription.encode(), b'","result":', value, b"}}")))


def text_frame(text: bytes) -> bytes:
    """A WebSocket frame of a server (RFC 6455, section 5.2)."""
    size = len(text)
    if size < 126:
        return bytes((0x81, size)) + text
    if size < 65_536:
        return b"\x81\x7e" + size.to_bytes(2, "big") + text
    return b"\x81\x7f" + size.to_bytes(8, "big") + text
