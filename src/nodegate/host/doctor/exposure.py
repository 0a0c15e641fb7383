"""API exposure check: builds the requests and parses the responses that show which commands are public. Pure.

Most kinds have their own thorough probe for this (`Conventions.examination`). Others list harmless calls, by
method, in the table `exposure` of their `facts.toml`. No request changes anything.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import starmap
from typing import Any

from nodegate.base.chains import facts_of
from nodegate.errors import Malformed
from nodegate.kinds import adapter_of, adapters, conventions_of
from nodegate.model import Answer, Node, Question

_NOT_FOUND = -32601
_INCONCLUSIVE_STATUSES = frozenset({429, 502, 503, 504})
"""Statuses that may come from a proxy instead of the node. They do not show whether a command is closed."""


def listed_calls(kind: str) -> dict[str, list[Any]]:
    return facts_of(kind, "exposure", dict[str, list[Any]], {})


def has_exposure_check(kind: str) -> bool:
    return bool(listed_calls(kind) or conventions_of(kind).examination)


def next_requests(kind: str, responses: Sequence[Answer]) -> tuple[Question, ...]:
    """Return the next requests to send; empty when done."""
    if not listed_calls(kind):
        return adapter_of(kind).ask(_node(kind), tuple(responses))
    if not responses:
        return tuple(starmap(_call, listed_calls(kind).items()))
    return ()


def as_json(request: Question) -> dict[str, object]:
    return {
        "method": request.method,
        "path": request.path,
        "headers": dict(request.headers),
        "body": request.body.decode(),
    }


def first_requests() -> dict[str, dict[str, object]]:
    """The first probe request of each kind that uses HTTP/1."""
    found = {}
    for kind, adapter in adapters().items():
        requests = adapter.ask(Node(id="audited", url="http://audited", kind=kind), ())
        if requests and not requests[0].http2:  # the list is empty if the code for this kind failed to load
            found[kind] = as_json(requests[0])
    return found


def exposed(kind: str, responses: Sequence[Answer]) -> tuple[str, ...]:
    """List the accepted commands. Raises Malformed if the responses do not fit the kind or are inconclusive."""
    if not listed_calls(kind):
        for response in responses[1:]:
            if response.status in _INCONCLUSIVE_STATUSES or 300 <= response.status < 400:
                raise Malformed(f"cannot determine whether all commands are closed: status {response.status}")
        return adapter_of(kind).read(_node(kind), tuple(responses)).exposed
    return tuple(
        name for name, response in zip(listed_calls(kind), responses, strict=True) if _is_open(name, response)
    )


def _node(kind: str) -> Node:
    return Node(id="audited", url="http://audited", kind=kind, options=conventions_of(kind).examination)


def _call(name: str, params: list[Any]) -> Question:
    call = {"jsonrpc": "2.0", "id": 1, "method": name, "params": params}
    return Question(headers={"Content-Type": "application/json"}, body=json.dumps(call).encode())


def _is_open(name: str, response: Answer) -> bool:
    if response.status in {401, 403}:
        return False
    try:
        error = json.loads(response.body).get("error") or {}
        code = error.get("code")
        message = str(error.get("message", "")).lower()
    except (ValueError, AttributeError, RecursionError) as problem:
        raise Malformed(f"{name}: status {response.status}, not a JSON-RPC response") from problem
    return not (code == _NOT_FOUND or "not available" in message or "not allowed" in message)
