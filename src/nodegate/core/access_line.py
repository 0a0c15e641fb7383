"""Access log parsing: one JSON object per request. Lines hold client input, so every value is validated. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from datetime import datetime
from typing import Any

from nodegate.common.errors import Malformed
from nodegate.common.model import Instant

VERDICTS = ("served", "refused", "failed")
"""Request outcomes: served, stopped by a rule or limit, or no response could be obtained."""

ABSENT = ("", "-")
"""How HAProxy logs a missing value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessLine:
    """One request. `cost` is in units, times are in milliseconds; None means that the request did not get that far.

    `client` is the originating address behind trusted proxies, `peer` the other end of the connection, `key` the API
    key's name. `websocket` identifies the WebSocket that carried the call. `http` is the HTTP method, `method` the API
    method. `reason` is the message sent to the client, `cache` is `hit` for a cache hit, and `moved` means that a retry
    went to another node. `trace` is the trace id of the request's W3C `traceparent` header. `tried` has a word
    `NODE=REASON` for each attempt that was discarded.
    """

    at: Instant
    time: str
    id: str
    client: str
    verdict: str
    peer: str | None = None
    key: str | None = None
    websocket: str | None = None
    trace: str | None = None
    pool: str | None = None
    kind: str | None = None
    http: str | None = None
    path: str | None = None
    method: str | None = None
    class_: str | None = None
    lane: str | None = None
    cost: int | None = None
    rule: str | None = None
    reason: str | None = None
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
    termination: str | None = None
    cache: str | None = None
    tried: str | None = None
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
    group = _string(data, "class")  # for a request that the guard refused, this field holds the status
    values: dict[str, Any] = {name: _string(data, name) for name in _STRING_FIELDS}
    values |= {name: _number(data, name) for name in _NUMBER_FIELDS}
    if resent_to := _string(data, "resent_to"):  # HAProxy's own fields describe the discarded response
        values |= {"node": resent_to, "termination": None}
    return AccessLine(
        at=parse_instant(time),
        time=time,
        id=_string(data, "id") or "",  # input that is not an HTTP request gets no id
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
    """The trace id that an operator has entered, alone or as a whole `traceparent`; None if it is neither."""
    found = _TRACE.fullmatch(text.strip().lower())
    return found and found[1]


_TRACE = re.compile(r"(?:[0-9a-f]{2}-)?([0-9a-f]{32})(?:-[0-9a-f]{16}-[0-9a-f]{2})?")


def line_fields(line: AccessLine) -> dict[str, Any]:
    """The line with the log's field names, without unknown values."""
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
    """Parse an integer. HAProxy logs -1 for a stage never reached, and prefixes `+` to retries on another node."""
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
