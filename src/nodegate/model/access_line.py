"""Access log parsing: one JSON object per request. Lines hold client input, so every value is validated. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from datetime import datetime
from typing import Any

from nodegate.errors import Malformed
from nodegate.model import Instant

VERDICTS = ("served", "refused", "failed")
"""The possible outcomes of a request: a response was served, the firewall or a limit refused the request, or no
response could be obtained."""

ABSENT = ("", "-")
"""How HAProxy logs a missing value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessLine:
    """One request in the access log. A field is None if it does not apply, or if the request did not get that far."""

    at: Instant
    time: str
    id: str
    client: str
    """The client's IP address; behind trusted proxies, the originating one."""
    verdict: str
    peer: str | None = None
    """The IP address at the other end of the connection, which may be a proxy's."""
    key: str | None = None
    """The name of the client's API key."""
    websocket: str | None = None
    """The id of the WebSocket connection that carried the call."""
    trace: str | None = None
    """The trace id from the request's W3C `traceparent` header."""
    pool: str | None = None
    kind: str | None = None
    http: str | None = None
    """The HTTP method, such as `POST`."""
    path: str | None = None
    method: str | None = None
    """The API method, such as `eth_call`."""
    class_: str | None = None
    lane: str | None = None
    cost: int | None = None
    """The request's cost in compute units."""
    rule: str | None = None
    reason: str | None = None
    """The error message that the gateway sent to the client."""
    status: int | None = None
    node: str | None = None
    bytes_in: int | None = None
    bytes_out: int | None = None
    queue_ms: int | None = None
    connect_ms: int | None = None
    response_ms: int | None = None
    total_ms: int | None = None
    retries: int | None = None
    moved: bool = False
    """True if a retry went to another node."""
    termination: str | None = None
    cache: str | None = None
    """The string `hit` if the response came from a cache."""
    tried: str | None = None
    """The attempts whose responses were discarded, as `NODE=REASON` separated by spaces."""
    body: str | None = None

    @property
    def discarded(self) -> tuple[tuple[str, str], ...]:
        """The node and reason of each discarded attempt, in order."""
        words = (word.rpartition("=") for word in (self.tried or "").split())
        return tuple((node, reason) for node, _, reason in words if node and reason)


_STRING_FIELDS = [
    each.name for each in fields(AccessLine) if each.type == "str | None" and each.name != "class_"
]
_NUMBER_FIELDS = [each.name for each in fields(AccessLine) if each.type == "int | None"]


def parse_line(line: bytes | str) -> AccessLine:
    """Parse one log line, ignoring unknown fields. Raises Malformed."""
    try:
        data = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise Malformed("not a line of the access log: it is not JSON") from error
    if not isinstance(data, dict):
        raise Malformed("not a line of the access log: it is not one JSON object")
    time = _required(data, "time")
    verdict = _required(data, "verdict")
    if verdict not in VERDICTS:
        raise Malformed(f"verdict is {verdict!r}, not one of {', '.join(VERDICTS)}")
    # The field `class` normally holds the method's class, such as `read`. If the guard refused the request, it holds
    # the HTTP status instead, which is discarded below.
    group = _string(data, "class")
    values: dict[str, Any] = {name: _string(data, name) for name in _STRING_FIELDS}
    values |= {name: _number(data, name) for name in _NUMBER_FIELDS}
    # If the call was resent to another node, the logged node and termination code belong to the discarded attempt.
    # Report the node that got the resent call instead.
    if resent_to := _string(data, "resent_to"):
        values |= {"node": resent_to, "termination": None}
    return AccessLine(
        at=parse_instant(time),
        time=time,
        # HAProxy gives no id to input that is not an HTTP request.
        id=_string(data, "id") or "",
        client=_string(data, "client") or _string(data, "peer") or "",
        verdict=verdict,
        class_=None if group is None or group.isdigit() else group,
        moved=isinstance(retries := data.get("retries"), str) and retries.startswith("+"),
        **values,
    )


def parse_instant(time: str) -> Instant:
    """Parse an ISO 8601 time with a time zone. Raises Malformed."""
    try:
        moment = datetime.fromisoformat(time)
        if moment.tzinfo is None:
            raise ValueError("no time zone")
        return Instant(moment.timestamp())
    except (ValueError, OverflowError) as error:
        raise Malformed(f"time is {time[:40]!r}, not an ISO 8601 time in UTC") from error


def trace_id_of(text: str) -> str | None:
    """Extract the trace id from an operator's input, which is a bare id or a whole `traceparent`; None if it is
    neither."""
    found = _TRACE.fullmatch(text.strip().lower())
    return found and found[1]


_TRACE = re.compile(r"(?:[0-9a-f]{2}-)?([0-9a-f]{32})(?:-[0-9a-f]{16}-[0-9a-f]{2})?")


def line_fields(line: AccessLine) -> dict[str, Any]:
    """Return a parsed line as a dictionary with the access log's field names, without the values that are None."""
    names = ("time", "id", "client", "verdict", *_STRING_FIELDS, *_NUMBER_FIELDS)
    known = {name: getattr(line, name) for name in names} | {"class": line.class_}
    return {name: value for name, value in known.items() if value is not None}


def _required(data: Mapping[str, Any], name: str) -> str:
    value = _string(data, name)
    if value is None:
        raise Malformed(f"the line has no {name}")
    return value


def _string(data: Mapping[str, Any], name: str) -> str | None:
    value = data.get(name)
    if value is None or value in ABSENT:
        return None
    if not isinstance(value, str):
        raise Malformed(f"{name} is not a string")
    return value


def _number(data: Mapping[str, Any], name: str) -> int | None:
    """Return an integer field of an access log line, or None if it has no value. HAProxy logs -1, which also gives
    None, for the timer of a stage that the request never reached. The `+` with which HAProxy marks a retry count after
    a redispatch is ignored."""
    value = data.get(name)
    if isinstance(value, str):
        text = value.removeprefix("+")
        if text in ABSENT:
            return None
        if not text.removeprefix("-").isdecimal() or not text.isascii() or len(text) > 19:
            raise Malformed(f"{name} is not a whole number")
        value = int(text)
    if value is None:
        return None
    if not isinstance(value, int) or isinstance(value, bool):
        raise Malformed(f"{name} is not a whole number")
    return value if value >= 0 else None
