"""Calls for old state go to the nodes that have it, and to all alike where nodes are alike."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

import pytest

from nodegate.model import (
    ALL_BLOCKS,
    BlockParameter,
    BlockRef,
    Consensus,
    Failure,
    FailureKind,
    FleetHealth,
    Heights,
    Instant,
    Intent,
    Node,
    NodeHealth,
    Observation,
    PoolView,
    Provider,
    Reading,
    Retention,
    Routing,
    Seconds,
    Server,
    ServerState,
    Status,
)
from nodegate.model.lanes import HISTORY_FEATURES, OLD_BLOCKS, OLD_RECEIPTS, OLD_STATE, LaneConfig
from nodegate.model.reach import Reach
from nodegate.model.runtime_maps import FALLBACK_FIRST, HIDES_PRUNING, HOLDINGS, RECEIPTS_FALLBACK
from nodegate.planner.features import (
    heights_of_pools,
    longer_indexes_in,
    nodes_with_history,
    with_stand_ins,
)
from support.daemon.planning import facts_of

LANE = "pool_main:archive"
HEAD = 10_000
LOST = Failure(kind=FailureKind.TIMEOUT, text="no answer")


def guard_heights(
    nodes: Iterable[Node],
    seen: Mapping[str, Observation],
    outcome: Routing,
    block_time: Seconds | None = None,
) -> Mapping[str, Heights]:
    """The pools' heights as they are sent to the guard."""
    fleet_health = FleetHealth(pools={"main": PoolView(pool="main", height=HEAD, step=block_time)})
    lanes = {"main": {"archive": LaneConfig(concurrency=None, queue_timeout=None, feature=OLD_STATE)}}
    return heights_of_pools(facts_of(nodes, health=fleet_health, observations=seen), lanes, outcome, {})


def with_past(
    feature: str, nodes: Iterable[Node], seen: Mapping[str, Observation], lane: str, running: Routing
) -> frozenset[str]:
    return nodes_with_history(feature, nodes, lane, facts_of((), running, observations=seen))


class Pool:
    """Nodes by name with the height up to which they have pruned; None does not report it, "lost" does not respond."""

    def __init__(self, **pruned: int | str | None) -> None:
        self.nodes = {name: Node(id=name, url="http://192.0.2.1", kind="evm") for name in pruned}
        self.running = Routing(config_hash="s")
        self.seen = pruned

    @property
    def observations(self) -> dict[str, Observation]:
        return {
            name: Observation(
                node_id=name,
                at=Instant(0.0),
                duration=Seconds(0.0),
                outcome=LOST if isinstance(upto, str) else Reading(pruned=upto),
            )
            for name, upto in self.seen.items()
        }

    def passed(self) -> tuple[set[str], Heights]:
        """The nodes in the lane after a reconciliation, and the heights for the guard."""
        nodes = self.nodes.values()
        able = with_past(OLD_STATE, nodes, self.observations, LANE, self.running)
        server = Server(backend=LANE, name="", address="", port=1, weight=1, state=ServerState.READY)
        self.running = Routing(
            config_hash="s", servers={(LANE, name): replace(server, name=name) for name in able}
        )
        by_pool = guard_heights(nodes, self.observations, self.running)
        return set(able), by_pool["main"]


@pytest.mark.parametrize(
    ("pruned", "able", "old", "first"),
    [
        ({"a": 0, "b": 0}, set(), 0, 0),
        ({"a": 0, "b": 9800}, {"a"}, 9880, 0),
        ({"a": None, "b": 9800}, {"a"}, 9880, 0),
        ({"a": 5000, "b": 9800, "c": 5007}, {"a", "c"}, 9880, 5001),
        ({"a": 9800, "b": 9805}, set(), 9801, 9801),
        ({"a": 9800, "b": "lost"}, set(), 0, 0),
    ],
)
def test_only_where_nodes_differ_some_get_the_calls(
    pruned: dict[str, int | str | None], able: set[str], old: int, first: int
) -> None:
    assert Pool(**pruned).passed() == (able, Heights(head=HEAD, state=Retention(old, first)))


@pytest.mark.parametrize(("block_time", "old"), [(12, 9880), (0.25, 9892), (0.001, 9936)])
def test_on_a_fast_chain_archive_nodes_take_over_earlier(block_time: float, old: int) -> None:
    pool = Pool(a=0, b=9800)
    pool.passed()
    heights = guard_heights(pool.nodes.values(), pool.observations, pool.running, Seconds(block_time))
    assert heights["main"].state == Retention(old)


def test_an_unresponsive_archive_node_is_not_replaced_by_one_with_less_history() -> None:
    pool = Pool(a=0, b=9800)
    pool.passed()
    pool.seen = {"a": "lost", "b": 9800}
    assert pool.passed() == ({"a"}, Heights(head=HEAD, state=Retention(9880)))


