"""Kind `evm`: which nodes have old state and traces, by the words of real ones."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from nodegate.chains.evm import Evm
from nodegate.chains.evm import history as evm_history
from nodegate.kinds.adapter import TIMED_OUT
from nodegate.model import Answer, Node, Question, Reading, Scalar, Seconds
from nodegate.model.lanes import OLD_BLOCKS, OLD_RECEIPTS, OLD_STATE

evm = Evm()
HEAD = 500_000
FIRST = 15_537
NO_TRACES = {"error": {"code": -32601, "message": "the method does not exist/is not available"}}
NOT_FOUND = {"error": {"code": -32000, "message": "transaction not found"}}
Past = Callable[[str, int], Mapping[str, Any]]


def replied(question: Question, past: Past) -> Answer:
    calls = json.loads(question.body)

    def reply(call: dict[str, Any]) -> dict[str, Any]:
        block = call["params"][1] if call["method"] == "eth_getBalance" else "latest"
        height = HEAD if block == "latest" else int(block, 16)
        found = past(call["method"], height)
        if call["method"] == "eth_chainId":
            found = {"result": "0x1"}
        if call["method"] == "eth_getBlockByNumber":
            number = {"latest": HEAD, "finalized": HEAD - 70}.get(call["params"][0], FIRST)
            found = {"result": {"number": hex(number), "timestamp": "0x65f0c3a0"}}
        return {"jsonrpc": "2.0", "id": call["id"], **found}

    body = [reply(call) for call in calls] if isinstance(calls, list) else reply(calls)
    return Answer(status=200, body=json.dumps(body).encode(), duration=Seconds(0.01))


def probed(
    past: Past, refused: Callable[[Question], Answer | None] = lambda _: None, **options: Scalar
) -> tuple[Reading, Node, list[Question]]:
    """The reading, the node with what was learned, and the history requests. A request that is `refused` as a whole gets
    its own response."""
    node = Node(id="n", url="http://192.0.2.1:9545", kind="evm", options=options)
    answers: tuple[Answer, ...] = ()
    asked: list[Question] = []
    while questions := evm.ask(node, answers):
        asked += [question for question in questions if question.optional]
        answers += tuple(refused(question) or replied(question, past) for question in questions)
    learned = {**options, **evm.learned(node, answers)}
    return evm.read(node, answers), Node(id="n", url=node.url, kind="evm", options=learned), asked


def with_state_since(first: int, error: Mapping[str, Any], traces: Mapping[str, Any] = NO_TRACES) -> Past:
    def reply(method: str, height: int) -> Mapping[str, Any]:
        if method != "eth_getBalance":
            return traces
        return {"result": "0x0"} if height >= first else {"error": error}

    return reply


@pytest.mark.parametrize(
    ("kept", "code", "words", "lost"),
    [
        (128, -32000, "missing trie node 0x1a (path ) state 0x1a is not available", 200),
        (128, -32000, "historical state 1a is not available", 200),
        (10_064, -32000, "state at block #1 is pruned", 11_000),
        (100_000, -32000, "old data not available due to pruning", 110_000),
        (128, -32002, "No state available for block 1", 200),
        (64, -32603, "Internal error", 200),
    ],
)
def test_a_pruned_node_is_known_by_its_refusals(kept: int, code: int, words: str, lost: int) -> None:
    reading, node, asked = probed(with_state_since(HEAD - kept, {"code": code, "message": words}))
    assert (reading.pruned, reading.first_block, reading.features) == (HEAD - lost, FIRST, ())
    assert len(asked) == 2, "one batch, and a sample below the earliest block"
    again, _, asked = probed(with_state_since(0, {}), **node.options)
    assert (again, asked) == (reading, []), "it is asked once"


def test_an_archive_node_with_traces_is_detected_from_its_responses() -> None:
    reading, _, _ = probed(with_state_since(0, {}, NOT_FOUND))
    assert (reading.pruned, reading.features) == (0, ("archive", "debug", "trace"))


def test_a_node_that_refuses_the_batch_gets_single_calls() -> None:
    def refused(question: Question) -> Answer | None:
        is_refused = question.optional and question.body.startswith(b"[")
        return Answer(status=403, body=b"no traces here", duration=Seconds(0.01)) if is_refused else None

    reading, _, asked = probed(with_state_since(0, {}, NOT_FOUND), refused)
    assert (reading.pruned, reading.features, len(asked)) == (0, ("archive", "debug", "trace"), 1 + 11 + 1)


@pytest.mark.parametrize("code", [429, -32005])
def test_a_rate_limited_nodes_history_stays_unknown(code: int) -> None:
    busy = {"code": code, "message": "slow down"}
    reading, _, _ = probed(with_state_since(HEAD, busy, {"error": busy}))
    assert (reading.pruned, reading.features) == (None, None)


def failing_earliest(times: int, failure: Mapping[str, Any]) -> Callable[[Question], Answer | None]:
    """A pruned node whose first calls for the earliest block get this error."""
    failed: list[Question] = []

    def respond(question: Question) -> Answer | None:
        calls = json.loads(question.body)
        is_batch = isinstance(calls, list)
        ids = [call["id"] for call in (calls if is_batch else [calls]) if "earliest" in call["params"]]
        if not ids or len(failed) == times:
            return None
        failed.append(question)
        body = json.loads(replied(question, with_state_since(0, {})).body)
        error = {"jsonrpc": "2.0", "id": ids[0], "error": failure}
        body = [error if each["id"] in ids else each for each in body] if is_batch else error
        return Answer(status=200, body=json.dumps(body).encode(), duration=Seconds(0.01))

    return respond


@pytest.mark.parametrize(
    "failure", [{"code": -32603, "message": "internal error"}, {"code": 429, "message": "slow down"}]
)
@pytest.mark.parametrize(
    ("times", "first_blocks"), [(1, [FIRST]), (2, [None, FIRST]), (5, [None, None, FIRST]), (99, [None] * 5)]
)
def test_a_failed_call_for_the_earliest_block_is_repeated_a_few_times(
    failure: Mapping[str, Any], times: int, first_blocks: list[int | None]
) -> None:
    respond = failing_earliest(times, failure)
    options: Mapping[str, Scalar] = {}
    for first_block in first_blocks:
        assert not evm_history.is_known(options)
        reading, node, _ = probed(with_state_since(0, {}), respond, **options)
        assert (reading.first_block, reading.history_failed) == (first_block, first_block is None)
        options = node.options
    assert evm_history.is_known(options)


def test_capabilities_that_the_operator_declares_are_not_probed() -> None:
    reading, _, asked = probed(with_state_since(0, {}), archive=False, debug=True, trace=False, first_block=7)
    assert (reading.pruned, reading.features, asked) == (HEAD - 200, ("debug",), [])


KEPT = {"type": "window", "retentionBlocks": 90_000}


@pytest.mark.parametrize(
    ("state", "receipts", "pruned", "first_receipt"),
    [
        ({"oldestBlock": "0x0"}, {"oldestBlock": "0x0"}, 0, 0),
        ({"oldestBlock": hex(HEAD - 64)}, {"oldestBlock": hex(HEAD - 90_000)}, HEAD - 65, HEAD - 90_000),
        (
            {"deleteStrategy": {**KEPT, "retentionBlocks": 64}},
            {"deleteStrategy": KEPT},
            HEAD - 65,
            HEAD - 90_000,
        ),
        ({"disabled": False, "deleteStrategy": None}, {"disabled": True}, HEAD - 200, HEAD),
        ({}, {"disabled": False}, HEAD - 200, None),
    ],
)
def test_the_history_that_a_node_reports_is_used_if_samples_agree(
    state: dict[str, Any], receipts: dict[str, Any], pruned: int, first_receipt: int | None
) -> None:
    everything = {"disabled": False, "oldestBlock": "0x7"}
    capabilities = {
        "state": state,
        "blocks": everything,
        "tx": {"oldestBlock": "0x0"},
        "receipts": receipts,
        "logs": receipts,
    }
    probed_state = with_state_since(HEAD - 128, {"code": -32000, "message": "pruned"})

    def reply(method: str, height: int) -> Mapping[str, Any]:
        results = {"eth_capabilities": capabilities, "eth_getBlockReceipts": None}
        return {"result": results[method]} if method in results else probed_state(method, height)

    reading, node, _ = probed(reply)
    assert (reading.pruned, reading.first_block, reading.first_receipt) == (pruned, 7, first_receipt)
    assert (reading.unsettled, reading.features) == (70, () if pruned else ("archive",))
    again, _, asked = probed(reply, **node.options)
    assert (again, asked) == (reading, [])


def test_geths_reported_retention_of_recent_blocks_is_used() -> None:
    """The response of geth 1.17.11 at block 398, moved to another height."""
    recent = {
        "disabled": False,
        "oldestBlock": hex(HEAD - 127),
        "deleteStrategy": {"type": "window", "retentionBlocks": "0x80"},
    }
    year = {
        "disabled": False,
        "oldestBlock": "0x0",
        "deleteStrategy": {"type": "window", "retentionBlocks": "0x23dbb0"},
    }
    all_of_them = {"disabled": False, "oldestBlock": "0x0"}
    capabilities = {
        "head": {
            "number": hex(HEAD),
            "hash": "0x37862fe5996d59db4cdcaa4472c4aadc0220dcd9d321f0ef594125da1471b438",
        },
        "state": recent,
        "tx": year,
        "logs": year,
        "receipts": all_of_them,
        "blocks": all_of_them,
        "stateproofs": recent,
    }

    def reply(method: str, height: int) -> Mapping[str, Any]:
        return (
            {"result": capabilities}
            if method == "eth_capabilities"
            else with_state_since(0, {})(method, height)
        )

    reading, _, _ = probed(reply)
    assert (reading.pruned, reading.first_block, reading.first_receipt) == (HEAD - 128, 0, 0)
    assert reading.first_indexed == max(0, HEAD - 0x23DBB0)


def test_short_indexes_do_not_count_as_missing_receipts() -> None:
    everything = {"oldestBlock": "0x0"}
    index = {"oldestBlock": hex(HEAD - 500)}
    capabilities = {
        "state": everything,
        "blocks": everything,
        "receipts": everything,
        "tx": index,
        "logs": index,
    }
    reading, _, _ = probed(
        lambda method, _: {"result": capabilities if method == "eth_capabilities" else None}
    )
    assert (reading.first_receipt, reading.first_indexed) == (0, HEAD - 500)


PRUNED = {"error": {"code": 4444, "message": "pruned history unavailable"}}
BUSY = {"error": {"code": 429, "message": "slow down"}}
NULL: Mapping[str, Any] = {"result": None}
EMPTY: Mapping[str, Any] = {"result": []}
CLAIMED = 300_000


def claiming(resource: str, first: int, lacking: Mapping[str, Mapping[str, Any]]) -> tuple[Reading, int]:
    """Probe a node that claims to have `resource` since `CLAIMED`. Below the block `first`, the methods in `lacking` have
    those responses. Return the reading, and the number of requests for it."""
    claims = {name: {"oldestBlock": "0x0"} for name in ("state", "blocks", "receipts", "tx", "logs")}
    claims[resource] = {"oldestBlock": hex(CLAIMED)}

    def reply(call: dict[str, Any]) -> Mapping[str, Any]:
        method, params = call["method"], call["params"]
        named = [each["fromBlock"] if isinstance(each, dict) else each for each in params]
        tag = named[method == "eth_getBalance"] if named else "latest"
        height = int(tag, 16) if tag.startswith("0x") else {"earliest": 0}.get(tag, HEAD)
        if method in lacking and 0 < height < first:
            return lacking[method]
        block = {
            "number": hex(height),
            "timestamp": "0x1",
            "miner": "0x" + "fe" * 20,
            "transactions": ["0x1"],
        }
        results = {
            "eth_chainId": "0x1",
            "eth_capabilities": claims,
            "eth_getBlockByNumber": block,
            "eth_getBlockReceipts": [{"status": "0x1"}],
            "eth_getBalance": hex(height + 1),
        }
        return {"result": results[method]} if method in results else NO_TRACES

    def respond(question: Question) -> Answer:
        calls = json.loads(question.body)
        replies = [
            {"id": each["id"], **reply(each)} for each in (calls if isinstance(calls, list) else [calls])
        ]
        body = json.dumps(replies if isinstance(calls, list) else replies[0])
        return Answer(status=200, body=body.encode(), duration=Seconds(0.01))

    reading, _, asked = probed(with_state_since(0, {}), respond)
    return reading, len(asked)


@pytest.mark.parametrize(
    ("response", "first", "first_receipt"),
    [
        (NULL, CLAIMED, CLAIMED),
        (EMPTY, CLAIMED, CLAIMED),
        (PRUNED, CLAIMED, CLAIMED),
        (NULL, 0, None),
        (NULL, CLAIMED - 1, None),
        (BUSY, CLAIMED, None),
        (NO_TRACES, CLAIMED, None),
    ],
)
def test_a_claimed_limit_of_receipts_counts_only_if_a_sample_confirms_it(
    response: Mapping[str, Any], first: int, first_receipt: int | None
) -> None:
    reading, _ = claiming("receipts", first, {"eth_getBlockReceipts": response})
    assert (reading.first_receipt, reading.soft_limits) == (first_receipt, ())


@pytest.mark.parametrize(("first", "most_requests"), [(CLAIMED, 2), (0, 3), (15_537, 22), (CLAIMED - 1, 22)])
def test_samples_find_the_oldest_block_whatever_a_node_claims(first: int, most_requests: int) -> None:
    reading, requests = claiming("blocks", first, {"eth_getBlockByNumber": NULL})
    assert (reading.first_block, reading.soft_limits) == (first, ())
    assert requests <= most_requests


@pytest.mark.parametrize(("logs", "soft_limits"), [(PRUNED, (OLD_BLOCKS, OLD_RECEIPTS)), (EMPTY, ())])
def test_a_node_is_asked_for_pruned_blocks_if_it_hides_neither_them_nor_their_logs(
    logs: Mapping[str, Any], soft_limits: tuple[str, ...]
) -> None:
    reading, _ = claiming("blocks", CLAIMED, {"eth_getBlockByNumber": PRUNED, "eth_getLogs": logs})
    assert (reading.first_block, reading.soft_limits) == (CLAIMED, soft_limits)


def test_a_claimed_limit_of_blocks_is_sampled_again_after_a_rate_limit() -> None:
    reading, _ = claiming("blocks", CLAIMED, {"eth_getBlockByNumber": BUSY})
    assert (reading.first_block, reading.history_failed) == (None, True)


@pytest.mark.parametrize(
    ("response", "first", "pruned", "soft_limits"),
    [
        (PRUNED, CLAIMED, CLAIMED - 1, (OLD_STATE,)),
        (PRUNED, 0, 0, ()),
        (PRUNED, HEAD - 128, HEAD - 200, (OLD_STATE,)),
        ({"result": "0x0"}, HEAD - 128, HEAD - 200, ()),
        ({"result": "0x0"}, CLAIMED, CLAIMED - 1, ()),
        (NULL, CLAIMED, CLAIMED - 1, ()),
    ],
)
def test_old_state_is_refused_only_for_a_node_that_hides_its_lack(
    response: Mapping[str, Any], first: int, pruned: int, soft_limits: tuple[str, ...]
) -> None:
    reading, _ = claiming("state", first, {"eth_getBalance": response})
    assert (reading.pruned, reading.soft_limits) == (pruned, soft_limits)


def test_a_short_index_of_logs_limits_nothing() -> None:
    reading, _ = claiming("logs", 0, {})
    assert (reading.first_receipt, reading.first_indexed) == (0, 0)


def test_a_node_without_batch_support_has_its_history_probed_with_single_calls() -> None:
    reading, _, asked = probed(with_state_since(0, {}, NOT_FOUND), batch=False)
    assert (reading.pruned, reading.features) == (0, ("archive", "debug", "trace"))
    assert not any(question.body.startswith(b"[") for question in asked)


def test_a_young_chain_needs_fewer_probes_for_old_state() -> None:
    calls = {depth: len(evm_history._old_states(depth)) for depth in (201, 1_002, 11_002, 110_002)}
    assert calls == {201: 1, 1_002: 3, 11_002: 4, 110_002: 5}


@pytest.mark.parametrize(("height", "asks"), [(200, False), (201, True)])
def test_a_chains_history_is_probed_once_it_has_one(height: int, asks: bool) -> None:
    assert bool(evm_history._calls({}, height)) is asks


def with_zeros_before(
    first: int, *, is_pruned: bool, miner: str = "0x" + "fe" * 20
) -> Callable[[Question], Answer]:
    """Balances before block `first` are zero: all of them if the node `is_pruned`, and otherwise the zero address's."""

    def respond(question: Question) -> Answer:
        calls = json.loads(question.body)
        plain = json.loads(replied(question, with_state_since(0, {})).body)
        for call, reply in zip(
            *(each if isinstance(each, list) else [each] for each in (calls, plain)), strict=True
        ):
            if call["method"] == "eth_getBlockByNumber":
                reply["result"]["miner"] = miner
            elif call["method"] == "eth_getBalance":
                account, block = call["params"]
                is_old = block != "latest" and int(block, 16) < first
                reply["result"] = (
                    "0x0" if is_old and (is_pruned or int(account, 16) == 0) else hex(14_000 * 10**18)
                )
        return Answer(status=200, body=json.dumps(plain).encode(), duration=Seconds(0.01))

    return respond


