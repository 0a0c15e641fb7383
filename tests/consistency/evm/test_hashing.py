"""The simulated chain's hashes are those that a gateway recomputes."""

from __future__ import annotations

import pytest

from consistency.evm.chain import Chain
from consistency.evm.hashing import HashedBlock
from consistency.evm.transactions import ACCOUNTS, Transaction
from nodegate.chains.evm.proofs import header_matches, receipts_match, transactions_match


@pytest.mark.parametrize("count", [0, 1, 2, 18])
def test_a_hashed_block_passes_the_gateways_independent_checks(count: int) -> None:
    chain = Chain(1, block_type=HashedBlock)
    sent = [Transaction(account, 0) for account in ACCOUNTS[:count]]
    block = chain.extend(chain.genesis(0), 1, sent, skip=3000).head
    document = block.document(full=True)
    assert header_matches(document)
    assert transactions_match(document)
    assert receipts_match(document, block.receipts)
    assert {each.hash for each in sent} <= set(block.transactions)
    assert all(log["blockHash"] == block.hash for log in block.logs)
