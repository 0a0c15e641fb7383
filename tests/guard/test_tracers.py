"""Tracer names and timeouts under the shipped EVM policy, in the native guard and in the reference."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from guard.engines import Native, Reference
from guard.policies import shipped
from nodegate.base.documents import parse
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request

POLICY = shipped("evm")
ENGINES = Native(POLICY), Reference(POLICY)
PROGRAM = "{result:function(){return 1},fault:function(){}}"
HASH = "0x" + "11" * 32
LEADING_PARAMS: dict[str, list[Any]] = {
    "debug_traceTransaction": [HASH],
    "debug_traceCall": [{}, "latest"],
    "debug_traceBlockByNumber": ["0x1"],
    "debug_traceBlockByHash": [HASH],
}


def rule_for(options: dict[str, Any], method: str = "debug_traceTransaction") -> str:
    """The rule by which both engines refuse the call, empty if they allow it."""
    call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": [*LEADING_PARAMS[method], options]}
    (line,) = {engine.body(json.dumps(call, ensure_ascii=False).encode()) for engine in ENGINES}
    return line.split("|")[1] if line.startswith("no|") else ""


def test_all_methods_that_take_a_tracer_have_the_same_rules() -> None:
    rules = {
        name: {path.partition(".")[2]: rule for path, rule in method.args.items() if "." in path}
        for name, method in POLICY.methods.items()
        if name.startswith("debug_trace")
    }
    assert rules == dict.fromkeys(LEADING_PARAMS, rules["debug_traceCall"])


@pytest.mark.parametrize("method", LEADING_PARAMS)
@pytest.mark.parametrize(
    ("options", "rule"),
    [
        ({"enableMemory": True, "tracer": None, "tracerConfig": None}, ""),
        ({"tracer": "callTracer", "tracerConfig": {"onlyTopCall": True}, "timeout": "10s"}, ""),
        ({"tracer": "muxTracer", "tracerConfig": {"4byteTracer": None, "prestateTracer": {"diffMode": True}}}, ""),
        ({"tracer": PROGRAM}, "arg-value"),
        ({"tracer": "unknownTracer"}, "arg-value"),
        ({"tracer": "muxTracer", "tracerConfig": {"callTracer": {}, PROGRAM: {}}}, "arg-value"),
        ({"tracer": "muxTracer", "tracerConfig": {"muxTracer": {PROGRAM: {}}}}, "arg-value"),
        ({"tracer": "muxTracer", "tracerConfig": json.dumps({PROGRAM: {}})}, "arg-value"),
        # Go matches names in any case, also by Unicode's folding, and takes the last one.
        ({"tracer": "muxTracer", "TRACERCONFIG": {PROGRAM: {}}}, "arg-case"),
        ({"tracer": "callTracer", "Tracer": PROGRAM}, "json-duplicate"),
        ({"t\N{LATIN SMALL LETTER DOTLESS I}meout": "1h"}, "json-name"),
        ({"Timeout": "1h"}, "arg-case"),
        ({"tracer": "stylusTracer", "timeout": "1h"}, ""),
        ({"tracer": "stateGasTracer", "reexec": 0}, ""),
        ({"tracer": "muxTracer", "tracerConfig": {"4byteTracerLegacy": {}, "noopTracerLegacy": {}, "stateGasTracer": {}}}, ""),
        ({"reexec": 4096}, ""),
        ({"reexec": None}, ""),
        ({"reexec": 4097}, ""),
        ({"reexec": 10_000_000}, ""),
        ({"reexec": -1}, "arg-value"),
        ({"Reexec": 10_000_000}, "arg-case"),
    ],
)  # fmt: skip
def test_only_built_in_tracers_pass(method: str, options: dict[str, Any], rule: str) -> None:
    assert rule_for(options, method) == rule


def test_a_timeout_is_a_duration_of_any_length() -> None:
    for timeout in (
        "120s",
        "1000h",
        "1m1ns",
        "0.5m30s",
        "60000ms",
        "1.5s",
        ".01h",
        "5.s",
        "999999999ns",
        "7us",
    ):
        assert rule_for({"timeout": timeout}) == "", timeout
    for wrong in (
        "9" * 19 + "h",
        "",
        "5",
        "-1s",
        "1e9s",
        ".s",
        "1.2.3s",
        "1d",
        5,
    ):
        assert rule_for({"timeout": wrong}) == "arg-value", wrong


def test_the_gateway_limits_a_trace_to_the_methods_timeout_whatever_the_client_asks_for() -> None:
    call = {
        "jsonrpc": "2.0",
        "id": 1,
        "method": "debug_traceTransaction",
        "params": [HASH, {"timeout": "120s"}],
    }
    request = GuardRequest(headers=[("Content-Type", b"application/json")], body=json.dumps(call).encode())
    assert validate_request(POLICY, request).document()["timeout"] == 60


@pytest.mark.parametrize(
    ("timeout", "allowed"),
    [
        *((timeout, True) for timeout in ("60s", "1m0s", "0.5m30s", "60000ms", ".01h")),
        *((timeout, False) for timeout in ("61s", "1m1ns", "30s31s", "0.02h")),
    ],
)
def test_an_operator_can_limit_the_timeout(timeout: str, allowed: bool) -> None:
    document = parse('[methods.debug_traceTransaction.args]\n"1.timeout".max = 60', file="own.toml")
    policy = load_policy("evm", document).policy
    call = {
        "jsonrpc": "2.0",
        "id": 1,
        "method": "debug_traceTransaction",
        "params": [HASH, {"timeout": timeout}],
    }
    for engine in (Native(policy), Reference(policy)):
        assert engine.body(json.dumps(call).encode()).startswith("no|") is not allowed


@given(st.lists(st.sampled_from([*"0169.smh", "ms", "ns", "us", "999999", "µ"]), max_size=9).map("".join))
def test_both_engines_read_any_timeout_alike(timeout: str) -> None:
    assert rule_for({"timeout": timeout}) in {"", "arg-value"}
