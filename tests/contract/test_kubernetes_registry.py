"""The registry in Kubernetes, on a real API server and with no more than the documented Role."""

from __future__ import annotations

import asyncio
import gzip
import json
import os
import secrets
import time
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from contract.registry_contract import RegistryContract, a_node, by_id
from nodegate.daemon.clock import SteadyClock, SystemClock
from nodegate.daemon.cluster import lease_membership, records
from nodegate.daemon.cluster.exchange import shared_secret
from nodegate.daemon.cluster.lease import Lease
from nodegate.daemon.cluster.lease_membership import LeaseMembership
from nodegate.daemon.cluster.members import Member
from nodegate.daemon.cluster.membership import KnownGateways
from nodegate.errors import Conflict, NotFound, Refused, Unavailable
from nodegate.keys import store as api_keys
from nodegate.keys.definitions import KeyRecord, KeySettings, day_of
from nodegate.keys.usage import sharing
from nodegate.keys.usage.database import UsageStore
from nodegate.model import Instant, Intent, Seconds, Source
from nodegate.nodes.registry.kubernetes import KubernetesRegistry
from nodegate.nodes.sources.registry import SourcedRegistry
from nodegate.ports import Registry
from nodegate.store.kubernetes.contents import to_json
from nodegate.store.kubernetes.keys import KubernetesKeys
from nodegate.store.kubernetes.layout import USAGE_DAYS
from nodegate.store.kubernetes.shard import DATA_KEY
from support import TEST_TIMEOUT, running, until
from support.cluster.kubernetes import NAMESPACE, ApiServer


@pytest.fixture(scope="module")
def server() -> Iterator[ApiServer]:
    with ApiServer() as server:
        yield server


class KubernetesStore:
    """A cluster of its own. Broken by killing the API server."""

    def __init__(self, server: ApiServer, folder: Path) -> None:
        self.cluster = server.cluster()
        self.folder = folder
        self.break_ = server.kill
        self.heal = server.start
        self.opened: list[KubernetesRegistry] = []

    def registry(self, cache: str = "") -> KubernetesRegistry:
        clock = SteadyClock()
        file = self.folder / f"{cache or len(self.opened)}.json"
        self.opened.append(
            KubernetesRegistry(KubernetesKeys(self.cluster.settings, clock), clock, cache_file=file)
        )
        return self.opened[-1]

    def open(self) -> Registry:
        return self.registry()

    def keys(self) -> KubernetesKeys:
        return self.registry().keys

    async def close(self) -> None:
        for registry in self.opened:
            await registry.close()
        self.heal()


class DeclaredStore(KubernetesStore):
    def open(self) -> Registry:
        return SourcedRegistry(self.registry(), [a_node("declared-1", source=Source.FILE)])


@pytest.fixture
async def store(server: ApiServer, tmp_path: Path) -> AsyncIterator[KubernetesStore]:
    store = KubernetesStore(server, tmp_path)
    yield store
    await store.close()


@pytest.fixture
async def other(server: ApiServer, tmp_path: Path) -> AsyncIterator[KubernetesStore]:
    store = KubernetesStore(server, tmp_path)
    yield store
    await store.close()


class TestKubernetes(RegistryContract):
    pass


class TestDeclaredOverKubernetes(RegistryContract):
    @pytest.fixture
    async def store(self, server: ApiServer, tmp_path: Path) -> AsyncIterator[KubernetesStore]:
        store = DeclaredStore(server, tmp_path)
        yield store
        await store.close()


# ---- keys ----------------------------------------------------------------------------------------------

PREFIXES = (
    records.POLICIES, records.BANS, records.ALERTS, records.CHAINS, records.USAGE, api_keys.PREFIX,
    f"{sharing.PREFIX}2026-01-31/", "nodegate/of-a-later-release/",
)  # fmt: skip


