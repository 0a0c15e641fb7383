"""Which of a pool's nodes have more of the past than others."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.base.documents import parse
from nodegate.health.facts import ReconcileFacts
from nodegate.kinds.policies import load_policy
from nodegate.model import (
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
    ServerState,
)
from nodegate.model.holdings import (
    HISTORY,
    LAST_RANK,
    STATE_INDEX,
    Availability,
    Shortfall,
    availability,
    nodes_that_have,
    nodes_with_more,
)
from nodegate.model.lanes import LONGEST_HISTORY, LaneConfig
from nodegate.model.runtime_maps import HOLDINGS
from nodegate.model.trust import Trust
from nodegate.planner.features import heights_of_pools
from nodegate.planner.holdings import (
    PRUNING_TOLERANCE_HEIGHTS,
    PoolHoldings,
    PoolReadings,
    compare,
    holdings_of_pools,
    readings_of_pools,
    with_holdings,
    with_unequal_starts,
)
from nodegate.planner.shortfalls import shortfalls_of_pools
from nodegate.policy.compiler.pools import lanes
from support.daemon.planning import a_server, facts_of


def node(blocks: int, objects: int | None = None, indexed: int | None = 0) -> Reading:
    features = () if indexed is None else ("indexes",)
    return Reading(
        first_block=blocks,
        first_object=objects,
        first_indexed=indexed,
        features=features,
        has_state_index=indexed == 0,
    )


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
        Trust(),
    )
    assert {name: each.ranks for name, each in holdings.items()} == {
        "without objects": (0, 0, 3),
        "pruned": (0, 1, 1),
        "pruned a moment later": (0, 1, 1),
        "restored": (1, 2, 2),
        "unindexed": (3, 0, 0),
        "unknown": (2, 3, 3),
    }
    assert nodes_that_have(STATE_INDEX, holdings) == {"without objects", "pruned", "pruned a moment later"}
    assert availability(HISTORY, ["pruned"], holdings) is Availability.LACKS
    assert availability(HISTORY, ["pruned", "unindexed"], holdings) is Availability.HAS
    assert availability(HISTORY, ["new"], holdings) is Availability.UNKNOWN
    assert availability(HISTORY, ["new"], {}) is Availability.HAS


def trust_in(volunteers: Collection[str], *trusted: str) -> Trust:
    return Trust(
        trusted=frozenset(trusted), owners={name: name for name in volunteers}, voters=frozenset(volunteers)
    )


@pytest.mark.parametrize(
    ("archives", "declared", "down", "serving"),
    [("a", "", "", ""), ("a", "a", "", "a"), ("ab", "", "", "ab"), ("ab", "", "a", "b"), ("a", "a", "a", "")],
)
def test_a_volunteers_archive_counts_while_it_is_up_and_declared_or_confirmed(
    archives: str, declared: str, down: str, serving: str
) -> None:
    readings = {"own": node(5000)} | dict.fromkeys(archives, node(0))
    holdings = compare(readings, trust_in(archives, "own"), declared=set(declared), down=set(down))
    assert nodes_with_more(HISTORY, ["own"], holdings) == list(serving)


starts = st.lists(st.integers(0, 500), min_size=1, max_size=8)


@given(starts, starts)
def test_no_claim_of_a_third_party_changes_the_trusted_nodes_ranks(
    own: list[int], claimed: list[int]
) -> None:
    trusted = {f"own-{index}": node(first) for index, first in enumerate(own)}
    others = {f"other-{index}": node(first) for index, first in enumerate(claimed)}
    together = compare(trusted | others, trust_in(others, *trusted))
    assert {name: together[name] for name in trusted} == compare(trusted, Trust())
    for name, reading in trusted.items():
        is_best = reading.first_block <= (min(own) + PRUNING_TOLERANCE_HEIGHTS if min(own) > 1 else 1)
        assert (together[name].blocks == 0) is is_best
        assert together[name].blocks <= LAST_RANK


def test_the_heights_show_only_differences_that_a_retry_could_use() -> None:
    heights = Heights(head=9000)
    assert with_unequal_starts(heights, [node(5000), node(5010, indexed=None), Reading()]) == heights
    unequal = with_unequal_starts(heights, [node(0), node(5000, indexed=4000)])
    assert (unequal.blocks, unequal.receipts) == (Retention(old=5000), Retention(old=4000))
    pruning = replace(node(5000), height=9000, kept_blocks=3900)
    assert with_unequal_starts(heights, [node(0), pruning]).blocks == Retention(old=5100)


LANES = {"main": {"history": LaneConfig(concurrency=None, queue_timeout=None, feature=LONGEST_HISTORY)}}
HEAD = 900_000


def pool_of(readings: dict[str, Reading | None], down: str = "") -> ReconcileFacts:
    """The last probe of each node has failed. One without a reading has never been probed."""
    servers = [
        replace(a_server(name), state=ServerState.MAINT) if name == down else a_server(name)
        for name in readings
    ]
    routing = Routing(
        config_hash="s",
        servers={(each.backend, each.name): each for each in servers},
        maps={HOLDINGS: {}},
    )
    nodes = [Node(id=name, url="http://192.0.2.1", kind="rebased") for name in readings]
    lost = Observation(
        node_id="",
        at=Instant(0),
        duration=Seconds(0),
        outcome=Failure(kind=FailureKind.TIMEOUT, text="no response"),
    )
    failed = {name: replace(lost, node_id=name, earlier_reading=each) for name, each in readings.items()}
    health = FleetHealth(pools={"main": PoolView(pool="main", height=HEAD)})
    return facts_of(nodes, routing, health=health, observations=failed)


def readings_of(facts: ReconcileFacts) -> PoolReadings:
    return readings_of_pools(facts, LANES, facts.running)


def holdings_of(facts: ReconcileFacts) -> PoolHoldings:
    return holdings_of_pools(facts, readings_of(facts), facts.running)


def entries_of(facts: ReconcileFacts) -> Mapping[str, str]:
    return with_holdings(facts.running, holdings_of(facts)).maps[HOLDINGS]


def shortfall_of(facts: ReconcileFacts, policy: str = "") -> Shortfall:
    document = parse(f'kind = "rebased"\n{policy}', file="policy.toml")
    allowed = {"main": lanes(load_policy("rebased", document).policy)}
    return shortfalls_of_pools(
        facts, allowed, facts.running, {"main": Heights(head=HEAD)}, readings_of(facts), holdings_of(facts)
    )["main"]


@pytest.mark.parametrize("down", ["", "archive"])
def test_a_restarted_daemon_tells_the_nodes_apart_before_it_has_probed_them(down: str) -> None:
    readings = {"archive": node(0), "pruned": node(5000), "restored": node(5000, indexed=5000)}
    entries = entries_of(pool_of(readings, down))
    assert entries == {
        "main": "unserved" if down else "served",
        "archive/main": "history,state",
        "pruned/main": "state",
    }
    restarted = pool_of(dict.fromkeys(readings), down)
    assert entries_of(replace(restarted, stored_readings=readings)) == entries

    # An earlier release has stored nothing.
    member = a_server("archive", backend="pool_main:history")
    running = replace(
        restarted.running, servers={**restarted.running.servers, (member.backend, member.name): member}
    )
    upgraded = replace(restarted, running=running)
    assert entries_of(upgraded).keys() == {"main", "archive/main"}
    assert heights_of_pools(upgraded, LANES, running, readings_of(upgraded))["main"].blocks == Retention(
        old=HEAD
    )


def test_a_failed_probe_does_not_change_what_a_node_is_known_to_lack() -> None:
    readings = {"archive": node(0), "restored": node(0, indexed=4000), "pruned": node(5000, indexed=5000)}
    facts = pool_of(readings)
    assert holdings_of(facts)["main"] == compare(readings, Trust())
    assert heights_of_pools(facts, LANES, facts.running, readings_of(facts))["main"].blocks == Retention(
        old=5000
    )


@pytest.mark.parametrize(("kept", "down"), [(400_150, ()), (600_000, ("dead",))])
def test_a_node_that_has_been_down_for_long_is_missed_only_if_it_keeps_more(
    kept: int, down: tuple[str, ...]
) -> None:
    last = HEAD - 100_000
    readings = {
        "dead": replace(node(last - kept), height=last),
        "other": replace(node(HEAD - 400_000), height=HEAD),
    }
    assert shortfall_of(pool_of(readings, "dead")).down == down


def test_a_pool_lacks_what_its_best_nodes_lack() -> None:
    restored = {"a": node(5000, 7000, 5000), "b": node(6000, 6000, 6000)}
    lacks = ("blocks before 5,000", "versions of objects before 6,000", "index entries before 5,000")
    assert shortfall_of(pool_of(restored)) == Shortfall(lacks=lacks, lacks_state=True)
    assert shortfall_of(pool_of(restored | {"archive": node(0)})) == Shortfall()


def test_incomplete_state_counts_only_if_the_policy_allows_a_method_that_reads_it() -> None:
    restored = pool_of({"a": node(5000, 7000, 5000)})
    readers = {name for name, method in load_policy("rebased").policy.methods.items() if method.state_index}

    def allowing(*names: str, rest: str = "") -> Shortfall:
        denials = (f"[methods.{name}]\ndeny = true\n" for name in readers.difference(names))
        return shortfall_of(restored, "".join(denials) + rest)

    apys = "iotax_getValidatorsApy"
    denying_all = allowing()
    assert not denying_all.lacks_state
    assert allowing(apys) == Shortfall(lacks=(*denying_all.lacks, f"complete results of {apys}"))
    for caching in ("cache = 60", "epoch_cache = 0"):
        assert allowing(apys, rest=f"[methods.{apys}]\n{caching}\n") == allowing(apys)
    assert allowing(rest="[methods.own_balance]\nstate_index = true\n").lacks_state
    assert all(allowing(name).lacks_state for name in readers - {apys})
