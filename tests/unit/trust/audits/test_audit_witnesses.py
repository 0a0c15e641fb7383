"""If the trusted nodes lack the data, other owners decide an audit, and an honest archive is not blamed."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest
from msgspec.structs import replace

from nodegate.haproxy.contract.limits import CALLS_PER_SAMPLE
from nodegate.model.trust import Trust
from nodegate.trust.audits import retries
from nodegate.trust.audits.messages import BLOCKS, Coverage
from support.daemon.audits import (
    BLOCK,
    FAILED,
    GET_BALANCE,
    GET_BLOCK,
    GET_RECEIPT,
    ORPHAN,
    OTHER_TX,
    RECEIPT,
    Behaviour,
    Pool,
    but,
    honest,
)

HEAD, FIRST_KEPT = 10_000, 5_000
DIGEST, UNKNOWN = "4" * 44, "5" * 44
PAYMENT = {"digest": DIGEST, "checkpoint": "50", "balanceChanges": [{"amount": "5"}]}
FORGED = {**PAYMENT, "balanceChanges": [{"amount": "5000"}]}
INVENTED = {**FORGED, "digest": UNKNOWN}
UNDATED = {"digest": UNKNOWN, "balanceChanges": FORGED["balanceChanges"]}
GET_PAYMENT = ("iota_getTransactionBlock", [DIGEST, {}])
GET_UNKNOWN = ("iota_getTransactionBlock", [UNKNOWN, {}])


@pytest.fixture(autouse=True)
def _without_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries, "RETRY_DELAY", 0)


def pruned(method: str, params: Any) -> Any:
    is_kept = method == "iota_getCheckpoint" and int(params[0]) >= FIRST_KEPT
    return {"digest": "c", "transactions": []} if is_kept else None


def archive(method: str, params: Any, payment: Any = PAYMENT) -> Any:
    if method == "iota_getCheckpoint":
        return {"digest": "c", "transactions": [DIGEST]}
    return payment if params[0] == DIGEST else None


def forger(method: str, params: Any) -> Any:
    return archive(method, params, FORGED)


def dead(method: str, params: Any) -> Any:
    return None


def pool_of(**nodes: Behaviour) -> Pool:
    """The audited node is an archive unless `eve` says otherwise. A dead node was pruned."""
    pool = Pool("rebased", **{"eve": archive, **nodes})
    ranks = {}
    for name, behaviour in pool.nodes.items():
        is_pruned = behaviour in (pruned, dead)
        pool.cover(name, last_final=HEAD, starts={BLOCKS: FIRST_KEPT if is_pruned else 0})
        ranks[name] = 0 if is_pruned else -1
    return pool.rank(**ranks)


async def outcomes(pool: Pool, call: tuple[str, Any], result: Any) -> set[str]:
    """The outcomes of enough audits for every order of the witnesses."""
    return {await pool.outcome(call, result) for _ in range(100)} - {"skipped"}


@pytest.mark.parametrize(
    ("call", "result", "outcome"),
    [
        (GET_PAYMENT, PAYMENT, "confirmed"),
        (GET_PAYMENT, FORGED, "lie"),
        (GET_UNKNOWN, INVENTED, "lie"),
        (GET_UNKNOWN, UNDATED, "unverifiable"),
    ],
)
@pytest.mark.parametrize(
    "others",
    [
        {"ann": archive, "bob": archive},
        {"ann_1": pruned, "ann_2": archive, "bob": archive, "cid": pruned},
        {"own_2": pruned, "own_3": pruned, "own_4": pruned, "own_5": archive},
    ],
)
async def test_the_nodes_with_the_data_decide(
    others: dict[str, Behaviour], call: Any, result: Any, outcome: str
) -> None:
    assert await outcomes(pool_of(own=pruned, **others), call, result) == {outcome}


async def test_two_archives_among_many_pruned_owners_prove_no_lie_but_are_heard() -> None:
    others = dict.fromkeys((f"v{number}" for number in range(30)), pruned)
    pool = pool_of(own=pruned, ann=archive, bob=archive, **others)
    assert await outcomes(pool, GET_PAYMENT, FORGED) == {"unverifiable"}


async def test_one_other_archive_is_enough_to_count_an_undated_payment() -> None:
    assert await outcomes(pool_of(own=pruned, ann=archive), GET_UNKNOWN, UNDATED) == {"unverifiable"}


@pytest.mark.parametrize("first", ["own", "bob"])
@pytest.mark.parametrize(("call", "outcome"), [(GET_PAYMENT, "confirmed"), (GET_UNKNOWN, "unverifiable")])
async def test_an_archive_whose_claim_is_unconfirmed_is_asked(first: str, call: Any, outcome: str) -> None:
    """A pruned node may return an old transaction from its cache, without a checkpoint."""
    nodes = {"eve": pruned, "ann": archive, first: pruned}
    pool = pool_of(**nodes).rank(**dict.fromkeys(nodes, 0))
    undated = {"digest": call[1][0], "balanceChanges": PAYMENT["balanceChanges"]}
    assert await outcomes(pool, call, undated) == {outcome}


async def test_a_claim_to_be_the_only_archive_does_not_excuse_an_undated_payment() -> None:
    assert await outcomes(pool_of(own=pruned, ann=pruned), GET_UNKNOWN, UNDATED) == {"unverifiable"}


@pytest.mark.parametrize(
    "others",
    [{}, {"ann": pruned, "bob": pruned}, {"mal": forger}, {"mal_1": forger, "mal_2": forger}],
)
async def test_the_only_honest_archive_is_not_blamed(others: dict[str, Behaviour]) -> None:
    pool = pool_of(own=pruned, **others)
    assert await outcomes(pool, GET_PAYMENT, PAYMENT) <= {"inconclusive", "disputed"}


async def test_pruned_owners_that_are_not_verified_yet_do_not_blame_the_only_archive() -> None:
    pool = pool_of(own=pruned, ann=pruned, bob=pruned).cover("ann", "bob", last_final=-1, starts={})
    assert await outcomes(pool, GET_PAYMENT, PAYMENT) == {"inconclusive"}


async def test_owners_on_probation_are_not_asked() -> None:
    pool = pool_of(own=pruned, mal=forger, max=forger)
    trust = Trust(trusted=frozenset({"own"}), owners=pool.members.trust.owners)
    pool.members = replace(pool.members, trust=trust)
    assert await outcomes(pool, GET_PAYMENT, PAYMENT) == {"inconclusive"}
    assert pool.asked.keys() == {"own"}


@pytest.mark.parametrize(
    ("starts", "outcome"),
    [
        ({BLOCKS: FIRST_KEPT}, "unverifiable"),
        ({BLOCKS: 400}, "inconclusive"),  # it may prune in batches
        ({}, "inconclusive"),  # it is new
    ],
)
async def test_data_that_nobody_has_counts_if_it_is_older_than_the_nodes_own_history(
    starts: dict[str, int], outcome: str
) -> None:
    pool = pool_of(own=pruned, ann=pruned).cover("eve", starts=starts)
    assert await outcomes(pool, GET_UNKNOWN, INVENTED) == {outcome}


@pytest.mark.parametrize(("call", "result"), [(GET_PAYMENT, PAYMENT), (GET_UNKNOWN, UNDATED)])
async def test_a_dead_trusted_node_blames_nobody_and_hands_its_vote_to_nobody(call: Any, result: Any) -> None:
    pool = pool_of(own=dead, eve=pruned, mal=forger, max=forger)
    assert await outcomes(pool, call, result) == {"inconclusive"}


async def test_owners_prove_nothing_beside_a_trusted_node_with_as_much_history() -> None:
    false = but(eth_getTransactionReceipt=FAILED)
    pool = Pool(own=but(eth_getTransactionReceipt=None), mal=false, max=false).cover(starts={BLOCKS: 0})
    assert "lie" not in await outcomes(pool, GET_RECEIPT, RECEIPT)


@pytest.mark.parametrize(("balance", "outcome"), [("0x5", "confirmed"), ("0x6", "lie")])
async def test_other_owners_check_state_that_the_own_node_has_pruned(balance: str, outcome: str) -> None:
    pool = Pool(own=honest, ann=honest, bob=honest).cover("own", pruned=0x20)
    assert await outcomes(pool, GET_BALANCE, balance) == {outcome}


@pytest.mark.parametrize(
    ("call", "result"),
    [
        ((GET_BLOCK[0], [ORPHAN, False]), {**BLOCK, "hash": ORPHAN}),
        (("eth_getTransactionByHash", [OTHER_TX]), {"hash": OTHER_TX, "value": "0x5", "blockHash": None}),
        (("eth_getBalance", [GET_BALANCE[1][0], {"blockHash": ORPHAN}]), "0x6"),
    ],
)
async def test_a_client_cannot_discredit_a_node_with_orphaned_or_pending_data(call: Any, result: Any) -> None:
    node = but(eth_getBalance=None)
    pool = Pool(own=node, ann=node, bob=node).cover(starts={BLOCKS: 0})
    assert await outcomes(pool, call, result) == {"inconclusive"}


@pytest.mark.parametrize(("own_start", "outcome"), [(1, "unverifiable"), (20, "inconclusive")])
async def test_a_transaction_that_may_outlive_its_block_counts_only_beside_an_archive(
    own_start: int, outcome: str
) -> None:
    def node(method: str, params: Any) -> Any:
        return {"block_id": {"hash": "AB"}} if method == "block" else None

    pool = Pool("cometbft", own=node, ann=node).cover(starts={BLOCKS: 40})
    pool.cover("own", starts={BLOCKS: own_start})
    invented = {"hash": "CD", "height": "5", "index": 0, "tx": "AA=="}
    assert await outcomes(pool, ("tx", {"hash": "CD"}), invented) == {outcome}


@pytest.mark.parametrize(
    ("mine", "theirs", "keeps_all"),
    [
        ({"blocks": 1}, {"blocks": 0}, True),
        ({"blocks": 0, "objects": 0}, {}, True),
        ({"blocks": 9}, {"blocks": 9}, True),
        ({"blocks": 9}, {"blocks": 8}, False),
        ({"blocks": 9}, {}, False),
        ({"blocks": 0, "objects": 9}, {"blocks": 5, "objects": 5}, False),
        ({"blocks": 0}, {"blocks": 5, "objects": 5}, False),
        ({}, {}, False),
    ],
)
def test_a_node_keeps_all_of_anothers_history_only_if_that_is_known(
    mine: dict[str, int], theirs: dict[str, int], keeps_all: bool
) -> None:
    assert Coverage(starts=mine).keeps_all_of(Coverage(starts=theirs)) is keeps_all


async def test_the_search_stays_within_the_limit_on_calls_and_still_counts_a_liar() -> None:
    pool = pool_of(own=pruned, **dict.fromkeys((f"v{number}" for number in range(20)), archive))
    counts = Counter([await pool.outcome(GET_UNKNOWN, UNDATED) for _ in range(200)])
    assert pool.asked.total() < 0.05 * 200 * CALLS_PER_SAMPLE
    assert counts["unverifiable"] >= 50
