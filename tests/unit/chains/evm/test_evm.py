"""Kind `evm`: one batch or single calls, the required results, and those that may be malformed or missing."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.chains.evm import Evm
from nodegate.errors import Malformed
from nodegate.kinds import jsonrpc
from nodegate.kinds.policies import idempotent_methods
from nodegate.model import Answer, Instant, Node, Provider, Reading, Seconds
from nodegate.model.reach import Reach
from nodegate.ports import Learner

evm = Evm()
RESULTS: dict[str, Any] = {
    "eth_chainId": "0x2276",
    "eth_syncing": False,
    "eth_blockNumber": "0x1b4",
    "web3_clientVersion": "Geth/v1.13.14-stable-2bd6bd01/linux-amd64/go1.21.7",
    "net_peerCount": "0x19",
    "eth_getBlockByNumber": {"number": "0x1b4", "timestamp": "0x65f0c3a0", "hash": "0xabc"},
}
NEEDED = ("eth_chainId", "eth_getBlockByNumber")
NO_METHOD = {"error": {"code": -32601, "message": "the method does not exist"}}


PAST = {"archive": True, "debug": False, "trace": False, "first_block": 1}
"""Options that turn off the probes of a node's history (`test_history.py`)."""


def a_node(**options: str | int | float | bool) -> Node:
    return Node(id="n", url="http://192.0.2.1:9545", kind="evm", options={**PAST, **options})


def an_answer(body: Any, status: int = 200) -> Answer:
    raw = body if isinstance(body, bytes) else json.dumps(body).encode()
    return Answer(status=status, body=raw, duration=Seconds(0.01))


def element(method: str, number: int, changes: dict[str, Any]) -> dict[str, Any]:
    value = changes.get(method, RESULTS[method])
    body = value if isinstance(value, dict) and "error" in value else {"result": value}
    return {"jsonrpc": "2.0", "id": number, **body}


def batched(**changes: Any) -> Answer:
    return an_answer([element(method, number, changes) for number, method in enumerate(RESULTS, start=1)])


def singles(**changes: Any) -> tuple[Answer, ...]:
    return tuple(an_answer(element(method, 1, changes)) for method in RESULTS)


def methods(body: bytes) -> list[str]:
    calls = json.loads(body)
    return [call["method"] for call in (calls if isinstance(calls, list) else [calls])]


READING = Reading(
    height=436,
    claimed_tip=436,
    syncing=False,
    peers=25,
    chain="8822",
    app="Geth",
    version="1.13.14-stable-2bd6bd01",
    head_time=Instant(1_710_277_536.0),
    pruned=0,
    features=("archive",),
    first_block=1,
)


def test_the_probe_is_one_batch() -> None:
    (question,) = evm.ask(a_node(), ())
    calls = json.loads(question.body)
    assert methods(question.body) == list(RESULTS)
    assert [call["id"] for call in calls] == [1, 2, 3, 4, 5, 6]
    assert all(call["jsonrpc"] == "2.0" for call in calls)
    assert calls[5]["params"] == ["latest", False]
    assert question.headers["Content-Type"] == "application/json"
    assert evm.ask(a_node(), (batched(),)) == ()


def test_reads_a_batch_in_any_order() -> None:
    assert evm.read(a_node(), (batched(),)) == READING
    shuffled = an_answer(list(reversed(json.loads(batched().body))))
    assert evm.read(a_node(), (shuffled,)) == READING


REFUSED = {"jsonrpc": "2.0", "id": None, "error": {"code": -32600, "message": "batches not supported"}}


@pytest.mark.parametrize(
    "refusal",
    [
        an_answer(b"", 415),
        an_answer(b"Bad Request", 400),
        an_answer(b"batches are for paying customers", 403),
        an_answer({"message": "too many requests"}, 429),
        an_answer(b"<html>", 500),
        an_answer(b"", 501),
        an_answer(b"batch requests are disabled"),
        an_answer(b""),
        an_answer({}),
        an_answer([]),
        an_answer(REFUSED),
        an_answer(REFUSED, 400),
        an_answer([REFUSED]),
        an_answer({"error": "no batches"}),
        batched(**{method: {"error": {"code": -32005, "message": "no batches"}} for method in RESULTS}),
        batched(**dict.fromkeys(RESULTS)),
        batched(eth_getBlockByNumber={"error": {"code": 35, "message": "at most 3 calls in a batch"}}),
        an_answer(json.loads(batched().body)[:3]),
        an_answer([each | {"id": 7} for each in json.loads(batched().body)]),
    ],
)
def test_falls_back_to_single_calls_however_a_batch_is_refused(refusal: Answer) -> None:
    asked = []
    answers = (refusal,)
    while questions := evm.ask(a_node(), answers):
        asked += [method for question in questions for method in methods(question.body)]
        answers = (refusal, *singles()[: len(asked)])
    assert asked == list(RESULTS)
    assert evm.read(a_node(), answers) == READING


