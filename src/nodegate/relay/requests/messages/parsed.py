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
    """The JSON-RPC calls in the body. They are only parsed if their arguments are needed, as for caching or quorum
    reads; otherwise the list is empty."""


def admitted(decision: Decision, request: Request) -> Decision:
    """Adapt the guard's decision on a client's request for the calls that the relay sends on its behalf.

    HAProxy then passes those calls to a node instead of back to the relay, and does not count them against the method's
    rate limits a second time."""
    return decision.admitted(rates_counted=bool(request.headers.get(RATED)))
