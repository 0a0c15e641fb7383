"""Calls with which probes find out which data and features an IOTA Rebased node has. Their failure does not fail the
probe."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, NamedTuple

from nodegate.common.model.node_errors import ErrorClass
from nodegate.nodes.kinds.adapter import Conversation
from nodegate.nodes.kinds.jsonrpc import Call, parse_single, single
from nodegate.nodes.kinds.probe_errors import classify


class Outcome(NamedTuple):
    """A call's result if that is an object, or else the class of its error. Both are None without a response."""

    result: Any
    error: ErrorClass | None


def ask(call: Call) -> Conversation[Outcome]:
    """Make a call whose failure does not count against the node."""
    (response,) = yield (replace(single(call), optional=True),)
    reply = parse_single(call, response)
    if reply.error is None and isinstance(reply.result, dict):
        return Outcome(reply.result, None)
    return Outcome(
        None, classify("rebased", response.status, response.body).error_class if response.body else None
    )


def system_state() -> Conversation[Any]:
    """Request the summary of the system state; None on failure. The deprecated method is tried first, because old nodes
    lack its successor."""
    state = yield from ask(Call(method="iotax_getLatestIotaSystemState"))
    if state.error is not ErrorClass.UNSUPPORTED:
        return state.result
    by_version = yield from ask(Call(method="iotax_getLatestIotaSystemStateV2"))
    return next(iter((by_version.result or {}).values()), None)
