"""A third party's execution is audited by the digest of the transaction that its client has sent."""

from __future__ import annotations

import asyncio
import base64
from random import Random
from typing import Any

import pytest

from nodegate.lab.rebased.transaction import digest_of
from nodegate.trust.audits import backlog, retries
from nodegate.trust.audits.auditor import Auditor
from nodegate.trust.audits.messages import BLOCKS
from support import until
from support.daemon.audits import Pool, sample

EXECUTE = "iota_executeTransactionBlock"
SENT, UNSENT = (base64.b64encode(raw).decode() for raw in (b"sent", b"unsent"))
FAILED = {"digest": digest_of("TransactionData", b"sent"), "effects": {"status": {"status": "failure"}}}
OTHER = {"digest": digest_of("TransactionData", b"other"), "effects": {"status": {"status": "success"}}}
FORGED = {**OTHER, "digest": FAILED["digest"]}


@pytest.fixture(autouse=True)
def _without_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries, "RETRY_DELAY", 0)


def witness(method: str, params: Any) -> Any:
    assert method != EXECUTE
    if method == "iota_getCheckpoint":
        return {"digest": "checkpoint"}
    return next(
        ({**each, "checkpoint": "7"} for each in (FAILED, OTHER) if each["digest"] == params[0]), None
    )


@pytest.mark.parametrize(
    ("params", "result", "outcome"),
    [
        ([SENT, []], FAILED, "confirmed"),
        ([SENT, []], {"digest": FAILED["digest"], "checkpoint": "0"}, "confirmed"),
        ([SENT, []], FORGED, "lie"),
        ({"txBytes": SENT}, FORGED, "lie"),
        ([SENT, []], OTHER, "lie"),
        ([SENT, []], {"digest": OTHER["digest"]}, "lie"),
        ([SENT, []], {"effects": OTHER["effects"]}, "lie"),
        ([UNSENT, []], OTHER, "unverifiable"),
        ({"tx_bytes": SENT, "txBytes": UNSENT}, OTHER, "uncheckable"),
        ([SENT + "é", []], OTHER, "uncheckable"),
        ([5], OTHER, "uncheckable"),
    ],
)
async def test_the_result_is_compared_with_the_sent_transaction(
    params: Any, result: Any, outcome: str
) -> None:
    assert await Pool("rebased", own=witness).outcome((EXECUTE, params), result) == outcome


async def test_one_that_precedes_the_daemons_first_update_is_audited_too() -> None:
    pool = Pool("rebased", own=witness)
    pool.auditor = Auditor(pool, lambda _: pool.members, Random(1))
    outcome = asyncio.create_task(pool.outcome((EXECUTE, [SENT, []]), FORGED))
    await asyncio.sleep(0)
    assert not pool.findings().counts
    assert await outcome == "lie"


async def test_a_pruned_witness_would_know_a_transaction_that_was_just_sent() -> None:
    pool = Pool("rebased", own=witness).rank(own=1, own_archive=0)
    assert await pool.outcome((EXECUTE, [UNSENT, []]), OTHER) == "unverifiable"


@pytest.mark.parametrize(
    ("archives", "result", "outcome"),
    [
        (["ann", "bob"], FAILED, "confirmed"),
        (["ann", "bob"], FORGED, "lie"),
        (["ann"], FORGED, "unverifiable"),
        (["ann"], FAILED, "unverifiable"),  # Ann could be an accomplice
    ],
)
async def test_two_owners_decide_about_an_old_transaction_that_the_own_node_has_pruned(
    archives: list[str], result: Any, outcome: str
) -> None:
    def pruned(method: str, params: Any) -> Any:
        return witness(method, params) if method == "iota_getCheckpoint" else None

    pool = Pool("rebased", own=pruned, **dict.fromkeys(archives, witness))
    assert await pool.outcome((EXECUTE, [SENT, []]), result) == outcome


async def test_two_owners_count_an_unknown_transaction_without_a_trusted_node() -> None:
    pool = Pool("rebased", ann=witness, bob=witness).cover(starts={BLOCKS: 0})
    assert await pool.outcome((EXECUTE, [UNSENT, []]), OTHER) == "unverifiable"


async def test_other_owners_judge_it_without_a_trusted_node() -> None:
    assert await Pool("rebased", ann=witness, bob=witness).outcome((EXECUTE, [SENT, []]), FORGED) == "lie"


async def test_it_is_audited_again_if_the_trusted_node_had_just_died() -> None:
    pool = Pool("rebased", own=lambda *_: None)
    assert await pool.outcome((EXECUTE, [SENT, []]), FORGED) == "inconclusive"
    pool.nodes["own"] = witness
    await until(lambda: pool.findings().lies)


def test_one_owner_cannot_displace_anothers_waiting_executions(seed: int) -> None:
    waiting = backlog.Backlog(Random(seed))
    room = backlog.MAX_BYTES // backlog.MIN_SAMPLE_BYTES
    for owner in ["ann", *["eve"] * 2 * room]:
        waiting.add(owner, sample({}, {}, owner))
    servers = [each.server for each in iter(lambda: waiting.take(lambda _: True), None)]
    assert (len(servers), servers.count("ann")) == (room, 1)
