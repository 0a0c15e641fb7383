"""History detection for beacon nodes, against chains with empty slots."""

from __future__ import annotations

import json
from collections.abc import Set
from dataclasses import dataclass, field

from hypothesis import given
from hypothesis import strategies as st

from nodegate.chains.beacon import SYNCING, Beacon
from nodegate.chains.beacon.history import HEADERS, RECENT_SLOTS
from nodegate.model import Answer, Node, Scalar, Seconds
from nodegate.nodes.probe.once import MAX_REQUESTS

HEAD = 12_000_000


@dataclass(kw_only=True)
class ProbedNode:
    """A node that has the genesis block and those from `origin` on. `status` replaces its responses for headers."""

    origin: int
    head: int = HEAD
    empty: Set[int] = frozenset()
    status: int | None = None
    options: dict[str, Scalar] = field(default_factory=dict)
    header_requests: int = 0

    def probe(self) -> int | None:
        node = Node(id="n", url="http://192.0.2.1", kind="beacon", options=self.options)
        responses: tuple[Answer, ...] = ()
        self.header_requests = 0
        while len(responses) < MAX_REQUESTS and (requests := Beacon().ask(node, responses)):
            responses += tuple(self._respond(request.path) for request in requests)
        self.options = {**self.options, **Beacon().learned(node, responses)}
        return Beacon().read(node, responses).first_block

    def _respond(self, path: str) -> Answer:
        if path == SYNCING:
            return _response(200, {"head_slot": str(self.head)})
        if not path.startswith(HEADERS):
            return _response(404)
        self.header_requests += 1
        if self.status is not None:
            return _response(self.status)
        name = path.removeprefix(HEADERS)
        slot = self.head if name == "head" else int(name, 0)
        if slot in self.empty or 0 < slot < self.origin:
            return _response(404)
        parent = next((each for each in range(slot - 1, 0, -1) if each not in self.empty), 0)
        return _response(200, {"header": {"message": {"slot": str(slot), "parent_root": f"0x{parent:064x}"}}})


def _response(status: int, data: object = None) -> Answer:
    return Answer(status=status, body=json.dumps({"data": data}).encode(), duration=Seconds(0))


@given(st.integers(1, 200), st.sets(st.integers(1, 299)))
def test_the_search_finds_the_oldest_block_and_never_claims_a_missing_one(
    origin: int, empty: set[int]
) -> None:
    node = ProbedNode(origin=origin, head=300, empty=empty)
    is_complete = empty.issuperset(range(1, origin))
    oldest = 0 if is_complete else next(slot for slot in range(origin, 301) if slot not in empty)
    expected = min(oldest, node.head - RECENT_SLOTS)
    results = [node.probe() for _ in range(12)]
    assert results[-1] == expected
    assert all(each is not None and each >= expected for each in results)


def test_a_mainnet_node_is_examined_in_two_probes_and_then_costs_two_requests() -> None:
    node = ProbedNode(origin=11_000_032)
    node.probe()
    assert [node.probe(), node.probe(), node.header_requests] == [11_000_032, 11_000_032, 2]


def test_the_oldest_block_follows_a_node_that_resyncs_and_backfills() -> None:
    node = ProbedNode(origin=1)
    assert [node.probe(), node.header_requests] == [0, 1]
    node.origin = 11_000_000
    assert (node.probe() or 0) >= node.origin
    for node.origin in (11_000_000, 5_000_000):
        node.probe()
        assert node.probe() == node.origin
    node.origin = 1
    node.probe()
    assert node.probe() == 0


def test_a_failed_request_changes_nothing_that_is_known() -> None:
    node = ProbedNode(origin=1, status=503)
    assert node.probe() == HEAD - RECENT_SLOTS
    node.status = None
    assert node.probe() == 0
    node.status = 429
    assert node.probe() == 0


def test_the_history_is_unknown_without_headers_unless_it_is_declared() -> None:
    assert ProbedNode(origin=1, status=403).probe() is None
    declared = ProbedNode(origin=1, options={"first_block": 4096})
    assert [declared.probe(), declared.header_requests] == [4096, 0]
