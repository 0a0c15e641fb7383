"""A request as the handlers get it: validated by the guard, and parsed once."""

from __future__ import annotations

from msgspec import Struct

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import RATED
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import Call


class ParsedRequest(Struct):
    """A client's request, with the guard's decision on it."""

    decision: Decision
    body: bytes
    calls: list[Call]
    """The JSON-RPC calls in the body. The list is empty unless the route's handler reads their arguments."""


def admitted(decision: Decision, request: Request) -> Decision:
    """Return the decision for the calls that the relay sends on behalf of `request`.

    HAProxy passes calls with this decision to a node, and does not count the method's rate limits twice."""
    return decision.admitted(rates_counted=bool(request.headers.get(RATED)))
