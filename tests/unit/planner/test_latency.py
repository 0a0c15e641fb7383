from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest

from nodegate.model import (
    FleetHealth,
    Instant,
    Inventory,
    Node,
    NodeHealth,
    Observation,
    PoolView,
    Provider,
    Reading,
    Routing,
    Seconds,
    Status,
)
from nodegate.model.latency import ClientVotes, Votes
from nodegate.planner.latency import MAX_HOLD, MIN_HOLD, Slowness, update_slowness, with_slow_nodes
from support.daemon.planning import NOW, facts_of

Build = Callable[..., Any]


def votes(slow: int, clients: int, delay: float = 0.2, of: str = "read") -> dict[str, ClientVotes]:
    return {of: ClientVotes(clients, (delay,) * slow)}


class Pool:
    """Three nodes that are probed and reconciled every second. Each attribute is by node id."""

    def __init__(self, server: Build) -> None:
        self.latency = dict.fromkeys("abc", 0.005)
        self.round_trip: dict[str, float] = {}
        self.view = PoolView(pool="main")
        self.height = dict.fromkeys("abc", 100)
        self.sessions = dict.fromkeys("abc", 0)
        self.providers: dict[str, Provider] = {}
        self.votes: Votes = {}
        self.slow: dict[str, str] = {}
        self._server = server
        self._now = NOW
        self._states: Mapping[str, Slowness] = {}

    def run(self, seconds: float) -> set[str]:
        """The deprioritised nodes after that time."""
        for _ in range(int(seconds)):
            self._reconcile()
        return set(self.slow)

    def _reconcile(self) -> None:
        self._now = now = Instant(self._now + 1)
        nodes = tuple(
            Node(id=name, url=f"http://{name}:1", kind="evm", provider=self.providers.get(name))
            for name in self.latency
        )
        verdicts = {
            name: NodeHealth(
                node_id=name,
                status=Status.UP,
                since=NOW,
                height=self.height[name],
                height_at=NOW,
                observed_at=now,
                latency=Seconds(latency),
            )
            for name, latency in self.latency.items()
        }
        servers = {
            ("pool_main", name): replace(
                self._server(name),
                weight=1 if name in self.slow else 100,
                maxconn=10,
                sessions=self.sessions[name],
            )
            for name in self.latency
        }
        facts = facts_of(
            running=Routing(config_hash="s", servers=servers),
            inventory=Inventory(nodes=nodes, index=1, read_at=now),
            affine={"main"},
            health=FleetHealth(nodes=verdicts, pools={"main": self.view}),
        )
        observations = {
            name: Observation(
                node_id=name, at=now, duration=Seconds(0), outcome=Reading(), round_trip=Seconds(each)
            )
            for name, each in self.round_trip.items()
        }
        facts = replace(facts, now=now, observations=observations)
        self._states = update_slowness(self._states, facts, self.votes)
        healths = with_slow_nodes(facts, self._states).health.nodes
        self.slow = {name: health.reasons[-1] for name, health in healths.items() if health.deprioritised}


@pytest.fixture
def pool(server: Build) -> Pool:
    made = Pool(server)
    assert not made.run(5)
    return made


def test_a_node_with_slow_probes_is_deprioritised_until_it_has_clearly_recovered(pool: Pool) -> None:
    pool.latency["c"] = 0.15
    assert pool.run(7) == {"c"}
    assert pool.slow["c"] == "deprioritised: slow, 150 ms for a probe where the pool takes 5 ms"
    pool.latency["c"] = 0.06
    assert pool.run(100) == {"c"}
    pool.latency["c"] = 0.01
    assert not pool.run(4)


def test_a_short_pause_a_small_difference_or_a_slow_majority_demotes_no_node(pool: Pool) -> None:
    for latencies, seconds in (({"c": 1.0}, 4), ({"c": 0.05}, 60), ({"b": 0.2, "c": 0.2}, 60)):
        pool.latency |= latencies
        assert not any(pool.run(1) for _ in range(seconds))


