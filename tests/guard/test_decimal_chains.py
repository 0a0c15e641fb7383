"""Routing and the head cache under a policy with decimal heights, named arguments and JSON-RPC 1.0."""

from __future__ import annotations

import json

import pytest

from guard.engines import Native, Reference
from guard.policies import shipped
from guard.response_cache import ResponseCache
from nodegate.base.documents import parse
from nodegate.daemon.relay_control.cache_sources import cacheable_methods, method_rules
from nodegate.haproxy.contract.decision import Route
from nodegate.haproxy.guard.library import Guard
from nodegate.kinds.policies import load_policy
from nodegate.model import Heights, Retention
from nodegate.policy.compiler.program import program_parts
from nodegate.policy.values import MonotonicRules
from nodegate.relay.cache.calls import as_cacheable
from nodegate.relay.jsonrpc import parse_call
from support.nodes.ledger import Ledger, call, ledger_policy

POLICY = ledger_policy()
HASH = Ledger(1).hash_at(1)
BASE64 = "0" + "a+/" * 14 + "="
PRUNED = Heights(head=5000, blocks=Retention(old=1000, first=100))


@pytest.fixture(scope="module")
def guard() -> Guard:
    return Guard("ledger", program_parts(POLICY))


def encoded(document: object) -> bytes:
    return json.dumps(document).encode()


@pytest.mark.parametrize(
    ("method", "params", "lane"),
    [
        ("block", [999], "blocks"),
        ("block", ["999"], "blocks"),
        ("block", {"id": 999, "verbosity": 1}, "blocks"),
        ("block", [HASH], "blocks"),
        ("block", {"id": BASE64}, "blocks"),
        ("seal", {"height": "999"}, "blocks"),
        ("seal", ["999"], "blocks"),
        ("block", [1000], "read"),
        ("block", [0], "read"),
        ("block", [-1], "read"),
        ("block", ["0x200"], "read"),
        ("seal", {}, "read"),
        ("seal", {"height": None}, "read"),
        ("block", [99], None),
        ("seal", {"height": "99"}, None),
        ("block", {"verbose": 1}, None),
        ("block", {"0": 1000}, None),
        ("block", {"id": 1000, "other": 1}, None),
        ("block", [1000, 1, 1], None),
    ],
)
def test_a_call_for_a_pruned_block_gets_the_lane_of_the_nodes_that_have_it_or_is_refused(
    guard: Guard, method: str, params: object, lane: str | None
) -> None:
    body = encoded(call(method, params))
    decision = guard.validate_body(body, heights=PRUNED)
    assert (decision.call.lane if decision.allowed else None) == lane
    assert Native(POLICY).body(body, PRUNED) == Reference(POLICY).body(body, PRUNED)


@pytest.mark.parametrize(
    ("method", "params", "is_cacheable"),
    [
        ("blockhash", [900], True),
        ("blockhash", {"height": "900"}, True),
        ("blockhash", [901], False),
        ("blockhash", [0], False),
        ("blockhash", ["0"], False),
        ("blockhash", [-1], False),
        ("blockhash", [True], False),
        ("blockhash", ["0x1"], False),
        ("block", [HASH, 0], True),
        ("block", {"id": BASE64, "verbosity": False}, True),
        ("block", [HASH], False),
        ("block", [HASH, 1], False),
        ("block", [HASH, "0"], False),
        ("block", {"id": HASH, "verbose": True}, False),
        ("seal", ["899"], True),
        ("seal", ["900"], False),
        ("seal", {}, False),
    ],
)
def test_the_guard_and_the_relay_agree_on_what_the_persistent_cache_may_hold(
    guard: Guard, method: str, params: object, is_cacheable: bool
) -> None:
    body = encoded(call(method, params))
    decision = guard.validate_body(body, heights=Heights(head=5000, final=900, cacheable=900))
    assert (decision.route is Route.FINALIZED) == is_cacheable
    found = as_cacheable(parse_call(body), cacheable_methods(POLICY), 900, method_rules(POLICY)[method])
    assert (found is not None) == is_cacheable


