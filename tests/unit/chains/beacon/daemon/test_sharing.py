"""Two gateways exchange validator registrations through a key-value store."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from nodegate.chains.beacon.daemon.sharing import (
    FULL_SYNC_INTERVAL,
    MAX_TOTAL_BYTES,
    RENEWAL_SECONDS,
    SharedRegistrations,
)
from nodegate.chains.beacon.registrations.formats import BUILDER_REGISTRATIONS, FEE_RECIPIENTS, HOUR, Topic
from nodegate.chains.beacon.registrations.store import RegistrationStore, Scope
from nodegate.model import Instant, Inventory, Node, Snapshot
from nodegate.model.validators import MAX_KUBERNETES_BYTES, PREFIX
from nodegate.store.sqlite import SqliteKeys
from support.clients.validator_registrations import BOB, builder_registration, fee_recipient, parsed

START = Instant(1_800_000_000.0)
NODE = Node(id="beacon-1", url="http://192.0.2.1:5052", kind="beacon")
SNAPSHOT = Snapshot(at=START, started_at=START, inventory=Inventory(nodes=(NODE,), index=1, read_at=START))


@dataclass
class Cluster:
    """The gateways' stores, and their common clock."""

    directory: Path
    time: float = START

    def __post_init__(self) -> None:
        self.keys = SqliteKeys(self.directory / "shared.db", self)
        self.stores = []
        for name in ("east", "west"):
            (self.directory / name).mkdir()
            self.stores.append(RegistrationStore(self.directory / name))
        self.limit(MAX_TOTAL_BYTES)

    def now(self) -> Instant:
        return Instant(self.time)

    def limit(self, max_bytes: int) -> None:
        self.gateways = [
            SharedRegistrations(store, self.keys, self, lambda: SNAPSHOT, max_bytes) for store in self.stores
        ]

    async def register(self, gateway: int, topic: Topic, items: list[dict[str, Any]]) -> None:
        self.time += 1
        await self.stores[gateway].put(Scope("main", topic, self.time, None), parsed(topic, items, self.time))

    async def items(self, gateway: int, topic: Topic = FEE_RECIPIENTS) -> list[dict[str, Any]]:
        stored = await self.stores[gateway].read(Scope("main", topic, self.time, None))
        return [json.loads(each.item) for each in stored]

    async def sync(self) -> None:
        for gateway in (*self.gateways, self.gateways[0]):
            await gateway.sync(await self.keys.below(PREFIX))

    async def values(self) -> dict[str, bytes]:
        return {key: entry.value for key, entry in (await self.keys.below(PREFIX)).entries.items()}


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    opened = Cluster(tmp_path)
    yield opened
    for store in (*opened.stores, opened.keys):
        await store.close()


async def test_both_gateways_end_up_with_what_a_client_sent_last(cluster: Cluster) -> None:
    await cluster.register(1, FEE_RECIPIENTS, [fee_recipient(1), fee_recipient(2)])
    await cluster.register(0, FEE_RECIPIENTS, [fee_recipient(2, BOB), fee_recipient(3)])
    await cluster.sync()
    expected = [fee_recipient(1), fee_recipient(2, BOB), fee_recipient(3)]
    assert await cluster.items(0) == await cluster.items(1) == expected


async def test_a_write_that_loses_the_compare_and_set_is_repeated(cluster: Cluster) -> None:
    outdated = await cluster.keys.below(PREFIX)
    for gateway, item in enumerate((fee_recipient(1), fee_recipient(1, BOB))):
        await cluster.register(gateway, FEE_RECIPIENTS, [item])
        await cluster.gateways[gateway].sync(outdated)
    await cluster.sync()
    assert await cluster.items(0) == [fee_recipient(1, BOB)]


async def test_repetitions_are_written_rarely_but_keep_an_item_alive_until_they_end(cluster: Cluster) -> None:
    await cluster.register(0, FEE_RECIPIENTS, [fee_recipient(1)])
    await cluster.sync()
    before = await cluster.values()
    for pause, is_written in ((FULL_SYNC_INTERVAL, False), (RENEWAL_SECONDS, True)):
        cluster.time += pause
        await cluster.register(0, FEE_RECIPIENTS, [fee_recipient(1)])
        await cluster.sync()
        assert (await cluster.values() != before) is is_written
    cluster.time += HOUR - 1
    assert await cluster.items(1) == [fee_recipient(1)]
    cluster.time += 2
    await cluster.sync()
    assert await cluster.values() == {}


async def test_a_damaged_value_is_replaced(cluster: Cluster) -> None:
    await cluster.register(0, FEE_RECIPIENTS, [fee_recipient(1)])
    await cluster.sync()
    before = await cluster.values()
    await cluster.keys.put(next(iter(before)), b"garbage")
    await cluster.sync()
    assert await cluster.values() == before


@pytest.mark.parametrize(("max_bytes", "has_all"), [(MAX_TOTAL_BYTES, True), (MAX_KUBERNETES_BYTES, False)])
async def test_the_fee_recipients_of_10000_validators_fit_beside_builder_registrations(
    cluster: Cluster, max_bytes: int, has_all: bool
) -> None:
    cluster.limit(max_bytes)
    builder = [builder_registration(index) for index in range(10_000)]
    await cluster.register(0, BUILDER_REGISTRATIONS, builder)
    await cluster.sync()
    distinct = [fee_recipient(index, item["signature"][:42]) for index, item in enumerate(builder)]
    await cluster.register(0, FEE_RECIPIENTS, distinct)
    await cluster.sync()
    assert len(await cluster.items(1)) == 10_000
    assert (len(await cluster.items(1, BUILDER_REGISTRATIONS)) == 10_000) is has_all
    assert sum(map(len, (await cluster.values()).values())) <= max_bytes
    assert cluster.gateways[0].faults == ()


async def test_fee_recipients_that_do_not_fit_are_a_fault(cluster: Cluster) -> None:
    cluster.limit(10)
    await cluster.register(0, FEE_RECIPIENTS, [fee_recipient(1)])
    await cluster.sync()
    assert cluster.gateways[0].faults == (
        "pool main has too many fee recipients to share them all with other gateways",
    )
