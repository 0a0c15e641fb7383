"""The guard's decision names the relay's handler for each kind of request."""

from __future__ import annotations

import json
from typing import Any

import pytest

from guard.engines import HONEST
from nodegate.base.documents import parse
from nodegate.haproxy.contract.decision import Outcome, Route
from nodegate.haproxy.guard.library import Guard
from nodegate.kinds.policies import load_policy
from nodegate.model import Heights
from nodegate.policy.compiler.program import program_parts

HEIGHTS = Heights(head=5000, final=1000, cacheable=900)
POLICY = """
kind = "evm"
[methods.eth_sendRawTransaction]
nodes = 2
[methods.eth_getCode]
quorum = 2
"""
ADDRESS = "0x" + "aa" * 20


def call(method: str, *params: object) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


LATEST = call("eth_getBalance", ADDRESS, "latest")
FINAL = call("eth_getBalance", ADDRESS, "0x10")
SEND = call("eth_sendRawTransaction", "0x" + "ab" * 100)


@pytest.mark.parametrize(
    ("body", "outcome", "route"),
    [
        (LATEST, Outcome.ALLOWED, Route.NODE),
        (call("admin_peers"), Outcome.REFUSED, Route.NODE),
        ([LATEST] * 100, Outcome.ALLOWED, Route.NODE),
        ([LATEST] * 101, Outcome.ALLOWED, Route.LARGE_BATCH),
        ([LATEST, SEND], Outcome.SPLIT, Route.BATCH),
        (FINAL, Outcome.FAN_OUT, Route.FINALIZED),
        ([LATEST, FINAL], Outcome.FAN_OUT, Route.FINALIZED),
        ([FINAL] * 101, Outcome.FAN_OUT, Route.FINALIZED),
        (call("eth_getCode", ADDRESS, "0x10"), Outcome.FAN_OUT, Route.QUORUM),
        (SEND, Outcome.FAN_OUT, Route.BROADCAST),
        ({"jsonrpc": "2.0", "method": "eth_chainId"}, Outcome.FAN_OUT, Route.NOTIFICATION),
        (call("eth_getBlockByNumber", "safe", False), Outcome.FAN_OUT, Route.FINALITY),
        (call("eth_getLogs", {"fromBlock": "0x1", "toBlock": "0x800"}), Outcome.FAN_OUT, Route.BLOCK_RANGE),
    ],
)
def test_a_json_rpc_request_gets_its_route(body: object, outcome: Outcome, route: Route) -> None:
    guard = Guard("evm", program_parts(load_policy("evm", parse(POLICY, file="evm.toml")).policy))
    decision = guard.validate_body(json.dumps(body).encode(), heights=HEIGHTS)
    assert (decision.outcome, decision.route) == (outcome, route)
    assert decision.admitted(rates_counted=True).route is route


@pytest.mark.parametrize(
    ("verb", "path", "route"),
    [
        ("GET", b"/eth/v1/node/version", Route.NODE),
        ("GET", b"/eth/v2/beacon/blocks/10", Route.FINALIZED),
        ("POST", b"/eth/v1/validator/prepare_beacon_proposer", Route.VALIDATOR),
        ("POST", b"/eth/v2/beacon/blocks", Route.REST_BROADCAST),
    ],
)
def test_a_rest_request_gets_its_route(verb: str, path: bytes, route: Route) -> None:
    guard = Guard(
        "beacon",
        program_parts(load_policy("beacon", parse('client.trusted = ["127.0.0.1"]', file="x")).policy),
    )
    body = b"[]" if verb == "POST" else b""
    headers = [*HONEST, ("content-type", b"application/json")]
    decision = guard.validate(verb, path, headers, body, heights=HEIGHTS, peer="127.0.0.1")
    assert decision.allowed is not None, decision.refusal
    assert decision.route is route
