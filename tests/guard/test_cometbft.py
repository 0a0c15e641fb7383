"""The shipped CometBFT policy, in the native guard and in the reference, and its calls in a URL."""

from __future__ import annotations

import json
from base64 import b64decode
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from guard.engines import Native, Reference
from guard.policies import shipped
from guard.reference.guard import guard
from nodegate.base.documents import parse
from nodegate.errors import Malformed
from nodegate.haproxy.contract.decision import REQUIRED_BLOCK
from nodegate.haproxy.contract.url_calls import to_json_rpc
from nodegate.kinds.policies import load_policy
from nodegate.model import Heights, Retention
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.policy.compiler.program import url_arguments

POLICY = shipped("cometbft")
ENGINES = Native(POLICY), Reference(POLICY)
QUERY_ARGUMENTS = url_arguments(POLICY.methods["abci_query"])


def verdict(verb: str, target: str, body: bytes = b"") -> str:
    """The rule by which both engines refuse the request, or else the first word of their verdict."""
    (line,) = {engine.whole(verb, target.encode(), (), body) for engine in ENGINES}
    return line.split("|")[1 if line.startswith("no|") else 0]


def call(method: str, params: object) -> bytes:
    return json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()


@pytest.mark.parametrize(
    ("method", "params", "expected"),
    [
        ("block", {"height": "5"}, "ok"),
        ("block", [None], "ok"),
        ("block", {"height": "0x5"}, "arg-value"),
        ("block", {"Height": "5"}, "arg-unknown"),
        ("tx_search", {"query": 'a.b="c"', "per_page": "100"}, "ok"),
        ("tx_search", {"query": "a", "per_page": "101", "match_events": True}, "ok"),
        ("tx_search", ["a", False, "1001", "1", "asc"], "arg-value"),
        ("tx_search", ["a", False, "1", "+101", "asc"], "arg-value"),
        ("tx_search", ["a", False, "1", "9" * 20, "asc"], "arg-value"),
        ("tx_search", {"query": "a" * 1024}, "ok"),
        ("tx_search", {"query": '"' * 512}, "ok"),
        ("tx_search", {"query": '"' * 512 + "a"}, "arg-value"),
        ("tx_search", {"query": 1}, "arg-value"),
        ("tx_search_by_hash", {"query": f"tx.hash='{'A' * 64}'"}, "method-unknown"),
        ("dial_peers", {"peers": []}, "method-denied"),
        ("dump_consensus_state", {}, "method-denied"),
        ("unsafe_start_cpu_profiler", {}, "method-unknown"),
    ],
)
def test_a_call_gets_its_verdict(method: str, params: object, expected: str) -> None:
    assert verdict("POST", "/", call(method, params)) == expected


@pytest.mark.parametrize(
    ("query", "method", "lane"),
    [
        (f"tx.hash='{'A' * 64}'", "tx_search_by_hash", "receipts"),
        (f"tx.hash = '{'a' * 64}'", "tx_search_by_hash", "receipts"),
        (f"tx.hash='{'A' * 64}' AND a.b='c'", "tx_search", "receipts"),
        ("tx.height=990", "tx_search", "tx_search"),
        ("a.b='c' AND tx.height >= 950", "tx_search", "tx_search"),
        ("tx.height>=949", "tx_search", "receipts"),  # the nodes may have pruned it since their last probe
        ("tx.height<=990", "tx_search", "receipts"),
        ("a.b=' tx.height=990 '", "tx_search", "receipts"),
        ("my_tx.height=990", "tx_search", "receipts"),
    ],
)
def test_a_search_goes_to_the_least_pruned_nodes_unless_all_have_its_blocks(
    query: str, method: str, lane: str
) -> None:
    kept = Retention(first=1, old=900)
    heights = Heights(head=1000, blocks=kept, receipts=kept)
    request = GuardRequest(body=call("tx_search", {"query": query}), heights=heights)
    for validate in (validate_request, guard):
        facts = validate(POLICY, request).facts
        assert facts is not None
        assert (facts.method, facts.lane) == (method, lane)


@pytest.mark.parametrize(
    ("query", "needed"),
    [
        ("tx.height=990", 990),
        ("tx.height=1001", 1001),
        ("tx.height=5", 0),
        ("tx.height>=990", 0),
        ("tx.height >= 5 AND tx.height <= 1000 AND a.b='c'", 1000),
        ("tx.height<1000", 999),
        ("tx.height<=1000 AND tx.height<=995", 995),
        ("tx.height<0", 0),
        ("tx.height<=9223372036854775807", 0),
        ("a.b=' tx.height<=1000 '", 0),
    ],
)
@pytest.mark.parametrize("less_than", ["<", r"\u003c"])
def test_a_search_needs_its_last_block_if_that_is_recent(query: str, needed: int, less_than: str) -> None:
    body = call("tx_search", {"query": query}).replace(b"<", less_than.encode())
    decision = Native(POLICY).guard.validate_body(body, heights=Heights(head=1000))
    assert decision.allowed is not None
    assert decision.allowed.newest_block == (needed and REQUIRED_BLOCK + needed)


