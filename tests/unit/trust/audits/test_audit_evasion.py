"""A liar cannot choose whether it is checked, and a client cannot make an honest node look like one."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.trust.audits import retries
from support.daemon.audits import (
    BLOCK,
    FAILED,
    GET_BALANCE,
    GET_LOGS,
    GET_OTHER,
    GET_RECEIPT,
    INVENTED,
    LOG,
    ORPHAN,
    OTHER_TX,
    RECEIPT,
    Pool,
    but,
    honest,
    rpc,
    sample,
)

DIGEST, UNKNOWN = "4" * 44, "5" * 44
COIN_ID = "0x" + "27" * 32
PAID = {"owner": {"AddressOwner": "0x7"}, "coinType": "0x2::iota::IOTA", "amount": "5"}
SPENT = {"owner": {"AddressOwner": "0x8"}, "coinType": "0x2::iota::IOTA", "amount": "-5"}
PAYMENT = {"digest": DIGEST, "checkpoint": "50", "timestampMs": "1", "balanceChanges": [PAID, SPENT]}
FORGED = {**PAYMENT, "balanceChanges": [{**PAID, "amount": "5000"}, SPENT]}
GET_PAYMENT = ("iota_getTransactionBlock", [DIGEST, {"showBalanceChanges": True}])
GET_UNKNOWN = ("iota_getTransactionBlock", [UNKNOWN, {"showBalanceChanges": True}])
GET_COIN = ("iota_getObject", [COIN_ID, {"showContent": True}])


@pytest.fixture(autouse=True)
def _without_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries, "RETRY_DELAY", 0)


def without(record: dict[str, Any], *names: str) -> dict[str, Any]:
    return {name: value for name, value in record.items() if name not in names}


def coin(version: int | None, balance: int) -> dict[str, Any]:
    data = {"objectId": COIN_ID, "digest": f"d{balance}", "content": {"fields": {"balance": str(balance)}}}
    return {"data": data | ({"version": str(version)} if version else {})}


def iota_node(method: str, params: Any) -> Any:
    """It has pruned the checkpoints below 10. The coin's balance is its version, of which it has 6 and 7."""
    if method == "iota_getCheckpoint":
        return {"digest": "c", "transactions": [DIGEST]} if int(params[0]) >= 10 else None
    if method == "iota_tryGetPastObject":
        if params[1] in (6, 7):
            return {"status": "VersionFound", "details": coin(params[1], params[1])["data"]}
        return {"status": "VersionNotFound", "details": [COIN_ID, params[1]]}
    if method == "iota_multiGetTransactionBlocks":
        return [PAYMENT if each == DIGEST else {"digest": each} for each in params[0]]
    if method == "iota_getTransactionBlock":
        return PAYMENT if params[0] == DIGEST else None
    return coin(7, 7) if method == "iota_getObject" else {"data": []}


IOTA = {
    "no checkpoint": (GET_PAYMENT, without(FORGED, "checkpoint"), "lie"),
    "no digest": (GET_PAYMENT, without(FORGED, "digest", "checkpoint"), "lie"),
    "another checkpoint": (GET_PAYMENT, {**FORGED, "checkpoint": "5"}, "lie"),
    "another coin type": (
        GET_PAYMENT,
        {**PAYMENT, "balanceChanges": [{**PAID, "coinType": "0x9::a::A"}, SPENT]},
        "lie",
    ),
    "one change twice": (GET_PAYMENT, {**PAYMENT, "balanceChanges": [PAID, PAID]}, "lie"),
    "an amount in a list": (
        GET_PAYMENT,
        {**PAYMENT, "balanceChanges": [{**PAID, "amount": ["50"]}, SPENT]},
        "unverifiable",
    ),
    "in a history": (
        ("iotax_queryTransactionBlocks", [{}]),
        {"data": [without(FORGED, "checkpoint")]},
        "lie",
    ),
    "invented": (GET_UNKNOWN, {**FORGED, "digest": UNKNOWN}, "lie"),
    "invented in a list": (
        ("iota_multiGetTransactionBlocks", [[UNKNOWN]]),
        [{**FORGED, "digest": UNKNOWN}],
        "lie",
    ),
    "invented without a checkpoint": (
        GET_UNKNOWN,
        without({**FORGED, "digest": UNKNOWN}, "checkpoint"),
        "unverifiable",
    ),
    "invented in the future": (
        GET_UNKNOWN,
        {**FORGED, "digest": UNKNOWN, "checkpoint": "999"},
        "unverifiable",
    ),
    "a coin with another digest": (GET_COIN, coin(7, 5000), "lie"),
    "a coin of an older version": (GET_COIN, coin(6, 5000), "lie"),
    "a coin of an invented version": (GET_COIN, coin(99, 5000), "unverifiable"),
    "a coin without a version": (GET_COIN, coin(None, 5000), "unverifiable"),
    "a listed coin": (
        ("iotax_getCoins", ["0x7"]),
        {"data": [{"coinObjectId": COIN_ID, "version": "6", "balance": "50"}]},
        "lie",
    ),
    # Honest nodes
    "a lagging node's coin": (GET_COIN, coin(6, 6), "confirmed"),
    "not yet in a checkpoint": (GET_PAYMENT, without(PAYMENT, "checkpoint", "timestampMs"), "confirmed"),
    "other order and notation": (
        GET_PAYMENT,
        {**PAYMENT, "balanceChanges": [SPENT, {**PAID, "coinType": f"0x{2:064x}::iota::IOTA"}]},
        "confirmed",
    ),
    "an archive's old payment": (
        GET_UNKNOWN,
        {**PAYMENT, "digest": UNKNOWN, "checkpoint": "5"},
        "inconclusive",
    ),
    "an archive's old version": (
        ("iota_tryGetPastObject", [COIN_ID, 2]),
        {"status": "VersionFound", "details": coin(2, 2)["data"]},
        "inconclusive",
    ),
    "a pruned version": (
        ("iota_tryGetPastObject", [COIN_ID, 6]),
        {"status": "VersionNotFound", "details": [COIN_ID, 6]},
        "uncheckable",
    ),
    "a pruned history": (
        ("iotax_queryTransactionBlocks", [{}]),
        {"data": [{"digest": UNKNOWN, "events": []}]},
        "uncheckable",
    ),
}