@pytest.mark.parametrize(
    ("node", "pruned"),
    [
        (with_zeros_before(HEAD - 128, is_pruned=True), HEAD - 200),
        (with_zeros_before(HEAD - 90_000, is_pruned=True), HEAD - 110_000),
        (with_zeros_before(HEAD - 128, is_pruned=True, miner="0x" + "00" * 20), HEAD - 200),
        (with_zeros_before(HEAD - 128, is_pruned=False), 0),
        (with_zeros_before(HEAD - 90_000, is_pruned=False, miner="0x" + "00" * 20), 0),
        (with_zeros_before(2, is_pruned=False), 0),
    ],
)
def test_a_node_that_returns_zero_for_old_state_is_no_archive_node(
    node: Callable[[Question], Answer], pruned: int
) -> None:
    reading, _, _ = probed(with_state_since(0, {}), node)
    assert (reading.pruned, "archive" in reading.features) == (pruned, pruned == 0)


@pytest.mark.parametrize("late", [b"eth_getBalance", b"trace_transaction", b"earliest", b"finalized"])
def test_a_call_that_timed_out_is_repeated_in_the_next_probe(late: bytes) -> None:
    past = with_state_since(0, {}, NOT_FOUND)
    _, node, _ = probed(past, lambda question: TIMED_OUT if late in question.body else None)
    reading, node, _ = probed(past, **node.options)
    assert reading == probed(past)[0]
    assert not probed(past, **node.options)[2]
