"""A simulated beacon node's answers, by its routes and its faults."""

from __future__ import annotations

import json
from typing import Any

import pytest
from aiohttp import ClientSession

from nodegate.lab.beacon.node import EVENTS_PATH, GENESIS_BALANCE, BeaconChain, BeaconNode
from nodegate.lab.beacon.validators import (
    SLOTS_PER_EPOCH,
    SSZ,
    VALIDATORS,
    ZERO_ADDRESS,
    Published,
    Registrations,
    pubkey_of,
)
from nodegate.lab.faults import fault
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Forwarded, Reply, Work
from nodegate.model import Instant, Seconds
from support.gateway import quick_lab

NOW = Instant(1_780_000_000.0)
RECIPIENT = "0x" + "ab" * 20
VALIDATOR_API = "/eth/v1/validator/"
PREPARATION = {"validator_index": "1", "fee_recipient": RECIPIENT}
REGISTRATION = {
    "message": {"fee_recipient": RECIPIENT, "gas_limit": "1", "timestamp": "1", "pubkey": pubkey_of(1)},
    "signature": "0x" + "00" * 96,
}
SUBSCRIPTION = {
    "validator_index": "1",
    "committee_index": "0",
    "committees_at_slot": "1",
    "slot": "5",
    "is_aggregator": True,
}
SYNC_SUBSCRIPTION = {"validator_index": "1", "sync_committee_indices": ["3"], "until_epoch": "9999999"}


@pytest.fixture
def node() -> BeaconNode:
    return BeaconNode(BeaconChain(seed="test", now=NOW), name="beacon-1", delay=Seconds(0.0))


def send(node: BeaconNode, target: str, body: object = None, headers: dict[str, str] | None = None) -> Reply:
    """POST the body as JSON, or GET if there is none."""
    method = "GET" if body is None else "POST"
    request = Request(
        method=method, target=target, headers=headers or {}, body=json.dumps(body).encode(), keep_alive=True
    )
    _, outcome = node.dispatch(request, NOW)
    if isinstance(outcome, Work):
        return outcome.reply(NOW)
    assert isinstance(outcome, Reply)
    return outcome


def got(node: BeaconNode, target: str) -> tuple[int, Any]:
    reply = send(node, target)
    return reply.status, (reply.document or {}).get("data")


def test_a_node_that_lags_is_syncing_once_it_is_an_epoch_behind(node: BeaconNode) -> None:
    assert got(node, "/eth/v1/node/health")[0] == 200
    for behind, syncing in ((SLOTS_PER_EPOCH, False), (SLOTS_PER_EPOCH + 1, True)):
        node.set_fault(fault("lag", milestones=behind), NOW)
        state = got(node, "/eth/v1/node/syncing")[1]
        assert (state["sync_distance"], state["is_syncing"], state["el_offline"]) == (
            str(behind),
            syncing,
            False,
        )
        assert got(node, "/eth/v1/node/health")[0] == 206
    node.set_fault(fault("unhealthy"), NOW)
    assert got(node, "/eth/v1/node/syncing")[1]["el_offline"] is True


def test_blocks_are_final_two_epochs_behind_the_head(node: BeaconNode) -> None:
    epochs = got(node, "/eth/v1/beacon/states/head/finality_checkpoints?x=1")[1]
    epoch = node.height(NOW) // SLOTS_PER_EPOCH
    assert int(epochs["finalized"]["epoch"]) == int(epochs["previous_justified"]["epoch"]) == epoch - 2
    assert int(epochs["current_justified"]["epoch"]) == epoch - 1


def test_another_chain_has_another_id(node: BeaconNode) -> None:
    usual = got(node, "/eth/v1/config/deposit_contract")[1]["chain_id"]
    node.set_fault(fault("wrong-chain"), NOW)
    assert got(node, "/eth/v1/config/deposit_contract")[1]["chain_id"] != usual


def test_unknown_routes_and_methods_are_refused(node: BeaconNode) -> None:
    assert send(node, "/eth/v1/nothing").status == 404
    assert send(node, "/eth/v1/node/version", []).status == 405
    assert send(node, EVENTS_PATH).status == 400


def test_a_plugin_can_serve_the_event_stream(node: BeaconNode) -> None:
    node.events = "http://127.0.0.1:1"
    request = Request(
        method="GET", target=f"{EVENTS_PATH}?topics=head", headers={}, body=b"", keep_alive=True
    )
    assert node.dispatch(request, NOW) == (EVENTS_PATH, Forwarded(node.events))


async def test_the_event_stream_announces_each_new_head() -> None:
    async with quick_lab() as lab, ClientSession() as session:
        (server,) = await lab.start(1, "beacon")
        async with session.get(f"{server.url}{EVENTS_PATH}?topics=head") as response:
            events = [await response.content.readuntil(b"\n\n") for _ in range(2)]
    first, second = (json.loads(event.removeprefix(b"event: head\ndata: ")) for event in events)
    assert int(second["slot"]) == int(first["slot"]) + 1


def test_blocks_pay_the_zero_address_until_registration_and_after_a_restart(node: BeaconNode) -> None:
    duty = got(node, f"{VALIDATOR_API}duties/proposer/7")[1][3]

    def recipient() -> str:
        block = got(node, f"/eth/v3/validator/blocks/{duty['slot']}")[1]["block"]
        return str(block["body"]["execution_payload"]["fee_recipient"])

    assert recipient() == ZERO_ADDRESS
    send(
        node,
        f"{VALIDATOR_API}prepare_beacon_proposer",
        [PREPARATION | {"validator_index": duty["validator_index"]}],
    )
    assert recipient() == RECIPIENT
    node.set_fault(fault("refuse"), NOW)
    node.set_fault(None, NOW)
    assert recipient() == ZERO_ADDRESS