@pytest.mark.parametrize(
    ("own", "peers", "is_slow"),
    [
        ((9, 10), (1, 10), True),
        ((1, 1), (0, 10), False),
        ((5, 10), (0, 10), False),
        ((9, 10), (5, 10), False),
    ],
)
def test_traffic_counts_if_most_of_several_clients_find_only_this_node_slow(
    pool: Pool, own: tuple[int, int], peers: tuple[int, int], is_slow: bool
) -> None:
    pool.votes = {"a": votes(*peers), "b": votes(*peers), "c": votes(*own)}
    assert pool.run(10) == ({"c"} if is_slow else set())


def test_a_node_that_relapses_gets_its_clients_back_ever_more_rarely(pool: Pool) -> None:
    pool.votes = {"a": votes(0, 10), "c": votes(10, 10)}
    states = [bool(pool.run(1)) for _ in range(3500)]
    changes = [second for second, (before, after) in enumerate(pairwise(states)) if before != after]
    holds = [end - start for start, end in zip(changes[::2], changes[1::2], strict=False)]
    assert holds[:7] == [30, 60, 120, 240, 480, MAX_HOLD, MAX_HOLD]
    assert min(later - earlier for earlier, later in pairwise(changes)) >= MIN_HOLD


def test_clients_move_only_while_the_peers_have_capacity(pool: Pool) -> None:
    pool.latency["c"] = 0.15
    pool.sessions |= {"a": 6, "b": 6}
    assert not pool.run(20)
    pool.sessions |= {"a": 2, "b": 2}
    assert pool.run(5) == {"c"}
    pool.sessions |= {"a": 10, "b": 10}
    assert pool.run(2) == {"c"}
    assert not pool.run(3)


def test_clients_do_not_move_to_a_peer_that_lacks_their_nodes_block(pool: Pool) -> None:
    pool.latency["c"] = 0.15
    pool.height["b"] = 99
    assert not pool.run(20)
    pool.height["b"] = 100
    assert pool.run(1) == {"c"}


def test_clients_do_not_move_to_a_provider_that_counts_calls(pool: Pool) -> None:
    pool.latency["c"], pool.providers["a"] = 0.15, Provider(requests_per_day=1000)
    assert not pool.run(20)


def test_a_slow_node_serves_at_once_when_its_peers_are_gone(pool: Pool) -> None:
    pool.latency["c"] = 0.15
    assert pool.run(10) == {"c"}
    pool.latency = {"c": 0.15}
    assert not pool.run(1)


@pytest.mark.parametrize("round_trip", [0.02, 0.1, 0.3, 0.7])
def test_a_distant_node_is_slow_only_by_its_service_time(pool: Pool, round_trip: float) -> None:
    pool.round_trip["c"] = round_trip
    pool.latency["c"] = 2 * round_trip + 0.005
    pool.votes = {"a": votes(0, 10), "c": votes(10, 10, 2 * round_trip)}
    assert not any(pool.run(1) for _ in range(60))
    pool.latency["c"] += 0.1
    assert pool.run(7) == {"c"}
    pool.latency["c"] -= 0.1
    assert not pool.run(MIN_HOLD)


def test_a_slow_class_counts_beside_fast_reads_and_distant_peers(pool: Pool) -> None:
    pool.round_trip = {"b": 0.3, "c": 0.3}
    pool.votes = {"b": votes(5, 5, 0.3, of="heavy"), "c": votes(0, 50) | votes(5, 5, 6, of="heavy")}
    assert pool.run(5) == {"c"}
    assert pool.slow["c"] == "deprioritised: slow for 5 of its 5 recent clients (heavy calls)"


def test_neither_one_clients_expensive_calls_nor_those_that_no_peer_serves_count(pool: Pool) -> None:
    pool.votes = {
        "a": votes(0, 10, of="heavy"),
        "c": votes(1, 1, 6, of="heavy") | votes(9, 9, 6, of="heavy/archive"),
    }
    assert not pool.run(20)


def test_on_a_fast_chain_clients_move_to_peers_with_an_ordinary_delay(pool: Pool) -> None:
    pool.view = replace(pool.view, step=Seconds(0.2))
    pool.latency["c"] = 0.15
    pool.height["b"] = 90
    assert not pool.run(20)
    pool.height["b"] = 95
    assert pool.run(1) == {"c"}
