from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest

from nodegate.health.facts import ReconcileFacts
from nodegate.model import (
    Consensus,
    DeprioritisedReason,
    FleetHealth,
    Instant,
    Intent,
    Inventory,
    Node,
    NodeHealth,
    Observation,
    PoolView,
    Reading,
    Routing,
    Seconds,
    ServerState,
    Status,
)
from nodegate.model.trust import Trust
from nodegate.planner.deprioritised import seconds_behind, with_unreliable_nodes
from nodegate.planner.plan import desired_routing
from nodegate.planner.steps import assign_roles
from support.daemon.planning import NOW, a_shape, facts_of

VIEW = PoolView(pool="main", height=100, height_at=NOW, step=Seconds(2.0))
Build = Callable[..., Any]


class Pool:
    """A pool with affinity at height 100 since `NOW`, a block every 2 s; by default all nodes are at the head."""

    def __init__(self, server: Build, names: Sequence[str] = "abc", view: PoolView = VIEW) -> None:
        nodes = tuple(
            Node(id=name, url=f"http://192.0.2.{place + 1}:1", kind="evm") for place, name in enumerate(names)
        )
        self.inventory = Inventory(nodes=nodes, index=1, read_at=NOW)
        self.running = Routing(config_hash="s", servers={("pool_main", name): server(name) for name in names})
        self.verdicts = {
            name: NodeHealth(
                node_id=name, status=Status.UP, since=NOW, height=100, observed_at=NOW, address="192.0.2.1"
            )
            for name in names
        }
        self.view = view

    def set_health(self, name: str, **fields: Any) -> None:
        self.verdicts[name] = replace(self.verdicts[name], **fields)

    def runs(self, name: str, **fields: Any) -> None:
        key = ("pool_main", name)
        servers = {**self.running.servers, key: replace(self.running.servers[key], **fields)}
        self.running = replace(self.running, servers=servers)

    @property
    def facts(self) -> ReconcileFacts:
        return facts_of(
            running=self.running,
            inventory=self.inventory,
            affine={"main"},
            health=FleetHealth(nodes=self.verdicts, pools={"main": self.view}),
        )

    @property
    def health(self) -> FleetHealth:
        return with_unreliable_nodes(self.facts).health

    @property
    def deprioritised(self) -> set[str]:
        return {name for name, verdict in self.health.nodes.items() if verdict.deprioritised}

    def weights(self) -> dict[str, int]:
        wanted, _ = desired_routing(with_unreliable_nodes(self.facts), a_shape())
        return {name: server.weight for (_, name), server in wanted.servers.items()}


@pytest.fixture
def pool(server: Build) -> Pool:
    return Pool(server)


@pytest.mark.parametrize(
    ("height", "asked", "held"),
    [
        (100, 5.0, False),
        (101, 5.0, False),  # it has heard of a block first
        (99, -1.5, False),  # it was asked before the pool had the block
        (99, 2.9, False),  # blocks take their time
        (99, 3.1, True),
        (97, 0.0, True),  # the pool has had block 98 for 4 s
        (98, 0.0, False),
    ],
)
def test_a_node_is_held_back_when_it_knows_a_block_clearly_later(
    pool: Pool, height: int, asked: float, held: bool
) -> None:
    pool.set_health("b", height=height, observed_at=Instant(NOW + asked))
    assert pool.deprioritised == ({"b"} if held else set())


def test_where_blocks_are_rare_a_node_may_take_one_block_s_time(server: Build) -> None:
    pool = Pool(server, view=replace(VIEW, step=Seconds(60.0)))
    pool.set_health("b", height=99, observed_at=Instant(NOW + 50))
    assert pool.deprioritised == set()
    pool.set_health("b", observed_at=Instant(NOW + 61))
    assert pool.deprioritised == {"b"}


@pytest.mark.parametrize(
    "fields",
    [{"weight": 1}, {"state": ServerState.MAINT}, {"marked_down": True}],
    ids=["held", "down", "refused"],
)
def test_a_node_without_weight_gets_it_only_after_catching_up(pool: Pool, fields: dict[str, Any]) -> None:
    pool.runs("b", **fields)
    pool.set_health("b", height=99, observed_at=Instant(NOW + 0.1))
    assert pool.deprioritised == {"b"}
    assert pool.weights() == {"a": 100, "b": 1, "c": 100}
    pool.set_health("b", height=100)
    assert pool.deprioritised == set()
    assert pool.weights()["b"] == 100


def test_on_a_fast_chain_a_node_gets_its_weight_although_it_is_never_level(server: Build) -> None:
    pool = Pool(server, view=replace(VIEW, step=Seconds(0.25)))
    pool.runs("b", weight=1)
    pool.set_health("b", height=92, observed_at=NOW)
    assert pool.deprioritised == {"b"}
    pool.set_health("b", height=97)
    assert pool.weights()["b"] == 100


