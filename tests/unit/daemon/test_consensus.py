"""What the daemon does with any kind's data checks: it runs them, and keeps their findings in `consensus.json`."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.base.files.private import write_private
from nodegate.daemon import consensus
from nodegate.daemon.consensus import ConsensusChecker
from nodegate.health.consensus.pool import Round
from nodegate.health.consensus.votes import Result
from nodegate.health.facts import ReconcileFacts
from nodegate.kinds import adapter_of
from nodegate.kinds.data_checks import CheckedPool, DataChecks, NodeTest, Reports, StoredEntry
from nodegate.model import (
    BlockParameter,
    BlockReport,
    Check,
    Consensus,
    FleetHealth,
    Inventory,
    Mismatch,
    Node,
    NodeHealth,
    Observation,
    PoolView,
    Reading,
    Status,
)
from nodegate.settings.sections import Settings

HEIGHT = 19_000_400
DIGESTS = {"n0": "79a9c12ee1aca6d3", "n1": "8fbbd3b6659f038d", "n3": "813ec70635cd4bdf"}
"""Of the URLs `http://NAME`."""

RECORD = {
    "chain": "1",
    "identity": "dd6a7fb538432717",
    "origin": [{"height": 0, "hash": "0x0"}, {"height": 1, "hash": "0x1"}],
    "finalized": {"height": HEIGHT - 400, "hash": hex(HEIGHT - 400)},
    "ejections": [
        {
            "node": "n0",
            "url_digest": DIGESTS["n0"],
            "mismatch": {"check": "state", "text": "wrong state", "decided": True},
        }
    ],
    "limitations": [],
    "partial_indexes": [],
}
LIMITATION = {
    "node": "n3",
    "url_digest": DIGESTS["n3"],
    "logs": {"first": 19_000_020, "head": 0, "moves": False},
    "block_parameter": "ignored",
}
PARTIAL_INDEX = {"node": "n3", "url_digest": DIGESTS["n3"], "first_indexed": 19_000_339}
"""These three have the form in which 0.8.0 writes them."""


class Daemon:
    """A checker of the nodes in `DIGESTS`. They all have the same blocks, and respond to nothing else."""

    def __init__(self, directory: Path, kind: str) -> None:
        self.file = directory / "consensus.json"
        self.nodes = [Node(id=name, url=f"http://{name}", kind=kind) for name in DIGESTS]
        context: Any = SimpleNamespace(
            settings=Settings(),
            clock=SimpleNamespace(now=time.time),
            pace=SimpleNamespace(sleep=lambda _: asyncio.sleep(0.01)),
            directory=directory,
        )
        self.checker = ConsensusChecker(
            context, subject=lambda _: None, count_calls=lambda *_: None, wake=self.reconcile
        )
        self.checker.load()

    def reconcile(self) -> Consensus:
        now = time.time()
        reading = Reading(height=HEIGHT)
        facts = ReconcileFacts(
            now=now,
            settings=Settings(),
            inventory=Inventory(nodes=tuple(self.nodes), index=1, read_at=now),
            criteria={"main": adapter_of(self.nodes[0].kind).criteria},
            health=FleetHealth(
                nodes={name: NodeHealth(node_id=name, status=Status.UP, since=now) for name in DIGESTS},
                pools={"main": PoolView(pool="main", chain="1", height=HEIGHT)},
            ),
            observations={
                name: Observation(node_id=name, at=now, duration=0, outcome=reading) for name in DIGESTS
            },
        )
        return self.checker.apply(facts).health.pools["main"].consensus

    def stored(self) -> Any:
        return json.loads(self.file.read_text())["pools"]["main"] if self.file.exists() else {}

    async def run_until(self, condition: Callable[[], object]) -> None:
        self.reconcile()
        async with asyncio.timeout(30), asyncio.TaskGroup() as group:
            running = group.create_task(self.checker.run())
            while not condition():  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            running.cancel()


@pytest.fixture(autouse=True)
def same_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    async def read_blocks(_: object, pool: CheckedPool, planned: Round, *, is_sampled: bool) -> Reports:
        report = BlockReport(hashes={height: hex(height) for height in planned.heights})
        return {node.id: report for node in pool.nodes}

    for checks in (DataChecks, consensus.checks_of("evm")):
        monkeypatch.setattr(checks, "read_blocks", read_blocks)


def store(directory: Path, **lists: object) -> None:
    write_private(directory / "consensus.json", json.dumps({"version": 1, "pools": {"main": RECORD | lists}}))


@pytest.mark.parametrize(
    ("kind", "lists", "expected"),
    [
        (
            "evm",
            {"limitations": [LIMITATION]},
            {"first_logs": {"n3": 19_000_020}, "block_parameter": {"n3": BlockParameter.IGNORED}},
        ),
        ("rebased", {"partial_indexes": [PARTIAL_INDEX]}, {"state_indexes": {"n3": False}}),
        ("beacon", {}, {}),
    ],
)
async def test_a_released_file_opens_whole_and_is_written_in_the_same_form(
    tmp_path: Path, kind: str, lists: dict[str, object], expected: dict[str, object]
) -> None:
    store(tmp_path, **lists)
    daemon = Daemon(tmp_path, kind)
    ejected = {"n0": (Mismatch(check=Check.STATE, text="wrong state"),)}
    assert daemon.reconcile() == Consensus(mismatches=ejected, **expected)
    await daemon.run_until(lambda: daemon.stored()["finalized"] != RECORD["finalized"])
    assert daemon.stored() | {"finalized": RECORD["finalized"]} == RECORD | lists


def test_a_finding_does_not_apply_to_a_node_with_another_url(tmp_path: Path) -> None:
    store(tmp_path, limitations=[LIMITATION | {"url_digest": DIGESTS["n1"]}])
    assert Daemon(tmp_path, "evm").reconcile().first_logs == {}


def test_a_file_with_a_damaged_finding_is_set_aside(tmp_path: Path) -> None:
    store(tmp_path, partial_indexes=[PARTIAL_INDEX | {"first_indexed": "many"}])
    assert Daemon(tmp_path, "rebased").reconcile() == Consensus()
    assert [each.name for each in tmp_path.iterdir()] == ["consensus.json.damaged-1"]


class Gap(StoredEntry):
    lacks: str


class ThirdChecks(DataChecks[str]):
    """The spot check finds wrong state on n1, and the test finds a gap on n3."""

    stored = ("gaps", Gap)

    async def compare(self, pool: CheckedPool, planned: Round, reports: Reports) -> list[Result]:
        return [Result("n1", Check.STATE, planned.low, Mismatch(check=Check.STATE, text="wrong balance"))]

    def due_tests(self, pool: CheckedPool, running: Collection[str]) -> Iterator[NodeTest[str]]:
        async def test() -> tuple[str, bool]:
            return "blobs", True

        if "n3" not in {*running, *self.findings}:
            yield pool.nodes[-1], test

    def report(self, pool: CheckedPool, consensus: Consensus) -> Consensus:
        return replace(consensus, gaps={name: frozenset({each}) for name, each in self.findings.items()})

    def save(self, finding: str) -> Mapping[str, object]:
        return {"lacks": finding}

    def restore(self, entry: Gap) -> str:
        return entry.lacks


async def test_another_kind_gets_checks_by_naming_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(adapter_of("beacon"), "data_checks", f"{__name__}:ThirdChecks", raising=False)
    daemon = Daemon(tmp_path, "beacon")
    await daemon.run_until(lambda: daemon.stored().get("ejections"))
    restarted = Daemon(tmp_path, "beacon")
    found = restarted.reconcile()
    assert (found.mismatches.keys(), found.gaps) == ({"n1"}, {"n3": {"blobs"}})
    restarted.checker.forget(["n1", "n3"])
    assert restarted.reconcile() == Consensus()
