"""The shipped policy of kind `rebased`: what its libraries send goes through at a price, and nothing twice that must not."""

from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.base.documents import parse
from nodegate.haproxy.contract.decision import Outcome
from nodegate.haproxy.guard.library import Guard
from nodegate.kinds.policies import idempotent_methods, load_policy
from nodegate.policy.check import check
from nodegate.policy.compiler.dry_run import DryRunResult, GuardRequest, validate_request
from nodegate.policy.compiler.pools import compile_policy
from nodegate.policy.compiler.program import program_parts

LOADED = load_policy("rebased")
ID = "0x" + "5a" * 32
DIGEST = "4vJ9JU1bJJE96FWSJKvHsmmFADCg4gpZQff4P3bkLKi"
COIN = "0x2::iota::IOTA"
HEADERS = [
    ("content-type", b"application/json"),
    ("client-sdk-type", b"typescript"),
    ("client-sdk-version", b"1.10.1"),
    ("client-target-api-version", b"1.15.0-alpha"),
]


def call(method: str, *params: Any) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": list(params)}


def validated(body: Any, path: str = "/") -> DryRunResult:
    raw = body if isinstance(body, bytes) else json.dumps(body).encode()
    return validate_request(LOADED.policy, GuardRequest(target=path.encode(), headers=HEADERS, body=raw))


def cost(method: str, *params: Any) -> int:
    verdict = validated(call(method, *params))
    assert verdict.facts is not None, verdict.reason
    return verdict.facts.cost


def test_the_policy_has_no_findings() -> None:
    assert check(LOADED) == ()


def test_without_a_policy_only_reads_are_repeated() -> None:
    methods = idempotent_methods("rebased")
    assert "iota_executeTransactionBlock" not in methods
    assert {"iota_getObject", "iotax_queryEvents", "rpc.discover"} <= methods


# As @iota/iota-sdk writes them: what its caller leaves out is null.
SENT = [
    call("iota_getLatestCheckpointSequenceNumber"),
    call("iota_getCheckpoints", None, None, False),
    call("iota_getObject", "0x2", None),
    call("iota_getObject", ID, {"showContent": True, "showOwner": True}),
    call("iota_multiGetObjects", [ID] * 50, {"showOwner": True}),
    call("iotax_getBalance", ID, None),
    call("iotax_getCoins", ID, COIN, None, None),
    call("iotax_getOwnedObjects", ID, {"filter": {"StructType": COIN}, "options": None}, None, 50),
    call("iotax_getDynamicFieldObjectV2", ID, {"type": "u64", "value": "7"}, None),
    call("iotax_queryEvents", {"MoveModule": {"package": ID, "module": "m"}}, None, None, True),
    call("iotax_queryTransactionBlocks", {"filter": {"FromAddress": ID}, "options": None}, None, 9, True),
    call("iota_getTransactionBlock", DIGEST, {"showEffects": True}),
    call("iota_dryRunTransactionBlock", "AAAB/w=="),
    call("iota_devInspectTransactionBlock", ID, "AAAB/w==", None, None),
    call("iota_executeTransactionBlock", "AAAB/w==", ["AP8="], None),
    call("iota_executeTransactionBlock", "AAAB/w==", ["AP8="], {"showEffects": True}, "WaitForLocalExecution"),
    call("iotax_getSmartAccounts", DIGEST, None, 10),
    call("rpc.discover"),
]  # fmt: skip


@pytest.mark.parametrize("path", ["/", "/json-rpc", "/public"])
@pytest.mark.parametrize("body", SENT, ids=lambda body: str(body["method"]))
def test_the_librarys_requests_are_allowed(body: dict[str, Any], path: str) -> None:
    verdict = validated(body, path)
    assert verdict.facts is not None, verdict.reason
    assert verdict.facts.method == body["method"]


def test_base64_may_have_escaped_slashes() -> None:
    body = json.dumps(call("iota_executeTransactionBlock", "AAAB/w==", ["A/8="])).replace("/", "\\/")
    assert validated(body.encode()).facts is not None