@pytest.mark.parametrize(
    ("verb", "target", "expected"),
    [
        ("GET", "/status", "large"),
        ("GET", "/%73tatus?", "large"),
        ("GET", "/", "path-unknown"),
        ("GET", "/Status", "path-unknown"),
        ("GET", "/status/", "path-unknown"),
        ("GET", "/v1/status", "large"),
        ("GET", "/v2/status", "path-unknown"),
        ("GET", "/dial_seeds", "path-unknown"),
        ("GET", "/%64ial_seeds", "path-unknown"),
        ("GET", "/subscribe", "path-unknown"),
        ("GET", "/websocket", "path-unknown"),
        ("GET", "/status/../net_info", "path-form"),
        ("GET", "/status%2F", "path-encoding"),
        ("HEAD", "/status", "http-method"),
        ("POST", "/status", "path-unknown"),
        ("POST", "/?height=1", "query"),
    ],
)
def test_only_a_get_of_an_allowed_method_is_a_url_call(verb: str, target: str, expected: str) -> None:
    assert verdict(verb, target) == expected


def test_a_url_call_has_no_body() -> None:
    assert verdict("GET", "/block", b"height=1") == "http-method"


def test_a_restricted_method_cannot_be_called_in_a_url() -> None:
    document = parse('kind = "cometbft"\n[methods.status]\nrestricted = true\n', file="cometbft.toml")
    request = GuardRequest(method="GET", target=b"/status", peer="127.0.0.1")
    assert validate_request(load_policy("cometbft", document).policy, request).rule == "path-unknown"


@pytest.mark.parametrize(
    ("target", "rule", "reason"),
    [
        (b'/tx_search?query="tx.height=5"&per_page=100', "", ""),
        (b'/tx_search?query="a"&page=1001', "arg-value", "page must be a decimal number at most 1000"),
        (b'/tx_search?query="a"&per_page=1&per_%70age=101', "query", "per_page is given more than once"),
        (b'/tx_search?query="a";per_page=101', "query", "not percent-encoded correctly"),
        (b"/tx_search?query=%zz", "query", "not percent-encoded correctly"),
        (b"/tx_search?query=a", "query", "query must be UTF-8 in double quotes"),
        (b'/tx_search?query="%ff"', "query", "query must be UTF-8 in double quotes"),
        (b'/tx_search?query="a"&prove=true,"page":"5000"', "query", "prove must be a JSON value"),
        (b"/tx_search", "arg-missing", "query must be a string"),
    ],
)
def test_a_url_call_has_the_verdict_of_its_translation(target: bytes, rule: str, reason: str) -> None:
    result = validate_request(POLICY, GuardRequest(method="GET", target=target))
    assert result.rule == rule
    assert reason in result.reason
    if not rule:
        assert result.facts == validate_request(POLICY, GuardRequest(body=call("tx_search", ["a"]))).facts


@given(path=st.text(), data=st.binary(), height=st.integers(min_value=0))
def test_values_survive_the_translation(path: str, data: bytes, height: int) -> None:
    target = f"/abci_query?path={quote(json.dumps(path))}&data=0x{data.hex()}&height={height}&prove=false"
    params = json.loads(to_json_rpc(target, QUERY_ARGUMENTS))["params"]
    assert params == {"path": path, "data": data.hex().upper(), "height": str(height), "prove": False}
    translated = to_json_rpc(f"/check_tx?tx=0x{data.hex()}", url_arguments(POLICY.methods["check_tx"]))
    assert b64decode(json.loads(translated)["params"]["tx"]) == data


@given(
    st.lists(
        st.sampled_from([*QUERY_ARGUMENTS, "=", "&", '"', "0x", "%", "\\", "[", "1"]) | st.text(max_size=3)
    )
)
def test_any_query_is_refused_or_gives_only_the_arguments_of_the_method(pieces: list[str]) -> None:
    try:
        translated = json.loads(to_json_rpc("/abci_query?" + "".join(pieces), QUERY_ARGUMENTS))
    except Malformed:
        return
    assert translated["method"] == "abci_query"
    assert translated["params"].keys() <= QUERY_ARGUMENTS.keys()