@pytest.mark.parametrize("prefix", PREFIXES)
async def test_keys_have_compare_and_set_and_blocking_reads(store: KubernetesStore, prefix: str) -> None:
    here = store.keys()
    there = store.keys()
    key = f"{prefix}2001:db8::/64 ключ"
    value = bytes(range(256))
    listing = await there.below(prefix)
    waiting = asyncio.create_task(there.below(prefix, index=listing.index, wait=Seconds(TEST_TIMEOUT)))
    version = await here.put(key, value, version=0)
    woken = await waiting
    assert woken.index > listing.index
    assert [(entry.key, entry.value, entry.version) for entry in woken.entries.values()] == [
        (key, value, version)
    ]
    assert (await there.below("nodegate/")).entries == woken.entries
    assert await there.below(prefix, index=woken.index, wait=Seconds(0.1)) == woken
    for stale in (0, version - 1):
        with pytest.raises(Conflict):
            await there.put(key, b"", version=stale)
    await there.delete(key, version=await there.put(key, b""))
    assert await here.get(key) is None
    with pytest.raises(NotFound):
        await here.delete(key)


async def test_concurrent_writers_of_one_shard_lose_nothing(store: KubernetesStore) -> None:
    async def write(gateway: int) -> None:
        keys = store.keys()
        for number in range(10):
            await keys.put(f"{records.POLICIES}{gateway}-{number}", b"x", version=0)

    await asyncio.gather(*map(write, range(4)))
    assert len((await store.keys().below(records.POLICIES)).entries) == 40


async def test_secrets_are_only_in_secrets(store: KubernetesStore, server: ApiServer, tmp_path: Path) -> None:
    registry = store.registry()
    secret = await shared_secret(None, registry.keys, tmp_path / "secret")
    await registry.put(a_node(url="http://192.0.2.1/{key}", key="literal-key"))
    await registry.keys.put(f"{api_keys.PREFIX}alice", b"key-record")
    await registry.keys.put(f"{records.POLICIES}evm", b"a-policy")

    def stored(resource: str, field: str) -> bytes:
        path = (
            f"/api/v1/namespaces/{NAMESPACE}/{resource}?labelSelector=nodegate/cluster={store.cluster.name}"
        )
        return b"".join(
            gzip.decompress(b64decode(one[field][DATA_KEY])) for one in server.call("GET", path)["items"]
        )

    in_secrets = stored("secrets", "data")
    in_config_maps = stored("configmaps", "binaryData")
    assert b"a-policy" in in_config_maps
    for value in (secret, b"literal-key", b"key-record"):
        assert value in in_secrets
        assert value not in in_config_maps


async def test_clusters_in_one_namespace_do_not_mix(store: KubernetesStore, other: KubernetesStore) -> None:
    mine = store.registry("shared-file")
    await mine.put(a_node())
    await mine.read()
    await mine.close()
    theirs = other.registry("shared-file")
    assert theirs.cached() is None
    assert (await theirs.read()).nodes == ()
    misdirected = other.cluster.settings.model_copy(update={"url": (store.cluster.url,)})
    keys = KubernetesKeys(misdirected, SteadyClock())
    with pytest.raises(Refused, match=f"{store.cluster.name}.nodes"):
        await keys.get("nodegate/nodes/n1")
    await keys.aclose()


async def test_5000_nodes_with_keys_and_10000_api_keys_fit(store: KubernetesStore) -> None:
    registry = store.registry()
    nodes = [
        a_node(
            f"node-{number}",
            url=f"https://{secrets.token_hex(8)}.example.org/{{key}}",
            key=secrets.token_hex(32),
        )
        for number in range(5000)
    ]
    await registry.put_all(nodes)
    rotated = (
        KeyRecord(
            name=f"customer-{secrets.token_hex(8)}",
            settings=KeySettings(),
            hash=secrets.token_hex(32),
            ends_with="abcd",
            created_at=time.time(),
            previous_hash=secrets.token_hex(32),
            previous_expires_at=time.time(),
        )
        for _ in range(10_000)
    )
    values = {api_keys.PREFIX + record.name: record.model_dump_json().encode() for record in rotated}
    assert await registry.keys.put_missing(values) == 10_000
    assert await registry.keys.put_missing(values) == 0
    second = store.registry()
    assert len((await second.read()).nodes) == 5000
    assert {
        key: one.value for key, one in (await second.keys.below(api_keys.PREFIX)).entries.items()
    } == values


