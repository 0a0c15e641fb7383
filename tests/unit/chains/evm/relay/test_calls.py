"""Subscriptions and filters as clients ask for them."""

from __future__ import annotations

import asyncio
import gc
import json
import tracemalloc
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest

from nodegate.chains.evm.relay import filters
from nodegate.chains.evm.relay.feed import Feed
from nodegate.chains.evm.relay.follower import Follower
from nodegate.chains.evm.topics import HEADS, MAX_INDEX_KEYS, PENDING, Topic
from nodegate.haproxy.contract.paths import Paths
from nodegate.model.refusals import INVALID_PARAMS, LIMIT_EXCEEDED, NO_SUCH_METHOD, SERVER_ERROR
from nodegate.relay.jsonrpc import Call
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.subscriptions import calls as module
from nodegate.relay.subscriptions.calls import Caller
from nodegate.relay.subscriptions.connection import Connection, Subscribed
from nodegate.relay.subscriptions.relayed import BUDGET_FRACTION
from support import until
from support.dataplane.relay_parts import EvmCalls, echo


class Pool:
    """A follower of no nodes."""

    def __init__(self) -> None:
        self.feed = Feed()
        self.offered = True
        self.announced: list[str] = []

    async def ready(self) -> None:
        """At once."""

    async def position(self, name: str) -> str:
        return ""

    async def announce_to(self, client: str) -> None:
        self.announced.append(client)

    async def offers(self, topic: Topic) -> bool:
        return self.offered or topic.name == HEADS


class Socket:
    """A client's WebSocket, of which only its subscriptions count here."""

    def __init__(self) -> None:
        self.client_id = "x"
        self.pool = "main"
        self.dropped = False
        self.held: dict[str, list[bytes]] = {}
        self.subscriptions: dict[str, Subscribed] = {}
        self.queries: set[str] = set()

    def notify(self, subscription: str, frame: bytes) -> None:
        """Nothing comes."""

    def drop_when_idle(self, reason: str, code: int) -> None:
        self.dropped = True


CALLER = Caller(
    client_id="x",
    client="192.0.2.1",
    pool="main",
    max_subscriptions=2,
    websocket=False,
    connection=None,
    fetch=echo,
)


@pytest.fixture
def pools() -> dict[str, Pool]:
    return {"main": Pool(), "other": Pool()}


@pytest.fixture
def budget() -> MemoryBudget:
    return MemoryBudget(8 * 2**20)


@pytest.fixture
async def calls(pools: dict[str, Pool], budget: MemoryBudget, tmp_path: Path) -> AsyncIterator[EvmCalls]:
    calls = EvmCalls(lambda name: cast(Follower, pools[name]), budget, Paths(directory=tmp_path))
    await calls.filters.ready()
    yield calls
    await calls.close()


async def answer(calls: EvmCalls, method: str, *params: object, caller: Caller = CALLER) -> Any:
    """The result of a call, else the code of its error."""
    document = json.loads(b"".join(await calls.handle(Call(b"", "1", method, [*params]), caller)))
    return document["error"]["code"] if "error" in document else document["result"]


async def test_a_filter_returns_each_change_once_and_only_in_its_pool(
    calls: EvmCalls, pools: dict[str, Pool]
) -> None:
    name = await answer(calls, "eth_newBlockFilter")
    pools["main"].feed.publish(Topic(HEADS), b"{}", for_filters=b'"0xa"')
    other_pool = replace(CALLER, pool="other")
    assert await answer(calls, "eth_getFilterChanges", name, caller=other_pool) == SERVER_ERROR
    assert await answer(calls, "eth_uninstallFilter", name, caller=other_pool) is False
    assert await answer(calls, "eth_getFilterChanges", name) == ["0xa"]
    assert await answer(calls, "eth_getFilterChanges", name) == []
    assert await answer(calls, "eth_uninstallFilter", name) is True
    assert await answer(calls, "eth_uninstallFilter", name) is False
    assert not pools["main"].feed.has_subscribers


async def test_only_a_filter_of_logs_has_logs_of_the_past(calls: EvmCalls) -> None:
    blocks = await answer(calls, "eth_newBlockFilter")
    logs = await answer(calls, "eth_newFilter", {})
    assert await answer(calls, "eth_getFilterLogs", blocks) == SERVER_ERROR
    assert await answer(calls, "eth_getFilterLogs", logs) == ["eth_getLogs", {}]


async def test_a_clients_filters_are_limited_and_uninstalling_one_frees_a_slot(
    calls: EvmCalls,
) -> None:
    first, _ = [await answer(calls, "eth_newBlockFilter") for _ in range(2)]
    assert await answer(calls, "eth_newBlockFilter") == LIMIT_EXCEEDED
    assert isinstance(await answer(calls, "eth_newBlockFilter", caller=replace(CALLER, client_id="y")), str)
    await answer(calls, "eth_uninstallFilter", first)
    assert isinstance(await answer(calls, "eth_newBlockFilter"), str)


async def test_a_filter_that_no_node_supports_is_refused_and_leaks_nothing(
    calls: EvmCalls, pools: dict[str, Pool]
) -> None:
    pools["main"].offered = False
    for _ in range(CALLER.max_subscriptions + 1):
        assert await answer(calls, "eth_newPendingTransactionFilter") == NO_SUCH_METHOD
    assert not calls.filters.installed
    assert isinstance(await answer(calls, "eth_newBlockFilter"), str)