def test_beside_an_unresponsive_node_the_others_stay_and_only_a_full_archive_joins() -> None:
    pool = Pool(a=5000, b=5003, c=9800)
    assert pool.passed()[0] == {"a", "b"}
    pool.seen = {"a": "lost", "b": 5003, "c": 5003}
    assert pool.passed()[0] == {"a", "b"}
    pool.seen = {"a": "lost", "b": 5003, "c": 0}
    assert pool.passed()[0] == {"a", "c"}


def test_when_the_last_archive_node_leaves_no_node_has_old_state() -> None:
    pool = Pool(a=0, b=9800)
    pool.passed()
    pool.nodes["a"] = replace(pool.nodes["a"], intent=Intent.DRAIN)
    assert pool.passed() == ({"b"}, Heights(head=HEAD, state=Retention(9880, 9801)))


def test_old_blocks_come_from_nodes_that_have_them() -> None:
    nodes = [Node(id=name, url="http://192.0.2.1", kind="evm") for name in ("a", "b")]
    seen = {
        name: Observation(
            node_id=name, at=Instant(0.0), duration=Seconds(0.0), outcome=Reading(first_block=first)
        )
        for name, first in (("a", 0), ("b", 5000))
    }
    lane = "pool_main:blocks"
    assert with_past(OLD_BLOCKS, nodes, seen, lane, Routing(config_hash="s")) == {"a"}
    server = Server(backend=lane, name="a", address="", port=1, weight=1, state=ServerState.READY)
    running = Routing(config_hash="s", servers={(lane, "a"): server})
    heights = guard_heights(nodes, seen, running)["main"]
    assert heights == Heights(head=HEAD, blocks=Retention(old=5000))
    heights = guard_heights(nodes[1:], seen, running)["main"]
    assert heights == Heights(head=HEAD, blocks=Retention(5000, 5000), receipts=Retention(5000, 5000))


@pytest.mark.parametrize(
    ("other", "members", "retention"), [(0, {"b"}, Retention(5000)), (5000, set(), Retention(5000, 5000))]
)
def test_a_node_whose_probe_has_failed_still_lacks_what_it_had_pruned(
    other: int, members: set[str], retention: Retention
) -> None:
    nodes = [Node(id=name, url="http://192.0.2.1", kind="evm") for name in ("a", "b")]
    failed = Observation(node_id="a", at=Instant(0.0), duration=Seconds(0.0), outcome=LOST)
    seen = {
        "a": replace(failed, earlier_reading=Reading(first_block=5000)),
        "b": replace(failed, node_id="b", outcome=Reading(first_block=other)),
    }
    server = Server(backend="", name="", address="", port=1, weight=1, state=ServerState.READY)
    lanes = ("pool_main:blocks", "pool_main:receipts")
    running = Routing(config_hash="s", servers={(lane, name): server for lane in lanes for name in members})
    assert with_past(OLD_RECEIPTS, nodes, seen, "pool_main:receipts", running) == members
    heights = guard_heights(nodes, seen, running)["main"]
    assert heights == Heights(head=HEAD, blocks=retention, receipts=retention)


def heights_with(readings: Mapping[str, Reading], **lane: ServerState) -> Heights:
    """The guard's heights, if these nodes in these states are in the lane for old state."""
    nodes = [Node(id=name, url="http://192.0.2.1", kind="evm") for name in readings]
    seen = {
        name: Observation(node_id=name, at=Instant(0.0), duration=Seconds(0.0), outcome=reading)
        for name, reading in readings.items()
    }
    servers = {
        (LANE, name): Server(backend=LANE, name=name, address="", port=1, weight=1, state=state)
        for name, state in lane.items()
    }
    return guard_heights(nodes, seen, Routing(config_hash="s", servers=servers))["main"]


SOFT = Reading(pruned=9800, first_block=5000, soft_limits=(OLD_STATE, OLD_BLOCKS, OLD_RECEIPTS))


def test_calls_are_refused_only_if_a_least_pruned_node_would_hide_its_lack() -> None:
    assert heights_with({"a": SOFT, "b": SOFT}) == Heights(head=HEAD)
    mixed = heights_with({"a": SOFT, "b": replace(SOFT, soft_limits=())})
    assert (mixed.state.first, mixed.blocks.first, mixed.receipts.first) == (9801, 5000, 5000)
    fewer_receipts = heights_with({"a": replace(SOFT, first_receipt=7000)})
    assert fewer_receipts == Heights(head=HEAD, receipts=Retention(7000, 7000))