@pytest.mark.parametrize(
    "answer", [an_answer(b"", 503), an_answer(b"", 401), an_answer(b"<html>"), an_answer({})]
)
def test_a_failing_node_gets_one_more_request_and_not_six(answer: Answer) -> None:
    (question,) = evm.ask(a_node(), (answer,))
    assert methods(question.body) == ["eth_chainId"]
    assert evm.ask(a_node(), (answer, answer)) == ()
    with pytest.raises(Malformed, match="eth_chainId"):
        evm.read(a_node(), (answer, answer))


def test_without_the_batch_option_single_calls_are_sent_concurrently() -> None:
    node = a_node(batch=False)
    assert [methods(question.body) for question in evm.ask(node, ())] == [["eth_chainId"]]
    assert len(evm.ask(node, singles()[:1])) == 5
    assert evm.ask(node, singles()) == ()
    assert evm.read(node, singles()) == READING


def test_with_single_calls_only_the_chain_id_and_the_block_are_required() -> None:
    node = a_node(batch=False)
    questions = evm.ask(node, singles()[:1])
    needed = [methods(question.body) for question in questions if not question.optional]
    assert needed == [["eth_getBlockByNumber"]]
    answers = (singles()[0], *[an_answer(b"", 0)] * 4, singles()[-1])
    assert evm.read(node, answers).height == READING.height


def test_a_refused_batch_is_learned_and_an_answered_one_teaches_nothing() -> None:
    assert isinstance(evm, Learner)
    refusal = an_answer(b"no", 403)
    assert evm.learned(a_node(), (refusal, *singles())) == {**PAST, "batch": False}
    without_peers = (
        each for method, each in zip(RESULTS, singles(), strict=True) if method != "net_peerCount"
    )
    assert evm.learned(a_node(peers=False), (refusal, *without_peers))["batch"] is False
    assert evm.learned(a_node(), (batched(),)) == {}
    assert evm.learned(a_node(batch=False), singles()) == {}


def test_a_metered_node_is_not_queried_again_for_values_that_rarely_change() -> None:
    paid = replace(a_node(), provider=Provider(requests_per_day=1000))
    known = replace(paid, options=evm.learned(paid, (batched(),)))
    (question,) = evm.ask(known, ())
    assert (b"eth_getBlockByNumber" in question.body, question.calls) == (True, 1)
    block = singles()[-1]
    assert (evm.ask(known, (block,)), evm.learned(known, (block,))) == ((), {})
    again = evm.read(known, (block,))
    assert (again.chain, again.height, again.app) == (READING.chain, READING.height, READING.app)
    small = replace(a_node(), provider=Provider(max_batch=2))
    assert evm.ask(small, ())[0].calls == 1


@pytest.mark.parametrize("code", [-32601, -32600, -32001, 403, "closed"])
def test_the_peer_count_is_unknown_if_the_node_does_not_report_it(code: Any) -> None:
    closed = {"error": {"code": code, "message": "Unsupported method: net_peerCount"}}
    assert evm.read(a_node(), (batched(net_peerCount=closed),)).peers is None
    forbidden = an_answer(b"Forbidden", 403)
    answers = [*singles()[:4], forbidden, *singles()[5:]]
    assert evm.read(a_node(batch=False), tuple(answers)) == evm.read(
        a_node(), (batched(net_peerCount=closed),)
    )


def test_the_peer_count_is_not_queried_without_the_option() -> None:
    node = a_node(peers=False)
    (question,) = evm.ask(node, ())
    assert methods(question.body) == [method for method in RESULTS if method != "net_peerCount"]
    results = [element(method, number, {}) for number, method in enumerate(methods(question.body), start=1)]
    assert evm.read(node, (an_answer(results),)).peers is None


@pytest.mark.parametrize(("value", "peers"), [("0x0", 0), (25, 25), ("25", 25), ("many", None), (None, None)])
def test_peers_are_counted_as_they_are_written(value: Any, peers: int | None) -> None:
    assert evm.read(a_node(), (batched(net_peerCount=value),)).peers == peers


def test_a_number_without_a_block_is_only_a_claim() -> None:
    reading = evm.read(a_node(), (batched(eth_blockNumber="0x1ff"),))
    assert (reading.height, reading.claimed_tip) == (436, 511)


def test_a_node_that_names_a_newer_block_claims_it_as_the_tip() -> None:
    ahead = {"currentBlock": "0x1b4", "highestBlock": "0x200"}
    reading = evm.read(a_node(), (batched(eth_syncing=ahead),))
    assert (reading.syncing, reading.claimed_tip) == (True, 512)


