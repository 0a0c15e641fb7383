"""Which reads even a correct node may fail, by the block that the guard finds in each call."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from guard.policies import shipped
from guard.test_history_lanes import ACCOUNT, guard_of
from nodegate.haproxy.protocol.wire import encode_heights
from nodegate.model import ALL_BLOCKS, Heights, Retention
from nodegate.policy.values import Policy
from nodegate.relay.routing.context import is_lack_expected

HASH = "0x" + "2" * 64
UNKNOWN = Retention()


def is_expected(document: object, state: Retention = UNKNOWN, policy: Policy | None = None) -> bool:
    """Whether a correct node may lack the data for this request, in a pool whose head is block 1,000."""
    guard = guard_of(policy or shipped("evm"))
    heights = Heights(head=1000, state=state)
    body = json.dumps(document).encode()
    decision = guard.validate_body(body, heights=heights)
    assert decision.allowed
    gateway = SimpleNamespace(calls_in=lambda _: guard.validate_calls((), body, heights=heights))
    return is_lack_expected(SimpleNamespace(heights=encode_heights(heights)), decision, gateway)


def call(method: str, params: object) -> dict[str, object]:
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


def balance(block: object) -> dict[str, object]:
    return call("eth_getBalance", [ACCOUNT, block])


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize(
    ("block", "state", "expected"),
    [
        ("latest", UNKNOWN, False),
        ("finalized", UNKNOWN, False),
        (hex(1001), UNKNOWN, True),
        (hex(880), UNKNOWN, False),
        (hex(879), UNKNOWN, True),
        ({"blockNumber": hex(879)}, UNKNOWN, True),
        ("0x0", UNKNOWN, True),
        ("earliest", UNKNOWN, True),
        ({"blockHash": HASH}, UNKNOWN, True),
        ({"blockHash": HASH}, Retention(500, 500), True),
        (hex(500), Retention(500), True),
    ],
)
def test_a_node_may_lack_future_and_old_state(
    block: object, state: Retention, expected: bool, is_batch: bool
) -> None:
    document = [balance("latest"), balance(block)] if is_batch else balance(block)
    assert is_expected(document, state) is expected


@pytest.mark.parametrize("block", [hex(499), "earliest", {"blockHash": HASH}])
@pytest.mark.parametrize("state", [Retention(500), Retention(ALL_BLOCKS)])
def test_a_confirmed_archive_node_must_have_old_state(block: object, state: Retention) -> None:
    assert not is_expected(balance(block), state)


def test_an_old_block_is_not_old_state() -> None:
    assert not is_expected(call("eth_getBlockByNumber", ["0x1", False]))


@pytest.mark.parametrize(("height", "expected"), [("0", False), ("1", True), ("999", False)])
def test_the_decimal_height_zero_means_the_current_state(height: str, expected: bool) -> None:
    query = call("abci_query", {"path": "/cosmos.bank.v1beta1.Query/Balance", "data": "", "height": height})
    policy = shipped("cometbft")
    methods = {"abci_query": policy.methods["abci_query"].model_copy(update={"state": "height"})}
    assert is_expected(query, policy=policy.model_copy(update={"methods": methods})) is expected
