"""A request as the handlers get it: validated by the guard, and parsed once."""

from __future__ import annotations

from msgspec import Struct

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import RATED
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import Call


class ParsedRequest(Struct):
    """`calls` is empty unless the handler of the decision's route reads JSON-RPC arguments."""

    decision: Decision
    body: bytes
    calls: list[Call]


def admitted(decision: Decision, request: Request) -> Decision:
    """The decision with which calls on behalf of `request` return to HAProxy: see `Decision.admitted`."""
    return decision.admitted(rates_counted=bool(request.headers.get(RATED)))
