"""Block production against nodes that reject registrations, or that change between two requests."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest

from nodegate.chains.beacon.registrations.formats import FEE_RECIPIENTS, PROPOSER_PREFERENCES
from nodegate.chains.beacon.registrations.store import FILE_NAME, RegistrationStore, Scope
from nodegate.chains.beacon.relay.proposals import Proposal
from nodegate.haproxy.contract.headers import ANSWERED
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.sending.lane import Lane
from support.clients.validator_registrations import ALICE, fee_recipient, parsed

NOW = 1_800_000_000.0
SLOT = 100
BLOCK = f"/eth/v3/validator/blocks/{SLOT}"
SCOPE = partial(Scope, "main", now=NOW, head=SLOT - 1)

DATA = {
    "/eth/v1/config/spec": {"SLOTS_PER_EPOCH": "16"},
    "/eth/v1/validator/duties/proposer/6": [{"slot": str(SLOT), "validator_index": "1"}],
}

Behaviour = Callable[[int, str, Any], tuple[int, int]]
"""From the requested node, the path and the JSON body to the status and the node that responds."""


class TwoNodes:
    """Stands in for a `Lane`. Validator 1 proposes."""

    def __init__(self, behaviour: Behaviour) -> None:
        self.reservation = MemoryBudget().reserve("client")
        self.requests: list[tuple[int, str, Any]] = []
        self._behaviour = behaviour

    async def picks(self) -> list[str]:
        return ["0", "1"]

    async def send(
        self, pick: str, _: str, path: str, body: bytes = b"", *_args: Any, **_options: Any
    ) -> HttpResponse:
        self.requests.append((int(pick), path, json.loads(body or "null")))
        status, responder = self._behaviour(*self.requests[-1])
        document = json.dumps({"data": DATA.get(path), "message": "no"}).encode()
        return HttpResponse(status=status, headers={ANSWERED: str(responder)}, body=document)

    async def produce(self, store: RegistrationStore) -> tuple[int, str | None]:
        response = await Proposal(cast("Lane", self), store, SCOPE, SLOT, BLOCK).produce()
        return response.status, response.headers.get(ANSWERED)


@pytest.fixture(autouse=True)
def no_hedging(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy machine must not make the first node look slow."""
    monkeypatch.setattr("nodegate.chains.beacon.relay.proposals.HEDGE_DELAY", 60)


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[RegistrationStore]:
    opened = RegistrationStore(tmp_path)
    await opened.put(SCOPE(FEE_RECIPIENTS), parsed(FEE_RECIPIENTS, [fee_recipient(1), fee_recipient(2)], NOW))
    yield opened
    await opened.close()


async def test_a_node_that_rejects_the_fee_recipient_gets_no_block_request(
    store: RegistrationStore,
) -> None:
    lane = TwoNodes(lambda node, path, _: (400 if (node, path) == (0, FEE_RECIPIENTS.path) else 200, node))
    assert await lane.produce(store) == (200, "1")
    assert (0, BLOCK, None) not in lane.requests


async def test_another_validators_rejected_item_does_not_cost_the_block(store: RegistrationStore) -> None:
    lane = TwoNodes(lambda node, _, items: (400 if fee_recipient(2) in (items or ()) else 200, node))
    assert await lane.produce(store) == (200, "0")
    assert lane.requests[-2:] == [(0, FEE_RECIPIENTS.path, [fee_recipient(1)]), (0, BLOCK, None)]


async def test_a_block_from_another_node_than_the_prepared_one_is_discarded(store: RegistrationStore) -> None:
    lane = TwoNodes(lambda node, path, _: (200, 9 if (node, path) == (0, BLOCK) else node))
    assert await lane.produce(store) == (200, "1")


async def test_nodes_that_have_all_failed_are_asked_once_more(store: RegistrationStore) -> None:
    lane = TwoNodes(lambda node, *_: (500 if len(lane.requests) <= 2 else 200, node))
    assert await lane.produce(store) == (200, "0")


async def test_a_bad_block_request_goes_to_one_node_only(store: RegistrationStore) -> None:
    lane = TwoNodes(lambda node, path, _: (400 if path == BLOCK else 200, node))
    assert await lane.produce(store) == (400, "0")
    assert {node for node, _, _ in lane.requests} == {0}


async def test_the_slots_proposer_preferences_are_sent_and_may_be_rejected(store: RegistrationStore) -> None:
    message = {
        "dependent_root": "0x" + "01" * 32,
        "validator_index": "1",
        "fee_recipient": ALICE,
        "target_gas_limit": "1",
    }
    items = [
        {"message": message | {"proposal_slot": str(slot)}, "signature": "0x" + "02" * 96}
        for slot in (SLOT, SLOT + 1)
    ]
    await store.put(SCOPE(PROPOSER_PREFERENCES), parsed(PROPOSER_PREFERENCES, items, NOW))
    lane = TwoNodes(lambda node, path, _: (400 if path == PROPOSER_PREFERENCES.path else 200, node))
    assert await lane.produce(store) == (200, "0")
    assert lane.requests[-2] == (0, PROPOSER_PREFERENCES.path, items[:1])


async def test_a_damaged_store_does_not_cost_the_block(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_bytes(b"garbage" * 1000)
    damaged = RegistrationStore(tmp_path)
    assert await TwoNodes(lambda node, *_: (200, node)).produce(damaged) == (200, "0")
    await damaged.close()
