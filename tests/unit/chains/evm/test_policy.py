"""Lanes of the shipped EVM policy."""

from __future__ import annotations

from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.pools import lanes


def test_transactions_that_wait_for_their_block_share_no_lane_and_are_never_sent_twice() -> None:
    policy = load_policy("evm").policy
    waiting = "eth_sendRawTransactionSync"
    lane = policy.lane(waiting, policy.methods[waiting])
    assert [name for name, method in policy.methods.items() if policy.lane(name, method) == lane] == [waiting]
    assert lanes(policy)[lane].once