@pytest.mark.parametrize(
    ("name", "app", "version"),
    [
        ("Geth/mynode/v1.10.1-stable-c2d2f4ed/linux-amd64/go1.16", "Geth", "1.10.1-stable-c2d2f4ed"),
        ("Nethermind/v1.25.4+20b10b35/linux-x64/dotnet8.0.2", "Nethermind", "1.25.4+20b10b35"),
        ("erigon/2.60.0/linux-amd64/go1.22.0", "erigon", "2.60.0"),
        ("anvil/v1.0.0", "anvil", "1.0.0"),
        ("Geth/10.0.3.7/v1.17.10-stable", "Geth", "1.17.10-stable"),
        ("Geth/v1.2/v1.17.10-stable", "Geth", "1.17.10-stable"),
        ("HardhatNetwork/2.22.0/@ethereumjs/vm/5.9.3", "HardhatNetwork", "2.22.0"),
        ("reth/v1.9.3-27a8c0f/x86_64-unknown-linux-gnu/base/v0.2.1", "reth", "1.9.3-27a8c0f"),
        ("wasp/evmproxy", "wasp", None),
        (NO_METHOD, None, None),
        (None, None, None),
        ({"name": "geth"}, None, None),
        ("a\nb", None, None),
    ],
)
def test_client_software_and_version(name: Any, app: str | None, version: str | None) -> None:
    reading = evm.read(a_node(), (batched(web3_clientVersion=name),))
    assert (reading.app, reading.version) == (app, version)


@pytest.mark.parametrize(
    "identity",
    ["", "10.0.3.7/", "v2-node/", "v1.2/", "v9.9.9-stable/", "eu/1.5/b/", "v1.2/linux-box/", "1.5-linux/"],
)
@pytest.mark.parametrize(
    ("template", "version"),
    [
        ("Geth/{}v1.17.10-stable/linux-amd64/go1.26.8", "1.17.10-stable"),
        ("Geth/{}v1.14.0-stable-87246f3c/windows-amd64/go1.22.2", "1.14.0-stable-87246f3c"),
        ("Nethermind/{}v1.25.4+20b10b35/linux-x64/dotnet8.0.2", "1.25.4+20b10b35"),
        ("Nethermind/{}v1.10.73-0-b8ab96510-20210608/X64-Linux/5.0.5", "1.10.73-0-b8ab96510-20210608"),
        ("besu/{}v24.1.2/osx-aarch_64/openjdk-java-17", "24.1.2"),
        ("erigon/{}2.60.10/linux-amd64/go1.22.8", "2.60.10"),
        ("reth/{}v1.1.0-1ba631b/x86_64-unknown-linux-gnu", "1.1.0-1ba631b"),
    ],
)
def test_a_nodes_identity_is_not_taken_for_its_version(template: str, version: str, identity: str) -> None:
    reading = evm.read(a_node(), (batched(web3_clientVersion=template.format(identity)),))
    assert (reading.app, reading.version) == (template.partition("/")[0], version)


def test_only_the_chain_id_and_the_newest_block_are_required() -> None:
    closed = dict.fromkeys((method for method in RESULTS if method not in NEEDED), NO_METHOD)
    reading = evm.read(a_node(), (batched(**closed),))
    assert reading == Reading(
        height=436,
        claimed_tip=436,
        chain="8822",
        head_time=READING.head_time,
        pruned=0,
        features=("archive",),
        first_block=1,
    )


@pytest.mark.parametrize("method", NEEDED)
@pytest.mark.parametrize(
    "value", [None, "0x", "0xg", " 0x1", "0x1\n", -1, 1.5, True, "1e3", [], {}, NO_METHOD]
)
def test_the_error_for_a_missing_required_result_names_its_method(method: str, value: Any) -> None:
    answers = (an_answer(b"no batches", 403), *singles(**{method: value}))
    with pytest.raises(Malformed, match=method):
        evm.read(a_node(), answers)


@pytest.mark.parametrize(
    "block", [{"number": "0x1"}, {"timestamp": "0x1"}, {"number": None, "timestamp": "0x1"}]
)
def test_a_block_without_number_or_time_is_malformed(block: dict[str, Any]) -> None:
    with pytest.raises(Malformed, match=r"eth_getBlockByNumber: (number|timestamp) is missing or null"):
        evm.read(a_node(), (batched(eth_getBlockByNumber=block),))


def test_an_error_is_quoted() -> None:
    error = {"error": {"code": -32000, "message": "header not found"}}
    answers = (batched(eth_getBlockByNumber=error), *singles(eth_getBlockByNumber=error))
    with pytest.raises(Malformed, match='eth_getBlockByNumber: error -32000 "header not found"'):
        evm.read(a_node(), answers)