@pytest.mark.parametrize(
    ("archive", "soft_limits", "old"),
    [
        (ServerState.READY, (OLD_STATE,), 9880),
        (ServerState.MAINT, (OLD_STATE,), 3001),
        (ServerState.MAINT, (), 9880),
    ],
)
def test_while_the_archive_is_down_the_others_are_asked_for_the_state_that_they_may_have(
    archive: ServerState, soft_limits: tuple[str, ...], old: int
) -> None:
    readings = {"a": Reading(pruned=0), "b": Reading(pruned=3000, soft_limits=soft_limits), "c": SOFT}
    assert heights_with(readings, a=archive).state == Retention(old)


def test_a_node_may_have_old_blocks_without_their_receipts() -> None:
    nodes = [Node(id=name, url="http://192.0.2.1", kind="evm") for name in ("a", "b")]
    readings = {"a": Reading(first_receipt=5000, unsettled=60), "b": Reading(first_block=0, unsettled=70)}
    seen = {
        name: Observation(node_id=name, at=Instant(0.0), duration=Seconds(0.0), outcome=reading)
        for name, reading in readings.items()
    }
    running = Routing(config_hash="s")
    assert with_past(OLD_BLOCKS, nodes, seen, "pool_main:blocks", running) == set()
    assert with_past(OLD_RECEIPTS, nodes, seen, "pool_main:receipts", running) == {"b"}
    heights = guard_heights(nodes[:1], seen, running)["main"]
    assert heights == Heights(head=HEAD, receipts=Retention(5000, 5000), final=HEAD - 60)


@pytest.mark.parametrize(
    ("short", "keys"),
    [
        (Reading(transactions=Reach(kept=1000, lost=1010)), {RECEIPTS_FALLBACK, FALLBACK_FIRST}),
        (Reading(transactions=Reach.since(9000, HEAD)), {RECEIPTS_FALLBACK, FALLBACK_FIRST}),
        (Reading(transactions=Reach.since(9000, HEAD), first_indexed=9000), {RECEIPTS_FALLBACK}),
    ],
    ids=["sampled", "declared", "reported"],
)
def test_receipts_start_at_the_longest_index_only_if_the_other_nodes_report_theirs(
    short: Reading, keys: set[str]
) -> None:
    wanted = with_fallbacks({"a": Reading(transactions=Reach(kept=HEAD)), "b": short})
    assert wanted.maps[HOLDINGS] == {f"main{key}": "heavy" for key in keys}


def test_receipts_start_elsewhere_while_the_longest_index_is_down_even_if_it_is_kept_in_service() -> None:
    short = Reading(transactions=Reach.since(9000, HEAD), first_indexed=9000)
    wanted = with_fallbacks({"a": Reading(transactions=Reach(kept=HEAD)), "b": short}, down="a")
    assert wanted.maps[HOLDINGS][f"main{FALLBACK_FIRST}"] == "heavy"


def with_fallbacks(readings: dict[str, Reading], provider: Provider | None = None, down: str = "") -> Routing:
    """The routing of a pool whose lane for receipts has only the node `a`."""
    nodes = [Node(id=name, url="http://192.0.2.1", kind="evm", provider=provider) for name in readings]
    seen = {
        name: Observation(node_id=name, at=Instant(0.0), duration=Seconds(0.0), outcome=reading)
        for name, reading in readings.items()
    }
    dead = {name: NodeHealth(node_id=name, status=Status.DOWN, since=Instant(0.0)) for name in down}
    health = FleetHealth(nodes=dead, pools={"main": PoolView(pool="main", height=HEAD)})
    return with_stand_ins(
        Routing(config_hash="s", maps={HOLDINGS: {}}),
        {"pool_main:receipts": frozenset("a")},
        facts_of(nodes, health=health, observations=seen),
    )


@pytest.mark.parametrize("parameter", list(BlockParameter))
def test_pruned_nodes_stand_in_for_an_archive_only_if_none_ignores_the_block(
    parameter: BlockParameter,
) -> None:
    node = Node(id="a", url="http://192.0.2.1", kind="evm")
    view = PoolView(pool="main", consensus=Consensus(block_parameter={"a": parameter}))
    facts = facts_of([node], health=FleetHealth(pools={"main": view}))
    entries = with_stand_ins(Routing(config_hash="s", maps={HOLDINGS: {}}), {}, facts).maps[HOLDINGS]
    assert ("main" + HIDES_PRUNING in entries) is (parameter is not BlockParameter.HONOURED)


SHORT = Reach(kept=100, lost=101)
WHOLE = Reach(kept=HEAD)


