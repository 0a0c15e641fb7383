"""The ways in which a client can send a call, and how each one's response is read. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any
from urllib.parse import quote, unquote

from nodegate.compare.calls import Call
from nodegate.compare.outcomes import MAX_QUOTED_CHARS, Outcome
from nodegate.errors import Malformed
from nodegate.haproxy.contract.headers import RULE
from nodegate.kinds import protobuf
from nodegate.kinds.protobuf import GRPC_PREFIX_BYTES
from nodegate.model import Answer, Failure, Question, Traffic
from nodegate.policy.values import Policy

MAX_DEPTH = 200
"""The deepest nesting of a result that can be compared without exhausting the stack."""

_ID_BYTES = 32
_TRAILERS_FLAG = 0x80
_URL_CHARS = "/?&=,:"


class Transport(StrEnum):
    ALONE = "alone"
    BATCH = "batch"
    WEBSOCKET = "websocket"
    GRPC_WEB = "grpc-web"


@dataclass(frozen=True, slots=True, kw_only=True)
class Protocol:
    """How calls to a pool are written. `headers` are those that all clients of its kind send."""

    policy: Policy
    traffic: Traffic
    headers: Mapping[str, str]

    def transports(self, call: Call) -> list[Transport]:
        """The ways in which the policy lets clients send a call."""
        policy = self.policy
        is_rpc = policy.form == "jsonrpc" and not call.is_get
        offered = {
            Transport.ALONE: True,
            Transport.BATCH: is_rpc and policy.body.max_batch > 0,
            Transport.WEBSOCKET: is_rpc and policy.head.websocket,
            Transport.GRPC_WEB: self.traffic.grpc,
        }
        return [transport for transport, is_offered in offered.items() if is_offered]

    def request(self, calls: Sequence[Call], transport: Transport) -> Question:
        """The request for one call, or for a batch."""
        method, params = calls[0].method, calls[0].params
        if self.traffic.grpc:
            request = replace(protobuf.grpc_request(method, _encoded(params)), with_headers=True)
            if transport is Transport.GRPC_WEB:
                return replace(request, headers={"content-type": "application/grpc-web+proto"}, http2=False)
            return request
        if calls[0].is_get:
            headers = {"Accept": "application/json"}
            return Question(method="GET", path=quote(params, _URL_CHARS), headers=headers, with_headers=True)
        path = ""
        if self.policy.form == "rest":
            path = self.policy.methods[method].path or ""
        elif self.policy.form == "command":
            params = {"command": method, **(params or {})}
        else:
            numbered = enumerate(calls)
            batch = [{"jsonrpc": "2.0", "id": n, "method": c.method, "params": c.params} for n, c in numbered]
            params = batch if transport is Transport.BATCH else batch[0]
        headers = {"Content-Type": "application/json", **self.headers}
        return Question(path=path, headers=headers, body=json.dumps(params).encode(), with_headers=True)

    def outcomes(self, response: Answer | Failure, count: int) -> list[Outcome]:
        """The outcome of each of a request's calls."""
        if isinstance(response, Failure):
            return [Outcome(error=response.text)] * count
        try:
            if self.traffic.grpc:
                return [_grpc_outcome(response)]
            if self.policy.form == "jsonrpc":
                return _rpc_outcomes(response, count)
            return [_plain_outcome(response)]
        except (RecursionError, Malformed):
            return [Outcome(error="the response is malformed, or nested too deeply")] * count


def _rpc_outcomes(response: Answer, count: int) -> list[Outcome]:
    document = _parsed(response.body)
    if isinstance(document, list):
        by_id = {str(each.get("id")): each for each in document if isinstance(each, dict)}
        replies = [by_id.get(str(number)) for number in range(count)]
    else:
        replies = [document] * count
    outcomes = []
    for reply in replies:
        match reply:
            case {"error": {"code": int(code), **rest}}:
                outcomes.append(_error(response, code, f"error {code}: {rest.get('message')}"))
            case {"result": result}:
                outcomes.append(Outcome(result=result))
            case _ if response.status != 200:
                outcomes.append(_plain_outcome(response))
            case _:
                outcomes.append(Outcome(error="the response has neither a result nor an error for this call"))
    return outcomes


def _plain_outcome(response: Answer) -> Outcome:
    if 200 <= response.status < 300:
        return Outcome(result=_parsed(response.body))
    text = response.body[:MAX_QUOTED_CHARS].decode(errors="replace").strip()
    return _error(response, response.status, f"status {response.status}: {text}")


def _error(response: Answer, code: int, text: str) -> Outcome:
    return Outcome(error=text[:MAX_QUOTED_CHARS], code=code, rule=response.headers.get(RULE))


def _parsed(body: bytes) -> Any:
    """A body's JSON value, or else its text. Raises RecursionError."""
    try:
        return _shallow(json.loads(body))
    except ValueError:
        return body.decode(errors="replace")


def _shallow(value: Any) -> Any:
    """Return a JSON value. Raises RecursionError if it is nested too deeply."""
    level = [value]
    for _ in range(MAX_DEPTH):
        nested = (
            each.values() if isinstance(each, dict) else each
            for each in level
            if isinstance(each, dict | list)
        )
        if not (level := [item for each in nested for item in each]):
            return value
    raise RecursionError


def _grpc_outcome(response: Answer) -> Outcome:
    trailers = dict(response.headers)
    messages = []
    rest = memoryview(response.body if response.status == 200 else b"")
    while rest:
        end = GRPC_PREFIX_BYTES + int.from_bytes(rest[1:GRPC_PREFIX_BYTES])
        frame = bytes(rest[GRPC_PREFIX_BYTES:end])
        if rest[0] == _TRAILERS_FLAG:  # gRPC-Web has its trailers in the body
            lines = (line.partition(":") for line in frame.decode(errors="replace").splitlines())
            trailers |= {name.lower(): value.strip() for name, _, value in lines}
        else:
            messages.append(_decoded(frame))
        rest = rest[end:]
    status = trailers.get("grpc-status", "")
    if status == "0":
        return Outcome(result=_shallow(messages))
    if status.isdecimal():
        return _error(response, int(status), f"status {status}: {unquote(trailers.get('grpc-message', ''))}")
    return (
        Outcome(error="the response has no gRPC status")
        if response.status == 200
        else _plain_outcome(response)
    )


def _encoded(message: Mapping[str, Any]) -> bytes:
    encoded = b""
    for name, values in message.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                encoded += protobuf.number(int(name), value)
            elif isinstance(value, dict):
                encoded += protobuf.field(int(name), _encoded(value))
            else:
                is_bytes = value.startswith("0x") and ":" not in value
                encoded += protobuf.field(int(name), bytes.fromhex(value[2:]) if is_bytes else value.encode())
    return encoded


def _decoded(value: int | bytes) -> Any:
    """Decode protobuf without a schema, into lists of values by field number. What does not parse as a message is given
    in hex, and so is an id, which might parse by chance."""
    if isinstance(value, int):
        return value
    if len(value) != _ID_BYTES:
        with suppress(Malformed):
            numbers = protobuf.fields(value)
            return {str(each): list(map(_decoded, protobuf.repeated(value, each))) for each in numbers}
    return f"0x{value.hex()}"
