"""Filters continue from their last poll in the next relay."""

from __future__ import annotations

import asyncio
import errno
import json
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, cast

import pytest

from nodegate.chains.evm.relay import filter_journal, filters, replay
from nodegate.chains.evm.relay.feed import Position
from nodegate.chains.evm.relay.filter_journal import Created, parse_journal
from nodegate.chains.evm.relay.filters import NOT_FOUND
from nodegate.chains.evm.relay.follower import JUMP_CONFIRMATIONS, Follower
from nodegate.chains.evm.topics import PENDING, Topic
from nodegate.errors import Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.relay.guards import Guards
from nodegate.relay.jsonrpc import Call, to_bytes
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.subscriptions.calls import Caller
from nodegate.relay.subscriptions.connection import Connection
from support import TEST_TIMEOUT, until
from support.dataplane.relay_parts import EvmCalls, echo

ADDRESSES = ["0x" + digit * 40 for digit in "12"]


class Nodes:
    """A chain whose blocks have a log of each address. A hash is the block's number and the letter of its branch."""

    def __init__(self) -> None:
        self.canonical: list[str] = []
        self.blocks: dict[str, dict[str, Any]] = {}
        self.lag = 0
        self.is_down = False
        self.calls: Counter[str] = Counter()
        self.mine(10)

    def mine(self, blocks: int, *, replacing: int = 0, branch: str = "a") -> None:
        del self.canonical[len(self.canonical) - replacing :]
        for _ in range(blocks):
            number = len(self.canonical)
            name = f"{number}{branch}"
            parent = self.canonical[-1] if self.canonical else ""
            self.blocks[name] = {"hash": name, "parentHash": parent, "number": hex(number)}
            self.canonical.append(name)

    async def call(self, method: str, params: list[Any], number: int) -> tuple[int, Any]:
        self.calls[method] += 1
        await asyncio.sleep(0)
        name = params[0]
        if method == "eth_getBlockByNumber":
            visible = self.canonical[: len(self.canonical) - self.lag]
            name = visible[-1] if name == "latest" else "".join(visible[int(name, 16) :][:1])
        if self.is_down or name not in self.blocks:
            raise Unavailable("no node responds")
        return number, self.blocks[name]

    async def request(self, method: str, params: list[Any], node: int | str) -> bytes:
        self.calls[method] += 1
        await asyncio.sleep(0)
        name = params[0]["blockHash"]
        if self.is_down or name not in self.blocks:
            return b""
        return to_bytes(
            {"result": [{"address": each, "topics": [], "blockHash": name} for each in ADDRESSES]}
        )

    async def survey(self, method: str, params: list[Any], **_: object) -> list[Any]:
        return [self.blocks[name] for name in self.canonical[int(params[0], 16) :][:1]]


CALLER = Caller(
    client_id="x",
    client="::1",
    pool="main",
    max_subscriptions=100,
    websocket=False,
    connection=None,
    fetch=echo,
)


class Relay:
    """One relay after the other, whose follower polls only in `follow`."""

    def __init__(self, directory: Path) -> None:
        self.paths = Paths(directory=directory)
        self.nodes = Nodes()
        self._requests = count()

    async def start(self) -> None:
        self.budget = MemoryBudget()
        self.follower = Follower("main", self.paths.reads_socket, self.budget, Guards(Path("nowhere")))
        for task in self.follower._tasks:
            task.cancel()
        self.follower._tasks.append(asyncio.create_task(self.follower._publish_due_logs()))
        for name in ("call", "request", "survey"):
            setattr(self.follower.reads, name, getattr(self.nodes, name))
        self.follower._poller.delivers = lambda _: True
        self.calls = EvmCalls(lambda _: self.follower, self.budget, self.paths)

    async def stop(self) -> None:
        """This writes nothing, so it also stands for a crash."""
        await self.calls.close()
        await self.follower.close()

    async def restart(self) -> None:
        await self.stop()
        await self.start()

    async def follow(self) -> None:
        """Until the logs of the nodes' head are published."""
        for _ in range(JUMP_CONFIRMATIONS):
            await self.follower._poll()
        head = self.nodes.canonical[-1]
        await until(lambda: self.follower._positions["logs"] == head, every=0.001)

    async def ask(self, method: str, *params: object, **caller: Any) -> Any:
        """The result, or else the error."""
        caller.setdefault("request", f"{next(self._requests):032X}")
        chunks = await self.calls.handle(Call(b"", "1", method, [*params]), replace(CALLER, **caller))
        response = json.loads(b"".join(chunks))
        return response.get("error") or response["result"]

    async def new_filter(self) -> str:
        return await self.ask("eth_newFilter", {"address": ADDRESSES[0]})

    async def poll(self, name: str, **caller: Any) -> Any:
        """The hashes of the blocks, with a minus for a removed log."""
        changes = await self.ask("eth_getFilterChanges", name, **caller)
        if not isinstance(changes, list):
            return changes
        return [
            each if isinstance(each, str) else "-" * each.get("removed", False) + each["blockHash"]
            for each in changes
        ]


