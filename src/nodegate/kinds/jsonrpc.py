"""JSON-RPC over HTTP: encodes calls and parses responses, batched or single.

A call's id is its position, counted from 1. Unambiguous deviations are tolerated: an id returned as a string, replies
in any order, `"error": null` next to a result, an error that is a plain string, a missing `jsonrpc`. Ambiguous ones are
malformed: another call's id, both a result and an error, or neither."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from nodegate.errors import Malformed
from nodegate.kinds.fields import describe_value, parse, parse_truncated, quote
from nodegate.model import Answer, Question

HEADERS = {"Content-Type": "application/json", "Accept": "application/json"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    method: str
    params: Sequence[Any] | dict[str, Any] = ()
    version: str = "2.0"


@dataclass(frozen=True, slots=True, kw_only=True)
class Reply:
    """The reply to one call: a result (which may be null), or an error message."""

    method: str
    result: Any = None
    error: str | None = None
    raw_error: Any = field(default=None, compare=False)
    """The error object exactly as the node returned it."""

    def value(self) -> Any:
        """The result. Raises Malformed with the node's error message."""
        if self.error is not None:
            raise Malformed(f"{self.method}: {self.error}")
        return self.result


def batch(calls: Sequence[Call]) -> Question:
    request = _http_request([_request(call, number) for number, call in enumerate(calls, start=1)])
    return replace(request, calls=len(calls))


def single(call: Call) -> Question:
    """One call in one request; its id is 1."""
    return _http_request(_request(call, 1))


def parse_batch(calls: Sequence[Call], response: Answer) -> tuple[Reply, ...] | None:
    """The replies in the order of `calls`, missing ones as errors; None if the body is not an array of replies."""
    found: dict[int, Reply] = {}
    try:
        if not isinstance(value := _parse_body(response), list):
            return None
        for element in value:
            if not isinstance(element, dict):
                return None
            number = _id(element)
            if number is None or not 1 <= number <= len(calls) or number in found:
                return None
            found[number] = _reply(calls[number - 1], element)
    except Malformed:
        return None
    return tuple(
        found.get(number) or Reply(method=call.method, error="missing from the batch response")
        for number, call in enumerate(calls, start=1)
    )


def parse_single(call: Call, response: Answer) -> Reply:
    """The reply to one call; an invalid response becomes an error reply."""
    try:
        value = _parse_body(response)
        if not isinstance(value, dict):
            raise Malformed(f"one object was expected, the response begins {quote(response.body)}")
        # An error may have a null id if the server could not parse the request's (specification, section 5), and the
        # id of a large response may have been truncated.
        if _id(value) != 1 and not (value.get("id") is None and ("error" in value or response.partial)):
            raise Malformed(f"the response's id is {describe_value(value.get('id'))}, not 1")
        return _reply(call, value)
    except Malformed as error:
        return Reply(method=call.method, error=str(error))


def _request(call: Call, number: int) -> dict[str, Any]:
    return {"jsonrpc": call.version, "id": number, "method": call.method, "params": call.params}


def _http_request(body: Any) -> Question:
    # `partial` accepts a truncated response, because blocks of busy chains have megabytes of transactions. `parallel`
    # sends single calls concurrently, because each takes half a second to a distant node, with its handshake.
    data = json.dumps(body, separators=(",", ":")).encode()
    return Question(headers=HEADERS, body=data, partial=True, parallel=True)


def _parse_body(response: Answer) -> Any:
    """Parse the body as JSON. Servers use different statuses for errors, so an error in the body takes precedence."""
    is_success = 200 <= response.status < 300
    try:
        value = parse_truncated(response.body) if response.partial else parse(response.body)
    except Malformed as error:
        if is_success:
            raise
        raise Malformed(f"status {response.status}, {error}") from error
    if not is_success and not (isinstance(value, dict) and value.get("error") is not None):
        raise Malformed(f"status {response.status}, body {quote(response.body)}")
    return value


def _id(element: Mapping[str, Any]) -> int | None:
    """The id as an integer, else None. Some servers return it as a string."""
    number = element.get("id")
    if isinstance(number, str) and number.isascii() and number.isdecimal() and len(number) < 10:
        return int(number)
    if type(number) is int:
        return number
    return None


def _reply(call: Call, element: Mapping[str, Any]) -> Reply:
    """Parse one JSON-RPC response object as the reply to `call`. Raises Malformed unless it has either a result or an
    error."""
    error = element.get("error")
    result = element.get("result")
    if error is None and "result" in element:
        return Reply(method=call.method, result=result)
    if error is None or result is not None:
        raise Malformed("the response has both or neither of result and error")
    return Reply(method=call.method, error=_format_error(error), raw_error=error)


def _format_error(error: Any) -> str:
    """Format an error as its code and message, or describe what was sent instead."""
    if isinstance(error, str):
        return f"error {quote(error)}"
    if not isinstance(error, dict):
        return f"error {describe_value(error)}"
    code = error.get("code")
    message = error.get("message")
    words = ["error"]
    if type(code) is int and abs(code) < 2**63:
        words.append(str(code))
    if isinstance(message, str):
        words.append(quote(message))
    else:
        words.append("without a message")
    return " ".join(words)