async def test_usage_of_api_keys_is_shared_for_31_days(store: KubernetesStore, tmp_path: Path) -> None:
    keys = store.keys()
    clock = SystemClock()
    usage = UsageStore(tmp_path / "usage.db")
    days = [day_of(clock.now()) - timedelta(age) for age in (30, 31)]
    await keys.put_missing({f"{sharing.PREFIX}{day}/gateway": b"" for day in days})
    for day in days:
        await sharing.SharedUsage(usage, keys, clock, days=USAGE_DAYS).sync(day)
    await usage.close()
    assert list((await keys.below(sharing.PREFIX)).entries) == [f"{sharing.PREFIX}{days[0]}/gateway"]


async def test_a_full_shard_refuses_new_nodes_but_not_a_drain(store: KubernetesStore) -> None:
    registry = store.registry()
    node = await registry.put(a_node())
    filler = "nodegate/nodes/filler"
    await registry.keys.put(filler, b"")
    await registry.keys.put(filler, os.urandom(920 * 1024))
    with pytest.raises(Refused, match=r"Secret default/.*\.nodes is full"):
        await registry.put(a_node("n2"))
    with pytest.raises(Refused, match="is full"):
        await registry.keys.put(filler, os.urandom(2**20))
    drained = await registry.put(replace(node, intent=Intent.DRAIN))
    assert by_id(await store.open().read()) == {"n1": drained}


@pytest.mark.parametrize("damage", ["deleted", "emptied"])
async def test_a_lost_shard_is_written_back_even_if_another_gateway_has_filled_it_since(
    store: KubernetesStore, server: ApiServer, damage: str
) -> None:
    registry = store.registry()
    node = await registry.put(a_node(intent=Intent.DRAIN))
    path = store.cluster.path("secrets", "nodes")
    if damage == "deleted":
        server.call("DELETE", path)
    else:
        server.call("PATCH", path, {"data": None})
    added = await store.open().put(a_node("n2"))
    found = await registry.read()
    assert found.loss is not None
    assert found.loss.nodes == ("n1",)
    assert (await store.open().read()).nodes == found.nodes == (node, added)


async def test_a_shard_that_is_replaced_by_its_older_contents_is_written_back(
    store: KubernetesStore, server: ApiServer
) -> None:
    registry = store.registry()
    removed, changed = await registry.put_all([a_node("removed"), a_node("changed")])
    path = store.cluster.path("secrets", "nodes")
    older = server.call("GET", path)["data"]
    await registry.delete(removed.id, removed.version)
    wanted = await registry.put_all([a_node("added"), replace(changed, intent=Intent.DRAIN)])
    server.call("PATCH", path, {"data": older})
    assert (await registry.read()).nodes == (await store.open().read()).nodes == wanted


async def test_each_write_tells_the_preceding_release_not_to_import_its_outdated_copy(
    store: KubernetesStore,
) -> None:
    registry = store.registry()
    await registry.put(a_node())
    stored = json.loads(to_json(registry.keys.shards["nodes"].contents))
    assert (stored["migration"], stored["tombstones"]) == ("done", {})


async def test_the_cache_outlives_a_restart_and_yields_to_the_api(store: KubernetesStore) -> None:
    first = store.registry("gateway")
    node = await first.put(a_node())
    await first.read()
    await first.close()
    await store.open().delete(node.id, node.version)
    restarted = store.registry("gateway")
    assert (cached := restarted.cached()) is not None
    assert cached.nodes == (node,)
    assert (await restarted.read()).nodes == ()


