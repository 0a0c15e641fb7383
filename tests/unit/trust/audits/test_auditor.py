"""The verdicts of audits, and what they cost."""

from __future__ import annotations

import asyncio
import gzip
import json
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from nodegate.haproxy.contract.limits import CALLS_PER_SAMPLE
from nodegate.kinds import adapters
from nodegate.kinds.audits import audits_of
from nodegate.trust.audits import retries
from nodegate.trust.audits.samples import claims_of
from support.daemon.audits import (
    ACCOUNT,
    BLOCK,
    FAILED,
    GET_BALANCE,
    GET_BLOCK,
    GET_LOGS,
    GET_OTHER,
    GET_RECEIPT,
    HASH,
    INVENTED,
    LOG,
    ORPHAN,
    OTHER_TX,
    RECEIPT,
    TX,
    Pool,
    but,
    honest,
    rpc,
    sample,
)


@pytest.fixture(autouse=True)
def _without_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries, "RETRY_DELAY", 0)


LIES = {
    "status": (GET_RECEIPT, FAILED),
    "invented receipt": (GET_OTHER, INVENTED),
    "invented final block": (GET_OTHER, {**INVENTED, "blockHash": ORPHAN, "blockNumber": "0x10"}),
    "another transaction's receipt": (GET_RECEIPT, {**INVENTED, "blockHash": ORPHAN}),
    "removed log": (GET_RECEIPT, {**RECEIPT, "logs": [], "logsBloom": "0x00"}),
    "added log": (GET_LOGS, [LOG, {**LOG, "data": "0x02"}]),
    "log of an invented transaction": (GET_LOGS, [{**LOG, "transactionHash": OTHER_TX}]),
    "truncated block": (GET_BLOCK, {**BLOCK, "transactions": [TX]}),
    "final balance": (GET_BALANCE, "0x6"),
}


@pytest.mark.parametrize("name", LIES)
async def test_a_lie_is_proven_by_a_trusted_node_or_by_two_other_owners(name: str) -> None:
    assert await Pool(own=honest).outcome(*LIES[name]) == "lie"
    assert await Pool(ann=honest, bob=honest).outcome(*LIES[name]) == "lie"
    assert await Pool(ann_1=honest, ann_2=honest, eve_2=honest).outcome(*LIES[name]) == "disputed"


