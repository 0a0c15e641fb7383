"""Which of a pool's nodes have more of the past than others."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from nodegate.common.model import (
    Failure,
    FailureKind,
    FleetHealth,
    Heights,
    Instant,
    Node,
    Observation,
    PoolView,
    Reading,
    Retention,
    Routing,
    Seconds,
)
from nodegate.common.model.holdings import LAST_RANK
from nodegate.common.model.lanes import LaneConfig
from nodegate.core.planner.features import heights_of_pools
from nodegate.core.planner.holdings import (
    PRUNING_TOLERANCE_HEIGHTS,
    compare,
    holdings_of_pools,
    with_unequal_starts,
)
from support.daemon.daemon_double import a_server
from support.daemon.planning import facts_of


def node(blocks: int, objects: int | None = None, indexed: int | None = 0) -> Reading:
    features = () if indexed is None else ("indexes",)
    return Reading(first_block=blocks, first_object=objects, first_indexed=indexed, features=features)


def test_nodes_are_ranked_in_each_kind_of_data() -> None:
    holdings = compare(
        {
            "without objects": node(0, 9000),
            "pruned": node(5000, 7000),
            "pruned a moment later": node(5010, 7010),
            "restored": node(8000, 8000, 8000),
            "unindexed": node(0, 0, None),
            "unknown": Reading(),
        },
        (),
    )
    assert {name: each.ranks for name, each in holdings.items()} == {
        "without objects": (0, 0, 3),
        "pruned": (0, 1, 1),
        "pruned a moment later": (0, 1, 1),
        "restored": (1, 2, 2),
        "unindexed": (3, 0, 0),
        "unknown": (2, 3, 3),
    }
    assert holdings["pruned"].exceeds(holdings["without objects"])
    assert holdings["without objects"].exceeds(holdings["pruned"])
    assert not holdings["restored"].exceeds(holdings["pruned"])


starts = st.lists(st.integers(0, 500), min_size=1, max_size=8)


@given(starts, starts)
def test_no_claim_of_a_third_party_changes_the_trusted_nodes_ranks(
    own: list[int], claimed: list[int]
) -> None:
    trusted = {f"own-{index}": node(first) for index, first in enumerate(own)}
    others = {f"other-{index}": node(first) for index, first in enumerate(claimed)}
    together = compare(trusted | others, others)
    assert {name: together[name] for name in trusted} == compare(trusted, ())
    for name, reading in trusted.items():
        is_best = reading.first_block <= min(own) + PRUNING_TOLERANCE_HEIGHTS
        assert (together[name].blocks == 0) is is_best
        assert together[name].blocks <= LAST_RANK


def test_the_heights_show_only_differences_that_a_retry_could_use() -> None:
    heights = Heights(head=9000)
    assert with_unequal_starts(heights, [node(5000), node(5010, indexed=None), Reading()]) == heights
    unequal = with_unequal_starts(heights, [node(0), node(5000, indexed=4000)])
    assert (unequal.blocks, unequal.receipts) == (Retention(old=5000), Retention(old=4000))
    pruning = replace(node(5000), height=9000, kept_blocks=3900)
    assert with_unequal_starts(heights, [node(0), pruning]).blocks == Retention(old=5100)


def test_a_restarted_daemon_tells_the_nodes_apart_before_it_has_probed_them() -> None:
    servers = [a_server("archive"), a_server("pruned"), a_server("archive", backend="pool_main:history")]
    routing = Routing(config_hash="s", servers={(each.backend, each.name): each for each in servers})
    nodes = [Node(id=name, url="http://192.0.2.1", kind="rebased") for name in ("archive", "pruned")]
    facts = facts_of(nodes, routing, health=FleetHealth(pools={"main": PoolView(pool="main", height=9000)}))
    lanes = {"main": {"read": LaneConfig(concurrency=None, queue_timeout=None, partial=("page",))}}
    holdings = holdings_of_pools(facts, lanes, routing)["main"]
    assert holdings["archive"].exceeds(holdings["pruned"])
    assert heights_of_pools(facts, lanes, routing)["main"].blocks == Retention(old=9000)


def test_a_failed_probe_does_not_change_what_a_node_is_known_to_lack() -> None:
    readings = {"archive": node(0), "restored": node(0, indexed=4000), "pruned": node(5000, indexed=5000)}
    servers = [*map(a_server, readings), a_server("archive", backend="pool_main:history")]
    routing = Routing(config_hash="s", servers={(each.backend, each.name): each for each in servers})
    nodes = [Node(id=name, url="http://192.0.2.1", kind="rebased") for name in readings]
    lost = Failure(kind=FailureKind.TIMEOUT, text="no response")
    failed = {
        name: Observation(
            node_id=name, at=Instant(0), duration=Seconds(0), outcome=lost, earlier_reading=each
        )
        for name, each in readings.items()
    }
    health = FleetHealth(pools={"main": PoolView(pool="main", height=9000)})
    facts = facts_of(nodes, routing, health=health, observations=failed)
    lanes = {"main": {"read": LaneConfig(concurrency=None, queue_timeout=None, partial=("page",))}}
    assert holdings_of_pools(facts, lanes, routing)["main"] == compare(readings, ())
    assert heights_of_pools(facts, lanes, routing)["main"].blocks == Retention(old=5000)
