"""A block's logs are accepted only once its receipts, or else its bloom, show no further ones."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest

from nodegate.chains.evm.blooms import bloom_of, entries_of
from nodegate.chains.evm.relay import block_logs as module
from nodegate.chains.evm.relay.block_logs import BlockLogs, IndexState
from nodegate.chains.evm.relay.evidence import contradicts_bloom
from nodegate.chains.evm.relay.recent_blocks import parse_block
from nodegate.errors import Unavailable
from nodegate.relay.jsonrpc import to_bytes
from nodegate.relay.members import Members
from nodegate.relay.subscriptions.sources import Sources
from support.dataplane.error_tables import evm_guard

LOGS = [{"address": "0x" + digit * 40, "topics": ["0x" + "f" * 64]} for digit in "112"]
HEADER = {
    "hash": "0x7",
    "parentHash": "0x6",
    "number": "0x7",
    "transactions": ["0xa", "0xb", "0xc"],
    "logsBloom": f"0x{bloom_of(entries_of(LOGS)):0512x}",
}
BLOCK = parse_block(HEADER)
RECEIPTS = {"result": [{"logs": [log]} for log in LOGS]}
UNSUPPORTED = {"error": {"code": -32601, "message": "the method does not exist"}}


@dataclass
class Pool:
    """Nodes that all return these `logs`, and these fields for eth_getBlockReceipts."""

    logs: object = None
    receipts: dict[str, Any] = field(default_factory=lambda: UNSUPPORTED)
    gaps: int = 0
    logs_by_hash: object = None
    """Instead of `logs` for a call by hash."""
    logs_error: bytes | None = None
    canonical: dict[str, Any] | None = field(default_factory=lambda: HEADER)

    async def request(self, method: str, params: list[Any], node: int | str) -> bytes:
        if method == "eth_getLogs" and self.logs_error is not None:
            return self.logs_error
        if method == "eth_getLogs" and "blockHash" in params[0] and self.logs_by_hash is not None:
            return to_bytes({"result": self.logs_by_hash})
        responses = {
            "eth_getLogs": {"result": self.logs},
            "eth_getBlockReceipts": self.receipts,
            "eth_getBlockByNumber": {"result": self.canonical},
        }
        return to_bytes(responses[method])

    def on_gap(self) -> None:
        self.gaps += 1


@pytest.fixture
def pool() -> Pool:
    return Pool()


@pytest.fixture
async def logs(pool: Pool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[BlockLogs]:
    reads = Sources("main", tmp_path / "nobody")
    monkeypatch.setattr(reads, "request", pool.request)
    yield BlockLogs(reads, pool.on_gap, lambda _: evm_guard())
    await reads.session.close()


@pytest.mark.parametrize("indexed", [None, [], LOGS[:1], LOGS[1:], LOGS])
async def test_receipts_supply_the_logs_that_are_not_indexed_yet(
    pool: Pool, logs: BlockLogs, indexed: object
) -> None:
    pool.logs = indexed
    pool.receipts = RECEIPTS
    assert await logs.complete(BLOCK) == LOGS


@pytest.mark.parametrize(
    "receipts",
    [{"result": None}, {"result": RECEIPTS["result"][:2]}, {"error": {"message": "block not found"}}],
)
async def test_logs_are_not_accepted_while_receipts_are_missing(
    pool: Pool, logs: BlockLogs, receipts: dict[str, Any]
) -> None:
    pool.logs = LOGS[1:]  # the bloom cannot show this gap
    pool.receipts = receipts
    with pytest.raises(Unavailable):
        await logs.complete(BLOCK)


@pytest.mark.parametrize("indexed", [[], LOGS[:2]])
async def test_without_receipts_the_bloom_decides(pool: Pool, logs: BlockLogs, indexed: object) -> None:
    pool.logs = indexed
    with pytest.raises(Unavailable):
        await logs.complete(BLOCK)
    pool.logs = [*LOGS, "not a log"]
    assert await logs.complete(BLOCK) == LOGS


async def test_the_logs_of_the_block_that_replaced_an_orphan_do_not_count_for_it(
    pool: Pool, logs: BlockLogs
) -> None:
    pool.receipts = RECEIPTS
    pool.logs = [{**log, "blockHash": "0x7b"} for log in LOGS]
    pool.logs_by_hash = []
    assert await logs.index_state(BLOCK, "node") is IndexState.LATE
    pool.logs_by_hash = LOGS
    assert await logs.index_state(BLOCK, "node") is IndexState.INDEXED


@pytest.mark.parametrize(
    ("canonical", "state"),
    [(HEADER, IndexState.LATE), (HEADER | {"hash": "0x7b"}, IndexState.INDEXED), (None, IndexState.INDEXED)],
)
async def test_an_orphan_is_not_late_because_its_height_has_no_logs(
    pool: Pool, logs: BlockLogs, canonical: dict[str, Any] | None, state: IndexState
) -> None:
    pool.receipts = RECEIPTS
    pool.canonical = canonical
    pool.logs = []
    pool.logs_by_hash = LOGS
    assert await logs.index_state(BLOCK, "node") is state


@pytest.mark.parametrize(
    ("response", "state"),
    [
        (b"", IndexState.SLOW),
        (to_bytes({"error": {"code": -32603, "message": "internal error"}}), IndexState.SLOW),
        (to_bytes(UNSUPPORTED), IndexState.UNKNOWN),
    ],
)
async def test_only_a_refusal_exempts_a_node_from_the_check(
    pool: Pool, logs: BlockLogs, response: bytes, state: IndexState
) -> None:
    pool.receipts = RECEIPTS
    pool.logs_error = response
    assert await logs.index_state(BLOCK, "node") is state


def test_a_bloom_that_is_zero_saturated_or_not_exact_contradicts_nothing() -> None:
    for bloom in ("0x" + "0" * 512, "0x" + "f" * 512, "0x0"):
        assert not contradicts_bloom(parse_block({**HEADER, "logsBloom": bloom}), [])
    assert not contradicts_bloom(replace(BLOCK, transactions=0), [])
    assert not contradicts_bloom(replace(BLOCK, bloom=bloom_of(entries_of(LOGS[:1]))), LOGS)


async def test_a_bloom_for_logs_that_never_arrive_ends_subscriptions_once_and_again_if_they_do(
    pool: Pool, logs: BlockLogs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_INDEX_DELAY", 0)
    monkeypatch.setattr(module, "REVIEW_INTERVAL", 0)
    pool.logs = LOGS[:1]
    with pytest.raises(Unavailable):
        await logs.complete(BLOCK)
    for _ in range(3):
        await logs.review()
        assert await logs.complete(BLOCK) == LOGS[:1]
        assert pool.gaps == 1
    pool.logs = LOGS
    await logs.review()
    assert pool.gaps == 2
    assert logs.trusts_evidence


async def test_a_node_without_receipts_is_remembered_under_each_of_its_turns(
    pool: Pool, logs: BlockLogs
) -> None:
    pool.logs = LOGS
    logs._reads.members = lambda: Members(servers={"node": "node"})
    logs._reads.best = 1
    await logs.complete(BLOCK)
    pool.receipts = {"result": None}  # which would make the logs incomplete
    logs._reads.best = 2
    assert await logs.complete(BLOCK) == LOGS