@pytest.fixture
async def relay(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Relay]:
    monkeypatch.setattr(filters, "REPLAY_WAIT", TEST_TIMEOUT)
    monkeypatch.setattr(replay, "RETRY_DELAY", 0.001)
    monkeypatch.setattr(replay, "BLOCK_TIMEOUT", 0.01)
    relay = Relay(tmp_path)
    await relay.start()
    yield relay
    await relay.stop()


async def test_each_kind_of_filter_continues_from_its_last_poll(relay: Relay) -> None:
    logs = await relay.new_filter()
    blocks = await relay.ask("eth_newBlockFilter")
    pending = await relay.ask("eth_newPendingTransactionFilter", True)
    relay.nodes.mine(1)
    await relay.follow()
    assert await relay.poll(logs) == ["10a"]
    relay.nodes.mine(1)
    await relay.follow()
    await relay.restart()
    relay.nodes.mine(1)
    assert await relay.poll(logs) == ["11a", "12a"]
    assert await relay.poll(blocks) == ["10a", "11a", "12a"]
    assert await relay.poll(pending) == []
    relay.nodes.mine(1)
    await relay.follow()
    relay.follower.feed.publish(Topic(PENDING, full=True), b'"0x1"')
    assert [await relay.poll(each) for each in (logs, blocks, pending)] == [["13a"], ["13a"], ["0x1"]]
    assert await relay.ask("eth_getFilterLogs", logs) == ["eth_getLogs", {"address": ADDRESSES[0]}]


async def test_a_reorg_removes_logs_whether_it_comes_during_the_gap_or_after_it(relay: Relay) -> None:
    name = await relay.new_filter()
    relay.nodes.mine(2)
    await relay.follow()
    assert await relay.poll(name) == ["10a", "11a"]
    await relay.restart()
    relay.nodes.mine(3, replacing=2, branch="b")
    assert await relay.poll(name) == ["-11a", "-10a", "10b", "11b", "12b"]
    relay.nodes.mine(2, replacing=1, branch="c")
    await relay.follow()
    assert await relay.poll(name) == ["-12b", "12c", "13c"]


def apply(changes: list[str], held: list[str], nodes: Nodes) -> None:
    """Update the blocks that a client has, which must always form a branch."""
    for change in changes:
        if change.startswith("-"):
            assert held.pop() == change[1:]
        else:
            assert nodes.blocks[change]["parentHash"] == held[-1]
            held.append(change)


@pytest.mark.parametrize("seed", range(10))
async def test_each_log_arrives_once_and_in_order_whenever_the_relay_restarts(
    relay: Relay, seed: int
) -> None:
    random = Random(seed)
    held = {await relay.new_filter(): relay.nodes.canonical[:] for _ in range(3)}
    relay.nodes.mine(3)

    for step in range(60):
        match random.choice(["mine", "reorg", "follow", "poll", "poll", "restart"]):
            case "mine":
                relay.nodes.mine(random.randint(1, 3), branch=f"_{step}")
            case "reorg":
                depth = random.randint(1, 3)
                relay.nodes.mine(depth + 1, replacing=depth, branch=f"_{step}")
            case "follow":
                await relay.follower._poll()
            case "poll":
                name = random.choice([*held])
                apply(await relay.poll(name), held[name], relay.nodes)
            case "restart":
                await relay.restart()
    await relay.follow()
    for name, blocks in held.items():
        apply(await relay.poll(name), blocks, relay.nodes)
        assert blocks == relay.nodes.canonical


async def test_a_poll_that_haproxy_repeats_gets_its_changes_again(relay: Relay) -> None:
    name = await relay.new_filter()
    relay.nodes.mine(1)
    await relay.follow()
    assert await relay.poll(name, request="A" * 32) == ["10a"]
    assert await relay.poll(name, request="A" * 32) == ["10a"]  # a worker has died with its batch
    await relay.restart()
    relay.nodes.mine(1)
    assert await relay.poll(name, request="A" * 32) == ["10a", "11a"]
    assert await relay.poll(name) == []


