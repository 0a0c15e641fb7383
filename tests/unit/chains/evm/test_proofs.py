"""Every hashed field counts, and no input raises. `scenarios/trust/test_geth_proofs.py` has all types of transaction."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.chains.evm.proofs import (
    HEADER_FIELDS,
    are_standard,
    header_matches,
    receipts_match,
    transactions_match,
    withdrawals_match,
)
from support.nodes.hashed_chain import HashedChain, truncated

CHAIN = HashedChain(1)
BLOCK = CHAIN.blocks[1]
RECEIPTS = CHAIN.receipts[1]

JUNK = st.recursive(
    st.booleans()
    | st.integers()
    | st.sampled_from(["0x0123", "0x-1", "0x_1", "0x 1", "0x\u0661", "1", "\ud800"]),
    lambda inner: st.lists(inner, min_size=1, max_size=2) | st.dictionaries(st.just("type"), inner),
    max_leaves=3,
)


def test_a_true_block_passes_and_an_incomplete_one_fails() -> None:
    assert header_matches(BLOCK)
    assert transactions_match(BLOCK)
    assert withdrawals_match(BLOCK)
    assert receipts_match(BLOCK, RECEIPTS)
    assert not transactions_match(truncated(BLOCK))
    assert not receipts_match(BLOCK, RECEIPTS[:1])
    assert not receipts_match(BLOCK, [RECEIPTS[0], {**RECEIPTS[1], "logs": []}])


@given(JUNK)
def test_no_field_can_be_replaced(junk: object) -> None:
    for name in (*HEADER_FIELDS, "hash"):
        assert not header_matches({**BLOCK, name: junk})
    first, second = BLOCK["transactions"]
    for name in second:
        assert not transactions_match({**BLOCK, "transactions": [first, {**second, name: junk}]})
    for name in ("status", "cumulativeGasUsed", "logsBloom", "logs"):
        assert not receipts_match(BLOCK, [RECEIPTS[0], {**RECEIPTS[1], name: junk}])
    assert not withdrawals_match({**BLOCK, "withdrawals": [junk]})
    assert not header_matches(junk)
    assert not receipts_match(BLOCK, junk)


@pytest.mark.parametrize("fields", [{"type": "0x7e"}, {"r": "0x0"}])
def test_deposits_and_system_transactions_are_not_standard(fields: dict[str, str]) -> None:
    assert are_standard(BLOCK["transactions"])
    assert not are_standard([{**BLOCK["transactions"][0], **fields}])
