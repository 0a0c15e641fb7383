"""`nodegate registry move` between real registries of every type."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from contract.registry_contract import a_node
from nodegate.daemon.clock import SystemClock
from nodegate.daemon.cluster.records import BanRecord, record_json
from nodegate.daemon.registry_move import Contents, changes_for, move
from nodegate.daemon.state import StateDir
from nodegate.errors import Conflict
from nodegate.haproxy.runtime.firewall import BanFile
from nodegate.haproxy.runtime.tables import Ban
from nodegate.keys.definitions import KeyRecord, KeySettings
from nodegate.model import Instant, Intent, Source
from nodegate.nodes.registry.embedded.registry import SqliteRegistry
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import Settings
from nodegate.store.sqlite import SqliteKeys
from support.cluster.consul import ConsulAgent
from support.cluster.kubernetes import ApiServer
from support.gateway import run

CLOCK = SystemClock()
COUNTS = {"nodes": 2, "policies": 1, "bans": 1, "api_keys": 1}


def on(registry: RegistrySettings | str) -> Settings:
    if isinstance(registry, str):
        registry = RegistrySettings(url=(registry,))
    return Settings().model_copy(update={"registry": registry})


@pytest.fixture
def consul() -> Iterator[ConsulAgent]:
    with ConsulAgent() as agent:
        yield agent


@pytest.fixture
async def single(tmp_path: Path) -> StateDir:
    """The directory of a single gateway with one of everything, and the drain of a node in nodegate.toml."""
    directory = StateDir(tmp_path / "single")
    directory.policies.mkdir(parents=True)
    (directory.policies / "iri.toml").write_text('kind = "iri"\n# grüezi\n')
    registry = SqliteRegistry(directory.registry, CLOCK)
    keys = SqliteKeys(directory.path / "api-keys.db", CLOCK)
    await registry.put_all([a_node(), replace(a_node("n2"), intent=Intent.DRAIN, source=Source.FILE)])
    await keys.put("nodegate/api-keys/one", b"{}")
    await registry.close()
    await keys.close()
    bans = BanFile(directory.path / "bans.json")
    await bans.load()
    bans.put(Ban(client="2001:db8::", until=Instant(int(time.time()) + 3600), automatic=False))
    await bans.save(CLOCK.now())
    return directory


async def test_all_state_survives_a_trip_through_every_registry(single: StateDir, tmp_path: Path) -> None:
    other = StateDir(tmp_path / "other")
    with ConsulAgent() as consul, ApiServer() as server:
        embedded = on("sqlite")
        kubernetes = on(server.cluster().settings)
        first = await move(embedded, on(consul.url), single, CLOCK, overwrite=False, dry_run=False)
        for source, target in [
            (on(consul.url), kubernetes),
            (kubernetes, embedded),
        ] * 2:
            await move(source, target, other, CLOCK, overwrite=False, dry_run=False)
        last = await move(embedded, kubernetes, other, CLOCK, overwrite=False, dry_run=True)
    assert first.counts(CLOCK.now()) == last.counts(CLOCK.now()) == COUNTS
    changes = changes_for(first, last)
    assert (changes.nodes, changes.conflicts) == ((), ())
    assert (other.path / "bans.json").read_text() == (single.path / "bans.json").read_text()


async def test_other_state_in_the_target_is_only_replaced_on_request(
    single: StateDir, consul: ConsulAgent
) -> None:
    async def copy(source: str, target: str, *, overwrite: bool = False, dry_run: bool = False) -> Contents:
        return await move(on(source), on(target), single, CLOCK, overwrite=overwrite, dry_run=dry_run)

    await copy("sqlite", consul.url)
    (single.policies / "iri.toml").unlink()
    with pytest.raises(Conflict, match="the policy of iri"):
        await copy("sqlite", consul.url)
    with single.locked(), pytest.raises(Conflict, match="already runs"):
        await copy(consul.url, "sqlite", overwrite=True)
    await copy("sqlite", consul.url, overwrite=True)
    moved = await copy(consul.url, "sqlite", dry_run=True)
    assert moved.counts(CLOCK.now()) == COUNTS | {"policies": 0}


KEY = KeyRecord(name="one", settings=KeySettings(), hash="0" * 64, ends_with="abcd", created_at=1)


@pytest.mark.parametrize(
    ("later", "stays"),
    [
        (KEY.changed(revoked_at=2), True),
        (KEY.rotated(hash="1" * 64, ends_with="efgh", now=2, grace=60), True),
        (KEY.changed(settings=KeySettings(methods=("eth_*",))), True),
        (KEY.changed(settings=KeySettings(expires_at=datetime(2100, 1, 1, tzinfo=UTC))), True),
        (KEY.changed(settings=KeySettings(note="only a note")), False),
        (KEY.changed(revoked_at=2, created_at=0), False),
    ],
)
def test_a_move_does_not_undo_a_later_restriction_of_a_key(later: KeyRecord, stays: bool) -> None:
    source, target = (
        Contents(nodes={}, values={"nodegate/api-keys/one": each.model_dump_json().encode()})
        for each in (KEY, later)
    )
    assert changes_for(source, target).values == ({} if stays else source.values)
    assert changes_for(target, source).values == target.values


@pytest.mark.parametrize(("lifted_until", "stays"), [(1000, True), (2000, False)])
def test_a_move_lifts_only_the_bans_that_the_source_has_lifted(lifted_until: float, stays: bool) -> None:
    records = BanRecord(until=Instant(0), replaced=Instant(lifted_until)), BanRecord(until=Instant(2000))
    source, target = (
        Contents(nodes={}, values={"nodegate/bans/192.0.2.1": record_json(each)}) for each in records
    )
    assert changes_for(source, target).values == ({} if stays else source.values)


async def test_the_command_counts_what_it_copies_and_refuses_a_bad_target(
    single: StateDir, consul: ConsulAgent
) -> None:
    result = await run("registry", "move", consul.url, "--state", str(single.path), "--json")
    assert result.json == COUNTS | {"services_left": 0, "dry_run": False}
    for target in ("sqlite", "etcd://somewhere", "gateways://gw:14269"):
        result = await run("registry", "move", target, "--state", str(single.path))
        assert (result.code, "TARGET" in result.err) == (3, True), result
