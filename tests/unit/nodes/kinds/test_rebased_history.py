"""How the probe finds what an IOTA Rebased node has, and what the kind makes of a real node's errors."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contract.rebased_networks import RECORDING
from nodegate.common.model import Answer, Instant, Node, Reading, Seconds
from nodegate.common.model.node_errors import ErrorClass
from nodegate.nodes.kinds.probe_errors import classify
from nodegate.nodes.kinds.rebased import Rebased
from nodegate.nodes.kinds.rebased_history import RECHECK_SECONDS
from nodegate.nodes.probe.once import MAX_REQUESTS
from nodegate.tools.lab.chain import FIRST_HEIGHT
from nodegate.tools.lab.faults import fault
from nodegate.tools.lab.http1 import Request
from nodegate.tools.lab.rebased import RebasedNode
from nodegate.tools.lab.rebased_ledger import Ledger

MAX_PROBES = 6
"""Until a search among 19 million checkpoints has ended."""


class Probed:
    """A simulated node that is probed in virtual time. `replies` replace its own, by method."""

    def __init__(self, **options: bool) -> None:
        self.now = Instant(1_800_000_000.0)
        self.node = RebasedNode(Ledger(seed="test", now=self.now), name="n", delay=Seconds(0))
        self.declared = Node(id="n", url="http://192.0.2.1:9000", kind="rebased", options=options)
        self.learned: Any = {}
        self.replies: dict[str, Any] = {}
        self.calls = 0

    def probe(self) -> Reading:
        adapter = Rebased()
        node = replace(self.declared, options={**self.learned, **self.declared.options})
        answers: tuple[Answer, ...] = ()
        while questions := adapter.ask(node, answers):
            answers += tuple(self._answer(each.body) for each in questions)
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
        return Answer(status=200, body=json.dumps({"id": 1} | document).encode(), duration=Seconds(0))


def test_an_archive_node_has_everything_and_then_costs_one_call_a_probe() -> None:
    probed = Probed()
    reading = probed.settled()
    assert (reading.pruned, reading.first_block, reading.first_object, reading.first_indexed) == (0, 0, 0, 0)
    assert reading.features == ("history", "indexes")
    assert probed.probe() == reading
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
            assert reading.first_indexed == 0


def test_the_indexes_of_a_restored_node_begin_with_its_snapshot() -> None:
    probed = Probed()
    probed.node.set_fault(fault("restored", milestones=50), probed.now)
    reading = probed.settled()
    assert reading.first_indexed == reading.first_block == probed.node.lowest(probed.now)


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
            "unable to derive",
            'ErrorObject { code: InvalidParams, message: "unable to derive',
            "Error checking transaction input objects: Object",
            "Error checking transaction input objects: VerifiedCheckpointNotFound",
        ),
        ErrorClass.UNSUPPORTED: (
            "Index store",
            "Use of disabled feature",
            "Method not found",
            "Error checking transaction input objects: Unsupported",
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
