"""Lookups that find nothing are retried on a node that may have the item, in a real HAProxy."""

from __future__ import annotations

import asyncio
import gzip
import json
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest

from nodegate.common.model import Heights
from nodegate.common.model.node_heights import NodeHeight, PoolHeights
from support.dataplane_support import Request, http, server
from support.policy_rig import PolicyRig
from support.rpc_nodes import ADDRESS, RpcPool, encoded, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario

HEAD = 1000
NULL = responding({"result": None})
FOUND = responding({"result": {"status": "0x1"}})
OWN_CLIENT = "192.0.2.1"


def hash_of(number: int) -> str:
    return f"0x{number:064x}"


def receipt(number: int, call_id: object = 1) -> dict[str, Any]:
    return rpc("eth_getTransactionReceipt", hash_of(number), call_id=call_id)


async def set_heights(pool: RpcPool, *heights: int) -> None:
    """Report these heights of the pool's nodes, as the daemon does after its probes."""
    nodes = tuple(
        NodeHeight(server=server(node), height=height, preferred=True)
        for node, height in zip(pool.nodes, heights, strict=True)
    )
    await pool.rig.driver.set_heights({"main": Heights(head=min(heights))})
    await pool.rig.driver.set_node_heights(
        {"main": PoolHeights(height=min(heights), block_time=None, nodes=nodes)}
    )
    await asyncio.sleep(0.005)  # a height that changes in a request's millisecond counts as changed during it


async def client_of(pool: RpcPool, index: int, body: bytes, **request: str) -> str:
    """The address of a client that sticks to this node. `body` and `request` are for a read that is never cached."""
    for last in range(2, 250):
        pool.reset(*[lambda _: http(b"{}")] * len(pool.nodes))
        await pool.rig.ask(body, f"192.0.2.{last}", **request)
        if pool.reached[index]:
            return f"192.0.2.{last}"
    raise AssertionError("no client sticks to this node")


@pytest.mark.parametrize("binding", ["native", "lua"])
async def test_not_found_is_retried_on_the_node_that_is_ahead_and_blames_nobody(binding: str) -> None:
    def gzipped(body: bytes) -> bytes:
        return http(gzip.compress(body), headers="Content-Encoding: gzip\r\n")

    def error(message: str) -> Callable[[Request], bytes]:
        return responding({"error": {"code": -32000, "message": message}})

    at_hash = {"blockHash": hash_of(5)}
    cases = (
        (receipt(1), NULL),
        (receipt(2), responding({"result": None}, gzipped)),
        (rpc("eth_getTransactionByHash", hash_of(3)), NULL),
        (rpc("eth_getBlockByHash", hash_of(4), False), NULL),
        (rpc("eth_getBlockByNumber", hex(HEAD), False), NULL),
        (rpc("eth_getBalance", ADDRESS, at_hash), error("header for hash not found")),
        (rpc("eth_getLogs", at_hash), error("unknown block")),
        (rpc("debug_getRawHeader", hash_of(6)), error("header not found")),
    )
    async with rpc_pool(size=5, **({"guard_binding": "lua"} if binding == "lua" else {})) as pool:
        await set_heights(pool, HEAD, HEAD, HEAD, HEAD + 1, HEAD)
        for call, behind in cases:
            pool.reset(behind, behind, behind, FOUND, behind)
            assert (await pool.call(call))["result"] == {"status": "0x1"}, call
            assert pool.reached == [1, 0, 0, 1, 0], call
            assert await pool.counts() == {f"ok {call['method']}": 1}, call


async def test_polling_for_a_pending_transaction_costs_one_more_call_per_block_that_a_node_is_ahead() -> None:
    async with rpc_pool() as pool:
        for heights, reached in (
            ((HEAD, HEAD, HEAD), [5, 0, 0]),
            ((HEAD, HEAD - 1, HEAD), [5, 0, 0]),
            ((HEAD, HEAD + 1, HEAD), [5, 1, 0]),
            ((HEAD, HEAD + 1, HEAD + 2), [5, 0, 1]),
        ):
            await set_heights(pool, *heights)
            pool.reset(NULL, NULL, NULL)
            for _ in range(5):
                assert await pool.call(receipt(1)) == {"jsonrpc": "2.0", "id": 1, "result": None}
            assert pool.reached == reached, heights


async def test_a_revert_is_not_retried_whatever_it_says() -> None:
    reverted = responding({"error": {"code": 3, "message": "execution reverted: token not found"}})
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD + 1, HEAD)
        pool.reset(reverted)
        assert "error" in await pool.call(rpc("eth_call", {"to": ADDRESS}, {"blockHash": hash_of(1)}))
        assert pool.reached == [1, 0, 0]


async def test_a_transaction_that_one_client_has_sent_or_seen_is_found_by_another_at_equal_heights() -> None:
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        other = await client_of(pool, 2, encoded(rpc("net_peerCount")))
        pool.reset(NULL, NULL, responding({"result": hash_of(1)}))
        await pool.rig.ask(encoded(rpc("eth_sendRawTransaction", "0x02f8")), other)
        pool.reset(NULL, NULL, FOUND)
        await pool.rig.ask(encoded([receipt(2), receipt(3, "b")]), other)
        for call in (rpc("eth_getTransactionByHash", hash_of(1)), receipt(3)):
            pool.reset(NULL, NULL, FOUND)
            assert (await pool.call(call))["result"] == {"status": "0x1"}
            assert pool.reached == [1, 0, 1]
        # The transaction that was sent has no receipt yet, and a reorg has removed the other one.
        for call, reached in ((receipt(1), [3, 0, 0]), (receipt(3), [3, 0, 1])):
            pool.reset(NULL, NULL, NULL)
            await asyncio.sleep(0.005)
            for _ in range(3):
                await pool.call(call)
            assert pool.reached == reached