async def test_unpolled_filters_expire(calls: EvmCalls, monkeypatch: pytest.MonkeyPatch) -> None:
    await answer(calls, "eth_newBlockFilter")
    expiring = asyncio.create_task(calls.filters.maintain())
    await asyncio.sleep(0)
    assert calls.filters.installed
    expiring.cancel()
    monkeypatch.setattr(filters, "FILTER_TTL", 0.01)
    monkeypatch.setattr(filters, "MAINTENANCE_INTERVAL", 0.001)
    expiring = asyncio.create_task(calls.filters.maintain())
    await until(lambda: not calls.filters.installed)
    expiring.cancel()


async def test_each_subscription_of_a_websocket_has_a_name_of_its_own_and_ends_with_it(
    calls: EvmCalls, pools: dict[str, Pool]
) -> None:
    socket = cast(Connection, Socket())
    caller = replace(CALLER, websocket=True, connection=socket)
    assert await answer(calls, "eth_subscribe", "newHeads") == NO_SUCH_METHOD
    first, second = [await answer(calls, "eth_subscribe", "newHeads", caller=caller) for _ in range(2)]
    assert first != second
    assert await answer(calls, "eth_unsubscribe", first, caller=caller) is True
    assert await answer(calls, "eth_unsubscribe", first, caller=caller) == SERVER_ERROR
    assert pools["main"].feed.has_subscribers
    calls.forget(socket)
    assert not pools["main"].feed.has_subscribers
    assert await answer(calls, "eth_subscribe", "newHeads", caller=caller) == SERVER_ERROR


def addresses(count: int) -> dict[str, list[str]]:
    return {"address": [f"0x{number:040x}" for number in range(count)]}


async def test_filters_of_many_clients_take_only_a_part_of_the_memory_budget(
    calls: EvmCalls, budget: MemoryBudget
) -> None:
    callers = [replace(CALLER, client_id=str(number)) for number in range(1000)]
    names = [await answer(calls, "eth_newFilter", addresses(10), caller=each) for each in callers]
    assert names[-1] == LIMIT_EXCEEDED
    assert budget.total * BUDGET_FRACTION / 2 < budget.used <= budget.total * BUDGET_FRACTION
    for name in names:
        await answer(calls, "eth_uninstallFilter", name)
    assert await answer(calls, "eth_newFilter", {"unknown": "0" * budget.total}) == LIMIT_EXCEEDED
    assert budget.used == 0
    assert isinstance(await answer(calls, "eth_newFilter", addresses(10), caller=callers[-1]), str)


async def test_a_subscription_beyond_the_clients_share_is_refused(
    calls: EvmCalls, budget: MemoryBudget
) -> None:
    socket = cast(Connection, Socket())
    caller = replace(CALLER, websocket=True, connection=socket)
    assert await answer(calls, "eth_subscribe", "logs", {"address": "odd"}, caller=caller) == INVALID_PARAMS
    assert isinstance(await answer(calls, "eth_subscribe", "logs", addresses(4000), caller=caller), str)
    assert await answer(calls, "eth_subscribe", "logs", addresses(4000), caller=caller) == LIMIT_EXCEEDED
    calls.forget(socket)
    assert budget.used == 0


@pytest.mark.parametrize("count", [20, MAX_INDEX_KEYS, MAX_INDEX_KEYS + 300])
async def test_a_filter_is_charged_what_it_takes(calls: EvmCalls, budget: MemoryBudget, count: int) -> None:
    criteria = addresses(count)
    tracemalloc.start()
    try:
        await answer(calls, "eth_newFilter", criteria)
        gc.collect()  # also empties the interpreter's free lists, whose size depends on earlier tests
        taken, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert taken <= budget.used


async def test_changes_are_charged_until_they_are_polled_and_a_filter_with_too_many_is_gone(
    calls: EvmCalls, pools: dict[str, Pool], budget: MemoryBudget
) -> None:
    name = await answer(calls, "eth_newPendingTransactionFilter", True)
    empty = budget.used
    transaction = b'"%b"' % (b"0" * 100_000)
    pools["main"].feed.publish(Topic(PENDING, full=True), transaction)
    assert budget.used > empty + len(transaction)
    assert await answer(calls, "eth_getFilterChanges", name) == [json.loads(transaction)]
    assert budget.used == empty
    for _ in range(100):
        pools["main"].feed.publish(Topic(PENDING, full=True), transaction)
    assert budget.used == empty
    assert await answer(calls, "eth_getFilterChanges", name) == SERVER_ERROR


async def test_only_a_websocket_can_subscribe_and_one_of_a_service_that_was_replaced_comes_back(
    calls: EvmCalls, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "TAKEOVER_SECONDS", 0.0)
    assert await answer(calls, "eth_subscribe", HEADS) == NO_SUCH_METHOD
    assert await answer(calls, "eth_subscribe", HEADS, caller=replace(CALLER, websocket=True)) == SERVER_ERROR
    assert await answer(calls, "eth_chainId") == NO_SUCH_METHOD


async def test_a_filters_client_is_announced_before_it_is_shown_a_block(
    calls: EvmCalls, pools: dict[str, Pool]
) -> None:
    name = await answer(calls, "eth_newBlockFilter")
    assert await answer(calls, "eth_getFilterChanges", name) == []
    assert pools["main"].announced == [CALLER.client]
    pools["main"].feed.publish(Topic(HEADS), b'"0x1"')
    assert await answer(calls, "eth_getFilterChanges", name, caller=replace(CALLER, client="::1")) == ["0x1"]
    assert pools["main"].announced == [CALLER.client, "::1"]