@pytest.mark.parametrize(
    ("in_lane", "others", "expected"),
    [
        (SHORT, {"b": (500, WHOLE), "c": (495, WHOLE), "d": (300, WHOLE)}, ("b", "c")),
        (SHORT, {"b": (500, SHORT)}, ()),
        (SHORT, {"b": (110, WHOLE)}, ()),
        (SHORT, {"b": (500, None)}, ()),
        (WHOLE, {"b": (500, WHOLE)}, ()),
        (None, {"b": (500, WHOLE)}, ()),
    ],
    ids=["longest", "equal index", "as few blocks", "unknown", "complete lane", "unknown lane"],
)
def test_a_node_with_fewer_blocks_is_named_if_it_finds_older_transactions(
    in_lane: Reach | None, others: dict[str, tuple[int, Reach | None]], expected: tuple[str, ...]
) -> None:
    readings = {"a": Reading(transactions=in_lane)}
    for name, (blocks, index) in others.items():
        readings[name] = Reading(first_block=HEAD - blocks, transactions=index)
    assert longer_indexes_in(with_fallbacks(readings), "main") == expected


def test_a_providers_longer_index_is_not_named_because_unknown_hashes_would_use_up_its_quota() -> None:
    readings = {"a": Reading(transactions=SHORT), "b": Reading(first_block=HEAD - 500, transactions=WHOLE)}
    assert longer_indexes_in(with_fallbacks(readings, Provider(requests_per_day=400)), "main") == ()


def routed(lane: str, consensus: Consensus, **pruned: int) -> tuple[set[str], Heights]:
    """The lane's nodes and the guard's heights, after probes with these results."""
    pool = Pool(**pruned)
    healths = {name: NodeHealth(node_id=name, status=Status.UP, since=Instant(0.0)) for name in pruned}
    fleet_health = FleetHealth(
        nodes=healths, pools={"main": PoolView(pool="main", height=HEAD, consensus=consensus)}
    )
    facts = facts_of(pool.nodes.values(), health=fleet_health, observations=pool.observations)
    backend = f"pool_main:{lane}"
    members = nodes_with_history(HISTORY_FEATURES[lane], pool.nodes.values(), backend, facts)
    server = Server(backend=backend, name="", address="", port=1, weight=1, state=ServerState.READY)
    outcome = Routing(config_hash="s", servers={(backend, name): server for name in members})
    lanes = {"main": {lane: LaneConfig(concurrency=None, queue_timeout=None)}}
    return set(members), heights_of_pools(facts, lanes, outcome, {})["main"]


@pytest.mark.parametrize(
    ("first_logs", "members", "retention"),
    [
        ({"a": 0, "b": 0}, set(), Retention()),
        ({"a": 5000, "b": 5000, "c": 0}, {"c"}, Retention(5000)),
        ({"a": 5000, "b": 5010, "c": 7000}, {"a", "b"}, Retention(7000, 5010)),
        ({"a": 5000, "b": 5010}, set(), Retention(5010, 5010)),
    ],
)
def test_old_logs_come_only_from_nodes_that_have_them_or_are_refused(
    first_logs: dict[str, int], members: set[str], retention: Retention
) -> None:
    found = routed("receipts", Consensus(first_logs=first_logs), **dict.fromkeys(first_logs, 0))
    assert found == (members, Heights(head=HEAD, receipts=retention))


@pytest.mark.parametrize(
    ("with_gaps", "first_logs", "members", "retention"),
    [
        ("a", {}, {"b"}, Retention(9901)),
        ("ab", {}, set(), Retention()),
        ("a", {"b": 5000}, {"a"}, Retention(5000)),
    ],
)
def test_a_gap_diverts_all_finalized_blocks_but_refuses_nothing(
    with_gaps: str, first_logs: dict[str, int], members: set[str], retention: Retention
) -> None:
    gaps = dict.fromkeys(with_gaps, frozenset({OLD_RECEIPTS}))
    consensus = Consensus(gaps=gaps, first_logs=first_logs, finalized=BlockRef(height=9900, hash="0x1"))
    assert routed("receipts", consensus, a=0, b=0) == (
        members,
        Heights(head=HEAD, final=9900, receipts=retention),
    )


@pytest.mark.parametrize(
    ("a", "b", "members", "retention"),
    [
        (BlockParameter.IGNORED, BlockParameter.HONOURED, {"b"}, Retention(ALL_BLOCKS, 9801)),
        (BlockParameter.RECENT_ONLY, BlockParameter.HONOURED, {"b"}, Retention(9880, 9801)),
        (BlockParameter.IGNORED, BlockParameter.IGNORED, {"a"}, Retention(first=HEAD)),
        (BlockParameter.IGNORED, BlockParameter.RECENT_ONLY, {"b"}, Retention(first=9880)),
    ],
)
def test_a_node_that_ignores_the_block_parameter_is_not_an_archive_node_if_another_honours_it(
    a: BlockParameter, b: BlockParameter, members: set[str], retention: Retention
) -> None:
    found = routed("archive", Consensus(block_parameter={"a": a, "b": b}), a=0, b=9800)
    assert found == (members, Heights(head=HEAD, state=retention))