async def test_a_proxys_request_id_marks_a_repetition_only_after_a_restart(relay: Relay) -> None:
    name = await relay.new_filter()
    for block in ("10a", "11a"):
        relay.nodes.mine(1)
        await relay.follow()
        assert await relay.poll(name, request="same") == [block]
    await relay.restart()
    assert await relay.poll(name, request="same") == ["11a"]


@pytest.mark.parametrize(("is_sent", "expected"), [(True, []), (False, ["10a"])])
async def test_a_poll_on_a_websocket_counts_once_its_response_is_sent(
    relay: Relay, is_sent: bool, expected: list[str]
) -> None:
    sent = asyncio.Event()

    class Socket:
        polls_answered = sent.wait

    name = await relay.new_filter()
    relay.nodes.mine(1)
    await relay.follow()
    assert await relay.poll(name, websocket=True, connection=cast(Connection, Socket)) == ["10a"]
    if is_sent:
        sent.set()
        await until(lambda: not relay.calls.filters._tasks)
    await relay.restart()
    assert await relay.poll(name, websocket=True) == []  # from a connection of the previous relay
    assert await relay.poll(name) == expected


async def test_a_filter_waits_for_nodes_that_are_down_or_behind(
    relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = await relay.new_filter()
    await relay.restart()
    monkeypatch.setattr(filters, "REPLAY_WAIT", 0.01)
    relay.nodes.is_down = True
    assert await relay.poll(name) == []
    await until(lambda: relay.nodes.calls.total() > 100)
    relay.nodes.is_down = False
    relay.nodes.lag = 2
    await until(lambda: relay.follower.chain.head)
    assert await relay.poll(name) == []
    relay.nodes.lag = 0
    relay.nodes.mine(1)
    await relay.follow()
    assert await until(lambda: relay.poll(name)) == ["10a"]


@pytest.mark.parametrize("reason", ["the gap is too long", "the old branch is gone"])
async def test_a_filter_that_would_miss_logs_is_not_found(relay: Relay, reason: str) -> None:
    name = await relay.new_filter()
    await relay.restart()
    if reason == "the gap is too long":
        relay.nodes.mine(replay.MAX_MISSED_BLOCKS + 1)
    else:
        relay.nodes.mine(2, replacing=1, branch="b")
        del relay.nodes.blocks["9a"]
    assert await relay.poll(name) == NOT_FOUND
    assert relay.budget.used == 0


async def test_filters_share_their_calls_and_those_that_are_not_polled_cost_none(relay: Relay) -> None:
    names = [await relay.new_filter() for _ in range(50)]
    await relay.restart()
    await relay.calls.filters.ready()
    assert not relay.follower.feed.has_subscribers
    relay.nodes.mine(3)
    assert await asyncio.gather(*map(relay.poll, names)) == [["10a", "11a", "12a"]] * 50
    assert relay.nodes.calls["eth_getLogs"] == 3


async def test_a_filter_with_a_slow_block_does_not_delay_one_that_is_polled_later(
    relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow = await relay.new_filter()
    relay.nodes.mine(1)
    await relay.follow()
    quick = await relay.new_filter()
    await relay.restart()
    relay.nodes.mine(1)
    is_asked = asyncio.Event()
    may_respond = asyncio.Event()

    async def request(method: str, params: list[Any], node: int | str) -> bytes:
        if params[0]["blockHash"] == "10a":
            is_asked.set()
            await may_respond.wait()
        return await relay.nodes.request(method, params, node)

    monkeypatch.setattr(relay.follower.reads, "request", request)
    polling = asyncio.create_task(relay.poll(slow))
    await is_asked.wait()
    assert await relay.poll(quick) == ["11a"]
    may_respond.set()
    assert await polling == ["10a", "11a"]


async def test_a_missed_block_costs_two_calls(relay: Relay) -> None:
    name = await relay.new_filter()
    await relay.restart()
    relay.nodes.mine(100)
    relay.nodes.calls.clear()
    assert await relay.poll(name) == relay.nodes.canonical[10:]
    assert relay.nodes.calls == {"eth_getBlockByHash": 1, "eth_getBlockByNumber": 100, "eth_getLogs": 100}


async def test_limits_removals_and_expiry_outlast_the_relay(relay: Relay) -> None:
    kept, uninstalled, expired = [await relay.new_filter() for _ in range(3)]
    await relay.ask("eth_uninstallFilter", uninstalled)
    relay.calls.filters._filters[expired].used -= filters.FILTER_TTL + 1
    relay.calls.filters._save_position(expired)
    await relay.restart()
    assert [await relay.poll(each) for each in (uninstalled, expired)] == [NOT_FOUND] * 2
    assert await relay.poll(kept, pool="other") == NOT_FOUND
    assert relay.budget.used > 0
    assert "too many" in (await relay.ask("eth_newBlockFilter", max_subscriptions=1))["message"]
    assert await relay.ask("eth_uninstallFilter", kept) is True
    assert relay.budget.used == 0


async def test_the_next_relay_waits_until_the_previous_one_has_stopped_serving_filters(relay: Relay) -> None:
    name = await relay.new_filter()
    successor = Relay(relay.paths.directory)
    successor.nodes = relay.nodes
    await successor.start()
    polling = asyncio.create_task(successor.poll(name))
    relay.nodes.mine(1)
    await relay.follow()
    assert await relay.poll(name) == ["10a"]
    relay.nodes.mine(1)
    relay.calls.filters.hand_over()
    with pytest.raises(ConnectionError):
        await relay.poll(name)
    assert await polling == ["11a"]
    await successor.stop()


async def test_a_previous_relay_that_hangs_keeps_only_its_own_filters(
    relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(filter_journal, "HANDOVER_TIMEOUT", 0.05)
    old = await relay.new_filter()
    successor = Relay(relay.paths.directory)
    await successor.start()
    assert await successor.poll(old) == NOT_FOUND
    new = await successor.new_filter()
    await successor.restart()
    assert await successor.poll(new) == []
    await successor.stop()


def test_the_first_format_stays_readable() -> None:
    """A recorded release cannot show that, because a file is valid only until a reboot."""
    text = rb"""boot
["created","0x1",5.0,["0xa","",""],"main","x","[\"logs\",{}]"]
["created","0x2",6.0,["0xa","",""],"main","x","[\"newHeads\"]"]
["polled","0x1",7.0,["0xb","request 1","0xa"]]
["removed","0x2"]
"""
    position = Position(block="0xb", poll="request 1", before="0xa")
    assert parse_journal(text, b"boot") == [Created("0x1", 7.0, position, "main", "x", '["logs",{}]')]


async def test_the_file_stays_small_and_private(relay: Relay, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(filter_journal, "SLACK_BYTES", 2000)
    name = await relay.new_filter()
    for _ in range(200):
        await relay.poll(name)
        assert relay.paths.filters.stat().st_size < 2500
    assert relay.paths.filters.stat().st_mode & 0o777 == 0o600
    await relay.restart()
    assert await relay.poll(name) == []


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (b"", b'["polled","0x', []),
        (b"", b"\0\xff\n", NOT_FOUND),
        (b"", b'["polled",1]\n', NOT_FOUND),
        (b"another boot", b"", NOT_FOUND),
    ],
)
async def test_only_an_unfinished_last_line_leaves_a_damaged_file_usable(
    relay: Relay, before: bytes, after: bytes, expected: object
) -> None:
    name = await relay.new_filter()
    await relay.stop()
    relay.paths.filters.write_bytes(before + relay.paths.filters.read_bytes() + after)
    await relay.start()
    assert await relay.poll(name) == expected
    new = await relay.new_filter()
    await relay.restart()
    assert await relay.poll(new) == []


@pytest.mark.parametrize(("has_recovered", "expected"), [(False, NOT_FOUND), (True, [])])
async def test_a_full_disk_fails_no_poll_and_repeats_no_log(
    relay: Relay, monkeypatch: pytest.MonkeyPatch, has_recovered: bool, expected: object
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    name = await relay.new_filter()
    relay.nodes.mine(1)
    await relay.follow()
    with monkeypatch.context() as patch:
        patch.setattr(filter_journal, "_write", refuse)
        assert await relay.poll(name) == ["10a"]
    if has_recovered:
        monkeypatch.setattr(filters, "MAINTENANCE_INTERVAL", 0.01)
        maintaining = asyncio.create_task(relay.calls.filters.maintain())
        await until(relay.paths.filters.exists)
        maintaining.cancel()
    await relay.restart()
    assert await relay.poll(name) == expected
