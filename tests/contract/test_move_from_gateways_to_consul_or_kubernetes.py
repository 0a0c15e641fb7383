"""The upgrade from the removed registry `gateways://`.

The sample is a backup that release 0.9.0 made of a gateway on that registry, with the remote firewall turned on. Its
operator had removed a node, revoked a key and lifted a ban.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from nodegate.chains.beacon.daemon import sharing
from nodegate.daemon.clock import SystemClock
from nodegate.daemon.cluster.first_sync import FirstSync
from nodegate.daemon.registry_move import Contents, move, require_moved
from nodegate.daemon.state import StateDir
from nodegate.errors import Refused, Unavailable
from nodegate.model import Intent, Node, Seconds
from nodegate.monitoring.alerting.store import EventStore, Query
from nodegate.nodes.registry.embedded.registry import SqliteRegistry
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import Settings
from nodegate.store.sqlite import SqliteKeys
from support.cluster.consul import ConsulAgent
from support.cluster.kubernetes import ApiServer
from support.gateway import run

SAMPLE = Path(__file__).parents[1] / "data" / "gateways-0.9.0.tar.gz"
CLOCK = SystemClock()
REPLICATED = Settings(registry=RegistrySettings(url=("gateways://",)))


@pytest.fixture
async def state(tmp_path: Path) -> StateDir:
    directory = StateDir(tmp_path / "old state")
    restored = await run("restore", str(SAMPLE), "--state", str(directory.path))
    assert restored.code == 0, restored
    return directory


@pytest.fixture(params=["consul", "kubernetes"])
def target(request: pytest.FixtureRequest) -> Iterator[Settings]:
    if request.param == "consul":
        with ConsulAgent() as consul:
            yield Settings(registry=RegistrySettings(url=(consul.url,)))
    else:
        with ApiServer() as server:
            yield Settings(registry=server.cluster().settings)


def stored(state: StateDir) -> dict[str, bytes]:
    """The keys of the gateway's copy that are not deleted."""
    with closing(sqlite3.connect(state.path / "gateways.db")) as db:
        return dict(db.execute("SELECT key, value FROM keys WHERE value IS NOT NULL"))


def files(state: StateDir) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in state.path.rglob("*") if path.is_file()}


async def read(source: Settings, state: StateDir, target: Settings) -> Contents:
    return await move(source, target, state, CLOCK, overwrite=True, dry_run=True)


def check_nodes(contents: Contents) -> None:
    intents = {name: node.intent for name, node in contents.nodes.items()}
    assert intents == {"kept": Intent.SERVE, "drained": Intent.DRAIN}


async def test_the_whole_copy_is_moved_and_no_gateway_starts_without_it(
    state: StateDir, target: Settings, tmp_path: Path
) -> None:
    keys = SqliteKeys(state.path / "gateways.db", CLOCK)
    await keys.put(f"{sharing.PREFIX}main/topic/0", sharing.encode([]))
    await keys.close()
    before = stored(state)
    with pytest.raises(Refused, match=f"nodegate registry move {target.registry.url[0]} --from gateways://"):
        await require_moved(target, state, CLOCK)
    for _ in range(2):
        await move(REPLICATED, target, state, CLOCK, overwrite=False, dry_run=False)
    await require_moved(target, state, CLOCK)
    moved = await read(target, StateDir(tmp_path / "empty"), Settings())
    check_nodes(moved)
    assert moved.values == {key: value for key, value in before.items() if "/nodes/" not in key}
    groups = {key.split("/")[1] for key in moved.values}
    assert groups >= {
        "api-keys",
        "key-plans",
        "key-usage",
        "bans",
        "policies",
        "policy-history",
        "validators",
    }
    assert stored(state) == before


async def test_commands_change_nothing_and_print_a_move_that_works(state: StateDir) -> None:
    config = state.path / "restored-config" / "nodegate.toml"
    state.config.write_text(str(config))
    before = files(state)
    place = ("--state", str(state.path))
    for command in (("config", "check", str(config)), ("up", "-c", str(config), *place)):
        said = await run(*command)
        assert said.code == 3, said
        assert "nodegate.toml:5: registry.url: gateways:// was removed" in said.err
        assert "remote_firewall: delete this table" in said.err
    assert files(state) == before
    with pytest.raises(Refused, match="registry move sqlite"):
        await require_moved(Settings(), state, CLOCK)

    (printed,) = re.findall(r"`nodegate (registry move sqlite .*?)`", said.err)
    for words in (shlex.split(printed), ["registry", "move", "sqlite", *place]):
        moved = await run(*words)
        assert moved.code == 0, moved
    await require_moved(Settings(), state, CLOCK)
    check_nodes(await read(Settings(), state, Settings()))
    keys = SqliteKeys(state.path / "api-keys.db", CLOCK)
    records = [json.loads(entry.value) for entry in (await keys.below("nodegate/api-keys/")).entries.values()]
    await keys.close()
    assert {each["name"]: bool(each.get("revoked_at")) for each in records} == {"acme": False, "former": True}


async def test_a_registry_from_before_the_cluster_does_not_pass_for_the_moved_one(state: StateDir) -> None:
    registry = SqliteRegistry(state.registry, CLOCK)
    await registry.put(Node(id="removed-since", url="http://192.0.2.9:1", kind="iri"))
    await registry.close()
    os.utime(state.registry, (1, 1))
    with pytest.raises(Refused, match=r"registry move /etc/new\.toml --from"):
        await require_moved(Settings(), state, CLOCK, Path("/etc/new.toml"))
    await move(REPLICATED, Settings(), state, CLOCK, overwrite=True, dry_run=False)
    await require_moved(Settings(), state, CLOCK)
    check_nodes(await read(Settings(), state, Settings()))


async def test_a_copy_is_not_moved_after_the_gateway_has_used_another_registry(state: StateDir) -> None:
    await FirstSync(state.path, RegistrySettings(url=("kubernetes://chain",))).finish()
    await require_moved(Settings(), state, CLOCK)
    with pytest.raises(Unavailable, match="has used another registry since"):
        await read(REPLICATED, state, Settings())


async def test_a_gateway_outside_a_cluster_brings_its_own_files(state: StateDir) -> None:
    for name in ("cluster.json", "cluster-sync.json"):
        (state.path / name).unlink()
    (state.policies / "iri.toml").write_text('kind = "iri"\n')
    contents = await read(REPLICATED, state, Settings())
    check_nodes(contents)
    assert "nodegate/policies/iri" in contents.values


async def test_events_of_the_remote_firewall_are_still_listed(state: StateDir) -> None:
    store = EventStore(state.path / "events.db", keep_events=1000, keep=Seconds(0))
    events = await store.events(Query(kinds=("block-refused", "banned")))
    await store.close()
    assert {each.kind.value for each in events} == {"block-refused", "banned"}
    assert "remote firewall" in {each.actor.via for each in events if each.actor}