HONEST = {
    "lag": (GET_RECEIPT, None, honest, "uncheckable"),
    "failing witness": (GET_RECEIPT, RECEIPT, lambda *_: None, "inconclusive"),
    "late index": (GET_RECEIPT, RECEIPT, but(eth_getTransactionReceipt=None), "inconclusive"),
    "reorg": (GET_RECEIPT, {**FAILED, "blockHash": "0x" + "f" * 64}, honest, "inconclusive"),
    "preconfirmation": (GET_RECEIPT, {**RECEIPT, "blockHash": "0x" + "0" * 64}, honest, "confirmed"),
    "pending transaction": (
        ("eth_getTransactionByHash", [OTHER_TX]),
        {"hash": OTHER_TX, "value": "0x5", "blockHash": None},
        honest,
        "inconclusive",
    ),
    "pending logs": (
        ("eth_getLogs", [{"toBlock": "pending"}]),
        [{**LOG, "transactionHash": OTHER_TX, "blockHash": None}],
        honest,
        "inconclusive",
    ),
    "logs of an old orphan, by a name in another case": (
        ("eth_getLogs", [{"BlockHash": ORPHAN}]),
        [{**LOG, "transactionHash": OTHER_TX, "blockHash": ORPHAN, "blockNumber": "0x10"}],
        honest,
        "inconclusive",
    ),
    "status in place of a root": (
        GET_RECEIPT,
        RECEIPT,
        but(eth_getTransactionReceipt={**RECEIPT, "status": None, "root": HASH}),
        "confirmed",
    ),
    "old orphan by hash": (
        ("eth_getBlockReceipts", [ORPHAN]),
        [{**INVENTED, "blockHash": ORPHAN, "blockNumber": "0x10"}],
        honest,
        "inconclusive",
    ),
    "older finalized block": (
        ("eth_getBlockByNumber", ["finalized", False]),
        {**BLOCK, "hash": ORPHAN, "number": "0x10"},
        lambda _, params: {**BLOCK, "hash": ORPHAN, "number": "0x10"} if params[0] == ORPHAN else BLOCK,
        "confirmed",
    ),
    "pruned body": (GET_BLOCK, {**BLOCK, "transactions": []}, honest, "confirmed"),
    "pruned witness": (
        GET_OTHER,
        INVENTED,
        but(eth_getBlockByHash={**BLOCK, "transactions": []}),
        "inconclusive",
    ),
    "pruned state": (GET_BALANCE, "0x0", honest, "uncheckable"),
    "pruned state of the witness": (GET_BALANCE, "0x5", but(eth_getBalance="0x0"), "inconclusive"),
    "filter read differently": (GET_LOGS, [LOG], but(eth_getLogs=[]), "confirmed"),
    "missing logs": (GET_LOGS, [LOG], but(eth_getLogs=[{**LOG, "data": "0x02"}, LOG]), "confirmed"),
    "other software": (
        GET_RECEIPT,
        {**RECEIPT, "status": 1, "to": ACCOUNT.upper(), "blockNumber": "0x070", "l1Fee": "0x1"},
        but(eth_getTransactionReceipt={**RECEIPT, "l1Fee": "0x2", "from": ACCOUNT}),
        "confirmed",
    ),
    "latest state": (("eth_getBalance", [ACCOUNT, "latest"]), "0x6", honest, "uncheckable"),
    "recent state": (("eth_getBalance", [ACCOUNT, "0x61"]), "0x6", honest, "uncheckable"),
    "odd number": (("eth_getBalance", [ACCOUNT, "010"]), "0x6", honest, "uncheckable"),
    "gas cap": (("eth_call", [{"data": "0x5a"}, "0x10"]), "0x6", but(eth_call="0x7"), "uncheckable"),
    "fork": (GET_BALANCE, "0x6", but(eth_getBlockByNumber={**BLOCK, "hash": ORPHAN}), "unverifiable"),
}


@pytest.mark.parametrize("name", HONEST)
async def test_an_honest_difference_proves_nothing(name: str) -> None:
    call, result, witness, outcome = HONEST[name]
    assert await Pool(own=witness).outcome(call, result) == outcome


async def test_an_unlisted_system_transaction_is_no_lie_on_polygon() -> None:
    assert await Pool("evm", "137", own=honest).outcome(GET_OTHER, INVENTED) == "inconclusive"


async def test_neither_one_faulty_trusted_node_nor_a_minority_of_owners_decides() -> None:
    false = but(eth_getTransactionReceipt=FAILED)
    silent = but(eth_getTransactionReceipt=None)
    for pool in (
        Pool(own=false, own_2=honest),
        Pool(own=false, ann=honest, bob=honest),
        Pool(mal=false, max=false, ann=honest, bob=silent, cid=silent),
    ):
        outcomes = {await pool.outcome(GET_RECEIPT, RECEIPT) for _ in range(50)}
        assert "disputed" in outcomes
        assert "lie" not in outcomes
    with_accomplices = Pool(own=honest, mal=false, max=false, ann=honest, bob=honest, cid=honest)
    assert await with_accomplices.outcome(GET_RECEIPT, FAILED) == "lie"


@pytest.mark.parametrize(
    "request_body",
    [
        [rpc(GET_RECEIPT, 1), rpc(GET_OTHER, 1)],
        [rpc(GET_RECEIPT, 1), rpc(GET_OTHER, "1")],
        [rpc(GET_RECEIPT, 1), rpc(GET_OTHER, 1.0)],
        [rpc(GET_RECEIPT, 1), rpc(GET_OTHER, 2**32 + 1)],
        [{**rpc(GET_RECEIPT), "Params": [OTHER_TX]}],
        b'[{"id":1,"method":"a","params":[1],"params":[2]}]',
    ],
)
def test_an_ambiguous_request_is_not_audited(request_body: Any) -> None:
    assert claims_of(sample(request_body, [{"id": 1, "result": INVENTED}]), "evm", "method") == []


