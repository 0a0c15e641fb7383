"""A simulated beacon node's answers, by its routes and its faults."""

from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.common.model import Instant, Seconds
from nodegate.tools.lab.beacon import EVENTS_PATH, SLOTS_PER_EPOCH, BeaconNode
from nodegate.tools.lab.chain import Chain
from nodegate.tools.lab.faults import fault
from nodegate.tools.lab.http1 import Request
from nodegate.tools.lab.outcomes import Forwarded, Reply

NOW = Instant(1_780_000_000.0)


@pytest.fixture
def node() -> BeaconNode:
    return BeaconNode(Chain(seed="test", now=NOW), name="beacon-1", delay=Seconds(0.0))


def got(node: BeaconNode, target: str, method: str = "GET") -> tuple[int, Any]:
    request = Request(method=method, target=target, headers={}, body=b"", keep_alive=True)
    _, reply = node.dispatch(request, NOW)
    assert isinstance(reply, Reply)
    body = node.encode(reply, Seconds(0.0))
    return reply.status, json.loads(body)["data"] if reply.status == 200 and body else None


def test_a_node_that_lags_is_syncing_once_it_is_an_epoch_behind(node: BeaconNode) -> None:
    assert got(node, "/eth/v1/node/health")[0] == 200
    for behind, syncing in ((SLOTS_PER_EPOCH, False), (SLOTS_PER_EPOCH + 1, True)):
        node.set_fault(fault("lag", milestones=behind), NOW)
        told = got(node, "/eth/v1/node/syncing")[1]
        assert (told["sync_distance"], told["is_syncing"], told["el_offline"]) == (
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


def test_what_it_does_not_have_is_refused_and_events_only_with_a_program() -> None:
    chain = Chain(seed="test", now=NOW)
    plain = BeaconNode(chain, name="a", delay=Seconds(0.0))
    assert (got(plain, EVENTS_PATH)[0], got(plain, "/eth/v1/node/version", "POST")[0]) == (404, 405)
    able = BeaconNode(chain, name="b", delay=Seconds(0.0), events="http://127.0.0.1:1")
    request = Request(
        method="GET", target=f"{EVENTS_PATH}?topics=head", headers={}, body=b"", keep_alive=True
    )
    assert able.dispatch(request, NOW) == (EVENTS_PATH, Forwarded("http://127.0.0.1:1"))
