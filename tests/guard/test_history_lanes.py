"""The lanes of calls that some nodes would respond to wrongly, without an error."""

from __future__ import annotations

import json

import pytest

from guard.policies import shipped
from nodegate.common.model import ALL_BLOCKS, Heights, Retention
from nodegate.enforcement.program import guard_entries
from nodegate.haproxy.guard.library import Guard

ACCOUNT = "0x" + "1" * 40


@pytest.fixture(scope="module")
def guard() -> Guard:
    entries = guard_entries(shipped("evm"), "evm")
    version, count = entries["evm"].split()
    return Guard("evm", [entries[f"evm/{version}/{number}"] for number in range(int(count))])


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
