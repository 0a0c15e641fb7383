from __future__ import annotations

import random
from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.model import (
    Consensus,
    FleetHealth,
    Instant,
    Node,
    NodeHealth,
    PoolView,
    Provider,
    Routing,
    Seconds,
    Status,
)
from nodegate.model.trust import Trust
from nodegate.planner.latency import MIN_HOLD
from nodegate.planner.nearness import NearnessByTier, distant_nodes, update_nearness, with_near_nodes
from nodegate.planner.plan import desired_routing
from nodegate.planner.steps import assign_roles
from nodegate.planner.third_parties import with_probation_cap
from nodegate.settings.pools import PoolSettings
from nodegate.settings.sections import Settings
from support.daemon.planning import NOW, a_shape, facts_of

MAXCONN = 20
SETTINGS = Settings(pools={"main": PoolSettings(prefer_near=True, maxconn=MAXCONN)})


def node_named(name: str) -> Node:
    fields: dict[str, dict[str, Any]] = {
        "own": {},
        "paid": {"provider": Provider(requests_per_day=1000)},
        "volunteer": {"labels": {"volunteer": name, "probation": "passed"}},
        "new": {"labels": {"volunteer": name}},
    }
    return Node(id=name, url="http://192.0.2.1:1", kind="evm", **fields[name.rstrip("0123456789")])


class Pool:
    """Nodes with latencies in ms, which are probed and reconciled every second. They share `in_flight` calls by weight."""

    def __init__(self, **latencies: float) -> None:
        self.latencies = latencies
        self.in_flight = 0
        self.faults: dict[str, dict[str, Any]] = {}
        self.outvoted: dict[str, str] = {}
        self._nodes = tuple(map(node_named, latencies))
        self._now = NOW
        self._routing = Routing(config_hash="s")
        self._states: NearnessByTier = {}
        self.run(2)

    @property
    def weights(self) -> dict[str, int]:
        return {server.name: server.weight for server in self._routing.servers.values() if server.is_up}

    def share(self, *names: str) -> float:
        return sum(self.weights.get(name, 0) for name in names) / sum(self.weights.values())

    def run(self, seconds: float) -> set[str]:
        """The nodes that have clients after that time."""
        for _ in range(int(seconds)):
            self._reconcile()
        return {name for name, weight in self.weights.items() if weight > 1}

    def _health(self, name: str) -> NodeHealth:
        latency = Seconds(self.latencies[name] / 1000)
        health = NodeHealth(node_id=name, status=Status.UP, since=NOW, height=100, latency=latency)
        return replace(health, observed_at=self._now, **self.faults.get(name, {}))

    def _reconcile(self) -> None:
        self._now = Instant(self._now + 1)
        servers = {
            key: replace(server, sessions=min(MAXCONN, round(self.in_flight * self.share(server.name))))
            for key, server in self._routing.servers.items()
        }
        view = PoolView(pool="main", height=100, height_at=self._now, step=Seconds(1))
        view = replace(view, trust=Trust.of(self._nodes), consensus=Consensus(outvoted=self.outvoted))
        facts = facts_of(
            self._nodes,
            replace(self._routing, servers=servers),
            now=self._now,
            settings=SETTINGS,
            affine={"main"},
            distant=distant_nodes(self._states),
            health=FleetHealth(
                nodes={name: self._health(name) for name in self.latencies}, pools={"main": view}
            ),
        )
        facts = assign_roles(facts, {}, {})
        self._states = update_nearness(self._states, facts)
        facts = with_near_nodes(facts, self._states)
        wanted, _ = desired_routing(facts, a_shape())
        self._routing = with_probation_cap(wanted, facts)


def test_nodes_at_about_the_same_distance_keep_their_weights() -> None:
    assert set(Pool(own1=1, own2=4, volunteer1=5).weights.values()) == {100}


def test_jitter_at_the_edge_of_the_radius_moves_clients_at_most_once(seed: int) -> None:
    pool = Pool(own1=20, own2=35, own3=100)
    rng = random.Random(seed)
    states = []
    for _ in range(300):
        pool.latencies |= {"own1": rng.uniform(18, 26), "own2": rng.uniform(28, 38)}
        states.append(pool.run(1))
    assert sum(before != after for before, after in pairwise(states)) <= 1


@pytest.mark.parametrize(
    "fault", [{"status": Status.DOWN}, {"status": Status.DEGRADED}, {"height": 90}, {"failures": 1}]
)
def test_the_next_nearest_node_serves_until_the_near_one_has_been_fit_for_a_while(
    fault: dict[str, Any],
) -> None:
    pool = Pool(own1=10, own2=100, own3=200)
    assert pool.run(1) == {"own1"}
    pool.faults["own1"] = fault
    pool.run(1)
    assert pool.share("own2") > 0.9
    pool.faults.clear()
    assert pool.run(MIN_HOLD - 1) == {"own1", "own2"}
    assert pool.run(2) == {"own1"}


def test_being_the_only_near_node_does_not_excuse_doubtful_data() -> None:
    pool = Pool(own1=10, own2=100, own3=200)
    pool.outvoted["own1"] = "finality differs"
    assert pool.run(1) == {"own2"}


@pytest.mark.parametrize(("in_flight", "count"), [(18, 1), (19, 2), (36, 2), (50, 4), (500, 5)])
def test_a_steady_load_spills_over_to_the_next_nearest_nodes_without_flapping(
    in_flight: int, count: int
) -> None:
    pool = Pool(own1=10, own2=50, own3=100, own4=200, own5=300)
    pool.in_flight = in_flight
    assert pool.run(1) == {"own1"}
    pool.run(10)
    assert all(pool.run(1) == set(list(pool.latencies)[:count]) for _ in range(100))
    pool.in_flight = 5
    assert pool.run(100) == {"own1"}


def test_a_load_that_returns_with_the_clients_moves_them_ever_more_rarely() -> None:
    pool = Pool(own1=10, own2=100)
    counts = []
    for _ in range(1000):
        counts.append(len(pool.run(1)))
        pool.in_flight = MAXCONN if counts[-1] == 1 else 2
    assert list(pairwise(counts)).count((2, 1)) <= 5


def test_the_nearest_trusted_node_takes_what_near_volunteers_may_not() -> None:
    pool = Pool(volunteer1=10, volunteer2=10, own1=100, own2=100, own3=150, own4=150)
    assert pool.run(1) == {"volunteer1", "volunteer2", "own1"}


@given(
    st.lists(
        st.tuples(st.sampled_from(["own", "paid", "volunteer", "new"]), st.integers(1, 300)),
        min_size=1,
        max_size=14,
    )
)
def test_being_near_gives_no_node_more_than_its_cap(nodes: list[tuple[str, int]]) -> None:
    pool = Pool(**{f"{kind}{number}": latency for number, (kind, latency) in enumerate(nodes)})
    trust = Trust.of([node_named(name) for name in pool.latencies])
    voters = set(filter(trust.has_vote, pool.latencies))
    rounding = 0.01
    assert pool.share(*pool.latencies.keys() - voters) <= 0.25 + rounding
    for name in voters:
        if not name.startswith("own"):
            assert pool.share(name) <= (1 if name.startswith("paid") else 2) / len(voters) + rounding