@pytest.mark.parametrize(
    ("version", "envelope"),
    [
        ({}, {"error": None}),
        ({"version": "1.1"}, {"error": None}),
        ({"jsonrpc": "1.0"}, {"jsonrpc": "1.0", "error": None}),
        ({"jsonrpc": "2.0"}, {"error": None}),
        ({"jsonrpc": "2.0"}, {"jsonrpc": "2.0", "error": None}),
        ({"jsonrpc": "2.0"}, {"jsonrpc": "2.0"}),
    ],
)
def test_a_hit_has_the_envelope_of_the_nodes_response_to_that_version(
    version: dict[str, str], envelope: dict[str, object]
) -> None:
    cache = ResponseCache(POLICY)
    cache.see(5)
    request = call("blockhash", [3]) | version
    cache.keep(cache.ask(encoded(request)), encoded({"result": HASH, "id": 1, **envelope}))
    response = {"result": HASH, "id": 2, **envelope}
    assert cache.ask(encoded(request | {"id": 2})).json == response
    assert cache.ask(encoded([request | {"id": 2}] * 2)).json == [response] * 2
    other = call("blockhash", [3]) | ({} if version.get("jsonrpc") == "2.0" else {"jsonrpc": "2.0"})
    assert cache.ask(encoded(other)).word == "first"


@pytest.mark.parametrize(
    "response",
    [{"result": None, "error": {"code": -8}}, {"result": HASH, "error": {"code": -8}}, {"result": HASH}],
)
def test_an_error_or_an_incomplete_envelope_is_not_cached(response: dict[str, object]) -> None:
    cache = ResponseCache(POLICY)
    cache.see(5)
    request = encoded(call("blockhash", [3]))
    cache.keep(cache.ask(request), encoded({"id": 1, **response}))
    assert cache.ask(request).word == "first"


def test_a_head_with_another_hash_expires_the_entries_although_both_hashes_begin_with_zeros() -> None:
    cache = ResponseCache(POLICY)
    cache.see(5)
    cache.probe(5)
    request = encoded(call("blockhash", [5]))

    def show_head(chain: Ledger) -> None:
        cache.now += 10
        miss = cache.ask(encoded(call("info")), headers=b"cache-control: no-cache\r\n")
        result = {"blocks": 5, "best": chain.hash_at(5)}
        cache.keep(miss, encoded({"result": result, "error": None, "id": 1}))
        cache.now += 10

    show_head(Ledger(5))
    cache.keep(cache.ask(request), encoded({"result": HASH, "error": None, "id": 1}))
    show_head(Ledger(5))
    assert cache.ask(request).word == "hit"
    show_head(Ledger(5, forked_at=5))
    assert cache.ask(request).word == "first"


@pytest.mark.parametrize("heights", ["hex", "decimal"])
@pytest.mark.parametrize(("head_hash", "fields"), [("best", "blocks;best"), (None, "blocks;")])
def test_hashes_are_read_from_responses_only_if_a_node_can_be_queried_for_its_own(
    heights: str, head_hash: str | None, fields: str
) -> None:
    changes = {
        "chain": POLICY.chain.model_copy(update={"heights": heights}),
        "monotonic": MonotonicRules(ask=("info",), height="blocks", hash=head_hash),
    }
    parts = [json.loads(part) for part in program_parts(POLICY.model_copy(update=changes))]
    assert parts[0]["monotonic"]["height"] == fields
    assert [part["height"] for part in parts if part.get("name") == "info"] == [fields]


def test_a_json_rpc_policy_without_the_table_chain_gets_that_of_evm() -> None:
    copied = load_policy("http", parse('form = "jsonrpc"', file="copied.toml")).policy
    assert copied.chain == shipped("evm").chain
    assert copied.chain.logs_method == "eth_getLogs"
