"""The lanes of calls that only some nodes can serve."""

from __future__ import annotations

import json

import pytest

from guard.policies import shipped
from nodegate.base.documents import parse
from nodegate.haproxy.contract.decision import Outcome
from nodegate.haproxy.guard.library import Guard
from nodegate.kinds.policies import load_policy
from nodegate.model import ALL_BLOCKS, Heights, Retention
from nodegate.policy.compiler.program import guard_entries
from nodegate.policy.values import Policy

ACCOUNT = "0x" + "1" * 40


def guard_of(policy: Policy) -> Guard:
    entries = guard_entries(policy, "evm")
    version, count = entries["evm"].split()
    return Guard("evm", [entries[f"evm/{version}/{number}"] for number in range(int(count))])


@pytest.fixture(scope="module")
def guard() -> Guard:
    return guard_of(shipped("evm"))


def lane(guard: Guard, heights: Heights, method: str, *params: object) -> str | None:
    """None if the call is refused."""
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()
    decision = guard.validate_body(body, heights=heights)
    return None if decision.allowed is None else decision.call.lane


@pytest.mark.parametrize("block", [hex(1000), hex(1001), "safe", "finalized", {"blockHash": "0x" + "2" * 64}])
def test_every_fixed_block_avoids_a_node_that_ignores_the_block_parameter(
    guard: Guard, block: object
) -> None:
    heights = Heights(head=1000, state=Retention(ALL_BLOCKS))
    assert lane(guard, heights, "eth_getBalance", ACCOUNT, block) == "archive"
    assert lane(guard, heights, "eth_getBalance", ACCOUNT, "latest") != "archive"


@pytest.mark.parametrize("block", [hex(999), "earliest", "safe", "finalized", {"blockHash": "0x" + "2" * 64}])
def test_older_state_is_refused_if_all_nodes_ignore_the_block_parameter(guard: Guard, block: object) -> None:
    heights = Heights(head=1000, final=936, state=Retention(first=1000))
    assert lane(guard, heights, "eth_getBalance", ACCOUNT, block) is None
    assert all(lane(guard, heights, "eth_getBalance", ACCOUNT, each) for each in ("latest", hex(1000)))


@pytest.mark.parametrize("start", ["0x0", "earliest"])
def test_a_log_range_from_genesis_avoids_nodes_without_old_logs_or_is_refused(
    guard: Guard, start: str
) -> None:
    query = {"fromBlock": start, "toBlock": hex(400)}
    old = {"fromBlock": "0x1", "toBlock": hex(400)}
    some = Heights(head=1000, receipts=Retention(300))
    assert lane(guard, some, "eth_getLogs", query) == lane(guard, some, "eth_getLogs", old)
    assert lane(guard, some, "eth_getLogs", query) != lane(guard, Heights(head=1000), "eth_getLogs", query)
    assert lane(guard, Heights(head=1000, receipts=Retention(300, 300)), "eth_getLogs", query) is None


UNEQUAL = Heights(head=1000, state=Retention(900), blocks=Retention(500), receipts=Retention(500))
CALLS = {
    "latest": ("eth_getBalance", [ACCOUNT, "latest"]),
    "head": ("eth_blockNumber", []),
    "old-state": ("eth_getBalance", [ACCOUNT, hex(600)]),
    "old-block": ("eth_getBlockByNumber", [hex(100), False]),
    "old-receipts": ("eth_getBlockReceipts", [hex(100)]),
    "send": ("eth_sendRawTransaction", ["0x" + "ab" * 100]),
}


def batch(*names: str) -> bytes:
    calls = (
        {"jsonrpc": "2.0", "id": number, "method": CALLS[name][0], "params": CALLS[name][1]}
        for number, name in enumerate(names)
    )
    return json.dumps(list(calls)).encode()


@pytest.mark.parametrize(
    ("names", "groups"),
    [
        ("latest old-state", [1, 2]),
        ("old-block old-state", [1, 2]),
        ("latest old-state old-block old-receipts head old-state old-block", [1, 2, 3, 4, 1, 2, 3]),
        ("latest old-state send latest old-state", [1, 2, 3, 4, 5]),
    ],
)
def test_calls_that_need_different_nodes_are_not_sent_together(
    guard: Guard, names: str, groups: list[int]
) -> None:
    body = batch(*names.split())
    assert guard.validate_body(body, heights=UNEQUAL).outcome is Outcome.SPLIT
    assert [call.group for call in guard.validate_calls([], body, heights=UNEQUAL)] == groups


@pytest.mark.parametrize(
    ("names", "heights", "expected"),
    [("old-state old-state", UNEQUAL, "archive"), ("latest old-state", Heights(head=1000), "read")],
)
def test_calls_that_need_the_same_nodes_stay_together(
    guard: Guard, names: str, heights: Heights, expected: str
) -> None:
    assert guard.validate_body(batch(*names.split()), heights=heights).call.lane == expected


def test_a_call_that_needs_a_feature_is_not_sent_together_with_one_that_does_not() -> None:
    text = 'kind = "evm"\n[methods.eth_getBalance]\nfeature = "debug"\n'
    guard = guard_of(load_policy("evm", parse(text, file="evm.toml")).policy)
    body = batch("head", "latest", "head")
    assert guard.validate_body(body).outcome is Outcome.SPLIT
    assert [call.group for call in guard.validate_calls([], body)] == [1, 2, 1]