@pytest.mark.parametrize("weight", [1, 100])
@pytest.mark.parametrize("duration", [0.0, 0.9, 3.0])
@pytest.mark.parametrize(("height", "is_late"), [(95, False), (80, True)])
def test_lateness_does_not_depend_on_how_long_a_probe_takes(
    server: Build, weight: int, duration: Seconds, height: int, is_late: bool
) -> None:
    pool = Pool(server, view=replace(VIEW, step=Seconds(0.2)))
    probe = Observation(node_id="b", at=Instant(NOW + duration), duration=duration, outcome=Reading())
    pool.runs("b", weight=weight)
    pool.set_health("b", height=height, observed_at=probe.at)
    facts = with_unreliable_nodes(replace(pool.facts, observations={"b": probe}))
    assert facts.health.nodes["b"].deprioritised is (DeprioritisedReason.BEHIND if is_late else None)


def test_the_reason_stands_behind_those_that_there_are(pool: Pool) -> None:
    pool.set_health("b", height=99, observed_at=Instant(NOW + 4), reasons=("slow",))
    assert pool.health.nodes["b"].reasons == (
        "slow",
        "deprioritised: 4 s behind the pool, which is at 100",
    )


def test_a_node_is_doubted_after_one_failed_probe_but_not_most_of_the_pool(pool: Pool) -> None:
    pool.set_health("a", failures=1)
    assert pool.deprioritised == {"a"}
    assert pool.health.nodes["a"].deprioritised is DeprioritisedReason.PROBE_FAILED
    pool.set_health("b", failures=1)
    assert pool.deprioritised == set()


def test_no_node_is_deprioritised_while_no_better_node_responds(pool: Pool) -> None:
    pool.set_health("b", height=90)
    pool.set_health("c", height=90)
    pool.set_health("a", status=Status.DOWN)
    assert pool.deprioritised == set()
    pool.set_health("a", status=Status.UP)
    assert pool.deprioritised == {"b", "c"}
    pool.runs("a", marked_down=True)
    assert pool.deprioritised == set()


def test_pools_without_affinity_deprioritise_no_node(pool: Pool) -> None:
    pool.set_health("b", height=90)
    facts = replace(pool.facts, affine=frozenset())
    assert with_unreliable_nodes(facts) is facts


@pytest.mark.parametrize(("size", "weight"), [(100, 100), (101, 10), (1000, 10), (1001, 2)])
def test_nodes_of_large_pools_have_fewer_points_on_the_hash_ring(
    server: Build, size: int, weight: int
) -> None:
    pool = Pool(server, [f"n{number}" for number in range(size)])
    assert set(pool.weights().values()) == {weight}


def test_only_nodes_that_serve_in_a_pool_with_affinity_are_compared(server: Build) -> None:
    pool = Pool(server, "ab")
    pool.set_health("b", height=10)
    assert pool.health.nodes["b"].deprioritised
    other = replace(pool.facts, affine={"other"})
    assert with_unreliable_nodes(other) is other
    leaving = replace(pool.inventory.nodes[0], intent=Intent.DRAIN)
    pool.inventory = replace(pool.inventory, nodes=(leaving, pool.inventory.nodes[1]))
    assert not pool.deprioritised


def test_a_node_at_the_pools_height_is_not_late() -> None:
    level = NodeHealth(node_id="a", status=Status.UP, since=NOW, height=100, observed_at=Instant(NOW + 50))
    assert seconds_behind(level, VIEW) == 0
    assert seconds_behind(replace(level, height=99), VIEW) == 50


def deprioritised_with(pool: Pool, outvoted: str, affine: Sequence[str] = ("main",)) -> set[str]:
    pool.view = replace(pool.view, consensus=Consensus(outvoted=dict.fromkeys(outvoted, "finality differs")))
    facts = assign_roles(replace(pool.facts, affine=set(affine)), {}, {})
    return {name for name, health in facts.health.nodes.items() if health.deprioritised}


@pytest.mark.parametrize("affine", [["main"], []])
def test_an_outvoted_node_is_deprioritised_but_not_most_of_a_tier(pool: Pool, affine: list[str]) -> None:
    assert deprioritised_with(pool, "a", affine) == {"a"}
    assert deprioritised_with(pool, "ab", affine) == set()


@pytest.mark.parametrize(
    ("height", "reason", "texts"),
    [(100, DeprioritisedReason.DOUBTFUL_DATA, 1), (90, DeprioritisedReason.BEHIND, 2)],
)
def test_an_outvoted_node_that_also_lags_has_the_first_reason_and_both_texts(
    pool: Pool, height: int, reason: DeprioritisedReason, texts: int
) -> None:
    pool.set_health("a", height=height)
    pool.view = replace(pool.view, consensus=Consensus(outvoted={"a": "finality differs"}))
    health = assign_roles(pool.facts, {}, {}).health.nodes["a"]
    assert (health.deprioritised, len(health.reasons)) == (reason, texts)


def test_an_outvoted_node_keeps_its_clients_while_the_others_are_late_or_down(pool: Pool) -> None:
    pool.set_health("b", height=90)
    pool.runs("c", marked_down=True)
    assert deprioritised_with(pool, "a") == {"b"}


@pytest.mark.parametrize(("owner", "expected"), [("one", set()), ("two", {"a"})])
def test_an_outvoted_nodes_clients_are_not_left_to_one_third_party(
    pool: Pool, owner: str, expected: set[str]
) -> None:
    trust = Trust(trusted=frozenset("a"), owners={"b": "one", "c": owner}, voters=frozenset("bc"))
    pool.view = replace(pool.view, trust=trust)
    assert deprioritised_with(pool, "a") == expected