def test_the_largest_transaction_fits() -> None:
    largest = "A" * (131_072 * 4 // 3 + 4)
    assert validated(call("iota_executeTransactionBlock", largest, ["A" * 132] * 2, None)).facts is not None


def test_the_price_depends_on_the_arguments() -> None:
    assert cost("iota_getObject", ID, {"showDisplay": True}) > cost("iota_getObject", ID, None)
    assert cost("iota_multiGetObjects", [ID] * 50, None) > 5 * cost("iota_multiGetObjects", [ID], None)
    plain, full = ({"options": options} for options in (None, {"showBalanceChanges": True}))
    assert cost("iotax_queryTransactionBlocks", full) > cost("iotax_queryTransactionBlocks", plain)


@pytest.mark.parametrize(
    ("body", "rule"),
    [
        (call("iota_getEverything"), "method-unknown"),
        (call("IOTA_getObject", ID), "method-unknown"),
        (call("iotax_subscribeEvent", {}), "method-denied"),
        (call("iota_multiGetObjects", [ID] * 51), "arg-value"),
        (call("iota_getObject"), "arg-missing"),
        (call("iota_getObject", ID, None, 1), "arg-unknown"),
    ],
)
def test_the_rest_is_refused(body: dict[str, Any], rule: str) -> None:
    assert validated(body).rule == rule


@pytest.mark.parametrize("count", [1, 2, 100])
def test_no_batch_reaches_a_node(count: int) -> None:
    verdict = validated([call("iota_getChainIdentifier")] * count)
    assert verdict.outcome is Outcome.SPLIT
    assert [one.facts is not None for one in verdict.calls] == [True] * count


def test_a_gateway_needs_at_most_half_of_the_connections_that_a_node_gives_an_address() -> None:
    """A node accepts 1,024. During a reload, two processes of HAProxy have connections."""
    lanes = [lane.concurrency for lane in compile_policy(LOADED.policy).lanes.values()]
    assert None not in lanes
    assert sum(filter(None, lanes)) < 1024 / 2


def test_rules_and_prices_apply_to_named_arguments_too() -> None:
    named = {"jsonrpc": "2.0", "id": 1, "method": "iota_multiGetObjects"}
    guard = Guard("rebased", program_parts(LOADED.policy))
    for name in ("object_ids", "objectIds"):
        body = named | {"params": {name: ["0x1"] * 50, "options": {"showDisplay": True}}}
        assert guard.validate_body(json.dumps(body).encode()).call.cost == 202
        body["params"][name].append("0x2")
        assert guard.validate_body(json.dumps(body).encode()).refusal.rule == "arg-value"


@pytest.mark.parametrize(
    ("rules", "params", "expected"),
    [
        ("args.1.max_items = 1", {"input_coins": [1, 2]}, "rpc-params"),
        (
            'args.1.type = "array"\ncost = { base = 1, per_item = { 1 = 5 } }',
            {"input_coins": [1, 2]},
            "rpc-params",
        ),
        ("args.1.max_items = 1", {}, None),
        ("args.1.required = true", {}, "arg-missing"),
        ("args.1 = {}", {"input_coins": [1, 2]}, None),
    ],
)
def test_names_are_refused_only_if_they_evade_an_operators_rules_for_positions(
    rules: str, params: object, expected: str | None
) -> None:
    text = f'[methods.unsafe_pay]\nunknown_args = "allow"\n{rules}\n'
    guard = Guard("rebased", program_parts(load_policy("rebased", parse(text, file="own.toml")).policy))
    body = {"jsonrpc": "2.0", "id": 1, "method": "unsafe_pay", "params": params}
    refusal = guard.validate_body(json.dumps(body).encode()).refusal
    assert (refusal and refusal.rule) == expected


def test_an_operators_feature_only_outranks_the_shipped_history() -> None:
    text = '[methods.iotax_queryEvents]\nfeature = "indexer"\nfeature_only = true\n'
    assert check(load_policy("rebased", parse(text, file="own.toml"))) == ()