@pytest.mark.parametrize(
    "disguise",
    [
        gzip.compress,
        lambda body: gzip.compress(body[:20]) + gzip.compress(body[20:]),
        lambda body: b"\xef\xbb\xbf" + body + b"\xff",
        lambda body: body.decode().encode("utf-16"),
        lambda body: b"[" + body + b"]",
        lambda body: body.replace(b"result", b"Result").replace(b"status", b"STATUS"),
        lambda body: body.replace(b'"status": "0x0"', b'"status": 0.0'),
    ],
)
async def test_an_encoding_does_not_hide_a_lie(disguise: Callable[[bytes], bytes]) -> None:
    body = disguise(json.dumps({"id": 1, "result": FAILED}).encode())
    assert await Pool(own=honest).outcome_of(sample(rpc(GET_RECEIPT), body)) == "lie"


async def test_the_evidence_is_short_and_shows_the_difference() -> None:
    pool = Pool("iri", own=lambda *_: {"trytes": ["9" * 2673, "A" * 2673]})
    request = {"command": "getTrytes", "hashes": ["A" * 81, "B" * 81]}
    assert await pool.outcome_of(sample(request, {"trytes": ["C" * 2673, "9" * 2673]})) == "inconclusive"
    for _ in range(2):
        await pool.auditor.audit(sample(request, {"trytes": ["C" * 2673, "A" * 2000 + "\x1b" + "A" * 672]}))
    lie = pool.findings().lies["eve"]
    assert "A\\u001bA" in lie.difference
    assert "A\\u001bA" in lie.response
    assert len(repr(lie)) < 2000


VALUES = st.recursive(
    st.sampled_from([None, True, 1, 1.5, "", "0x10", HASH, "\ud800"]),
    lambda inner: (
        st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from([*RECEIPT, *BLOCK]), inner, max_size=3)
    ),
    max_leaves=6,
)


@given(st.sampled_from(list(LIES.values())), st.sampled_from([*RECEIPT, *BLOCK]), VALUES)
def test_any_result_of_either_node_gets_an_outcome(lie: tuple[Any, Any], field: str, value: Any) -> None:
    call, result = lie
    damaged = {**RECEIPT, **BLOCK, field: value}
    for each in (value, damaged, [damaged]):
        assert asyncio.run(Pool(own=honest).outcome(call, each))
        assert asyncio.run(Pool(own=but(**{call[0]: each})).outcome(call, result))


async def test_a_liar_among_300_volunteers_is_caught_within_2000_responses(seed: int) -> None:
    random = Random(seed)
    volunteers = [f"v{number}" for number in range(300)]
    pool = Pool(own=honest, **dict.fromkeys(volunteers, honest))
    for _ in range(2000):
        result = FAILED if random.random() < 0.1 else RECEIPT
        if random.randrange(CALLS_PER_SAMPLE) == 0:
            copies = [
                sample(rpc(GET_RECEIPT), {"result": RECEIPT}, node) for node in random.sample(volunteers, 50)
            ]
            await asyncio.gather(
                *map(pool.auditor.audit, [*copies, sample(rpc(GET_RECEIPT), {"result": result})])
            )
    assert pool.findings().lies.keys() == {"eve"}


async def test_witnesses_get_under_5_percent_even_if_every_audit_is_inconclusive() -> None:
    pool = Pool(own=lambda *_: None)
    for _ in range(200):
        await pool.outcome(GET_RECEIPT, RECEIPT)
    assert 200 < pool.asked["own"] < 0.05 * 200 * CALLS_PER_SAMPLE


async def test_one_owner_cannot_displace_the_audits_of_another() -> None:
    pool = Pool(own=honest, ann=honest)
    flood = [sample(rpc(GET_RECEIPT), {"result": RECEIPT}, "ann")] * 500
    await asyncio.gather(*map(pool.auditor.audit, [*flood, sample(rpc(GET_RECEIPT), {"result": FAILED})]))
    assert pool.findings().counts["main"] == {"confirmed": 128, "skipped": 372, "lie": 1}


