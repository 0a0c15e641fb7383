"""Outlier ejection, with simulated time and nodes."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from itertools import cycle, pairwise

import pytest

from nodegate.daemon.outliers import MAX_EVENTS, Outliers, describe
from nodegate.haproxy.runtime.outcomes import Collected
from nodegate.health.outliers import MAX_EJECTION, with_ejections
from nodegate.kinds.policies import load_policy
from nodegate.model import (
    Answer,
    Failure,
    FailureKind,
    FleetHealth,
    Instant,
    Node,
    NodeHealth,
    Ownership,
    Question,
    Routing,
    Running,
    Seconds,
    Snapshot,
    Status,
)
from nodegate.model.call_stats import CallCount, CallOutcome, RescueCount, Rescues, RetryReason
from nodegate.monitoring.telemetry.events import Event
from nodegate.nodes.probe.exchange import ExchangeResult
from nodegate.planner.diff import applied
from nodegate.planner.steps import plan_changes
from nodegate.policy.values import Policy
from support.daemon.planning import NOW, a_shape, facts_of
from support.dataplane.error_tables import evm_guard
from support.dataplane.rpc_nodes import MISSING


def response(fields: object, status: int = 200) -> Answer:
    return Answer(status=status, body=json.dumps(fields).encode(), duration=Seconds(0.0))


@cache
def shipped_policy(kind: str) -> Policy:
    return load_policy(kind).policy


class Pool:
    """Nodes `n0`, `n1`, …, of which those in `broken` fail canary calls whenever their function says so."""

    def __init__(self, size: int = 3, kind: str = "evm") -> None:
        self.time = NOW
        self.nodes = [Node(id=f"n{n}", url=f"http://192.0.2.{n + 1}:8545", kind=kind) for n in range(size)]
        self.broken: dict[str, Callable[[], bool]] = {}
        self.returned: dict[str, Answer] = {}
        self.takes: Callable[[str, Question], float] = lambda node, request: 0.0
        self.connects = True
        self.rescued: tuple[RescueCount, ...] = ()
        self.spent = Counter[str]()
        self.events: list[Event] = []
        self.routing = Routing(config_hash="s")
        self._collected = Collected((), {})
        self.outliers = Outliers(
            clock=self,
            snapshot=self._snapshot,
            take=self._take,
            send=self._send,
            emit=self.events.append,
            wake=lambda: None,
            spent=lambda node: self.spent.update([node]),
            guard_of=lambda _: evm_guard(),
            policy_of=lambda _: shipped_policy(kind),
        )
        self._reconcile()

    def now(self) -> Instant:
        return self.time

    @property
    def down(self) -> set[str]:
        return {name for name, health in self.health.nodes.items() if health.status is Status.DOWN}

    @property
    def weights(self) -> dict[str, int]:
        return {each.name: each.weight for each in self.routing.servers.values() if each.is_up}

    async def run(self, seconds: int, *calls: CallCount, reports: tuple[str, ...] = ()) -> None:
        """Each second, the nodes that serve get these calls."""
        for _ in range(seconds):
            self.time = Instant(self.time + 1)
            served = tuple(each for each in calls if each.node_id in self.weights)
            self._collected = Collected(served, {("main", report): 1 for report in reports}, self.rescued)
            for node, methods in await self.outliers.collect():
                await self.outliers.test(node, methods)
            self._reconcile()

    def _reconcile(self) -> None:
        up = {node.id: NodeHealth(node_id=node.id, status=Status.UP, since=NOW) for node in self.nodes}
        facts = facts_of(self.nodes, self.routing, now=self.time, health=FleetHealth(nodes=up))
        facts = with_ejections(facts, self.outliers.ejections)
        self.health = facts.health
        self.inventory = facts.inventory
        plan, _ = plan_changes(facts, a_shape())
        self.routing = applied(self.routing, plan.changes)

    def _snapshot(self) -> Snapshot:
        running = Running(routing=self.routing, pid=1, uptime=Seconds(0.0))
        return Snapshot(
            at=self.time, started_at=NOW, inventory=self.inventory, health=self.health, running=running
        )

    async def _take(self, _: Routing) -> Collected:
        return self._collected

    async def _send(
        self, node: Node, address: str | None, request: Question, within: Seconds
    ) -> ExchangeResult:
        if self.takes(node.id, request) > within:
            silence = Failure(kind=FailureKind.TIMEOUT, text="no response")
            return ExchangeResult(outcome=silence, address=None, connected=self.connects)
        return ExchangeResult(outcome=self._response_of(node), address=None, connected=True)

    def _response_of(self, node: Node) -> Answer:
        if node.id in self.returned:
            return self.returned[node.id]
        return response(MISSING if self.broken.get(node.id, bool)() else {"result": "0x0"})


def failing(node: str, outcome: CallOutcome = CallOutcome.MISSING, method: str = "eth_call") -> CallCount:
    return CallCount(node_id=node, method=method, outcome=outcome, count=10)


def always() -> bool:
    return True


@pytest.mark.parametrize("method", ["eth_call", "batch", "debug_traceCall"])
async def test_a_broken_node_stays_out_until_it_works_and_then_returns_gradually(method: str) -> None:
    pool = Pool()
    pool.broken["n2"] = always
    await pool.run(1, failing("n2", method=method))
    assert (
        pool.health.nodes["n2"].reasons[0].startswith('missing data: eth_call fails with "missing trie node')
    )
    for _ in range(100):
        await pool.run(1)
        assert pool.weights == {"n0": 100, "n1": 100}
    pool.broken.clear()
    weights = []
    for _ in range(45):
        await pool.run(1)
        weights.append(pool.weights.get("n2", 0))
    assert list(dict.fromkeys(filter(None, weights))) == [10, 25, 50, 100]


@pytest.mark.sampled
@pytest.mark.parametrize("outcome", [each for each in CallOutcome if each is not CallOutcome.OK])
async def test_clients_that_provoke_errors_for_half_an_hour_get_no_node_ejected(outcome: CallOutcome) -> None:
    pool = Pool()
    calls = failing("n0", outcome)
    for _ in range(1800):
        await pool.run(1, calls, replace(calls, confirmed=True))
        assert not pool.down
    assert pool.spent.total() <= 1800 * outcome.is_defect


def hanging(node_id: str, word: str, seconds: float = 3600) -> Callable[[str, Question], float]:
    """The node takes this long for the calls that have the word."""
    return lambda node, request: seconds * (node == node_id and word in request.path + request.body.decode())


@pytest.mark.parametrize(
    ("kind", "counted_as", "word"),
    [
        ("evm", "eth_call", "eth_call"),
        ("evm", "eth_getBlockByHash", "eth_getBlockByHash"),
        ("evm", "batch", "eth_maxPriorityFeePerGas"),
        ("beacon", "block_parts", "/root"),
        ("rebased", "iotax_getBalance", "iotax_getBalance"),
        ("rebased-grpc", "ledger", "GetEpoch"),
        ("hornet", "outputs", "/outputs/"),
        ("iri", "getBalances", "getBalances"),
        ("bitcoin", "gettxout", "gettxout"),
        ("cometbft", "tx_search_by_hash", '"tx_search"'),
    ],
)
async def test_a_node_that_hangs_on_one_read_stays_out_until_it_responds(
    kind: str, counted_as: str, word: str
) -> None:
    pool = Pool(kind=kind)
    pool.takes = hanging("n2", word)
    await pool.run(1, failing("n2", CallOutcome.TIMEOUT, counted_as))
    assert pool.health.nodes["n2"].reasons[0].startswith("timeouts: ")
    for _ in range(30):
        await pool.run(1)
        assert pool.down == {"n2"}
    pool.takes = lambda node, request: 0.0
    await pool.run(45)
    assert pool.weights["n2"] == 100


@pytest.mark.parametrize(
    "takes",
    [
        pytest.param(hanging("n0", "0xdead"), id="only the clients' arguments are slow"),
        pytest.param(hanging("n0", "", 9), id="the node is slow, but in time"),
        pytest.param(lambda node, request: 3600, id="all nodes hang"),
        pytest.param(lambda node, request: 11 if node == "n0" else 4, id="the call is slow everywhere"),
    ],
)
async def test_timeouts_eject_no_node_unless_it_alone_hangs_on_the_gateways_own_call(
    takes: Callable[[str, Question], float],
) -> None:
    pool = Pool()
    pool.takes = takes
    for _ in range(30):
        await pool.run(1, failing("n0", CallOutcome.TIMEOUT, "eth_getBalance"))
        assert not pool.down
    assert pool.spent["n0"]


async def test_a_witness_that_lacks_the_method_proves_no_hang() -> None:
    pool = Pool()
    pool.takes = hanging("n0", "txpool_status")
    unknown = response({"error": {"code": -32601, "message": "the method txpool_status does not exist"}})
    pool.returned = {"n1": unknown, "n2": unknown}
    await pool.run(10, failing("n0", CallOutcome.TIMEOUT, "txpool_status"))
    assert not pool.down


async def test_a_node_that_cannot_be_reached_is_left_to_the_probes() -> None:
    pool = Pool()
    pool.takes = hanging("n0", "")
    pool.connects = False
    await pool.run(10, failing("n0", CallOutcome.TIMEOUT))
    assert not pool.down


async def test_timeouts_of_a_heavy_method_cost_no_test_call() -> None:
    pool = Pool()
    await pool.run(10, failing("n0", CallOutcome.TIMEOUT, "debug_traceCall"))
    assert not pool.spent


async def test_a_node_that_fails_every_other_call_is_ejected() -> None:
    pool = Pool()
    pool.broken["n2"] = cycle([False, True]).__next__
    await pool.run(1, failing("n2"), failing("n2", CallOutcome.OK))
    assert pool.down == {"n2"}


@pytest.mark.parametrize(
    ("size", "broken", "down", "serving"),
    [(1, 1, 0, 1), (2, 1, 1, 1), (2, 2, 0, 2), (3, 2, 2, 2), (3, 3, 0, 3), (5, 4, 4, 3)],
)
async def test_ejection_needs_a_node_that_works_and_keeps_within_the_safety_limits(
    size: int, broken: int, down: int, serving: int
) -> None:
    pool = Pool(size)
    pool.broken = {f"n{number}": always for number in range(broken)}
    await pool.run(60, *map(failing, pool.broken))
    assert (len(pool.down), len(pool.weights)) == (down, serving)


async def test_a_flapping_node_stays_out_longer_each_time() -> None:
    pool = Pool()
    ejected_at = set[float]()
    pool.broken["n2"] = lambda: "n2" in pool.weights  # it fails only under load
    for _ in range(1000):
        await pool.run(1, failing("n2"))
        ejected_at.add(pool.outliers.ejections["n2"].since)
    gaps = [later - earlier for earlier, later in pairwise(sorted(ejected_at))]
    assert gaps == sorted(gaps)
    assert gaps[0] < 20 < MAX_EJECTION <= gaps[-1]


async def test_a_node_with_a_new_url_starts_afresh() -> None:
    pool = Pool()
    pool.broken["n2"] = always
    await pool.run(1, failing("n2"))
    pool.nodes[2] = replace(pool.nodes[2], url="http://192.0.2.99:8545")
    await pool.run(2)
    assert (pool.down, pool.outliers.stats) == (set(), {})


async def test_disagreements_make_a_bounded_number_of_events() -> None:
    pool = Pool()
    await pool.run(90, reports=("failed no quorum",))
    assert [(each.kind, each.subject, each.text) for each in pool.events] == [
        ("quorum-failed", "pool/main", "no quorum")
    ] * 2
    await pool.run(10, reports=tuple(f"outvoted {number}" for number in range(1000)))
    assert len(pool.events) == 2 + MAX_EVENTS


def test_a_reason_has_no_key_no_control_character_and_no_megabyte() -> None:
    text = describe(response({"error": {"message": "key abc123 is \x1b[0m" + "x" * 2**20}}, 403), "abc123")
    assert text.startswith('status 403 "key {key} is ?[')
    assert len(text) < 150


def test_a_reason_shows_a_message_without_escapes() -> None:
    message = f'missing trie node {"a1" * 32} in "état"'
    assert describe(response({"error": {"message": message}}), None) == '"missing trie node … in "état""'


async def test_a_pools_rescues_outlast_their_node_and_a_reload() -> None:
    pool = Pool()
    pool.rescued = (RescueCount(pool="main", node_id="n2", reason=RetryReason.BEHIND, count=10),)
    await pool.run(2)
    assert pool.outliers.rescues.by_node == {"n2": {"behind": 20}}
    smaller = Pool(size=2)
    smaller.outliers.inherit(pool.outliers)
    await smaller.run(1)
    assert smaller.outliers.rescues == Rescues(by_pool={"main": {RetryReason.BEHIND: 20}})


@pytest.mark.parametrize(
    ("ownership", "status", "content_type", "is_ejected"),
    [
        (Ownership.THIRD_PARTY, 308, "", True),
        (Ownership.THIRD_PARTY, 200, "text/html", True),
        (Ownership.THIRD_PARTY, 200, "application/json", False),
        (Ownership.THIRD_PARTY, 200, "text/plain", False),
        (Ownership.THIRD_PARTY, 413, "text/html", False),
        (Ownership.OWN, 200, "text/html", False),
    ],
)
async def test_invalid_responses_eject_a_third_party_only_if_a_canary_call_gets_them_too(
    ownership: Ownership, status: int, content_type: str, is_ejected: bool
) -> None:
    pool = Pool()
    pool.nodes[0] = replace(pool.nodes[0], ownership=ownership)
    pool.returned["n0"] = replace(response({"result": "0x0"}, status), content_type=content_type)
    if content_type == "text/html":
        pool.returned["n0"] = replace(pool.returned["n0"], body=b"<html>")
    await pool.run(8, failing("n0", CallOutcome.INVALID))
    assert pool.down == ({"n0"} if is_ejected else set())
    assert pool.spent["n0"]