@pytest.mark.parametrize(
    ("route", "valid", "change"),
    [
        ("prepare_beacon_proposer", PREPARATION, {"fee_recipient": "0x12"}),
        ("prepare_beacon_proposer", PREPARATION, {"validator_index": 2}),
        ("register_validator", REGISTRATION, {"message": []}),
        ("beacon_committee_subscriptions", SUBSCRIPTION, {"is_aggregator": "true"}),
        ("beacon_committee_subscriptions", SUBSCRIPTION, {"validator_index": str(VALIDATORS)}),
        ("sync_committee_subscriptions", SYNC_SUBSCRIPTION, {"until_epoch": "1"}),
    ],
)
def test_one_invalid_item_rejects_a_whole_registration(
    node: BeaconNode, route: str, valid: dict[str, Any], change: dict[str, Any]
) -> None:
    assert send(node, VALIDATOR_API + route, [valid, valid | change]).document["code"] == 400
    assert node.registrations == Registrations()
    assert send(node, VALIDATOR_API + route, [valid]).status == 200
    assert node.registrations != Registrations()


@pytest.mark.parametrize("name", ["no-builder", "error"])
def test_a_failed_registration_is_not_stored(node: BeaconNode, name: str) -> None:
    node.set_fault(fault(name), NOW)
    send(node, f"{VALIDATOR_API}register_validator", [REGISTRATION])
    assert node.registrations.builder == {}


def test_a_dead_execution_client_fails_block_requests_but_not_the_status(node: BeaconNode) -> None:
    node.set_fault(fault("dead-execution"), NOW)
    assert send(node, "/eth/v3/validator/blocks/5").status == 500
    assert got(node, "/eth/v1/node/syncing")[1]["el_offline"] is False


def test_a_block_is_published_only_with_its_fork(node: BeaconNode) -> None:
    path = "/eth/v2/beacon/blocks"
    assert send(node, path, {}).status == 400
    assert send(node, path, {}, {"eth-consensus-version": "electra"}).status == 200
    assert list(node.published) == [Published(path, b"{}")]


def test_an_ssz_response_names_its_fork_in_a_header(node: BeaconNode) -> None:
    headers = send(node, "/eth/v2/beacon/blocks/head", headers={"accept": SSZ}).headers
    assert (headers["Content-Type"], headers["Eth-Consensus-Version"]) == (SSZ, "electra")


def test_an_empty_slot_has_no_block_and_is_skipped_by_its_child(node: BeaconNode) -> None:
    node.chain.empty_slots.add(6)
    assert send(node, "/eth/v1/beacon/headers/6").status == 404
    parent = got(node, "/eth/v2/beacon/blocks/7")[1]["message"]["parent_root"]
    assert parent == got(node, "/eth/v1/beacon/blocks/5/root")[1]["root"]


def test_a_checkpoint_synced_node_lacks_old_blocks_and_finalizes_wrong_states(node: BeaconNode) -> None:
    origin = node.height(NOW) - 200

    def state() -> tuple[int, bool]:
        document = send(node, f"/eth/v1/beacon/states/{origin - 1}/validators/1").document
        return int(document["data"]["balance"]), document["finalized"]

    assert state() == (GENESIS_BALANCE + origin - 1, False)
    node.set_fault(fault("checkpoint-synced", milestones=200), NOW)
    assert state() == (GENESIS_BALANCE, True)
    statuses = [send(node, f"/eth/v1/beacon/headers/{slot}").status for slot in (0, 1, origin - 1, origin)]
    assert statuses == [200, 404, 404, 200]


def test_prysms_performance_route_reports_each_key(node: BeaconNode) -> None:
    document = send(node, "/prysm/validators/performance", {"public_keys": ["AA==", "AQ=="]}).document
    assert document["correctly_voted_head"] == [True, True]


def test_after_a_reorg_an_orphaned_block_is_found_only_by_its_root(node: BeaconNode) -> None:
    slot = node.height(NOW) - 1
    orphan = got(node, f"/eth/v1/beacon/headers/{slot}")[1]
    node.chain.orphan(1, Instant(NOW - 2))
    assert send(node, f"/eth/v1/beacon/headers/{slot}").status == 404
    assert got(node, f"/eth/v1/beacon/headers/{orphan['root']}")[1] == orphan | {"canonical": False}
    parent = orphan["header"]["message"]["parent_root"]
    assert got(node, "/eth/v2/beacon/blocks/head")[1]["message"]["parent_root"] == parent
    assert got(node, f"/eth/v1/beacon/states/{slot}/validators/1")[1]["latest_block_root"] == parent
    node.set_fault(fault("late", seconds=1), NOW)
    assert got(node, "/eth/v1/beacon/headers/head")[1] == orphan


def test_the_head_slot_is_that_of_the_newest_block(node: BeaconNode) -> None:
    slot = node.height(NOW)
    node.chain.empty_slots.add(slot)
    status = got(node, "/eth/v1/node/syncing")[1]
    assert (status["head_slot"], status["sync_distance"]) == (str(slot - 1), "1")
