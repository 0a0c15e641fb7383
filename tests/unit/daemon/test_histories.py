"""What nodes keep, across restarts."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.daemon.histories import SAVE_INTERVAL, HistoryMemory
from nodegate.model import (
    FleetHealth,
    Instant,
    Node,
    NodeHealth,
    Observation,
    Reading,
    Routing,
    Seconds,
    Status,
)
from nodegate.model.lanes import LONGEST_HISTORY, LaneConfig
from nodegate.model.runtime_maps import HOLDINGS, SERVED
from support.daemon.planning import a_server, facts_of

NODE = Node(id="a", url="http://192.0.2.1/secret", kind="rebased")
LANES = {"main": {"history": LaneConfig(concurrency=None, queue_timeout=None, feature=LONGEST_HISTORY)}}
UNEQUAL = Routing(
    config_hash="s", servers={("pool_main", "a"): a_server("a")}, maps={HOLDINGS: {"main": SERVED}}
)


def recalled(file: Path, node: Node = NODE) -> Reading | None:
    memory = HistoryMemory(file)
    memory.load()
    return memory.recall(replace(facts_of([node], UNEQUAL), observations={})).get(node.id)


async def test_a_history_is_stored_at_once_unless_only_its_pruning_has_advanced(tmp_path: Path) -> None:
    file = tmp_path / "histories.json"
    memory = HistoryMemory(file)
    for now, first, stored in ((0, 0, 0), (1, 500, 500), (2, 600, 500), (SAVE_INTERVAL, 700, 700)):
        seen = Observation(
            node_id="a", at=Instant(0), duration=Seconds(0), outcome=Reading(first_block=first)
        )
        await memory.save(
            replace(facts_of([NODE], UNEQUAL), now=Instant(now), observations={"a": seen}), LANES, UNEQUAL
        )
        assert recalled(file) == Reading(first_block=stored)
    assert recalled(file, replace(NODE, url="http://192.0.2.2")) is None
    assert "secret" not in file.read_text()


@pytest.mark.parametrize("content", [b"{", b'{"version": 2, "nodes": {}}'])
def test_an_unreadable_file_is_set_aside(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "histories.json"
    file.write_bytes(content)
    assert recalled(file) is None
    assert file.with_name("histories.json.damaged-1").read_bytes() == content


def test_only_the_first_nodes_of_a_pool_are_awaited_until_their_probes_end(tmp_path: Path) -> None:
    memory = HistoryMemory(tmp_path / "histories.json")
    first = [NODE, replace(NODE, id="distant")]
    memory.recall(replace(facts_of(first, Routing(config_hash="s", servers={})), observations={}))
    seen = Observation(node_id="a", at=Instant(0), duration=Seconds(0), outcome=Reading())
    later = replace(facts_of([*first, replace(NODE, id="new")], UNEQUAL), observations={"a": seen})
    assert memory.recall(later) == {"distant": Reading(history_failed=True)}


async def test_a_lag_is_known_after_a_restart_until_the_node_has_caught_up(tmp_path: Path) -> None:
    file = tmp_path / "histories.json"
    memory = HistoryMemory(file)
    facts = replace(facts_of([NODE], UNEQUAL), health=FleetHealth())
    for head_time, missed, stored in ((0, 100, 100), (50, 150, 100), (100, 200, 200), (300, None, None)):
        health = NodeHealth(
            node_id="a", status=Status.DOWN, since=Instant(0), head_time=head_time, missed=missed
        )
        await memory.save(replace(facts, health=FleetHealth(nodes={"a": health})), {}, UNEQUAL)
        restarted = HistoryMemory(file)
        restarted.load()
        first = restarted.with_lags(facts).health.nodes.get("a")
        assert (first and first.missed) == stored
