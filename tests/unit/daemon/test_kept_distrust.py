"""A restore and a move keep the decisions against third parties that the replaced state has."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.daemon.backup.restrictions import LaterRestrictions
from nodegate.daemon.backup.third_parties import suspended_owners
from nodegate.daemon.clock import SystemClock
from nodegate.daemon.registry_move import move
from nodegate.daemon.state import StateDir
from nodegate.errors import Conflict
from nodegate.model import Instant, Intent, Node, Ownership, Source
from nodegate.model.trust import is_on_probation, owner_of
from nodegate.nodes.records.node import StoredNode, read_stored, write_record
from nodegate.nodes.registry.embedded.registry import SqliteRegistry
from nodegate.ports import Entry
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import Settings
from nodegate.store.recovery.store import NODES_PREFIX
from nodegate.store.sqlite import SqliteKeys
from nodegate.trust import suspensions
from nodegate.web.portal import queries
from nodegate.web.portal.records import State
from support.daemon.portal_double import WAITING

CLOCK = SystemClock()
SUSPENSION = {suspensions.PREFIX + b"eve".hex(): b"{}"}


def node(name: str, owner: str = "", **labels: str) -> Node:
    labels |= {"volunteer": owner} if owner else {}
    return Node(id=name, url=f"http://{name}.example:1", kind="evm", labels=labels)


EARLIER = [
    node("own"),
    node("demoted"),
    node("liar", "eve"),
    node("removed-liar", "eve"),
    node("merged", "bob", probation="passed"),
]
LATER = [
    replace(node("own"), intent=Intent.DRAIN),
    replace(node("demoted"), ownership=Ownership.THIRD_PARTY),
    replace(node("liar", "eve"), intent=Intent.DRAIN),
    replace(node("declared", "eve"), intent=Intent.DRAIN, source=Source.FILE),
    node("merged", "ann"),
]


def keys_in(directory: Path, file: str) -> SqliteKeys:
    return SqliteKeys(directory / (suspensions.FILE if file == "registry.db" else file), CLOCK)


async def write(directory: Path, file: str, nodes: list[Node], values: dict[str, bytes]) -> None:
    if file == "registry.db":
        registry = SqliteRegistry(directory / file, CLOCK)
        await registry.put_all(nodes)
        await registry.close()
    else:
        values = values | {NODES_PREFIX + each.id: write_record(each).encode() for each in nodes}
    keys = keys_in(directory, file)
    await keys.put_all([(key, value, None) for key, value in values.items()])
    await keys.close()


def parsed(entry: Entry) -> StoredNode:
    return read_stored(entry.value, node_id=entry.key.removeprefix(NODES_PREFIX), version=entry.version)


async def read(directory: Path, file: str) -> tuple[dict[str, Node], set[str]]:
    keys = keys_in(directory, file)
    listing = await keys.below(suspensions.PREFIX)
    nodes = [parsed(entry).node for entry in (await keys.below(NODES_PREFIX)).entries.values()]
    await keys.close()
    if file == "registry.db":
        registry = SqliteRegistry(directory / file, CLOCK)
        nodes = list((await registry.read()).nodes)
        await registry.close()
    return {each.id: each for each in nodes}, suspended_owners(listing.entries)


def check(nodes: dict[str, Node], suspended: set[str]) -> None:
    assert {name for name, each in nodes.items() if not each.is_third_party} == {"own"}
    drained = {name for name, each in nodes.items() if each.intent is Intent.DRAIN}
    assert (drained, suspended) == ({"liar", "removed-liar", "declared"}, {"eve"})


def restoring(directory: Path) -> LaterRestrictions:
    return LaterRestrictions(
        backup=StateDir(directory / "backup"),
        previous=StateDir(directory / "previous"),
        scratch=directory / "scratch",
        created=Instant(0),
        clock=CLOCK,
    )


@pytest.mark.parametrize("file", ["registry.db", "gateways.db"])
async def test_a_restore_keeps_what_the_previous_state_has_decided(tmp_path: Path, file: str) -> None:
    await write(tmp_path / "backup", file, EARLIER, {})
    await write(tmp_path / "previous", file, LATER, SUSPENSION)
    later = restoring(tmp_path)
    await later.carry_over({}, {})
    nodes, suspended = await read(tmp_path / "backup", file)
    check(nodes, suspended)
    assert (owner_of(nodes["merged"]), is_on_probation(nodes["merged"])) == ("ann", True)
    assert ("the suspension of eve" in later.kept, later.warnings) == (True, [])


async def test_a_restore_keeps_what_the_clusters_registry_has_decided(tmp_path: Path) -> None:
    saved, present = (
        {NODES_PREFIX + n.id: write_record(n, "agent").encode() for n in each} for each in (EARLIER, LATER)
    )
    (tmp_path / "backup").mkdir()
    values = await restoring(tmp_path).carry_over(saved, present | SUSPENSION)
    entries = (
        Entry(key=key, value=value, version=1) for key, value in values.items() if key not in SUSPENSION
    )
    stored = {each.node.id: each for each in map(parsed, entries)}
    check({name: each.node for name, each in stored.items()}, suspended_owners(values))
    assert stored["liar"].agent == "agent"


async def test_a_restore_on_a_new_host_warns_of_third_parties(tmp_path: Path) -> None:
    await write(tmp_path / "backup", "registry.db", EARLIER, {})
    later = restoring(tmp_path)
    await later.carry_over({}, {})
    [warning] = later.warnings
    assert "third parties may serve again" in warning


async def test_a_restore_keeps_the_ban_of_an_owner_and_removes_its_node(tmp_path: Path) -> None:
    await write(tmp_path / "backup", "registry.db", EARLIER, {})
    store = queries.Store(tmp_path / "backup" / queries.FILE)
    await store.transact(lambda db: queries.save(db, replace(WAITING, state=State.ACTIVE, node_id="liar")))
    await store.close()
    shutil.copytree(tmp_path / "backup", tmp_path / "previous")
    store = queries.Store(tmp_path / "previous" / queries.FILE)
    await store.transact(lambda db: queries.save_ban(db, WAITING.mailbox, "lies", CLOCK.now()))
    await store.close()
    await restoring(tmp_path).carry_over({}, {})
    store = queries.Store(tmp_path / "backup" / queries.FILE)
    [ban], [registration] = await store.transact(lambda db: (queries.bans(db), queries.listed(db)))
    await store.close()
    nodes, _ = await read(tmp_path / "backup", "registry.db")
    assert (ban.subject, registration.state, nodes["liar"].intent) == (
        WAITING.mailbox,
        State.BANNED,
        Intent.REMOVE,
    )


async def test_a_move_from_an_outdated_registry_keeps_what_the_target_has_decided(tmp_path: Path) -> None:
    await write(tmp_path, "gateways.db", EARLIER, {})
    await write(tmp_path, "registry.db", LATER, SUSPENSION)
    source = Settings().model_copy(update={"registry": RegistrySettings(url=("gateways://gw:14269",))})
    (tmp_path / "cluster-sync.json").write_text('{"format": 1, "registry": "gateways", "done": true}')
    with pytest.raises(Conflict):
        await move(source, Settings(), StateDir(tmp_path), CLOCK, overwrite=False, dry_run=False)
    moved = await move(source, Settings(), StateDir(tmp_path), CLOCK, overwrite=True, dry_run=False)
    check(*await read(tmp_path, "registry.db"))
    assert "the ownership of the third party demoted" in moved.kept
