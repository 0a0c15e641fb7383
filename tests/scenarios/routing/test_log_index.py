"""eth_getLogs for a new block is complete or an error while nodes index it late, through a real HAProxy and relay."""

from __future__ import annotations

import asyncio
import json
from ipaddress import ip_address
from typing import Any
from unittest.mock import Mock

import aiohttp
import pytest

from nodegate.chains.evm.relay import block_logs
from nodegate.chains.evm.relay.log_index import LogIndex
from nodegate.model import Heights
from nodegate.model.node_heights import NodeHeight, PoolHeights
from support import until
from support.dataplane.dataplane_support import Answer, Request, server
from support.dataplane.rpc_nodes import ADDRESS, RpcPool, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario

HEAD = 1000
"""It has no transactions, so the block before it decides."""

LOGS = [{"address": ADDRESS, "topics": [], "logIndex": hex(index)} for index in range(4)]

SLOW_START = 5.0
"""Seconds. Longer than a call waits for a late index."""


def hash_of(height: int) -> str:
    return f"0x{height:064x}"


def node_with(indexed: int, head: int = HEAD) -> Answer:
    """A node that has all receipts, and has indexed this many of the newest logs."""

    def respond(call: dict[str, Any]) -> dict[str, object]:
        if call["method"] == "eth_getLogs":
            return {"result": LOGS[:indexed]}
        if call["method"] == "eth_getBlockReceipts":
            return {"result": [{"logs": LOGS}]}
        height = head if call["params"][0] == "latest" else int(call["params"][0], 16)
        block = {"number": hex(height), "hash": hash_of(height), "parentHash": hash_of(height - 1)}
        return {"result": {**block, "transactions": [] if height == HEAD else [hash_of(0)]}}

    return responding(respond)


async def set_heights(pool: RpcPool) -> None:
    nodes = tuple(NodeHeight(server=server(node), height=HEAD, preferred=True) for node in pool.nodes)
    await pool.rig.driver.set_heights({"main": Heights(head=HEAD)})
    await pool.rig.driver.set_node_heights({"main": PoolHeights(height=HEAD, block_time=None, nodes=nodes)})


async def call_as_new_client(pool: RpcPool, document: object) -> Any:
    """Such a client has seen no block, so only the log index restricts its nodes."""
    return await pool.call(document, by=str(ip_address("198.18.0.1") + pool.rig.asked))


@pytest.mark.usefixtures("short_waits")
async def test_logs_of_a_new_block_come_only_from_a_node_that_has_indexed_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(block_logs, "MAX_INDEX_DELAY", 3600)
    by_range = rpc("eth_getLogs", {"fromBlock": hex(HEAD - 5), "toBlock": hex(HEAD)})
    by_hash = rpc("eth_getLogs", {"blockHash": hash_of(HEAD - 1)})
    to_latest = rpc("eth_getLogs", {"fromBlock": hex(HEAD - 5)})
    old_range = rpc("eth_getLogs", {"fromBlock": "0x1", "toBlock": "0x5"})
    async with rpc_pool() as pool:
        await set_heights(pool)
        pool.reset(node_with(0), node_with(2), node_with(3))

        async def is_refused() -> bool:
            response = await call_as_new_client(pool, by_range)
            return "logs of the newest blocks" in response.get("error", {}).get("message", "")

        await until(is_refused, what="the range is refused while all nodes are late")
        old = await call_as_new_client(pool, old_range)
        assert "result" in old

        pool.reset(node_with(0), node_with(2), node_with(4))
        for call in (by_range, by_hash, to_latest, [by_hash, {**old_range, "id": 2}]):

            async def has_result(call: object = call) -> bool:
                response = await call_as_new_client(pool, call)
                response = response[0] if isinstance(response, list) else response
                assert response.get("result", LOGS) == LOGS
                return "result" in response

            await until(has_result, what="the node with a complete index responds")