@pytest.mark.parametrize("name", IOTA)
async def test_the_request_and_the_witness_decide_about_an_iota_result(name: str) -> None:
    call, result, outcome = IOTA[name]
    assert await Pool("rebased", own=iota_node, eve=iota_node).outcome(call, result) == outcome


async def test_an_own_node_that_lacks_the_forged_field_does_not_protect_the_liar() -> None:
    pool = Pool("rebased", own=iota_node, own_pruned=lambda *_: without(PAYMENT, "balanceChanges"))
    outcomes = {await pool.outcome(GET_PAYMENT, FORGED) for _ in range(20)}
    assert "lie" in outcomes
    assert "disputed" not in outcomes


@pytest.mark.parametrize(
    ("archived", "outcome"), [(PAYMENT, "confirmed"), (FORGED, "lie"), (None, "unverifiable")]
)
async def test_a_witness_with_the_old_blocks_judges_a_transaction_without_a_checkpoint(
    archived: Any, outcome: str
) -> None:
    def archive(method: str, params: Any) -> Any:
        if params[0] == UNKNOWN:
            return archived and {**archived, "digest": UNKNOWN}
        return iota_node(method, params)

    undated = without({**PAYMENT, "digest": UNKNOWN}, "checkpoint")
    for pool in (  # either node may be asked first
        Pool("rebased", own_a=iota_node, own_b=archive).rank(own_a=1, own_b=0),
        Pool("rebased", own_a=archive, own_b=iota_node).rank(own_a=0, own_b=1),
    ):
        assert await pool.outcome(GET_UNKNOWN, undated) == outcome


@pytest.mark.parametrize("name", IOTA)
async def test_an_archive_that_is_down_excuses_only_a_transaction_without_a_checkpoint(name: str) -> None:
    call, result, outcome = IOTA[name]
    if name == "invented without a checkpoint":
        outcome = "inconclusive"
    pool = Pool("rebased", own=iota_node, eve=iota_node).rank(own=1, own_archive=0)
    assert await pool.outcome(call, result) == outcome


async def test_an_object_that_keeps_changing_is_not_held_against_a_node() -> None:
    versions = iter(range(10, 20))

    def without_past(method: str, params: Any) -> Any:
        if method == "iota_getObject":
            return coin(version := next(versions), version)
        return iota_node(method, params)

    assert await Pool("rebased", own=without_past).outcome(GET_COIN, coin(9, 9)) == "inconclusive"


