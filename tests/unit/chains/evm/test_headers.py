"""Headers replace a volunteer's large blocks wherever they show the same."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from nodegate.chains.evm import Evm
from nodegate.chains.evm import capabilities as evm_capabilities
from nodegate.chains.evm import headers as evm_headers
from nodegate.chains.evm.headers import HAS_HEADERS
from nodegate.kinds.adapter import ProbeResult
from nodegate.model import Ownership
from support.daemon.consensus import Pool

BLOCK = "eth_getBlockByNumber"
HEADER = "eth_getHeaderByNumber"


@pytest.fixture(autouse=True)
def _large_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(evm_headers, "MIN_TRANSACTIONS", 0)


def probe(pool: Pool, ownership: Ownership = Ownership.THIRD_PARTY) -> ProbeResult:
    options = {**pool.nodes["n0"].options, "first_indexed": 1}  # its search would take several probes
    node = replace(pool.nodes["n0"], ownership=ownership, options=options)
    result = pool.ask(node, Evm().conversation(node))
    pool.nodes["n0"] = replace(node, options=result.learned or node.options)
    return result


def sent_blocks(pool: Pool) -> list[Any]:
    blocks: list[Any] = []
    pool.override(BLOCK, lambda block: blocks.append(block) or block, "n0")
    return blocks


@pytest.mark.parametrize(("ownership", "count"), [(Ownership.THIRD_PARTY, 0), (Ownership.OWN, 1)])
def test_a_volunteers_later_probes_read_the_same_without_a_block(ownership: Ownership, count: int) -> None:
    pool = Pool()
    first = probe(pool, ownership)
    blocks = sent_blocks(pool)
    assert probe(pool, ownership) == ProbeResult(first.reading)
    assert len(blocks) == count


@pytest.mark.parametrize("change", [lambda _: None, lambda header: header | {"hash": "0x" + "ab" * 32}])
def test_headers_that_differ_from_the_blocks_are_not_used(change: Any) -> None:
    pool = Pool()
    pool.override(HEADER, change, "n0")
    assert probe(pool).learned[HAS_HEADERS] is False


@pytest.mark.parametrize("method", [HEADER, "eth_getBlockTransactionCountByNumber"])
def test_without_a_header_or_a_body_the_same_probe_reads_the_block(method: str) -> None:
    pool = Pool()
    first = probe(pool)
    pool.override(method, lambda _: None, "n0")
    assert probe(pool) == ProbeResult(first.reading, {**first.learned, HAS_HEADERS: False})


@pytest.mark.sampled
@pytest.mark.parametrize("fault", ["fork", "no-logs", "wrong-state", "false-finality"])
def test_a_fault_is_found_as_soon_with_far_fewer_blocks(fault: str) -> None:
    seconds = {}
    counts = {}
    for has_headers in (False, True):
        pool = Pool(block_time=12)
        pool.nodes["n0"] = replace(pool.nodes["n0"], options={HAS_HEADERS: has_headers})
        blocks = sent_blocks(pool)
        pool.run(100)
        assert not pool.ever_ejected
        counts[has_headers] = len(blocks)
        pool.fault(fault, "n0")
        seconds[has_headers] = pool.run(120, lambda pool=pool: pool.ejected)
        assert pool.ejected == {"n0"}
    assert seconds[True] == seconds[False]
    assert counts[True] < counts[False] / 5


def test_known_logs_are_checked_without_their_block() -> None:
    pool = Pool()
    node = pool.nodes["n0"]
    head = pool.lab["n0"].height(pool.now)
    witness = pool.ask(node, evm_capabilities.logs(node, target=head, head=head, trust_blooms=True))
    blocks = sent_blocks(pool)
    assert (
        pool.ask(node, evm_capabilities.logs(node, target=witness, head=head, trust_blooms=True)) == witness
    )
    assert not blocks