async def test_batches_and_calls_over_websocket_are_retried_too() -> None:
    def id_last(request: Request) -> bytes:
        """Like Nethermind, whose responses end with their id."""
        calls = json.loads(request.body)
        results = [None if call["id"] == "b" else {"id": "b"} for call in calls]
        responses = [{"result": each, "id": call["id"]} for each, call in zip(results, calls, strict=True)]
        return http(encoded(responses[::-1]))

    async with rpc_pool() as pool, aiohttp.ClientSession() as session:
        await set_heights(pool, HEAD, HEAD, HEAD + 1)
        pool.reset(id_last, NULL, FOUND)
        responses = await pool.call([receipt(1, "a"), receipt(2, "b"), rpc("net_peerCount", call_id=3)])
        assert [each["result"] for each in responses] == [{"status": "0x1"}] * 3
        url = f"ws://127.0.0.1:{pool.rig.port}"
        async with session.ws_connect(url, headers={"X-Forwarded-For": OWN_CLIENT}) as socket:
            pool.reset(NULL, NULL, FOUND)
            await socket.send_json(receipt(3))
            assert (await socket.receive_json())["result"] == {"status": "0x1"}
            await socket.send_json([receipt(4, 4), receipt(5, 5)])
            assert [each["result"] for each in await socket.receive_json()] == [{"status": "0x1"}] * 2


async def test_a_batch_that_reads_its_clients_own_transaction_stays_on_the_node_that_took_it() -> None:
    def mempool(call: Mapping[str, Any]) -> dict[str, Any]:
        return {"result": None if call["method"] == "eth_getTransactionReceipt" else hash_of(1)}

    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD + 1, HEAD)
        pool.reset(responding(mempool), NULL, NULL)
        await pool.call(rpc("eth_sendRawTransaction", "0x02f8"))
        for own in (
            rpc("eth_getTransactionByHash", hash_of(1)),
            rpc("eth_getTransactionCount", ADDRESS, "pending"),
        ):
            responses = await pool.call([own, receipt(1, 2)])
            assert [each["result"] for each in responses] == [hash_of(1), None]
        assert pool.reached == [3, 0, 0]


@asynccontextmanager
async def pool_of(kind: str, body: bytes, **request: str) -> AsyncIterator[RpcPool]:
    """Three nodes of a kind, the default client's first. `body` and `request` are for a read that is never cached."""
    async with PolicyRig(kind=kind) as rig:
        nodes = [await rig.serve(f"node{number}", lambda _: http(b"{}")) for number in range(3)]
        await rig.ask(body, **request)
        yield RpcPool(rig, sorted(nodes, key=lambda node: not node.requests))


async def test_a_hornet_block_that_was_just_sent_is_found_on_the_node_that_took_it() -> None:
    def absent(_: Request) -> bytes:
        return http(b'{"error":{"code":"404"}}', 404)

    tips = {"path": "/api/core/v2/tips", "method": "GET"}
    async with pool_of("hornet", b"", **tips) as pool:
        sender = await client_of(pool, 1, b"", **tips)
        pool.reset(absent, lambda _: http(encoded({"blockId": hash_of(7)}), 201), absent)
        block = encoded({"nonce": "1"})
        await pool.rig.ask(block, sender, path="/api/core/v2/blocks", Content_Type="application/json")
        pool.reset(absent, lambda _: http(b'{"isSolid":true}'), absent)
        response = await pool.rig.ask(b"", path=f"/api/core/v2/blocks/{hash_of(7)}/metadata", method="GET")
        assert (response.json, pool.reached) == ({"isSolid": True}, [1, 1, 0])


async def test_rebased_objects_transactions_and_checkpoints_are_found_on_the_node_that_is_ahead() -> None:
    digest = "7" * 44
    not_exists = {"error": {"code": "notExists", "object_id": hash_of(1)}}
    cases = (
        (rpc("iota_getObject", hash_of(1)), {"result": not_exists}),
        (rpc("iota_multiGetObjects", [hash_of(2), hash_of(3)]), {"result": [{"data": {}}, not_exists]}),
        (rpc("iota_tryGetPastObject", hash_of(1), 9), {"result": {"status": "VersionTooHigh"}}),
        (
            rpc("iota_getTransactionBlock", digest),
            {"error": {"code": -32602, "message": "Could not find the referenced transaction"}},
        ),
        (rpc("iota_multiGetTransactionBlocks", ["8" * 44]), {"result": [{"digest": "8" * 44}]}),
        (
            rpc("iota_getCheckpoint", str(HEAD + 1)),
            {"error": {"code": -32602, "message": "Verified checkpoint not found for sequence number"}},
        ),
    )

    def compact(body: bytes) -> bytes:
        return http(json.dumps(json.loads(body), separators=(",", ":")).encode())

    async with pool_of("rebased", encoded(rpc("iota_getChainIdentifier"))) as pool:
        await set_heights(pool, HEAD, HEAD, HEAD + 1)
        for call, fields in cases:
            pool.reset(responding(fields, compact), NULL, FOUND)
            assert (await pool.call(call))["result"] == {"status": "0x1"}, call
            assert pool.reached == [1, 0, 1], call


async def test_iri_transactions_that_one_node_does_not_find_are_searched_on_the_node_that_is_ahead() -> None:
    async with pool_of("iri", encoded({"command": "getTips"})) as pool:
        await set_heights(pool, HEAD, HEAD + 1, HEAD)
        pool.reset(lambda _: http(b'{"hashes":[],"duration":0}'), lambda _: http(b'{"hashes":["A"]}'))
        assert await pool.call({"command": "findTransactions", "bundles": ["B" * 81]}) == {"hashes": ["A"]}
        assert pool.reached == [1, 1, 0]