@pytest.mark.usefixtures("short_waits")
async def test_a_batch_is_checked_even_if_another_of_its_calls_is_heavier(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(block_logs, "MAX_INDEX_DELAY", 3600)
    batch = [
        rpc("eth_getLogs", {"blockHash": hash_of(HEAD - 1)}),
        rpc("eth_getBlockReceipts", hex(HEAD - 1), call_id=2),
    ]
    async with rpc_pool() as pool:
        await set_heights(pool)
        pool.reset(node_with(0), node_with(2), node_with(3))

        async def is_refused() -> bool:
            logs, _ = await call_as_new_client(pool, batch)
            return "logs of the newest blocks" in logs.get("error", {}).get("message", "")

        await until(is_refused, what="the batch is refused while all nodes are late")


@pytest.mark.usefixtures("short_waits")
async def test_a_late_node_does_not_pass_its_check_by_failing_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(block_logs, "MAX_INDEX_DELAY", 3600)
    by_hash = rpc("eth_getLogs", {"blockHash": hash_of(HEAD - 1)})
    failing = responding({"error": {"code": -32603, "message": "internal error"}})
    async with rpc_pool(size=1) as pool:
        await set_heights(pool)
        pool.reset(node_with(2))

        async def is_refused() -> bool:
            return "error" in await call_as_new_client(pool, by_hash)

        await until(is_refused, what="the node is known to be late")
        pool.reset(
            lambda request: failing(request) if b"eth_getBlockBy" in request.body else node_with(2)(request)
        )
        assert await is_refused()


async def test_a_range_that_ends_at_a_height_without_a_block_is_served_while_a_node_is_late() -> None:
    skipped = hex(HEAD - 3)

    def skipping(answer: Answer) -> Answer:
        no_block = responding({"result": None})
        is_skipped = f'["{skipped}"'.encode()
        return lambda request: (no_block if is_skipped in request.body else answer)(request)

    async with rpc_pool(size=2) as pool:
        await set_heights(pool)
        pool.reset(skipping(node_with(0)), skipping(node_with(4)))
        await pool.call(rpc("eth_getBlockByNumber", "latest", False))
        by_range = rpc("eth_getLogs", {"fromBlock": hex(HEAD - 5), "toBlock": skipped})

        async def is_complete() -> bool:  # a check that times out on a busy machine lets the call pass
            return (await pool.call(by_range)).get("result") == LOGS

        await until(is_complete, what="the node with all logs responds")


@pytest.mark.parametrize("over_websocket", [False, True])
async def test_a_range_up_to_latest_succeeds_on_a_chain_that_is_faster_than_the_checks(
    over_websocket: bool,
) -> None:
    head = HEAD

    def growing(request: Request) -> bytes | None:
        """Each range up to `latest` meets another block that is not fully indexed yet."""
        nonlocal head
        if hex(HEAD - 5).encode() not in request.body:
            return node_with(4, head=head)(request)
        is_open = json.loads(request.body)["params"][0]["toBlock"] == "latest"
        head += is_open
        logs = [{**log, "blockNumber": hex(head)} for log in LOGS]
        return responding({"result": logs[:1] if is_open else logs})(request)

    call = rpc("eth_getLogs", {"fromBlock": hex(HEAD - 5), "toBlock": "latest"})
    async with rpc_pool(size=1) as pool, aiohttp.ClientSession() as session:
        await set_heights(pool)
        pool.reset(growing)
        if over_websocket:
            async with session.ws_connect(f"ws://127.0.0.1:{pool.rig.port}") as socket:
                await socket.send_json(call)
                response = await socket.receive_json()
        else:
            response = await call_as_new_client(pool, call)
        assert response["result"] == [{**log, "blockNumber": hex(HEAD + 1)} for log in LOGS]


async def test_in_a_large_pool_a_node_is_checked_before_it_gets_the_call() -> None:
    """A check afterwards would find an index that has become complete since the response."""
    by_range = rpc("eth_getLogs", {"fromBlock": hex(HEAD - 5), "toBlock": hex(HEAD)})

    def complete_after_one_call() -> Answer:
        calls = 0

        def respond(request: Request) -> bytes | None:
            nonlocal calls
            calls += b"eth_getLogs" in request.body
            return node_with(4 if calls > 1 else 1)(request)

        return respond

    async with rpc_pool(size=24) as pool:
        await set_heights(pool)
        pool.reset(*(complete_after_one_call() for _ in pool.nodes))
        for number in range(1, 9):
            client = f"198.18.0.{number}"
            if number % 2:  # the gateway then knows its node
                await pool.call(rpc("eth_getBlockByNumber", "latest", False), by=client)
            assert (await pool.call(by_range, by=client))["result"] == LOGS


@pytest.mark.usefixtures("short_waits")
async def test_a_range_up_to_latest_does_not_end_before_a_late_block_that_the_client_has_seen(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(block_logs, "MAX_INDEX_DELAY", 3600)
    to_latest = rpc("eth_getLogs", {"fromBlock": hex(HEAD - 5), "toBlock": "latest"})
    late = node_with(0, head=HEAD + 1)
    has_imported = False

    def importing(request: Request) -> bytes | None:
        """The check gets the old head, as if it had begun before the client saw the new one."""
        nonlocal has_imported
        has_imported = has_imported or hex(HEAD - 5).encode() in request.body
        return late(request) if has_imported else node_with(4)(request)

    async with rpc_pool(size=1) as pool:
        await set_heights(pool)

        async def is_refused() -> bool:  # a check that times out on a busy machine lets the call pass
            nonlocal has_imported
            pool.reset(late)
            await pool.call(rpc("eth_getBlockByNumber", "latest", False))
            has_imported = False
            pool.reset(importing)
            return "error" in await pool.call(to_latest)

        await until(is_refused, what="the range is refused")


@pytest.mark.usefixtures("short_waits")
async def test_a_range_up_to_latest_fails_if_the_relay_dies_before_it_has_checked_a_new_last_block(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    to_latest = rpc("eth_getLogs", {"fromBlock": hex(HEAD - 5), "toBlock": "latest"})
    partial_logs = responding({"result": [{**LOGS[0], "blockNumber": hex(HEAD + 1)}]})

    def dying_relay(request: Request) -> bytes | None:
        if hex(HEAD - 5).encode() not in request.body:
            return node_with(4)(request)
        monkeypatch.setattr(LogIndex, "states", Mock(side_effect=ConnectionResetError))
        return partial_logs(request)

    async with rpc_pool(size=1) as pool:
        await set_heights(pool)
        pool.reset(dying_relay)

        async def is_refused() -> bool:  # a check that times out on a busy machine lets the call pass
            monkeypatch.undo()
            response = await call_as_new_client(pool, to_latest)
            return "logs of the newest blocks" in response.get("error", {}).get("message", "")

        await until(is_refused, what="the range is refused")


async def test_new_logs_are_refused_rather_than_unchecked_while_the_relay_is_down() -> None:
    other_range = rpc("eth_getLogs", {"fromBlock": hex(HEAD - 5), "toBlock": hex(HEAD - 1)})
    async with rpc_pool(size=1) as pool:
        await set_heights(pool)
        pool.reset(node_with(4))
        await pool.rig.stop_relay()
        response = await call_as_new_client(pool, other_range)
        assert "logs of the newest blocks" in response["error"]["message"]


async def test_a_call_for_new_logs_waits_for_a_relay_that_is_slow_to_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    by_range = rpc("eth_getLogs", {"fromBlock": hex(HEAD - 5), "toBlock": hex(HEAD)})
    states = LogIndex.states
    started = asyncio.Event()

    async def states_once_started(*arguments: Any) -> object:
        await started.wait()
        return await states(*arguments)

    monkeypatch.setattr(LogIndex, "states", states_once_started)
    async with rpc_pool(size=1) as pool:
        await set_heights(pool)
        pool.reset(node_with(4))
        asyncio.get_running_loop().call_later(SLOW_START, started.set)
        response = await call_as_new_client(pool, by_range)
        assert response.get("result") == LOGS
