"""Outcomes of a request to a simulated node of any kind: an immediate reply, deferred work, or a hand-over."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from nodegate.errors import Refused
from nodegate.lab.http1 import Request
from nodegate.model import Instant, Seconds


@dataclass(frozen=True, slots=True, kw_only=True)
class Reply:
    """A response before encoding. `document` is a JSON value, raw bytes, or None for an empty body."""

    status: int = 200
    document: Any = None
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Forwarded:
    """The request goes to the node's plug-in at `url`."""

    url: str


@dataclass(frozen=True, slots=True)
class Upgraded:
    """The request opens a WebSocket (`nodegate.lab.evm.websocket`)."""


@dataclass(frozen=True, slots=True)
class Streamed:
    """The response is an endless stream of server-sent events. `poll(now)` returns those since its last call."""

    poll: Callable[[Instant], bytes]


Handover = Forwarded | Upgraded | Streamed
"""The outcomes that take over the connection."""


class Rejected(Refused):
    """Raised inside a simulated node to send `reply` as an error response. Never leaves the lab."""

    def __init__(self, reply: Reply) -> None:
        self.reply = reply
        super().__init__(str(reply.document))


def non_post_reply(request: Request) -> tuple[str, Reply] | None:
    """The JSON-RPC response to a CORS preflight or any other non-POST request; None for a POST."""
    if request.method == "OPTIONS":
        allow = {"Methods": "POST, OPTIONS", "Headers": "Content-Type"}
        return "OPTIONS", Reply(
            headers={f"Access-Control-Allow-{name}": value for name, value in allow.items()}
        )
    if request.method != "POST":
        return "unreadable", Reply(status=405, headers={"Allow": "POST, OPTIONS"})
    return None


def rpc_response(call_id: Any, **fields: Any) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": call_id, **fields}


def rpc_error_response(call_id: Any, code: int, message: str) -> dict[str, Any]:
    return rpc_response(call_id, error={"code": code, "message": message})


def rpc_rejection(code: int, message: str, **more: Any) -> Rejected:
    """A JSON-RPC error to raise from a method."""
    return Rejected(Reply(document={"code": code, "message": message, **more}))


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
    """A validated request that has yet to be executed. `run(now)` executes it and returns the response.

    If `serialised` is set, it waits for the node's single lock and holds it for `hold(now)` seconds. `steps` splits a
    long computation so that other tasks can run in between. If `interrupted` is set, a later request with `interrupts`
    ends this one early, and `interrupted()` gives the response.
    """

    run: Callable[[Instant], Reply]
    serialised: bool = False
    hold: Callable[[Instant], Seconds] = lambda now: Seconds(0.0)
    steps: Callable[[Instant], Iterator[None]] | None = None
    interrupted: Callable[[], Reply] | None = None
    interrupts: bool = False

    def reply(self, now: Instant) -> Reply:
        """The response of `run`, or the error response that it raises."""
        try:
            return self.run(now)
        except Rejected as rejected:
            return rejected.reply
