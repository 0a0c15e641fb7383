"""The store of validator registrations: order, expiry and capacity."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.chains.beacon.registrations.formats import COMMITTEE_SUBSCRIPTIONS, FEE_RECIPIENTS, HOUR
from nodegate.chains.beacon.registrations.store import RegistrationStore, Scope
from support.clients.validator_registrations import ALICE, BOB, committee_subscription, fee_recipient, parsed
from support.disks import reading

NOW = 1_800_000_000.0
SCOPE = Scope("main", FEE_RECIPIENTS, NOW, 100)


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[RegistrationStore]:
    opened = RegistrationStore(tmp_path)
    yield opened
    await opened.close()


async def recipients(store: RegistrationStore, scope: Scope = SCOPE, after: int = 0) -> dict[str, str]:
    return {each.key: json.loads(each.item)["fee_recipient"] for each in await store.read(scope, after=after)}


async def test_reading_creates_no_file(store: RegistrationStore, tmp_path: Path) -> None:
    assert await store.read(SCOPE) == []
    assert await store.revisions() == {}
    assert not list(tmp_path.iterdir())  # noqa: ASYNC240


async def test_a_change_is_a_new_revision_but_a_repetition_is_not(store: RegistrationStore) -> None:
    for _ in range(2):
        await store.put(SCOPE, parsed(FEE_RECIPIENTS, [fee_recipient(1), fee_recipient(2)], NOW))
    assert await store.revisions() == {("main", "fee-recipients"): 1}
    await store.put(SCOPE, parsed(FEE_RECIPIENTS, [fee_recipient(1), fee_recipient(2, BOB)], NOW))
    assert await store.revisions() == {("main", "fee-recipients"): 2}
    assert await recipients(store, after=1) == {"2": BOB}
    assert await recipients(store, SCOPE._replace(pool="other")) == {}


async def test_a_fee_recipient_expires_an_hour_after_it_was_last_sent(store: RegistrationStore) -> None:
    await store.put(SCOPE, parsed(FEE_RECIPIENTS, [fee_recipient(1), fee_recipient(2)], NOW))
    await store.put(SCOPE._replace(now=NOW + 60), parsed(FEE_RECIPIENTS, [fee_recipient(2)], NOW + 60))
    assert await recipients(store, SCOPE._replace(now=NOW + HOUR + 1)) == {"2": ALICE}


async def test_a_subscription_expires_after_its_slot(store: RegistrationStore) -> None:
    scope = SCOPE._replace(topic=COMMITTEE_SUBSCRIPTIONS)
    items = [committee_subscription(1, slot) for slot in (101, 102, 2**64 - 1)]
    await store.put(scope, parsed(scope.topic, items, NOW))
    assert [json.loads(each.item) for each in await store.read(scope._replace(head=102))] == items[1:]


async def test_a_peers_item_replaces_only_an_older_one(store: RegistrationStore) -> None:
    await store.put(SCOPE, parsed(FEE_RECIPIENTS, [fee_recipient(1), fee_recipient(2)], NOW))
    await store.merge(SCOPE, parsed(FEE_RECIPIENTS, [fee_recipient(1, BOB)], NOW - 1))
    await store.merge(SCOPE, parsed(FEE_RECIPIENTS, [fee_recipient(2, BOB)], NOW + 1))
    assert await recipients(store) == {"1": ALICE, "2": BOB}


async def test_a_clients_change_wins_over_a_peer_whose_clock_is_ahead(store: RegistrationStore) -> None:
    from_peer = parsed(FEE_RECIPIENTS, [fee_recipient(1, BOB)], NOW + 30)
    await store.merge(SCOPE, from_peer)
    await store.put(SCOPE, parsed(FEE_RECIPIENTS, [fee_recipient(1, ALICE)], NOW))
    await store.merge(SCOPE, from_peer)
    assert await recipients(store) == {"1": ALICE}


async def test_a_full_pool_accepts_known_validators_and_new_ones_after_expiry(
    store: RegistrationStore,
) -> None:
    scope = SCOPE._replace(topic=replace(FEE_RECIPIENTS, capacity=2))
    await store.put(scope, parsed(scope.topic, [fee_recipient(1), fee_recipient(2)], NOW))
    newcomer = parsed(scope.topic, [fee_recipient(3)], NOW)
    assert await store.has_room(scope, parsed(scope.topic, [fee_recipient(2, BOB)], NOW))
    assert not await store.has_room(scope, newcomer)
    assert await store.has_room(scope._replace(now=NOW + HOUR), newcomer)


async def test_a_registration_is_stored_while_another_program_reads_the_file(
    store: RegistrationStore, tmp_path: Path
) -> None:
    await store.put(SCOPE, parsed(FEE_RECIPIENTS, [fee_recipient(1)], NOW))
    with reading(tmp_path / "validators.db"):
        await store.put(SCOPE, parsed(FEE_RECIPIENTS, [fee_recipient(2)], NOW))
    assert len(await recipients(store)) == 2
