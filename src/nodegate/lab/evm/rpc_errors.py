"""The errors of a broken EVM node, as each node software words them. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from nodegate.lab.faults import Fault, FaultName

_ROOT: Final = "5f1c" * 16

MISSING_DATA: Final[Mapping[str, tuple[int, str]]] = {
    "geth": (-32000, f"missing trie node {_ROOT} (path ) state 0x{_ROOT} is not available, not found"),
    "erigon": (-32000, "header not found"),
    "nethermind": (-32002, f"No state available for block 0x{_ROOT}"),
    "besu": (-32000, "World state unavailable"),
    "reth": (-32603, f"no state found for block 0x{_ROOT}"),
}
INTERNAL_ERRORS: Final[Mapping[str, tuple[int, str]]] = {
    "geth": (-32603, "method handler crashed"),
    "erigon": (-32000, "mdbx_cursor_get: MDBX_CORRUPTED: Database is corrupted"),
    "nethermind": (-32603, "Internal error"),
    "besu": (-32603, "Internal error"),
    "reth": (-32603, "internal blocking task error"),
}
"""Code and message by node software."""

PLAN_EXHAUSTED: Final = (-32000, "the monthly quota of your plan is used up")

_FAILING: Final = frozenset(
    {"eth_call", "eth_getBalance", "eth_getLogs", "eth_getTransactionCount", "eth_getTransactionReceipt"}
)
"""The methods that fail under the faults in this module. Health probes use none of them, so the node looks healthy."""


def error_of(fault: Fault | None, method: str) -> tuple[int, str] | None:
    """The JSON-RPC error code and message that `fault` causes for `method`; None if the call is unaffected."""
    if fault is None or method not in _FAILING:
        return None
    errors = {FaultName.MISSING_DATA: MISSING_DATA, FaultName.INTERNAL_ERROR: INTERNAL_ERRORS}.get(fault.name)
    if errors is None:
        return None
    return errors[fault.software]


def is_refused(fault: Fault | None, request: object) -> bool:
    """True if `fault` is an exhausted provider plan, and so makes the node refuse this whole call or batch."""
    if fault is None or fault.name is not FaultName.PLAN_EXHAUSTED:
        return False
    calls = request if isinstance(request, list) else [request]
    return any(isinstance(call, dict) and str(call.get("method")) in _FAILING for call in calls)
