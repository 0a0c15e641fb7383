"""The checks of IOTA Rebased's state and owner indexes, against simulated nodes in virtual time."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from nodegate.chains.rebased.data_checks import MIN_DEPTH
from nodegate.chains.rebased.data_checks.owner_indexes import MAX_DELAY
from nodegate.health.consensus.pool import PoolState
from nodegate.health.consensus.schedule import Candidate
from nodegate.health.consensus.votes import Result
from nodegate.lab.faults import fault
from nodegate.lab.http1 import Request
from nodegate.lab.rebased.documents import clock_reference
from nodegate.lab.rebased.ledger import Ledger
from nodegate.lab.rebased.node import RebasedNode
from nodegate.model import (
    INDEXES_FEATURE,
    Answer,
    Consensus,
    Instant,
    Node,
    PoolView,
    Reading,
    Seconds,
)
from nodegate.model.trust import Trust
from support.daemon.links import DirectLink, checked_pool, reconcile, run_due_tests
from support.nodes.iota_wallet import Wallet
from support.nodes.rebased_states import INDEXES, OBJECTS, distort, freeze, pay, repair

STEP = 0.22
"""Seconds per checkpoint, as on the mainnet."""
WALLETS = [Wallet(bytes([number]) * 32) for number in range(3)]


class Pool:
    """Nodes with one-letter names, of which capitals are volunteers. Wallets pay in this `share` of the checkpoints, and
    the chain advances between the calls to `distant` nodes."""

    def __init__(self, names: str = "abc", *, seed: int = 1, share: float = 0.2, **delays: float) -> None:
        self.now = Instant(1_800_000_000.0)
        self.random = Random(seed)
        self.share = share
        self.ledger = Ledger(seed="test", now=self.now, step=STEP)
        self.payer = RebasedNode(self.ledger, name="payer", delay=Seconds(0))
        self.nodes = {
            name: RebasedNode(self.ledger, name=name, delay=Seconds(delays.get(name, 0))) for name in names
        }
        owners = {name: name for name in names if name.isupper()}
        self.trust = Trust(
            trusted=frozenset(names).difference(owners), owners=owners, voters=frozenset(owners)
        )
        self.checked = checked_pool("rebased", DirectLink(lambda: self.now, self._converse))
        self.checked.checks.learn = self._note
        self.distant = ""
        self.outdated: dict[str, dict[str, Any]] = {}
        self.passed: set[str] = set()
        self.suspected: set[str] = set()
        self.calls = 0
        self.advance(100)

    @property
    def state(self) -> PoolState:
        return self.checked.state

    def advance(self, checkpoints: int = 1) -> None:
        for _ in range(checkpoints):
            if self.random.random() < self.share:
                pay(self.payer, self.now, self.random.choice(WALLETS))
            self.now = Instant(self.now + STEP)
            self.ledger.extend(self.now)

    def fault(self, node: str, name: str, **options: Any) -> None:
        self.nodes[node].set_fault(fault(name, **options), self.now)

    def candidates(self) -> list[Candidate]:
        found = []
        for name, node in self.nodes.items():
            state = node.state(self.now)
            features = () if state.first_indexed is None else (INDEXES_FEATURE,)
            reading = Reading(
                height=state.height,
                features=features,
                first_block=state.lowest,
                first_indexed=state.first_indexed,
            )
            declared = Node(id=name, url="http://192.0.2.1", kind="rebased")
            found.append(Candidate(declared, replace(reading, **self.outdated.get(name, {})), state.height))
        return found

    def reconcile(self) -> Consensus:
        view = PoolView(pool="main", step=Seconds(STEP), trust=self.trust)
        return reconcile(self.checked, self.candidates(), view)

    def _converse(self, name: str, start: Callable[[Node], Any]) -> Any:
        conversation = start(next(node for node in self.checked.nodes if node.id == name))
        try:
            questions = next(conversation)
            while True:
                questions = conversation.send(tuple(self._answer(name, each.body) for each in questions))
        except StopIteration as stop:
            return stop.value

    def _answer(self, name: str, body: bytes) -> Answer:
        self.calls += 1
        self.advance(name in self.distant)
        headers = {"content-type": "application/json"}
        request = Request(method="POST", target="/", headers=headers, body=body, keep_alive=True)
        _, reply = self.nodes[name].dispatch(request, self.now)
        return Answer(status=200, body=json.dumps(reply.document).encode(), duration=Seconds(0))

    async def run(self, seconds: float) -> dict[str, str]:
        """The first reason of each node whose failure has been confirmed in this time."""
        end = self.now + seconds
        reasons: dict[str, str] = {}
        while self.now < end:
            self.advance()
            await self._round()
            reasons = {
                name: each[0].text for name, each in self.state.consensus([]).mismatches.items()
            } | reasons
        return reasons

    async def _round(self) -> None:
        self.reconcile()
        if planned := self.checked.next_round(self.now):
            await self.checked.run_round(planned)

    def _note(self, _: object, results: Sequence[Result]) -> None:
        for each in results:
            (self.suspected if each.mismatch else self.passed).add(each.node_id)

    async def tested_indexes(self, after: float = 0.0) -> Mapping[str, bool]:
        self.now = Instant(self.now + after)
        self.reconcile()
        run_due_tests(self.checked)
        return self.reconcile().state_indexes


def with_field(name: str, value: object) -> Callable[[Any], Any]:
    """Replaces a field at any depth."""
    return lambda result: json.loads(
        json.dumps(result), object_hook=lambda each: each | {name: value} if name in each else each
    )


# ---- State


@pytest.mark.sampled
@pytest.mark.parametrize("names", ["ab", "abc", "aB", "ABC"])
@pytest.mark.parametrize("methods", [OBJECTS, INDEXES, ("iotax_getOwnedObjects",)])
async def test_a_node_whose_state_freezes_is_ejected_until_it_is_repaired(
    names: str, methods: tuple[str, ...]
) -> None:
    pool = Pool(names)
    faulty = names[-1]
    freeze(pool.nodes[faulty], pool.now, methods)
    assert (await pool.run(25))[faulty].startswith("stale state: ")
    await pool.run(20)
    assert pool.state.disputes.ejected == pool.suspected == {faulty}
    assert not pool.state.disputes.ejections
    repair(pool.nodes[faulty])
    await pool.run(10)
    assert not pool.state.disputes.open


async def test_nodes_that_have_long_been_stale_are_out_after_one_recheck_even_as_the_majority() -> None:
    pool = Pool()
    for name in "ab":
        freeze(pool.nodes[name], pool.now)
    pool.advance(100)
    assert (await pool.run(3.5)).keys() == {"a", "b"}


async def test_the_clock_shows_stale_state_on_a_chain_without_payments() -> None:
    pool = Pool(share=0)
    frozen = pool.ledger.height(pool.now)
    for name in "ab":
        distort(
            pool.nodes[name],
            OBJECTS,
            result=lambda _: [{"data": clock_reference(pool.ledger.height(pool.now) + 1)}],
        )
    distort(pool.nodes["c"], OBJECTS, result=lambda _: [{"data": clock_reference(frozen + 1)}])
    assert (await pool.run(18)).keys() == {"c"}


@pytest.mark.parametrize(
    ("methods", "field", "value", "reason", "seconds"),
    [
        (OBJECTS, "digest", "1" * 32, "is not what checkpoint", 4),
        (OBJECTS, "AddressOwner", "0x9", "is not what checkpoint", 4),
        (OBJECTS, "balance", "1", "holds 1, but", 4),
        (INDEXES, "balance", "1", "holds 1, but", 4),
        (INDEXES, "totalBalance", "0", "is 0, but its coins hold", 16),
        (("iotax_getOwnedObjects",), "data", [], "missing state", 16),
    ],
)
async def test_a_node_with_wrong_state_is_ejected_and_stays_out_while_nobody_pays(
    methods: tuple[str, ...], field: str, value: object, reason: str, seconds: int
) -> None:
    pool = Pool(share=0)
    pay(pool.payer, pool.now, WALLETS[0])
    pool.advance(MIN_DEPTH + 5)
    distort(pool.nodes["c"], methods, result=with_field(field, value))
    assert reason in (await pool.run(seconds))["c"]
    await pool.run(30)
    assert pool.state.disputes.ejected == pool.suspected == {"c"}


@pytest.mark.sampled
@pytest.mark.parametrize("share", [0.02, 0.6])
async def test_no_honest_node_is_even_suspected(share: float, seed: int) -> None:
    pool = Pool("abcdeFG", seed=seed, share=share, b=10, F=1)
    pool.distant = "F"
    pool.fault("c", "pruned", milestones=20)
    pool.fault("d", "no-indexes")
    pool.fault("e", "restored-bare", milestones=1)
    await pool.run(30)
    pool.fault("G", "restored-bare", milestones=1)
    pool.outdated["G"] = {"first_indexed": 0, "first_block": 0}
    await pool.run(120)
    assert not pool.suspected
    assert pool.passed == pool.nodes.keys()


@pytest.mark.sampled
@pytest.mark.parametrize("share", [0.02, 0.1, 0.6])
@pytest.mark.parametrize("methods", [OBJECTS, INDEXES, ("iotax_getBalance",)])
async def test_a_url_whose_servers_differ_by_the_permitted_lag_stays_up(
    share: float, methods: tuple[str, ...], seed: int
) -> None:
    pool = Pool(seed=seed, share=share)
    distort(pool.nodes["c"], methods, state=lambda state: replace(state, height=state.height - MIN_DEPTH))
    assert not await pool.run(90)


@pytest.mark.parametrize(("names", "liars"), [("ab", "b"), ("abc", "a"), ("aBCD", "BC"), ("ABC", "A")])
@pytest.mark.parametrize("field", ["version", "balance"])
async def test_forged_versions_and_amounts_get_no_honest_node_suspected(
    names: str, liars: str, field: str
) -> None:
    pool = Pool(names)
    for name in liars:
        distort(
            pool.nodes[name],
            (*OBJECTS, *INDEXES, "iota_multiGetTransactionBlocks"),
            result=with_field(field, 10**6),
        )
    await pool.run(20)
    assert pool.suspected <= set(liars)


# ---- Owner indexes


def restored_pool(names: str) -> Pool:
    """Its last two nodes were restored from a snapshot, and only the first of them has rebuilt its owner index."""
    pool = Pool(names, share=0.1)
    pool.advance(250)
    pool.fault(names[-2], "restored", milestones=60)
    pool.fault(names[-1], "restored-bare", milestones=60)
    return pool


@pytest.mark.parametrize("names", ["axy", "aXY", "ABxy"])
async def test_the_first_test_tells_a_partial_owner_index_from_a_rebuilt_one(names: str) -> None:
    assert await restored_pool(names).tested_indexes() == {names[-2]: True, names[-1]: False}


async def test_a_pruned_witness_shows_a_gap_even_if_it_cannot_tell_when_the_indexes_began() -> None:
    pool = restored_pool("axy")
    pool.advance(200)
    pool.fault("a", "pruned", milestones=150)
    assert await pool.tested_indexes() == {"y": False}


async def test_the_objects_of_the_genesis_prove_no_complete_index() -> None:
    pool = Pool(share=0)
    pool.fault("c", "restored-bare", milestones=10)
    assert await pool.tested_indexes() == {}


async def test_a_node_does_not_pass_by_listing_as_little_as_an_equally_restored_one() -> None:
    pool = restored_pool("xy")
    pool.fault("x", "restored-bare", milestones=60)
    assert await pool.tested_indexes() == {}


async def test_one_volunteer_cannot_fail_a_node_with_invented_objects() -> None:
    pool = restored_pool("ABxy")
    distort(pool.nodes["A"], INDEXES, result=with_field("objectId", "0x99"))
    assert await pool.tested_indexes() == {}


async def test_an_object_that_has_just_left_its_owner_is_no_gap() -> None:
    pool = restored_pool("axy")
    distort(pool.nodes["y"], OBJECTS, result=with_field("version", 10**6))
    assert "y" not in await pool.tested_indexes()


async def test_indexes_that_begin_at_the_genesis_cost_no_call() -> None:
    pool = Pool()
    pool.fault("b", "pruned-state", milestones=20)
    pool.fault("c", "no-indexes")
    assert (await pool.tested_indexes(), pool.calls) == ({}, 0)


async def test_a_result_is_rechecked_outlasts_its_witnesses_and_ends_with_the_nodes_indexes() -> None:
    pool = restored_pool("axy")
    await pool.tested_indexes()
    calls = pool.calls
    assert (await pool.tested_indexes(), pool.calls) == ({"x": True, "y": False}, calls)
    pool.fault("x", "restored-bare", milestones=60)
    pool.fault("y", "restored", milestones=60)
    assert await pool.tested_indexes(after=MAX_DELAY) == {"x": False, "y": True}
    del pool.nodes["a"]
    assert await pool.tested_indexes(after=MAX_DELAY) == {"x": False, "y": True}
    pool.nodes["x"].set_fault(None, pool.now)
    assert await pool.tested_indexes() == {"y": True}


@pytest.mark.parametrize(
    "junk", [None, "text", [None, 1], {"data": [[], {"data": 1, "digest": []}], "hasNextPage": False}]
)
@pytest.mark.parametrize(
    "methods",
    [
        OBJECTS + INDEXES,
        ("iota_getCheckpoints", "iotax_queryTransactionBlocks"),
        ("iota_multiGetTransactionBlocks",),
    ],
)
async def test_malformed_results_are_no_evidence(methods: tuple[str, ...], junk: object) -> None:
    pool = restored_pool("axy")
    for name in "ax":
        distort(pool.nodes[name], methods, result=lambda _: junk)
    assert not await pool.run(7)
    assert (await pool.tested_indexes()).items() <= {("x", True), ("y", False)}


async def test_another_checkpoint_ejects_its_node_in_one_round_without_the_checks_of_state() -> None:
    pool = Pool("abcde")
    pool.fault("c", "fork")
    pool.reconcile()
    planned = pool.checked.next_round(pool.now)
    reports = await pool.checked.checks.read_blocks(pool.checked, planned, is_sampled=True)
    assert pool.state.ejects_by_blocks(planned, reports)
    await pool.checked.run_round(planned)
    assert not pool.passed
    state = pool.state
    assert state.disputes.ejected == {"c"}
    second_fork = reports | {"d": reports["c"]}
    assert not state.ejects_by_blocks(planned, second_fork), "forks must not keep the others' state unchecked"
