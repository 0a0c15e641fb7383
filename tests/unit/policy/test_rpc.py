"""JSON-RPC calls: what a batch may contain, and how each error is reported."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.haproxy.contract.decision import Outcome
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.dry_run import DryRunResult, GuardRequest, validate_request

POLICY = load_policy("evm").policy


def verdict(body: object) -> DryRunResult:
    return validate_request(POLICY, GuardRequest(body=json.dumps(body).encode()))


def call(method: str = "eth_chainId", **more: Any) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": []} | more


calls = st.one_of(
    st.sampled_from(
        ["eth_chainId", "eth_blockNumber", "eth_sign", "admin_peers", "eth_sendRawTransaction"]
    ).map(call),
    st.sampled_from([call(params=["x"]), call(id=[1]), call(jsonrpc="1.0"), call(params={}), 7, None]),
    st.just(call("eth_sendRawTransaction", params=["0xf86c"])),
)


@given(batch=st.lists(calls, min_size=2, max_size=6))
def test_each_call_of_a_batch_that_is_split_gets_the_verdict_that_it_gets_alone(batch: list[Any]) -> None:
    whole = verdict(batch)
    alone = [verdict(one) for one in batch]
    if whole.outcome is Outcome.SPLIT:
        assert whole.calls == tuple(alone)
    else:
        assert whole.facts is not None
        assert whole.facts.cost == sum(one.facts.cost for one in alone if one.facts is not None)
        assert all(one.allowed for one in alone)


@pytest.mark.parametrize(
    "number", [0, -1, 1.5, 2**53 + 1, 1729871162345678901, 1e30, None, "", "x" * 300, 'a"b', "é"]
)
def test_any_plain_id_is_taken(number: object) -> None:
    assert verdict(call(id=number)).allowed


@pytest.mark.parametrize("number", [True, [1], {"a": 1}, "x" * 1025])
def test_an_id_that_a_response_cannot_echo_is_refused(number: object) -> None:
    refused = verdict(call(id=number))
    assert (refused.rule, refused.status, refused.code) == ("rpc-id", 200, -32600)


def test_an_error_in_a_call_is_not_an_http_error() -> None:
    closed = verdict(call("eth_sign", params=[{}]))
    assert (closed.status, closed.code, closed.method) == (200, -32601, "eth_sign")
    wrong = verdict(call("eth_getBalance", params=["0x1"]))
    assert (wrong.status, wrong.code, wrong.method) == (200, -32602, "eth_getBalance")
    assert validate_request(POLICY, GuardRequest(body=b"{")).status == 400


def test_only_names_that_mean_nothing_elsewhere_are_repeated() -> None:
    assert verdict(call("admin_peers")).method == "admin_peers"
    odd = verdict(call("<script>|"))
    assert odd.method is None
    assert odd.reason == "the method asked for does not exist/is not available"
