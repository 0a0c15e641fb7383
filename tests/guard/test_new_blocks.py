"""Which calls need a block that some nodes may not have yet."""

from __future__ import annotations

import json

import pytest

from guard.policies import shipped
from nodegate.haproxy.contract.decision import ANY_BLOCK, PENDING_BLOCK, REQUIRED_BLOCK, Outcome
from nodegate.haproxy.guard.library import Guard
from nodegate.model import Heights
from nodegate.policy.compiler.program import guard_entries

SENDER = "0x" + "1" * 40
HASH = "0x" + "2" * 64


@pytest.fixture(scope="module")
def guard() -> Guard:
    entries = guard_entries(shipped("evm"), "evm")
    version, count = entries["evm"].split()
    return Guard("evm", [entries[f"evm/{version}/{number}"] for number in range(int(count))])


def newest(guard: Guard, *calls: tuple[object, ...]) -> int:
    """What the verdict says of calls in one request."""
    texts = [{"jsonrpc": "2.0", "id": 1, "method": method, "params": params} for method, *params in calls]
    body = json.dumps(texts if len(texts) > 1 else texts[0]).encode()
    allowed = guard.validate_body(body, heights=Heights(head=1000)).allowed
    assert allowed is not None
    return allowed.newest_block


@pytest.mark.parametrize(
    ("call", "needs"),
    [
        (("eth_getBlockByNumber", hex(1001), False), 1001),
        (("eth_getBlockByNumber", hex(990), False), 990),
        (("eth_getBlockByNumber", hex(500), False), 0),
        (("eth_getBlockByNumber", "latest", False), 0),
        (("eth_getBlockReceipts", hex(1001)), 1001),
        (("eth_getBlockReceipts", HASH), ANY_BLOCK),
        (("eth_getBlockByHash", HASH, False), ANY_BLOCK),
        (("eth_getTransactionReceipt", HASH), ANY_BLOCK),
        (("eth_getBalance", SENDER), 0),
        (("eth_getBalance", SENDER, hex(1001)), 1001),
        (("eth_getBalance", SENDER, {"blockNumber": hex(1001)}), 1001),
        (("eth_getBalance", SENDER, {"blockHash": HASH}), ANY_BLOCK),
        (("eth_getStorageAt", SENDER, HASH, "latest"), 0),
        (("eth_getLogs", {"fromBlock": hex(900), "toBlock": hex(1001)}), REQUIRED_BLOCK + 1001),
        (("eth_getLogs", {"fromBlock": hex(5), "toBlock": hex(9)}), REQUIRED_BLOCK + 9),
        (("eth_getTransactionCount", SENDER, "pending"), PENDING_BLOCK),
        (("eth_getBlockByNumber", hex(2**53), False), ANY_BLOCK - 1),
        (("eth_getLogs", {"fromBlock": hex(1001)}), 1001),
        (("eth_getLogs", {"blockHash": HASH}), ANY_BLOCK),
        (("eth_chainId",), 0),
    ],
)
def test_a_call_that_names_a_recent_block_or_a_hash_says_which_one_it_needs(
    guard: Guard, call: tuple[object, ...], needs: int
) -> None:
    assert newest(guard, call) == needs


def test_the_calls_of_a_batch_need_what_the_newest_one_needs(guard: Guard) -> None:
    calls = [("eth_getBlockByNumber", hex(number), False) for number in (999, 1002, 1)]
    assert newest(guard, *calls) == 1002


def test_a_range_in_a_batch_stays_required_beside_hashes_and_pending_state(guard: Guard) -> None:
    logs = ("eth_getLogs", {"fromBlock": hex(999), "toBlock": hex(1000)})
    others = [("eth_getTransactionReceipt", HASH), ("eth_getBalance", SENDER, "pending")]
    assert newest(guard, *others) == PENDING_BLOCK
    assert newest(guard, logs, *others) == REQUIRED_BLOCK + 1000


def test_a_range_beyond_the_head_leaves_its_batch_so_that_it_fails_alone(guard: Guard) -> None:
    calls = [("eth_chainId", []), ("eth_getLogs", [{"fromBlock": hex(999), "toBlock": hex(1001)}])]
    body = json.dumps(
        [{"jsonrpc": "2.0", "id": 1, "method": name, "params": params} for name, params in calls]
    )
    assert guard.validate_body(body.encode(), heights=Heights(head=1000)).outcome is Outcome.SPLIT