def test_all_rules_have_valid_patterns_and_fields() -> None:
    for kind in map(audits_of, adapters()):
        for rule in kind.rules:
            assert rule.match("") is None
            assert rule.fields in {"", *kind.fields}


def iota_page(first: int, shift: int = 0, *, is_last: bool) -> dict[str, Any]:
    """Three checkpoints, each with the transaction of the one that is `shift` later."""
    numbers = range(first, first + 3)
    data = [{"digest": f"c{n}", "sequenceNumber": str(n), "transactions": [f"t{n + shift}"]} for n in numbers]
    return {"data": data, "hasNextPage": not is_last}


@pytest.mark.parametrize("params", [["0", 3, False], {"cursor": "0", "limit": 3, "descendingOrder": False}])
@pytest.mark.parametrize(
    ("claimed", "witnessed", "outcome"),
    [
        (iota_page(10, 1, is_last=True), iota_page(10, is_last=False), "confirmed"),
        (iota_page(10, is_last=False), iota_page(10, 1, is_last=True), "confirmed"),
        (iota_page(10, 1, is_last=False), iota_page(10, is_last=False), "lie"),
        (iota_page(9990, 1, is_last=True), iota_page(9990, is_last=True), "lie"),
    ],
    ids=["pruned suspect", "pruned witness", "full page", "newest page"],
)
async def test_only_an_old_last_page_of_checkpoints_may_list_the_transactions_of_others(
    params: Any, claimed: Any, witnessed: Any, outcome: str
) -> None:
    def witness(method: str, params: Any) -> Any:
        if method == "iota_getCheckpoints":
            return witnessed
        return iota_page(int(params[0]), is_last=True)["data"][0] if int(params[0]) > 10 else None

    pool = Pool("rebased", own=witness).cover(last_final=10_000)
    assert await pool.outcome(("iota_getCheckpoints", params), claimed) == outcome


async def test_if_most_established_owners_contradict_the_own_nodes_nobody_is_suspended() -> None:
    faulty = but(eth_getTransactionReceipt=FAILED)
    nodes = {"own": faulty, "own_2": faulty, "ann": honest, "bob": but(eth_getTransactionReceipt=None)}
    pool = Pool(**nodes)
    await pool.auditor.audit(sample(rpc(GET_RECEIPT), {"result": RECEIPT}))
    findings = pool.findings()
    assert (findings.lies, findings.counts["main"]) == ({}, {"disputed": 1})
    assert findings.contested["main"].keys() == {"own", "own_2"}
    assert 'result.status is "0x1" instead of "0x0"' in findings.contested["main"]["own"]

    pool = Pool(**nodes)
    pool.state = replace(pool.state, established=4)  # one more, who is suspended or down
    pool.findings()
    assert await pool.outcome(GET_RECEIPT, RECEIPT) == "lie"


async def test_a_witness_that_has_pruned_a_state_proves_nothing_about_it() -> None:
    assert await Pool(own=honest).cover("own", pruned=0x20).outcome(GET_BALANCE, "0x6") == "inconclusive"


def with_state(balance: str, *, has_state: bool) -> Any:
    def result(method: str, params: Any) -> Any:
        if method != "eth_getBalance":
            return {**BLOCK, "miner": "0x" + "fe" * 20}
        return balance if params[0] == ACCOUNT else hex(has_state * 10**20)

    return result


@pytest.mark.parametrize("block", ["0x10", {"blockHash": HASH}])
@pytest.mark.parametrize("has_state", [True, False])
@pytest.mark.parametrize("zero", ["own", "eve"])
async def test_a_zero_for_old_state_counts_only_from_a_node_that_shows_that_state(
    block: Any, zero: str, has_state: bool
) -> None:
    nodes = {"own": with_state("0x5", has_state=True), "eve": with_state("0x5", has_state=True)}
    pool = Pool(**nodes | {zero: with_state("0x0", has_state=has_state)}).cover(pruned=0, last_final=1000)
    outcome = await pool.outcome(("eth_getBalance", [ACCOUNT, block]), "0x0" if zero == "eve" else "0x5")
    assert outcome == ("lie" if has_state else "inconclusive")
