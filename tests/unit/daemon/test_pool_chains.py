"""The memory of pools' chains: across restarts, and among gateways."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.base.files import kept
from nodegate.base.files.private import write_private
from nodegate.daemon import pool_chains
from nodegate.daemon.pool_chains import ChainMemory
from nodegate.health.evaluation import evaluate_health
from nodegate.model import Criteria, Instant, Node, Observation, Reading, Seconds
from nodegate.settings.sections import Settings
from support.daemon.planning import facts_of


class Run:
    """One run of a gateway on `file`, with `setting` as the chain of its pools."""

    def __init__(self, file: Path, setting: str | None = None) -> None:
        self.memory = ChainMemory(file)
        self.setting = setting
        self.memory.load()

    def hears(self, *others: Run) -> None:
        self.memory.peers = lambda: {str(id(each)): each.memory.document() or b"" for each in others}

    async def serves(self, reported: str, *, at: float = 0.0, pool: str = "main", kind: str = "evm") -> str:
        """The chains that are healthy after a reconciliation with one node for each letter in `reported`, which is its chain."""
        nodes = [Node(id=f"n{n}", url=f"http://n{n}", kind=kind, pool=pool) for n in range(len(reported))]
        observations = {
            node.id: Observation(
                node_id=node.id, at=Instant(at), duration=Seconds(0), outcome=Reading(chain=chain)
            )
            for node, chain in zip(nodes, reported, strict=True)
        }
        facts = facts_of(
            nodes,
            now=Instant(at),
            observations=observations,
            criteria={pool: Criteria(chain=self.setting)},
            settings=Settings.model_validate({"pools": {pool: {"chain": self.setting}}}),
            chains=self.memory.recall({pool: kind}),
            may_elect=self.memory.peers() is not None,
        )
        facts = evaluate_health(facts)
        self.memory.learn(facts, {pool: kind})
        await self.memory.save()
        return "".join({each.chain or "" for each in facts.health.nodes.values() if each.status.is_healthy})


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "chains.json"


async def test_a_file_that_has_only_been_read_is_repaired(file: Path) -> None:
    await Run(file).serves("x")
    kept.release(file)  # as after a restart
    Run(file)
    write_private(file, "damaged")
    assert kept.restore(file.parent) == {file: None}
    assert await Run(file).serves("yyyx") == "x"


async def test_no_majority_changes_the_chain_after_a_restart_or_a_time_without_nodes(file: Path) -> None:
    assert await Run(file).serves("x") == "x"
    assert await Run(file).serves("yyyx") == "x"
    assert await Run(file).serves("") == ""
    assert await Run(file).serves("yyy") == ""


async def test_a_pool_of_another_name_or_kind_elects_its_own_chain(file: Path) -> None:
    await Run(file).serves("x")
    assert await Run(file).serves("y", kind="iri") == "y"
    assert await Run(file).serves("z", pool="other") == "z"


async def test_a_setting_changes_the_chain_for_good_unless_no_node_is_on_it(file: Path) -> None:
    await Run(file).serves("x")
    assert await Run(file, "typo").serves("xy") == ""
    assert await Run(file).serves("xy") == "x"
    assert await Run(file, "y").serves("xy") == "y"
    assert await Run(file).serves("xxy") == "y"


async def test_the_first_version_of_the_file_is_read(tmp_path: Path) -> None:
    file = tmp_path / "chains.json"
    file.write_text('{"version":1,"pools":{"main/evm":{"chain":"x","since":1.5,"configured":false}}}')
    assert await Run(file).serves("yyx") == "x"


@pytest.mark.parametrize(
    "content", [b"", b"\xff", b'{"version":1,"pools":{"a":1}}', b'{"version":2,"pools":{}}']
)
async def test_an_unreadable_file_is_set_aside_and_the_chain_elected_again(
    tmp_path: Path, content: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "chains.json"
    file.write_bytes(content)
    assert await Run(file).serves("yyx") == "y"
    assert str(file) in caplog.text
    assert file.with_name("chains.json.damaged-1").read_bytes() == content
    assert await Run(file).serves("xxy") == "y"


async def test_a_chain_that_cannot_be_written_holds_and_is_written_later(tmp_path: Path) -> None:
    file = tmp_path / "missing" / "chains.json"
    run = Run(file)
    await run.serves("x")
    assert "cannot be written" in run.memory.faults[0]
    file.parent.mkdir()
    assert await run.serves("yyx") == "x"
    assert not run.memory.faults
    assert await Run(file).serves("yyx") == "x"


async def test_only_so_many_former_pools_are_remembered(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool_chains, "MAX_FORMER_POOLS", 1)
    run = Run(file)
    for pool in "abc":
        await run.serves("x", pool=pool)
    assert run.memory.recall(dict.fromkeys("abc", "evm")) == {"b": "x", "c": "x"}


async def test_a_new_gateway_waits_for_the_others_and_takes_their_chain(tmp_path: Path) -> None:
    old = Run(tmp_path / "old")
    new = Run(tmp_path / "new")
    await old.serves("x")
    new.memory.peers = lambda: None
    assert await new.serves("yyx") == ""
    new.hears(old)
    assert await new.serves("yyx") == "x"


async def test_gateways_agree_on_the_earliest_election_and_then_on_the_latest_setting(tmp_path: Path) -> None:
    first = Run(tmp_path / "1")
    second = Run(tmp_path / "2")
    await first.serves("y", at=10)
    await second.serves("x", at=20)
    first.hears(second)
    second.hears(first)
    assert [await each.serves("xyz", at=30) for each in (first, second)] == ["y", "y"]
    for chain in "zx":
        second = Run(tmp_path / "2", chain)
        await second.serves("xyz", at=5)  # its clock is behind
        first.hears(second)
        assert await first.serves("xyz", at=40) == chain


async def test_gateways_with_different_settings_keep_them_and_report_it(tmp_path: Path) -> None:
    first = Run(tmp_path / "1", "x")
    second = Run(tmp_path / "2", "y")
    first.hears(second)
    second.hears(first)
    for at in range(3):
        assert [await each.serves("xy", at=at) for each in (first, second)] == ["x", "y"]
    assert first.memory.conflicts == ("pool main is set to chain 'x' here, and to 'y' on another gateway",)
