"""Calls with which probes find out which data and features an IOTA Rebased node has. Their failure does not fail the
probe."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, NamedTuple

from nodegate.kinds.adapter import Conversation
from nodegate.kinds.jsonrpc import Call, parse_single, single
from nodegate.kinds.probe_errors import classify
from nodegate.model import Answer
from nodegate.model.node_errors import ErrorClass

_NOT_FOUND_CODES = ("error -32600 ", "error -32003 ")
"""The codes with which a node rejects a valid call for a checkpoint or a transaction that it lacks."""


class Outcome(NamedTuple):
    """A call's result if that is an object, or else the class and the text of its error. `result` and `error` are None
    without a response."""

    result: Any
    error: ErrorClass | None
    message: str = ""


def ask(call: Call) -> Conversation[Outcome]:
    """Make a call whose failure does not count against the node."""
    (response,) = yield (replace(single(call), optional=True),)
    reply = parse_single(call, response)
    if reply.error is None and isinstance(reply.result, dict):
        return Outcome(reply.result, None)
    return Outcome(None, error_of(call, response), reply.error or "")


def error_of(call: Call, response: Answer) -> ErrorClass | None:
    """Classify the error in the response to one of the gateway's own calls. These are valid, so the code shows that data
    is missing even if the error table does not know the wording."""
    found = classify("rebased", response.status, response.body).error_class if response.body else None
    has_code = (parse_single(call, response).error or "").startswith(_NOT_FOUND_CODES)
    return ErrorClass.NOT_FOUND if has_code and found in {None, ErrorClass.CLIENT} else found


def system_state() -> Conversation[Any]:
    """Request the summary of the system state; None on failure. The deprecated method is tried first, because old nodes
    lack its successor."""
    state = yield from ask(Call(method="iotax_getLatestIotaSystemState"))
    if state.error is not ErrorClass.UNSUPPORTED:
        return state.result
    by_version = yield from ask(Call(method="iotax_getLatestIotaSystemStateV2"))
    return next(iter((by_version.result or {}).values()), None)