EVM = {
    "no block hash": (GET_RECEIPT, without(FAILED, "blockHash"), "lie"),
    "no block at all": (GET_RECEIPT, without(FAILED, "blockHash", "blockNumber", "transactionHash"), "lie"),
    "a block hash of zeros": (GET_RECEIPT, {**FAILED, "blockHash": "0x" + "0" * 64}, "lie"),
    "another block hash": (GET_RECEIPT, {**FAILED, "blockHash": ORPHAN}, "lie"),
    "a future block": (GET_RECEIPT, {**FAILED, "blockHash": ORPHAN, "blockNumber": "0x999"}, "unverifiable"),
    "invented without a block": (GET_OTHER, without(INVENTED, "blockHash", "blockNumber"), "unverifiable"),
    "a log without a block hash": (GET_LOGS, [without({**LOG, "data": "0x02"}, "blockHash")], "lie"),
    "a log in an invented block": (
        GET_LOGS,
        [{**LOG, "transactionHash": OTHER_TX, "blockHash": ORPHAN}],
        "lie",
    ),
    "a log without a transaction": (
        GET_LOGS,
        [without({**LOG, "data": "0x02"}, "transactionHash")],
        "unverifiable",
    ),
    "a log of a named block": (
        ("eth_getLogs", [{"blockHash": LOG["blockHash"]}]),
        [{**LOG, "data": "0x02", "blockHash": ORPHAN}],
        "lie",
    ),
    "an invented finalized block": (
        ("eth_getBlockByNumber", ["finalized", False]),
        {**BLOCK, "hash": ORPHAN},
        "lie",
    ),
    "a balance in a list": (GET_BALANCE, ["0x6"], "unverifiable"),
}


@pytest.mark.parametrize("name", EVM)
async def test_the_request_and_the_witness_decide_about_a_final_evm_result(name: str) -> None:
    call, result, outcome = EVM[name]
    assert await Pool(own=honest).cover(last_final=0x80).outcome(call, result) == outcome


@pytest.mark.parametrize("coverage", [{"last_final": -1}, {"honours_block": False}])
async def test_a_node_that_evades_its_probes_is_still_compared(coverage: dict[str, Any]) -> None:
    pool = Pool(own=honest).cover("eve", **coverage)
    assert await pool.outcome(GET_BALANCE, "0x5") == "confirmed"
    assert await pool.outcome(GET_BALANCE, "0x6") == "unverifiable"


async def test_an_orphaned_block_counts_once_however_often_clients_ask_for_it() -> None:
    pool = Pool(own=honest).cover(height=0x70).cover("own", height=0x71)
    outcomes = [await pool.outcome(GET_RECEIPT, {**FAILED, "blockHash": ORPHAN}) for _ in range(40)]
    assert outcomes.count("unverifiable") == 1


async def test_a_witness_that_stays_behind_verifies_nothing() -> None:
    pool = Pool(own=honest).cover(height=0x70).cover("own", height=0x68)
    assert await pool.outcome(GET_OTHER, {**INVENTED, "blockHash": ORPHAN}) == "inconclusive"


async def test_one_volunteer_cannot_make_another_unverifiable() -> None:
    denying = but(eth_getTransactionReceipt=None, eth_getBlockByHash=None)
    pool = Pool(mal=denying, ann=honest)
    assert "unverifiable" not in {await pool.outcome(GET_RECEIPT, RECEIPT) for _ in range(30)}


BATCH = [rpc(GET_RECEIPT, 1), rpc(GET_RECEIPT, 2)]
HUGE = {**BLOCK, "transactions": [OTHER_TX] * 20_000}


@pytest.mark.parametrize(
    ("copy", "outcome"),
    [
        (sample(rpc(GET_RECEIPT), b"\x00compressed"), "unverifiable"),
        (sample(rpc(GET_RECEIPT), b'{"result": {"status": "0x0", "status": "0x1"}}'), "unverifiable"),
        (
            sample(BATCH, [{"id": "first", "result": FAILED}, {"id": "second", "result": FAILED}]),
            "unverifiable",
        ),
        (sample(rpc(GET_OTHER), b"", truncated="1"), "unverifiable"),
        (sample(BATCH, b"", truncated="1"), "unverifiable"),
        (sample(rpc(GET_RECEIPT), {"result": FAILED}, status="500"), "lie"),
        # A client can ask for these.
        (sample(rpc(("eth_getBlockByHash", [LOG["blockHash"], True])), b"", truncated="1"), "uncheckable"),
        (sample(rpc(GET_LOGS), b"", truncated="1"), "uncheckable"),
        (sample([*BATCH, rpc(("debug_traceTransaction", [OTHER_TX]), 3)], b"", truncated="1"), "uncheckable"),
        (sample(rpc(GET_RECEIPT), b"Payload Too Large", status="413"), None),
        (sample(without(rpc(GET_RECEIPT), "id"), b""), None),
    ],
)
async def test_a_response_that_cannot_be_read_counts_unless_the_client_has_caused_that(
    copy: Any, outcome: str | None
) -> None:
    pool = Pool(own=but(eth_getBlockByHash=HUGE, eth_getLogs=[]))
    await pool.auditor.audit(copy)
    findings = pool.findings()
    assert findings.counts.get("main", {}).keys() - {"skipped"} == {outcome} - {None}
    assert bool(findings.tallies) == (outcome == "unverifiable")
