"""The reference guard: whole requests, REST, and never another exception."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.base.documents import parse
from nodegate.haproxy.contract.decision import Outcome
from nodegate.kinds.policies import load_policy
from nodegate.model import Heights, Retention
from nodegate.model.lanes import ARCHIVE_LANE, BLOCKS_LANE
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.policy.values import Policy

INFO = b'{"command":"getNodeInfo"}'
REST = """
[methods.blocks]
path = "/api/blocks/{id:0x[0-9a-f]+}"
[methods.tips]
path = "/api/blocks/tips"
query = true
[methods.peers]
path = "/api/peers"
deny = true
"""
ALL_HEADERS = st.lists(st.tuples(st.text(max_size=20), st.binary(max_size=20)), max_size=4)


def rest() -> Policy:
    return load_policy("http", parse(REST, file="rest.toml")).policy


@settings(max_examples=200)
@given(
    kind=st.sampled_from(["iri", "evm", "http"]),
    method=st.sampled_from(["GET", "POST", "OPTIONS", "", "é"]),
    target=st.binary(max_size=30),
    headers=ALL_HEADERS,
    body=st.binary(max_size=60),
)
def test_any_bytes_get_a_verdict(
    kind: str, method: str, target: bytes, headers: list[tuple[str, bytes]], body: bytes
) -> None:
    request = GuardRequest(method=method, target=target, headers=headers, body=body, peer="192.0.2.1")
    verdict = validate_request(load_policy(kind).policy, request)
    assert verdict.allowed or (verdict.rule and verdict.code < 0 and verdict.reason)


def test_the_api_version_header_is_required_of_all_but_options() -> None:
    policy = load_policy("iri").policy
    assert validate_request(policy, GuardRequest(body=INFO)).rule == "header-required"
    assert validate_request(policy, GuardRequest(method="OPTIONS")).outcome is Outcome.PREFLIGHT
    assert validate_request(policy, GuardRequest(body=INFO, headers=[("x-iota-api-version", b"1")])).allowed


@pytest.mark.parametrize(
    ("headers", "rule"),
    [
        ([("X-IOTA-API-Version", b"1"), ("x-iota-api-version", b"1")], "header-repeated"),
        ([("X-IOTA-API-Version", b"1;")], "header-malformed"),
        ([("X-IOTA-API-Version", b"1"), ("Content-Encoding", b"gzip")], "content-encoding"),
        ([("X-IOTA-API-Version", b"1"), ("X-Pad", b"p" * 9000)], "head-size"),
        ([("X-IOTA-API-Version", b"1"), ("Upgrade", b"h2c, WebSocket")], "upgrade"),
    ],
)
def test_bad_heads_are_refused(headers: list[tuple[str, bytes]], rule: str) -> None:
    assert validate_request(load_policy("iri").policy, GuardRequest(headers=headers, body=INFO)).rule == rule


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        (b"/api/blocks/0xab", "blocks"),
        (b"/api/%62locks/0xab", "blocks"),
        (b"/api/blocks/tips?limit=2", "tips"),
        (b"/api/blocks/0xab?x", "query"),
        (b"/api/peers", "method-denied"),
        (b"/api/peers?/health", "method-denied"),
        (b"/api/blocks/..%2fpeers", "path-encoding"),
        (b"/api/blocks/%252e", "path-encoding"),
        (b"/api/blocks/%00", "path-encoding"),
        (b"/api/blocks/../peers", "path-form"),
        (b"/api/blocks/%2e%2e/peers", "path-form"),
        (b"//api/peers", "path-form"),
        (b"/api\\peers", "path-form"),
        (b"/api/peers;x=1", "path-form"),
        (b"/api/%c0%ae", "path-encoding"),
        (b"/api/blocks/0xzz", "path-unknown"),
        (b"/other", "path-unknown"),
    ],
)
def test_rest_paths_are_decoded_before_they_are_matched(target: bytes, expected: str) -> None:
    verdict = validate_request(rest(), GuardRequest(method="GET", target=target))
    assert (verdict.facts.method if verdict.facts is not None else verdict.rule) == expected


def test_a_known_path_with_another_method_is_405() -> None:
    assert validate_request(rest(), GuardRequest(method="POST", target=b"/api/blocks/tips")).status == 405


def test_a_string_that_one_of_does_not_list_is_refused() -> None:
    policy = load_policy(
        "iri", parse("[methods.x.args]\na = { one_of = ['b', 'c'] }", file="own.toml")
    ).policy
    for value, rule in (("b", ""), ("d", "arg-value")):
        body = f'{{"command":"x","a":"{value}"}}'.encode()
        assert (
            validate_request(policy, GuardRequest(body=body, headers=[("x-iota-api-version", b"1")])).rule
            == rule
        )


def test_unlisted_methods_share_one_name_when_they_are_let_through() -> None:
    policy = load_policy(
        "evm", parse("default = 'allow'\n[unlisted]\nunknown_args = 'allow'", file="o")
    ).policy
    body = b'{"jsonrpc":"2.0","id":1,"method":"%b","params":[1]}'
    facts = validate_request(policy, GuardRequest(body=body % b"made_up")).facts
    assert facts is not None
    assert facts.method == "unlisted"
    assert validate_request(policy, GuardRequest(body=body % b"ETH_SENDTRANSACTION")).rule == "method-unknown"


@pytest.mark.parametrize(
    ("method", "params", "rule", "lane"),
    [
        ("eth_getBalance", '"0x' + "0" * 40 + '","%#x"', "old-state", ARCHIVE_LANE),
        ("eth_getBlockByNumber", '"%#x",false', "old-blocks", BLOCKS_LANE),
    ],
)
def test_historical_calls_are_routed_by_retention_to_the_exact_block(
    method: str, params: str, rule: str, lane: str
) -> None:
    policy = load_policy("evm").policy
    past = Retention(old=880, first=300)
    found = []
    for number in (299, 300, 879, 880):
        body = f'{{"jsonrpc":"2.0","id":1,"method":"{method}","params":[{params % number}]}}'.encode()
        verdict = validate_request(
            policy, GuardRequest(body=body, heights=Heights(head=1000, state=past, blocks=past))
        )
        found.append(verdict.rule if verdict.facts is None else verdict.facts.lane)
    assert found[:3] == [rule, lane, lane]
    assert found[3] not in {rule, lane}


def test_a_known_height_prices_an_open_range() -> None:
    policy = load_policy("evm").policy
    body = b'{"jsonrpc":"2.0","id":1,"method":"eth_getLogs","params":[{"fromBlock":"0x64"}]}'
    assert validate_request(policy, GuardRequest(body=body)).rule == "range-open"
    facts = validate_request(policy, GuardRequest(body=body, heights=Heights(head=600))).facts
    assert facts is not None
    assert facts.cost == 30 + 500 // 10
    assert (
        validate_request(policy, GuardRequest(body=body, heights=Heights(head=20_000))).rule == "range-size"
    )


@pytest.mark.parametrize(
    ("params", "seconds"),
    [
        ('"latest"', 1),
        ("", 1),
        ("null", 1),
        ('"0x5"', 0),
        ('"finalized"', 0),
        ('"pending"', 0),
        ("5", 0),
    ],
)
def test_a_method_with_a_block_parameter_is_cached_only_for_latest(params: str, seconds: int) -> None:
    rules = '[methods.blocks]\ncache = 1\nblock = "0"\n[methods.blocks.args]\n0 = {}\n'
    policy = load_policy("evm", parse(rules, file="blocks.toml")).policy
    body = f'{{"jsonrpc":"2.0","id":1,"method":"blocks","params":[{params}]}}'
    facts = validate_request(policy, GuardRequest(body=body.encode())).facts
    assert facts is not None
    assert facts.cache == seconds


def test_only_what_changes_nothing_may_be_sent_to_a_second_node() -> None:
    own = "[methods.first]\npath = '/first'\nidempotent = true\n[methods.second]\npath = '/second'\n"
    policy = load_policy("http", parse(own, file="own.toml")).policy
    for path, twice in ((b"/first", True), (b"/second", False)):
        facts = validate_request(policy, GuardRequest(method="GET", target=path)).facts
        assert facts is not None
        assert facts.idempotent is twice
