"""Where only providers serve, a block costs two calls at most, and its logs are still checked."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from nodegate.chains.evm.blooms import bloom_of, entries_of
from nodegate.chains.evm.relay import polling
from nodegate.chains.evm.relay.feed import Filter
from nodegate.chains.evm.relay.follower import Follower
from nodegate.chains.evm.relay.recent_blocks import parse_block
from nodegate.chains.evm.topics import parse_topic
from nodegate.relay.guards import Guards
from nodegate.relay.jsonrpc import to_bytes
from nodegate.relay.members import Members
from nodegate.relay.memory.budget import MemoryBudget
from support import until

LOGS = [{"address": "0x" + digit * 40, "topics": []} for digit in "12"]
BLOOM = f"0x{bloom_of(entries_of(LOGS)):0512x}"


@dataclass
class Provider:
    """A chain with a block every two seconds. Its index has the `indexed` logs of each."""

    head: int = 100
    bloom: str = BLOOM
    indexed: list[Any] = field(default_factory=lambda: LOGS)
    calls: Counter[str] = field(default_factory=Counter)

    def header(self, number: int) -> dict[str, Any]:
        fields = {
            "hash": number,
            "parentHash": number - 1,
            "number": number,
            "timestamp": 2 * number,
            "gasUsed": 1,
        }
        return {"logsBloom": self.bloom} | {name: hex(value) for name, value in fields.items()}

    async def call(self, method: str, params: list[Any], number: int) -> tuple[int, Any]:
        self.calls[method] += 1
        return number, self.header(self.head if params[0] == "latest" else int(params[0], 16)) | {
            "transactions": ["0xa"]
        }

    async def request(self, method: str, params: list[Any], node: int | str) -> bytes:
        self.calls[method] += 1
        return to_bytes({"result": self.indexed if method == "eth_getLogs" else [{"logs": LOGS}]})

    async def survey(self, method: str, *_: object, **__: object) -> list[Any]:
        self.calls[method] += 1
        return []


@pytest.fixture
def provider() -> Provider:
    return Provider()


@pytest.fixture
async def follower(
    provider: Provider, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Follower]:
    """It publishes logs, but the test supplies the heads."""
    follower = Follower("main", tmp_path / "nobody", MemoryBudget(), Guards(tmp_path / "guard.map"))
    for task in follower._tasks:
        task.cancel()
    follower._tasks.append(asyncio.create_task(follower._publish_due_logs()))
    follower.reads.members = lambda: Members(spares_calls=True)
    for name in ("call", "request", "survey"):
        monkeypatch.setattr(follower.reads, name, getattr(provider, name))
    await follower.ready()
    provider.calls.clear()
    yield follower
    await follower.close()


def subscribe(follower: Follower) -> Filter:
    logs = Filter(pool="main", client_id="x", topic=parse_topic(["logs"]), used=0)
    follower.feed.add(logs)
    return logs


@pytest.mark.parametrize(
    ("bloom", "indexed", "receipts"), [(BLOOM, LOGS, 0), (BLOOM, LOGS[:1], 10), ("0x" + "ff" * 256, [], 10)]
)
async def test_receipts_are_fetched_only_where_the_bloom_does_not_confirm_the_logs(
    follower: Follower, provider: Provider, bloom: str, indexed: list[Any], receipts: int
) -> None:
    provider.bloom = bloom
    provider.indexed = indexed
    logs = subscribe(follower)
    for number in range(101, 111):
        await follower._on_pushed_head(parse_block(provider.header(number)), 0)
    await until(lambda: len(logs.items) == 10 * len(LOGS))
    assert provider.calls == Counter(eth_getLogs=10, eth_getBlockReceipts=receipts)


@pytest.mark.parametrize("blocks_per_poll", [1, 4])
async def test_a_polled_block_costs_two_calls(
    follower: Follower, provider: Provider, blocks_per_poll: int
) -> None:
    logs = subscribe(follower)
    while provider.head < 120:
        provider.head += blocks_per_poll
        await follower._poll()
    await until(lambda: len(logs.items) == 20 * len(LOGS))
    assert provider.calls.total() == 2 * 20
    assert follower._block_time() == 2


@pytest.mark.parametrize(
    ("timestamps", "seconds"),
    [([48, 36, 12, 0], 12), ([36, 12, 0], 0), ([7, 7, 6, 6], 0), ([900, 600, 300, 0], 0), ([0, 0, 0, 0], 0)],
)
def test_polls_wait_only_on_a_chain_with_a_steady_pace(timestamps: list[int], seconds: float) -> None:
    assert polling.block_time(timestamps) == seconds
