from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any

import pytest

from nodegate.chains.evm.relay import follower as module
from nodegate.chains.evm.relay.feed import Filter, Subscription
from nodegate.chains.evm.relay.follower import JUMP_CONFIRMATIONS, Follower
from nodegate.chains.evm.relay.recent_blocks import Block, parse_block
from nodegate.chains.evm.topics import parse_topic
from nodegate.errors import Malformed, Unavailable
from nodegate.relay.guards import Guards
from nodegate.relay.memory.budget import MemoryBudget
from support import until


@pytest.fixture
async def follower(tmp_path: Path) -> AsyncIterator[Follower]:
    """One that does nothing by itself."""
    follower = Follower("main", tmp_path / "nobody", MemoryBudget(), Guards(tmp_path / "guard.map"))
    for task in follower._tasks:
        task.cancel()
    yield follower
    await follower.close()


def wish(follower: Follower, *topic: object) -> Filter:
    """A filter for what `eth_subscribe` calls so."""
    filter_ = Filter(pool="main", client_id="x", topic=parse_topic([*topic]), used=0)
    follower.feed.add(filter_)
    return filter_


def changes(filter_: Filter) -> list[Any]:
    return [json.loads(item) for item in filter_.take()]


async def test_logs_are_retained_for_reorgs_up_to_a_limit(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MAX_RETAINED_BYTES", 3000)
    blocks = [Block(hash=str(number), parent="", number=number, header=b"{}") for number in range(3)]
    logs = [
        {"address": "0x1", "topics": [], "data": Random(number).randbytes(1000).hex()} for number in range(3)
    ]
    for block, log in zip(blocks, logs, strict=True):
        follower._retain(block, [log])
    assert 2000 < follower._reservation.size <= 3000
    filter_ = wish(follower, "logs")
    follower._due += [(False, block) for block in reversed(blocks)]
    follower._logs_due.set()
    publishing = asyncio.create_task(follower._publish_due_logs())
    await until(lambda: filter_.lost)  # the oldest block's logs were evicted, and no node has them
    publishing.cancel()
    assert changes(filter_) == [{**log, "removed": True} for log in (logs[2], logs[1])]


async def test_others_have_their_turn_between_the_logs_of_a_block(follower: Follower) -> None:
    logs = wish(follower, "logs")
    publishing = asyncio.create_task(follower._publish_logs([{"address": "0x1", "topics": []}] * 3))
    for number in (1, 2, 3):
        await asyncio.sleep(0)
        assert len(logs.items) == number
    await publishing


async def look(follower: Follower, monkeypatch: pytest.MonkeyPatch, *heads: int) -> None:
    """Look once for each head. Every node has every block."""
    newest = iter(heads)

    async def ask(method: str, params: list[Any], number: int, *_: float) -> tuple[int, Any]:
        block = next(newest) if method == "eth_getBlockByNumber" else int(params[0], 16)
        return number, {"hash": hex(block), "parentHash": hex(block - 1), "number": hex(block)}

    monkeypatch.setattr(follower.reads, "call", ask)
    for _ in heads:
        await follower._poll()


async def test_a_block_is_published_although_the_task_that_offers_it_is_cancelled(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    heads = wish(follower, "newHeads")
    await look(follower, monkeypatch, 100)
    announcing, announced = asyncio.Event(), asyncio.Event()

    async def announce(*_: object, **__: object) -> None:
        announcing.set()
        await announced.wait()

    monkeypatch.setattr(module, "announce_block", announce)
    offering = asyncio.create_task(look(follower, monkeypatch, 101))
    await announcing.wait()
    offering.cancel()
    announced.set()
    await look(follower, monkeypatch, 102)
    assert changes(heads) == [hex(101), hex(102)]
    assert [block.number for _, block in follower._due] == [101, 102]


async def test_the_logs_of_new_blocks_are_fetched_only_once_they_have_a_subscriber(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[int] = []

    async def logs_of(block: Block) -> list[dict[str, Any]]:
        asked.append(block.number)
        return [{"address": "0x1", "topics": []}]

    monkeypatch.setattr(follower, "_logs_of", logs_of)
    publishing = asyncio.create_task(follower._publish_due_logs())
    await look(follower, monkeypatch, 100, 101)
    await until(lambda: not follower._due)
    logs = wish(follower, "logs")
    await look(follower, monkeypatch, 102)
    await until(lambda: len(logs.items) == 1)
    assert asked == [102]
    publishing.cancel()


async def test_log_subscribers_are_ended_instead_of_missing_logs(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    heads = wish(follower, "newHeads")
    logs = wish(follower, "logs")
    closed = list[str]()
    follower.feed.add(Subscription(id="0x1", topic=logs.topic, notify=lambda *_: None, close=closed.append))
    await look(follower, monkeypatch, 100, 105)
    assert (logs.lost, closed) == (False, [])
    await look(follower, monkeypatch, *range(5000, 5000 + JUMP_CONFIRMATIONS))
    assert (heads.lost, logs.lost, len(closed)) == (False, True, 1)

    logs = wish(follower, "logs")
    monkeypatch.setattr(module, "LOGS_RETRY_DELAYS", ())
    assert follower.chain.head is not None
    await follower._logs_of(follower.chain.head)
    assert logs.lost


async def test_one_nodes_bogus_height_is_ignored_but_a_confirmed_jump_of_the_pool_is_followed(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    heads = wish(follower, "newHeads")
    away = range(5000, 5000 + JUMP_CONFIRMATIONS)
    await look(
        follower, monkeypatch, 100, 101, 1_000_102, 102, 1_000_102, 1_000_103, 1_000_104, 103, *away[:-1]
    )
    assert changes(heads) == [hex(101), hex(102), hex(103)]
    await look(follower, monkeypatch, away[-1])
    assert changes(heads)[-1] == hex(away[-1])


async def test_one_node_far_behind_is_ignored_but_a_confirmed_chain_reset_is_followed(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    heads = wish(follower, "newHeads")
    await look(follower, monkeypatch, 1000, 1001, 1002, 999, 999, 1003, *range(1, JUMP_CONFIRMATIONS))
    assert changes(heads) == [hex(1001), hex(1002), hex(1003)]
    await look(follower, monkeypatch, JUMP_CONFIRMATIONS, JUMP_CONFIRMATIONS + 1)
    assert changes(heads) == [hex(JUMP_CONFIRMATIONS), hex(JUMP_CONFIRMATIONS + 1)]


async def test_a_blocks_logs_are_retried_until_they_are_complete_or_the_block_is_orphaned(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "LOGS_RETRY_DELAYS", (0.0, 0.0))
    logs = wish(follower, "logs")
    log = {"address": "0x1", "topics": []}
    results = [None, [log], [log]]

    async def complete(block: Block) -> object:
        if (result := results.pop(0)) is None:
            raise Unavailable("no node")
        return result

    monkeypatch.setattr(follower.logs, "complete", complete)
    # It is not in the chain, like a block that faster ones have pushed out of the window.
    block = Block(hash="0x1", parent="0x0", number=1, header=b"{}")
    assert await follower._logs_of(block) == [log]
    follower._due.append((False, block))
    assert await follower._logs_of(block) == []
    assert not logs.lost


async def test_a_skipped_height_is_not_a_gap(follower: Follower, monkeypatch: pytest.MonkeyPatch) -> None:
    heads = wish(follower, "newHeads")
    logs = wish(follower, "logs")
    blocks = {
        hex(number): {"hash": hex(number), "parentHash": hex(parent), "number": hex(number)}
        for parent, number in pairwise((99, 100, 102, 105, 106))
    }

    async def call(method: str, params: list[Any], number: int) -> tuple[int, object]:
        return number, blocks[params[0]]

    monkeypatch.setattr(follower.reads, "call", call)
    for number in (100, 102, 106):
        await follower._offer(parse_block(blocks[hex(number)]), 1)
    assert changes(heads) == [hex(102), hex(105), hex(106)]
    assert not logs.lost


async def test_lagging_nodes_do_not_rewind_the_chain_while_another_has_its_head(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def survey(*_: object, **__: object) -> list[object]:
        return [None, {"hash": hex(1001)}]

    heads = wish(follower, "newHeads")
    await look(follower, monkeypatch, 1000, 1001)
    monkeypatch.setattr(follower.reads, "survey", survey)
    await look(follower, monkeypatch, *[999] * (JUMP_CONFIRMATIONS + 1))
    assert changes(heads) == [hex(1001)]


async def test_a_head_announced_early_is_published_once_a_node_serves_it(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "BLOCK_RETRY_DELAYS", (0.0, 0.0))
    heads = wish(follower, "newHeads")
    await look(follower, monkeypatch, 100, 101)
    answers = [None, "0x66", None, None, "0x68"]

    async def ask(method: str, params: list[Any], number: int, *_: float) -> tuple[int, Any]:
        if (found := answers.pop(0)) is None:
            raise Unavailable("no node")
        return number, {"hash": found, "parentHash": hex(int(found, 16) - 1), "number": found}

    monkeypatch.setattr(follower.reads, "call", ask)
    early = [
        parse_block({"hash": hex(each), "parentHash": hex(each - 1), "number": hex(each)})
        for each in (102, 103)
    ]
    await follower._on_pushed_head(early[0], 1)
    with pytest.raises(Unavailable, match="no node of pool main has block 103"):
        await follower._on_pushed_head(early[1], 1)
    assert changes(heads) == [hex(101), hex(102)]
    with pytest.raises(Malformed, match="a node returned block 0x68 instead of 0x67"):
        await follower._offer(replace(early[1], hash="0x69", parent="0x67", number=104), 1)


@pytest.mark.parametrize(
    ("offered", "hashes", "published"),
    [
        (("b2", "a1"), ["b2"], True),  # no other node has a block there yet
        (("b2", "a1"), ["b2", "a2"], True),
        (("b2", "a1"), ["b2", "a2", "a2"], False),
        (("b2", "b1"), ["b1", "a1"], False),  # a reorg needs more nodes than the published block has
        (("b2", "b1"), ["b1", "b1", "a1"], True),
    ],
)
async def test_subscribers_follow_the_majority(
    follower: Follower,
    monkeypatch: pytest.MonkeyPatch,
    offered: tuple[str, str],
    hashes: list[str],
    published: bool,
) -> None:
    def block(name: str, parent: str) -> dict[str, str]:
        return {"hash": name, "parentHash": parent, "number": name[1:]}

    async def survey(*_: object, **__: object) -> list[object]:
        return [None, *({"hash": each} for each in hashes)]

    async def call(method: str, params: list[Any], number: int) -> tuple[int, object]:
        return number, block("b1", "a0")

    for name, parent in (("a0", ""), ("a1", "a0")):
        follower.chain.offer(parse_block(block(name, parent)))
    monkeypatch.setattr(follower.reads, "survey", survey)
    monkeypatch.setattr(follower.reads, "call", call)
    assert await follower._offer(parse_block(block(*offered)), 1) is published


@pytest.mark.parametrize(
    ("old", "new", "forgotten", "published", "removed"),
    [
        ("a1 a2 a3 a4", "a1 b2 b3 b4 b5", "", "b2 b3 b4 b5", "a4 a3 a2"),
        ("a1 a2 a4", "a1 b4 b5", "", "b4 b5", "a4 a2"),
        ("a1 a4", "a1 b2 b4 b5", "", "b2 b4 b5", "a4"),
        ("a1 a2 a3 a4", "a1 b2 b3 b4 b5", "a3", "b3 b4 b5", None),
    ],
)
async def test_a_reorg_that_begins_before_the_first_known_block_is_published_from_its_start(
    follower: Follower,
    monkeypatch: pytest.MonkeyPatch,
    old: str,
    new: str,
    forgotten: str,
    published: str,
    removed: str | None,
) -> None:
    blocks = {
        name: {"hash": name, "parentHash": parent, "number": name[1:]}
        for branch in (old, new)
        for parent, name in pairwise(["a0", *branch.split()])
    }

    async def survey(*_: object, **__: object) -> list[object]:
        return [blocks["b4"]]

    async def call(method: str, params: list[Any], number: int) -> tuple[int, object]:
        if params[0] == forgotten:
            raise Unavailable("no node")
        return number, blocks[params[0]]

    monkeypatch.setattr(follower.reads, "survey", survey)
    monkeypatch.setattr(follower.reads, "call", call)
    await follower._offer(parse_block(blocks["a4"]), 1)
    heads = wish(follower, "newHeads")
    logs = wish(follower, "logs")
    await follower._offer(parse_block(blocks["b5"]), 1)
    assert changes(heads) == published.split()
    assert logs.lost is (removed is None)
    if removed is None:
        return

    async def complete(block: Block) -> list[dict[str, Any]]:
        return [{"address": "0x1", "topics": [], "blockHash": block.hash, "removed": False}]

    monkeypatch.setattr(follower.logs, "complete", complete)
    publishing = asyncio.create_task(follower._publish_due_logs())
    expected = [(name, True) for name in removed.split()] + [(name, False) for name in published.split()]
    await until(lambda: len(logs.items) == len(expected))
    publishing.cancel()
    assert [(log["blockHash"], log["removed"]) for log in changes(logs)] == expected


async def test_a_rewind_that_deletes_the_old_branch_skips_no_new_head(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    def block(name: str, parent: str, timestamp: int) -> dict[str, str]:
        return {"hash": name, "parentHash": parent, "number": name[1:], "timestamp": hex(timestamp)}

    chain = [block("a1", "a0", 10), block("a2", "a1", 20), block("b3", "a2", 90), block("b4", "b3", 91)]
    blocks = {each["hash"]: each for each in chain}
    blocks["latest"] = block("b5", "b4", 92)

    async def survey(*_: object, **__: object) -> list[object]:
        return []

    async def call(method: str, params: list[Any], number: int) -> tuple[int, object]:
        if params[0] not in blocks:
            raise Unavailable("no node")
        return number, blocks[params[0]]

    monkeypatch.setattr(follower.reads, "survey", survey)
    monkeypatch.setattr(follower.reads, "call", call)
    await follower._offer(parse_block(block("a8", "a7", 80)), 1)
    heads = wish(follower, "newHeads")
    for _ in range(JUMP_CONFIRMATIONS):
        await follower._poll()
    assert changes(heads) == ["b3", "b4", "b5"]
