"""How the probe finds what an IOTA Rebased node has, and what the kind makes of a real node's errors."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contract.rebased_networks import RECORDING
from nodegate.chains.rebased import Rebased
from nodegate.chains.rebased.history import RECHECK_SECONDS
from nodegate.chains.rebased.state_index import RELEARN_SECONDS
from nodegate.kinds.adapter import MAX_REPEATS, TIMED_OUT
from nodegate.kinds.probe_errors import classify
from nodegate.lab.chain import FIRST_HEIGHT
from nodegate.lab.faults import fault
from nodegate.lab.http1 import Request
from nodegate.lab.rebased.fields import EXCHANGE_RATES
from nodegate.lab.rebased.ledger import Ledger
from nodegate.lab.rebased.node import RebasedNode
from nodegate.model import Answer, Instant, Node, Observation, Reading, Seconds
from nodegate.model.holdings import HISTORY, nodes_that_have
from nodegate.model.node_errors import ErrorClass
from nodegate.model.trust import Trust
from nodegate.nodes.probe.once import MAX_REQUESTS
from nodegate.planner.holdings import compare

MAX_PROBES = 6
"""Until a search among 19 million checkpoints has ended."""

SYSTEM_STATE = "iotax_getLatestIotaSystemState"
FIELD = "iotax_getDynamicFieldObject"


class Probed:
    """A simulated node that is probed in virtual time. `replies` replace its own, by method."""

    def __init__(self, **options: bool) -> None:
        self.now = Instant(1_800_000_000.0)
        self.node = RebasedNode(Ledger(seed="test", now=self.now), name="n", delay=Seconds(0))
        self.declared = Node(
            id="n", url="http://192.0.2.1:9000", kind="rebased", options={"version": False} | options
        )
        self.learned: Any = {}
        self.replies: dict[str, Any] = {}
        self.calls = 0
        self.methods: list[str] = []

    def probe(self, in_time: int = MAX_REQUESTS, hanging: str = "") -> Reading:
        """The time is up after `in_time` calls, or at a call of the `hanging` method."""
        adapter = Rebased()
        node = replace(self.declared, options={**self.learned, **self.declared.options})
        answers: tuple[Answer, ...] = ()
        while questions := adapter.ask(node, answers):
            for each in questions:
                if json.loads(each.body)["method"] == hanging:
                    in_time = 0
                answers += (self._answer(each.body) if len(answers) < in_time else TIMED_OUT,)
        self.calls = len(answers)
        assert self.calls <= MAX_REQUESTS
        self.learned = adapter.learned(node, answers) or self.learned
        return adapter.read(node, answers)

    def settled(self) -> Reading:
        """The first exact reading after the next check is due."""
        self.now = Instant(self.now + RECHECK_SECONDS)
        self.node.ledger.extend(self.now)
        for _ in range(MAX_PROBES):
            reading = self.probe()
            state = self.node.state(self.now)
            assert (reading.pruned or 0) < max(state.lowest, 1) <= max(reading.first_block or state.lowest, 1)
            if not reading.may_have_more:
                return reading
        raise AssertionError("the search has not ended")

    def _answer(self, body: bytes) -> Answer:
        headers = {"content-type": "application/json"}
        request = Request(method="POST", target="/", headers=headers, body=body, keep_alive=True)
        name, reply = self.node.dispatch(request, self.now)
        document = self.replies.get(json.loads(body)["method"], reply.document)
        assert name != "unreadable"
        self.methods.append(name)
        return Answer(status=200, body=json.dumps({"id": 1} | document).encode(), duration=Seconds(0))


def test_an_archive_node_has_everything_and_then_costs_one_call_a_probe() -> None:
    probed = Probed()
    reading = probed.settled()
    assert (reading.pruned, reading.first_block, reading.first_object, reading.first_indexed) == (0, 0, 0, 0)
    assert reading.features == ("history", "indexes")
    assert replace(probed.probe(), epoch_due=None) == reading
    probed.probe()
    assert probed.calls == 1


@given(st.lists(st.none() | st.integers(2, FIRST_HEIGHT), min_size=1, max_size=4))
def test_each_change_of_the_pruning_is_found_exactly(windows: list[int | None]) -> None:
    probed = Probed()
    for kept in windows:
        probed.node.set_fault(kept and fault("pruned", milestones=kept), probed.now)
        for _ in range(2):  # the node goes on pruning
            reading = probed.settled()
            state = probed.node.state(probed.now)
            assert (reading.first_block, reading.first_object) == (state.lowest, state.first_object)
            assert reading.first_indexed == state.lowest


def test_a_node_that_prunes_as_the_chain_grows_is_followed_within_one_probe() -> None:
    probed = Probed()
    probed.node.set_fault(fault("pruned", milestones=3000), probed.now)
    probed.settled()
    for _ in range(150):
        probed.node.ledger.extend(probed.now)
    probed.methods.clear()
    assert probed.settled().first_block == probed.node.lowest(probed.now)
    assert len(probed.methods) == probed.calls <= 23


def test_the_indexes_of_a_restored_node_begin_with_its_snapshot() -> None:
    probed = Probed()
    probed.node.set_fault(fault("restored-bare", milestones=50), probed.now)
    reading = probed.settled()
    assert reading.first_indexed == reading.first_block == probed.node.lowest(probed.now)


def with_fault(name: str | None, **options: bool) -> Probed:
    probed = Probed(**options)
    probed.node.set_fault(fault(name) if name else None, probed.now)
    return probed


def system_state(*pools: tuple[object, object], epoch: int = 9) -> dict[str, Any]:
    validators = [{"stakingPoolActivationEpoch": since, "exchangeRatesId": table} for since, table in pools]
    return {"epoch": str(epoch), "activeValidators": validators}


@pytest.mark.parametrize("history", [True, False])
@pytest.mark.parametrize(
    ("name", "expected"),
    [(None, True), ("pruned", True), ("restored", True), ("restored-bare", False), ("no-indexes", False)],
)
def test_the_first_probe_finds_whether_the_state_index_is_complete(
    name: str | None, expected: bool, history: bool
) -> None:
    assert with_fault(name, history=history).probe().has_state_index is expected


@pytest.mark.parametrize(
    ("name", "calls"), [(None, (1, 0)), ("pruned", (2, 3)), ("restored-bare", (2, 3)), ("restored", (2, 3))]
)
def test_the_system_state_is_requested_once_for_the_epoch_and_at_most_once_for_the_index(
    name: str | None, calls: tuple[int, int]
) -> None:
    probed = with_fault(name)
    for _ in range(3):
        probed.settled()
    assert (probed.methods.count(SYSTEM_STATE), probed.methods.count(FIELD)) == calls


def test_a_restore_and_a_rebuild_are_noticed() -> None:
    probed = Probed()
    for name in ("pruned", "restored-bare", "restored", "restored-bare", "pruned"):
        probed.node.set_fault(fault(name), probed.now)
        assert probed.settled().has_state_index is (name != "restored-bare")


@pytest.mark.sampled
@pytest.mark.parametrize("method", [SYSTEM_STATE, FIELD])
@pytest.mark.parametrize("name", ["restored-bare", "restored"])
@pytest.mark.parametrize(
    "reply",
    [
        {"error": {"code": -32601, "message": "Method not found"}},
        {"error": {"code": 429, "message": "Too many requests"}},
        {"result": {"error": {"code": "unknown"}}},
        {"result": system_state(("0", EXCHANGE_RATES), epoch=0)},
        {"result": system_state((None, EXCHANGE_RATES), ("0", []), ("0", "x"))},
    ],
)
def test_a_failed_call_says_nothing_about_the_state_index(method: str, name: str, reply: Any) -> None:
    probed = with_fault(name)
    is_complete = name == "restored"
    for replies, expected in (({method: reply}, None), ({}, is_complete), ({method: reply}, is_complete)):
        probed.replies = replies
        assert probed.settled().has_state_index is expected


def test_the_oldest_pool_is_also_found_by_the_newer_method() -> None:
    probed = with_fault("restored")
    probed.replies = {
        SYSTEM_STATE: {"error": {"code": -32601, "message": "Method not found"}},
        f"{SYSTEM_STATE}V2": {"result": {"V2": system_state(("7", "0x" + "0" * 64), ("0", EXCHANGE_RATES))}},
    }
    assert probed.probe().has_state_index is True


def test_a_field_of_another_network_does_not_fail_a_node_for_ever() -> None:
    probed = with_fault("restored")
    probed.replies[SYSTEM_STATE] = {"result": system_state(("0", "0x" + "0" * 64))}
    assert probed.settled().has_state_index is False
    probed.replies.clear()
    probed.now = Instant(probed.now + RELEARN_SECONDS)
    assert probed.settled().has_state_index is True


def test_an_observation_keeps_the_last_known_state_index() -> None:
    last = None
    for found, expected in ((None, None), (False, False), (None, False), (True, True), (None, True)):
        reading = Reading(has_state_index=found)
        last = Observation(node_id="n", at=Instant(0), duration=Seconds(0), outcome=reading).after(last)
        assert last.outcome == Reading(has_state_index=expected)


def test_a_cached_transaction_without_its_checkpoint_counts_as_pruned() -> None:
    assert with_fault("pruned-cached").settled() == with_fault("pruned").settled()
    probed = with_fault("restored-bare")
    probed.replies["iota_getTransactionBlock"] = {"result": {"digest": "1" * 32, "balanceChanges": []}}
    reading = probed.settled()
    assert (reading.first_indexed, reading.has_state_index) == (None, False)
    assert reading.first_object == reading.height


def test_features_are_probed_even_without_the_history() -> None:
    probed = Probed(history=False)
    probed.node.set_fault(fault("no-indexes"), probed.now)
    assert (probed.settled().features, probed.probe().pruned) == ((), None)
    probed.node.set_fault(None, probed.now)
    probed.replies["iotax_getEpochs"] = {"result": {"data": []}}
    assert probed.settled().features == ("indexes", "indexer")


@pytest.mark.parametrize("code", [-32009, -32050, -32603, 429])
def test_another_error_says_nothing_about_the_history(code: int) -> None:
    probed = Probed()
    probed.replies["iota_getCheckpoint"] = {"error": {"code": code, "message": "Too many requests"}}
    assert probed.settled().first_block is None
    del probed.replies["iota_getCheckpoint"]
    assert probed.probe().first_block == 0


def test_each_error_of_a_real_node_has_its_class() -> None:
    starts = {
        ErrorClass.NOT_FOUND: (
            "Verified checkpoint not found",
            "Could not find the referenced",
            "Error checking transaction input objects: Object",
            "Error checking transaction input objects: Verified",
            "Error checking transaction input objects: Could not find",
        ),
        ErrorClass.UNSUPPORTED: (
            "Method not found",
            "this cursor was not issued",
            "Error checking transaction input objects: Feature is not supported",
        ),
        ErrorClass.PLAN: ("Batched requests",),  # no batch reaches a node
    }
    bodies = [each["response"][1] for each in json.loads(RECORDING.read_text())["exchanges"]]
    errors = [body for body in bodies if body.startswith("{") and "error" in json.loads(body)]
    assert len(errors) > 30
    for body in errors:
        message = json.loads(body)["error"]["message"]
        expected = next(
            (name for name, texts in starts.items() if message.startswith(texts)), ErrorClass.CLIENT
        )
        assert classify("rebased", 200, body.encode()).error_class is expected, message


@pytest.mark.parametrize("in_time", range(4, 10))
def test_probes_with_time_for_few_calls_find_the_same_before_the_next_check(in_time: int) -> None:
    distant = Probed()
    readings = [distant.probe(in_time) for _ in range(4)]
    assert replace(readings[-1], epoch_due=None) == Probed().probe()
    assert all("indexes" in each.features for each in readings)


def test_a_call_that_always_hangs_holds_up_no_other_and_is_given_up() -> None:
    probed = Probed()
    readings = [probed.probe(hanging="iotax_queryTransactionBlocks") for _ in range(MAX_REPEATS + 2)]
    assert (readings[1].first_block, readings[1].first_object) == (0, 0)
    assert probed.calls <= 2


def test_only_an_archives_short_result_counts_beside_a_trusted_node_whose_calls_timed_out() -> None:
    readings = {"distant": Probed().probe(in_time=2), "pruned": Reading(first_block=FIRST_HEIGHT)}
    assert nodes_that_have(HISTORY, compare(readings, Trust())) == {"distant"}
    readings["archive"] = Probed().probe()
    assert nodes_that_have(HISTORY, compare(readings, Trust())) == {"archive"}