async def test_without_a_copy_as_after_a_restore_the_cached_nodes_are_written_back(
    store: KubernetesStore, server: ApiServer
) -> None:
    first = store.registry("gateway")
    node = await first.put(a_node())
    await first.read()
    await first.close()
    server.call("DELETE", store.cluster.path("secrets", "nodes"))
    assert (await store.registry("gateway").read()).nodes == (await store.open().read()).nodes == (node,)


async def test_the_cache_of_another_cluster_is_ignored_and_replaced(
    store: KubernetesStore, other: KubernetesStore
) -> None:
    first = other.registry("gateway")
    await first.put(a_node())
    await first.read()
    await first.close()
    moved = store.registry("gateway")
    assert moved.cached() is None
    assert (await moved.read()).nodes == ()
    await moved.close()
    assert store.registry("gateway").cached() is not None


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"not gzip", "damaged"),
        (gzip.compress(b"[]"), "damaged"),
        (gzip.compress(b'{"format": 2}'), "format 2"),
    ],
    ids=["bytes", "JSON", "newer"],
)
async def test_an_unreadable_shard_is_neither_empty_nor_overwritten(
    store: KubernetesStore, server: ApiServer, data: bytes, message: str
) -> None:
    registry = store.registry()
    path = store.cluster.path("secrets", "nodes")
    await registry.put(a_node())
    server.call("PATCH", path, {"data": {DATA_KEY: b64encode(data).decode()}})
    for call in (registry.read(), registry.put(a_node("n2"))):
        with pytest.raises(Unavailable, match=f"{store.cluster.name}.nodes cannot be read: .*{message}"):
            await call
    assert b64decode(server.call("GET", path)["data"][DATA_KEY]) == data


# ---- Leases --------------------------------------------------------------------------------------------


def membership(store: KubernetesStore, name: str, started: float = 1.0, port: int = 14269) -> LeaseMembership:
    clock = SteadyClock()
    me = Member(
        id=name,
        address="127.0.0.1",
        port=14267,
        peers=":14268",
        exchange=f":{port}",
        started_at=Instant(started),
    )
    file = store.folder / f"{name}-{secrets.token_hex(4)}.json"
    gateways = KnownGateways(file, me=name, forget_after=Seconds(60), clock=clock, changed=lambda: None)
    return LeaseMembership(keys=store.keys(), describe=lambda: me, health=lambda: "", gateways=gateways)


def alive(member: LeaseMembership) -> set[str]:
    return {name for name, each in member.gateways.members.items() if each.alive}


async def test_gateways_join_leave_and_expire(
    store: KubernetesStore, other: KubernetesStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lease_membership, "RENEW_INTERVAL", 0.1)
    a, b, c = (membership(store, name) for name in "abc")
    other_cluster = membership(other, "d")
    async with running(a.follow(), b.follow(), other_cluster.follow()):
        async with running(c.follow()):  # all three compete for the first Lease
            await until(lambda: all(alive(each) == {"a", "b", "c"} for each in (a, b, c)))
            assert a.gateways.members["b"].peers == "127.0.0.1:14268"
            await b.leave()
            await until(lambda: alive(a) == {"a", "c"})
            monkeypatch.setattr(lease_membership, "LEASE_DURATION", 1)
        await until(lambda: alive(a) == {"a"} and alive(other_cluster) == {"d"})
    assert a.faults == ()


async def test_two_gateways_with_one_name_are_reported(store: KubernetesStore) -> None:
    one = membership(store, "a")
    two = membership(store, "a", started=100)
    await one.start()
    await two.start()
    assert two.faults == ()  # it could be a restart
    await one.sync()
    assert "two gateways are named a" in one.faults[0]


async def test_one_gateway_becomes_the_leader(store: KubernetesStore) -> None:
    leases = [
        Lease(f"{NAMESPACE}/{store.cluster.name}", name, str(store.cluster.kubeconfig)) for name in "ab"
    ]
    async with running(*(lease.follow() for lease in leases)):
        await until(lambda: leases[0].holder and leases[0].holder == leases[1].holder)
    assert [lease.fault for lease in leases] == [None, None]