def test_an_oversized_block_is_read_from_its_beginning() -> None:
    block = RESULTS["eth_getBlockByNumber"] | {"transactions": [f"0x{number:064x}" for number in range(2000)]}
    for answers, node in (
        ((batched(eth_getBlockByNumber=block),), a_node()),
        (singles(eth_getBlockByNumber=block), a_node(batch=False)),
    ):
        *before, long = answers
        cut = Answer(status=200, body=long.body[:20_000], duration=long.duration, partial=True)
        assert all(question.optional for question in evm.ask(node, (*before, cut)))
        assert evm.read(node, (*before, cut)) == replace(READING, transactions=Reach(is_final=False))
    assert all(question.partial for question in evm.ask(a_node(), ()))


def test_options_are_checked() -> None:
    assert evm.faults(a_node(peers=False, batch=True)) == ()
    assert [fault.split(":")[0] for fault in evm.faults(a_node(peers="no", path="/x"))] == ["path", "peers"]


def test_a_success_must_not_look_like_a_failure() -> None:
    assert "eth_sendRawTransaction" not in idempotent_methods("evm")
    assert {"eth_call", "eth_blockNumber", "eth_getLogs", "eth_getHeaderByNumber"} <= idempotent_methods(
        "evm"
    )


def test_without_a_policy_methods_that_a_node_may_lack_are_not_retried() -> None:
    assert "debug_traceTransaction" not in idempotent_methods("evm")


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8) | st.just("0x1"),
    lambda children: (
        st.lists(children, max_size=3) | st.dictionaries(st.text(max_size=5), children, max_size=3)
    ),
    max_leaves=6,
)
results = st.dictionaries(st.sampled_from(list(RESULTS)), json_values, max_size=3)
answers_ = st.one_of(
    st.builds(an_answer, st.binary(max_size=40), st.sampled_from([200, 400, 500])),
    st.builds(an_answer, json_values, st.sampled_from([200, 200, 301, 400, 503])),
    st.builds(lambda changes: batched(**changes), results),
    st.builds(
        lambda changes, size: Answer(
            status=200, body=batched(**changes).body[:size], duration=Seconds(0.1), partial=True
        ),
        results,
        st.integers(0, 600),
    ),
)


@settings(max_examples=300)
@given(answers=st.lists(answers_, max_size=8), batch=st.booleans(), peers=st.booleans())
def test_any_bytes_are_a_reading_or_malformed(answers: list[Answer], batch: bool, peers: bool) -> None:
    node = a_node(batch=batch, peers=peers)
    for count in range(len(answers) + 1):
        evm.ask(node, tuple(answers[:count]))
    complaint = ""
    try:
        reading = evm.read(node, tuple(answers))
        evm.learned(node, tuple(answers))
    except Malformed as error:
        complaint = str(error)
    if complaint:
        assert complaint.isprintable()
        return
    assert reading.height is not None
    assert reading.claimed_tip is not None
    assert reading.height <= reading.claimed_tip
    assert reading.chain is not None


@pytest.mark.parametrize(("most", "batched"), [(5, False), (6, True), (None, True)])
def test_a_provider_gets_no_longer_batch_than_it_allows(most: int | None, batched: bool) -> None:
    node = replace(a_node(), provider=Provider(max_batch=most, requests_per_second=9))
    (question,) = evm.ask(node, ())
    assert question.body.startswith(b"[") is batched


def test_a_responses_id_may_be_a_string_but_must_match() -> None:
    call = jsonrpc.Call(method="m")
    for number, error in (("1", None), (1, None), (2, "the response's id is the number 2, not 1")):
        reply = jsonrpc.parse_single(call, an_answer({"id": number, "result": 7}))
        assert (reply.result, reply.error) == (None if error else 7, error)
    assert jsonrpc.parse_single(call, an_answer({"id": None, "error": "busy"})).error == 'error "busy"'
    for wrong in ({"id": 1}, {"id": 1, "result": 1, "error": {"code": 1}}):
        assert "both or neither" in (jsonrpc.parse_single(call, an_answer(wrong)).error or "")


def test_a_non_json_body_is_quoted_with_its_status_if_that_is_an_error() -> None:
    call = jsonrpc.Call(method="m")
    said = {status: jsonrpc.parse_single(call, an_answer(b"<html>", status)).error for status in (200, 503)}
    assert said == {
        200: 'the response is not JSON: it begins "<html>"',
        503: 'status 503, the response is not JSON: it begins "<html>"',
    }
    assert jsonrpc.parse_single(call, an_answer({"id": 1, "result": 1}, 503)).error is not None
    refused = an_answer({"id": 1, "error": {"code": -32000, "message": "no"}}, 400)
    assert jsonrpc.parse_single(call, refused).error == 'error -32000 "no"'
