"""Lookups that find nothing are retried on a node that may have the item, in a real HAProxy."""

from __future__ import annotations

import asyncio
import ipaddress
import json
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
import pytest

from nodegate.haproxy.config.backend.server_names import server_ids
from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.haproxy.contract.limits import INSPECTED_BYTES
from nodegate.lab.iri.transaction import GENESIS, with_fields
from nodegate.model import ChangeKind, Heights, PoolView, Retention
from nodegate.model.lanes import BLOCKS_LANE, HISTORY_LANE, RECEIPTS_LANE
from nodegate.model.node_heights import NodeHeight, PoolHeights
from nodegate.relay.announcements import announce_block
from support import until
from support.dataplane.dataplane_support import Node, Request, http, resting, server
from support.dataplane.policy_rig import PolicyRig
from support.dataplane.rpc_nodes import (
    ADDRESS,
    MISSING,
    NONCE,
    RpcPool,
    encoded,
    gzipped,
    responding,
    rpc,
    rpc_pool,
)

pytestmark = pytest.mark.scenario

HEAD = 1000
NULL = responding({"result": None})
FOUND = responding({"result": {"status": "0x1"}})
LATEST = rpc("eth_getBlockByNumber", "latest", False)
OWN_CLIENT = "192.0.2.1"
NEW_CLIENTS = ipaddress.ip_network("198.18.0.0/15").hosts()


def hash_of(number: int) -> str:
    return f"0x{number:064x}"


def compact(body: bytes) -> bytes:
    """A response without spaces, as nodes write it."""
    return http(json.dumps(json.loads(body), separators=(",", ":")).encode())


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


def reached(pool: RpcPool) -> list[int]:
    """Each node's requests from clients. The gateway also asks nodes for their heads, to keep reads monotonic."""
    return [
        sum(each.headers["x-forwarded-for"] != "127.0.0.1" for each in node.requests) for node in pool.nodes
    ]


async def client_of(pool: RpcPool, index: int, body: bytes, **request: str) -> str:
    """A new client that sticks to this node. `body` and `request` are for a read that is never cached."""
    while True:
        client = str(next(NEW_CLIENTS))
        pool.reset(*[lambda _: http(b"{}")] * len(pool.nodes))
        await pool.rig.ask(body, client, **request)
        if reached(pool)[index]:
            await pool.counts()
            return client


async def test_not_found_is_retried_on_the_node_that_is_ahead_and_blames_nobody() -> None:
    def error(message: str) -> Callable[[Request], bytes]:
        return responding({"error": {"code": -32000, "message": message}})

    at_hash = {"blockHash": hash_of(5)}
    cases = (
        (receipt(1), NULL),
        (receipt(2), responding({"result": None}, gzipped)),
        (receipt(7), responding({"result": {"blockHash": hash_of(0)}}, compact)),  # preconfirmed
        (rpc("eth_getTransactionByHash", hash_of(3)), NULL),
        (rpc("eth_getBlockByHash", hash_of(4), False), NULL),
        (rpc("eth_getBlockByNumber", hex(HEAD), False), NULL),
        (rpc("eth_getBalance", ADDRESS, at_hash), error("header for hash not found")),
        (rpc("debug_getRawHeader", hash_of(6)), error("header not found")),
    )
    async with rpc_pool(size=5) as pool:
        await set_heights(pool, HEAD, HEAD, HEAD, HEAD + 1, HEAD)
        for call, behind in cases:
            client = await client_of(pool, 0, encoded(rpc("net_peerCount")))
            pool.reset(behind, behind, behind, FOUND, behind)
            assert (await pool.call(call, by=client))["result"] == {"status": "0x1"}, call
            assert reached(pool) == [1, 0, 0, 1, 0], call
            assert await pool.counts() == {f"ok {call['method']}": 1}, call


async def test_without_the_relay_not_found_is_retried_on_the_node_that_is_ahead_or_refused() -> None:
    async with rpc_pool(size=5) as pool:
        await set_heights(pool, HEAD, HEAD, HEAD, HEAD + 1, HEAD)
        clients = [await client_of(pool, 0, encoded(rpc("net_peerCount"))) for _ in range(6)]
        await pool.rig.stop_relay()
        pool.reset(NULL, NULL, NULL, FOUND, NULL)
        for number, client in enumerate(clients[1:], 1):
            assert (await pool.call(receipt(number), by=client))["result"] == {"status": "0x1"}

        pool.nodes[0].gate.clear()
        asyncio.get_running_loop().call_later(3, pool.nodes[0].gate.set)  # HAProxy can retry for two seconds
        response = await pool.call(receipt(9), by=clients[0])
        assert "try again soon" in response["error"]["message"]


async def test_not_found_is_retried_although_its_node_has_passed_the_others_while_it_had_the_request() -> (
    None
):
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD + 2, HEAD)
        client = await client_of(pool, 0, encoded(rpc("net_peerCount")))
        pool.reset(NULL, FOUND, NULL)
        pool.nodes[0].gate.clear()
        lookup = asyncio.create_task(pool.call(receipt(1), by=client))
        await until(lambda: pool.nodes[0].requests, what="the node has the lookup")
        await asyncio.sleep(0.005)
        await set_heights(pool, HEAD + 5, HEAD + 2, HEAD)
        pool.nodes[0].gate.set()
        assert (await lookup)["result"] == {"status": "0x1"}


async def test_polling_for_a_pending_transaction_costs_one_more_call_per_block_that_a_node_is_ahead() -> None:
    async with rpc_pool() as pool:
        for heights, expected in (
            ((HEAD, HEAD, HEAD), [5, 0, 0]),
            ((HEAD, HEAD - 1, HEAD), [5, 0, 0]),
            ((HEAD, HEAD + 1, HEAD), [5, 1, 0]),
            ((HEAD, HEAD + 1, HEAD + 2), [5, 0, 1]),
        ):
            await set_heights(pool, *heights)
            pool.reset(NULL, NULL, NULL)
            for _ in range(5):
                assert await pool.call(receipt(1)) == {"jsonrpc": "2.0", "id": 1, "result": None}
            assert reached(pool) == expected, heights


async def test_a_lookup_reaches_the_next_node_that_is_ahead_if_the_highest_has_died() -> None:
    async with rpc_pool(size=4) as pool:
        await set_heights(pool, HEAD, HEAD, HEAD + 2, HEAD + 1)
        await pool.nodes[2].stop()
        for number in range(1, 6):
            client = await client_of(pool, 0, encoded(rpc("net_peerCount")))
            pool.reset(NULL, NULL, NULL, FOUND)
            assert (await pool.call(receipt(number), by=client))["result"] == {"status": "0x1"}


@pytest.mark.parametrize("is_noticed", [False, True])
async def test_a_lookup_reaches_any_other_node_if_the_only_one_ahead_has_died(is_noticed: bool) -> None:
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD + 1, HEAD)
        pool.reset(NULL, NULL, FOUND)
        await pool.nodes[1].stop()
        if is_noticed:
            servers = [each for each in pool.rig.wanted.values() if each.name == pool.nodes[1].name]
            await pool.rig.do(ChangeKind.SET_STATE, *map(resting, servers))
        assert (await pool.call(receipt(1)))["result"] == {"status": "0x1"}


async def prune(pool: RpcPool, node: Node) -> None:
    """Take a node out of the lanes for old blocks and receipts."""
    in_lane = [
        resting(each)
        for each in pool.rig.wanted.values()
        if each.name == node.name and each.backend.endswith((BLOCKS_LANE, RECEIPTS_LANE))
    ]
    await pool.rig.do(ChangeKind.SET_STATE, *in_lane)


async def test_a_lookup_reaches_a_pruned_node_if_the_only_one_ahead_has_died() -> None:
    async with rpc_pool() as pool:
        await prune(pool, pool.nodes[2])
        await set_heights(pool, HEAD, HEAD + 1, HEAD)
        kept = Retention(old=500)
        await pool.rig.driver.set_heights({"main": Heights(head=HEAD, blocks=kept, receipts=kept)})
        pool.reset(NULL, NULL, FOUND)
        await pool.nodes[1].stop()
        assert (await pool.call(receipt(1)))["result"] == {"status": "0x1"}


async def test_an_unconfirmed_result_is_replaced_only_if_a_node_that_is_ahead_has_it_in_a_block() -> None:
    def in_block(block_hash: str | None, **fields: object) -> dict[str, object]:
        return {"blockHash": block_hash, "blockNumber": block_hash and hex(HEAD + 1), **fields}

    real_hash = "0x" + "aa" * 32
    provisional_hash = "0x" + "bb" * 32
    cases = (
        ("eth_getTransactionByHash", in_block(None), in_block(real_hash)),
        (
            "eth_getTransactionReceipt",
            in_block(provisional_hash, cumulativeGasUsed="0x1"),
            in_block(real_hash, cumulativeGasUsed="0x1"),
        ),
    )
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD + 1, HEAD)
        for number, (method, unconfirmed, confirmed) in enumerate(cases):
            for offset, ahead in enumerate((None, confirmed)):
                client = await client_of(pool, 0, encoded(rpc("net_peerCount")))
                pool.reset(responding({"result": unconfirmed}), on_branch("a", ahead, HEAD + 1), NULL)
                response = await pool.call(rpc(method, hash_of(10 * number + offset + 1)), by=client)
                assert response["result"] == (ahead or unconfirmed), method


def on_branch(digit: str, found: object, height: int = HEAD) -> Callable[[Request], bytes]:
    """A node whose head has a hash of this digit, and that has the result `found` for any lookup."""
    head = {"hash": "0x" + digit * 64, "number": hex(height)}
    return responding(lambda call: {"result": head if "Block" in call["method"] else found})


async def test_the_late_announcement_of_a_rewind_does_not_hide_the_blocks_that_a_node_has_since() -> None:
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        other_client = await client_of(pool, 1, encoded(rpc("net_peerCount")))
        for digit, height in (("a", HEAD), ("b", HEAD - 4)):
            pool.reset(*[on_branch(digit, None, height)] * 3)
            for client in (OWN_CLIENT, other_client):
                await pool.call(LATEST, by=client, Cache_Control="no-cache")
        behind = on_branch("b", None, HEAD - 4)
        pool.reset(behind, on_branch("c", {"status": "0x1"}, HEAD - 3), behind)
        await pool.call(LATEST, by=other_client, Cache_Control="no-cache")

        source = pool.nodes[1].name
        source_id = server_ids(node.name for node in pool.nodes)[source]
        await announce_block(
            pool.rig.driver.paths.reads_socket,
            "main",
            height=HEAD - 5,
            hashes="d" * 12,
            clients=[],
            server=f"{source_id} {source}",
            is_reorg=True,
        )
        assert (await pool.call(receipt(1)))["result"] == {"status": "0x1"}


@pytest.mark.parametrize("encoding", ["identity", "gzip"])
async def test_a_batch_that_is_retried_for_one_lookup_keeps_what_its_first_node_has_found(
    encoding: str,
) -> None:
    def finding(number: int | None) -> Callable[[Request], bytes]:
        def result(call: dict[str, Any]) -> dict[str, object]:
            if call["method"] == NONCE["method"]:
                return {"error": {"code": -32602, "message": "invalid argument"}}
            is_found = number is not None and call["params"][0] == hash_of(number)
            return {"result": {"status": "0x1"} if is_found else None}

        def respond(request: Request) -> bytes:
            is_compressed = request.headers.get("accept-encoding") == "gzip"
            return responding(result, gzipped if is_compressed else http)(request)

        return respond

    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        client = await client_of(pool, 0, encoded(rpc("net_peerCount")))
        other_client = await client_of(pool, 1, encoded(rpc("net_peerCount")))
        pool.reset(finding(None), finding(2), finding(None))
        await pool.call(receipt(2), by=other_client)

        # The second node has since dropped the transaction for which the batch is retried there.
        pool.reset(finding(1), finding(None), finding(None))
        batch = [receipt(1, call_id=1), receipt(2, call_id=2), NONCE | {"id": 3}]
        *receipts, nonce = await pool.call(batch, by=client, Accept_Encoding=encoding)
        assert [each["result"] for each in receipts] == [{"status": "0x1"}, None]
        assert nonce["error"]["code"] == -32602


async def test_a_lookup_reaches_a_node_of_the_same_height_that_has_shown_a_reorg() -> None:
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        other_client = await client_of(pool, 1, encoded(rpc("net_peerCount")))
        pool.reset(*[on_branch("a", None)] * 3)
        await pool.call(LATEST)
        await pool.call(LATEST, by=other_client)
        assert (await pool.call(receipt(1)))["result"] is None
        pool.reset(on_branch("a", None), on_branch("b", {"status": "0x1"}), on_branch("a", None))
        await pool.call(LATEST, by=other_client)
        assert (await pool.call(receipt(1)))["result"] == {"status": "0x1"}


@pytest.mark.parametrize(("winner", "is_own_seen_last"), [("own", False), ("other", True)])
async def test_a_lookup_that_two_branches_answer_differently_fails_until_one_of_them_has_won(
    winner: str, is_own_seen_last: bool
) -> None:
    found = {"blockHash": "0x" + "b" * 64, "blockNumber": hex(HEAD), "cumulativeGasUsed": "0x1"}
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        other_client = await client_of(pool, 1, encoded(rpc("net_peerCount")))
        own = on_branch("a", None)
        other = on_branch("b", found)
        pool.reset(own, other, own)
        for client in sorted(
            (OWN_CLIENT, other_client), key=lambda each: (each == OWN_CLIENT) == is_own_seen_last
        ):
            await pool.call(LATEST, by=client)
        assert "try again soon" in (await pool.call(receipt(1)))["error"]["message"]

        if winner == "own":
            pool.reset(on_branch("c", None, HEAD + 1), other, own)
        else:
            pool.reset(own, on_branch("c", found, HEAD + 1), own)
        assert (await pool.call(receipt(1)))["result"] == (found if winner == "other" else None)


async def test_a_rewind_to_an_undecided_fork_does_not_decide_it() -> None:
    found = {"blockHash": "0x" + "b" * 64, "blockNumber": hex(HEAD), "cumulativeGasUsed": "0x1"}
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        other_client = await client_of(pool, 1, encoded(rpc("net_peerCount")))
        own = on_branch("a", None)
        pool.reset(own, own, own)
        await pool.call(LATEST)
        for other in (on_branch("d", None, HEAD + 2), on_branch("e", None, HEAD + 2), on_branch("b", found)):
            pool.reset(own, other, own)
            await pool.call(LATEST, by=other_client, Cache_Control="no-cache")
        assert (await pool.call(receipt(1), by=other_client))["result"] == found
        assert (await pool.call(receipt(1))).get("result", found) == found


async def test_what_only_a_node_that_is_behind_finds_in_a_recent_block_is_an_orphan() -> None:
    orphan = {"blockHash": "0x" + "b" * 64, "blockNumber": hex(HEAD), "cumulativeGasUsed": "0x1"}
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        other_client = await client_of(pool, 1, encoded(rpc("net_peerCount")))
        pool.reset(*[on_branch("b", orphan)] * 3)
        assert (await pool.call(receipt(1), by=other_client))["result"] == orphan
        pool.reset(on_branch("c", None, HEAD + 1), on_branch("b", orphan), on_branch("b", orphan))
        await pool.call(LATEST)
        assert (await pool.call(receipt(1)))["result"] is None


async def test_a_lookup_reaches_the_node_that_has_shown_a_new_block_in_a_batch() -> None:
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        other_client = await client_of(pool, 1, encoded(rpc("net_peerCount")))
        pool.reset(NULL, responding({"result": hex(HEAD + 1)}), NULL)
        nonce = rpc("eth_getTransactionCount", ADDRESS, "latest", call_id=2)
        await pool.call([rpc("eth_blockNumber"), nonce], by=other_client)
        pool.reset(NULL, FOUND, NULL)
        assert (await pool.call(receipt(1)))["result"] == {"status": "0x1"}


async def test_after_a_rewind_a_batch_with_lookups_goes_to_the_node_that_is_ahead() -> None:
    def at_height(height: int, found: object) -> Callable[[Request], bytes]:
        head = {"hash": hash_of(height << 224), "number": hex(height)}
        results = {"eth_getBlockByNumber": head, "eth_getCode": "0x" + "00" * 20_000}
        return responding(lambda call: {"result": results.get(call["method"], found)})

    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        await pool.rig.driver.set_pools(
            {"main": PoolSnapshot(view=PoolView(pool="main", height=HEAD), level=True)}
        )
        other_client = await client_of(pool, 1, encoded(rpc("net_peerCount")))
        behind = at_height(HEAD - 5, None)
        for height in (HEAD, HEAD - 5, HEAD - 4):
            pool.reset(behind, at_height(height, {"status": "0x1"}), behind)
            await pool.call(LATEST, by=other_client, Cache_Control="no-cache")
        # The failover cannot see a null that follows such a long result.
        _, lookup = await pool.call([rpc("eth_getCode", ADDRESS, "latest"), receipt(1, call_id=2)])
        assert lookup["result"] == {"status": "0x1"}


@pytest.mark.parametrize("has_relay", [True, False])
async def test_a_batch_with_lookups_does_not_follow_its_clients_last_read_to_a_node_that_is_behind(
    has_relay: bool,
) -> None:
    def node_at(height: int) -> Callable[[Request], bytes]:
        results = {
            "eth_getBlockByNumber": {"hash": hash_of(height), "number": hex(height)},
            "eth_getTransactionReceipt": {"status": "0x1"} if height > HEAD else None,
            "eth_getCode": "0x" + "00" * INSPECTED_BYTES,
        }
        return responding(lambda call: {"result": results.get(call["method"], "0x1")})

    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        other_client = await client_of(pool, 0, encoded(rpc("net_peerCount")))
        pool.reset(responding(MISSING), node_at(HEAD), node_at(HEAD))
        await pool.call(NONCE)  # it fails over
        behind = reached(pool).index(1, 1)
        pool.reset(*(node_at(HEAD + (index != behind)) for index in range(3)))
        await pool.call(LATEST, by=other_client)
        if not has_relay:
            await pool.rig.stop_relay()
        _, found = await pool.call([rpc("eth_getCode", ADDRESS, "latest"), receipt(1, call_id=2)])
        assert found.get("result") == {"status": "0x1"} or (not has_relay and "error" in found), found


async def test_a_reload_keeps_which_node_has_returned_an_item() -> None:
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        other_client = await client_of(pool, 1, encoded(rpc("net_peerCount")))
        pool.reset(NULL, FOUND, NULL)
        await pool.call(receipt(1), by=other_client)
        assert await pool.rig.reload() == ()
        assert (await pool.call(receipt(1)))["result"] == {"status": "0x1"}


async def test_a_lookup_by_hash_reaches_a_pruned_node_that_is_ahead() -> None:
    async with rpc_pool() as pool:

        async def call_as_new_client(document: object) -> Any:
            return await pool.call(document, by=str(next(NEW_CLIENTS)))

        pruned = pool.nodes[2]
        await prune(pool, pruned)
        await set_heights(pool, HEAD, HEAD, HEAD + 1)
        kept = Retention(old=500)
        await pool.rig.driver.set_heights({"main": Heights(head=HEAD, blocks=kept, receipts=kept)})

        pool.reset(NULL, NULL, FOUND)
        assert (await call_as_new_client(receipt(1)))["result"] == {"status": "0x1"}
        responses = await call_as_new_client([receipt(2, 1), receipt(3, 2)])
        assert [each["result"] for each in responses] == [{"status": "0x1"}] * 2

        pool.reset(NULL, NULL, FOUND)
        old_block = rpc("eth_getBlockByNumber", hex(100), False, call_id=2)
        responses = await call_as_new_client([receipt(4, 1), old_block])
        assert [each["result"] for each in responses] == [{"status": "0x1"}, None]
        assert not any(hex(100).encode() in each.body for each in pruned.requests), "it lacks block 100"

        pool.reset(NULL, NULL, NULL)
        for _ in range(5):
            assert (await call_as_new_client(receipt(5)))["result"] is None
        assert sum(hash_of(5).encode() in each.body for each in pruned.requests) == 1

        # The persistent cache may have this hash. Its decision names no lane, which must not matter.
        pool.reset(NULL, NULL, FOUND)
        heights = Heights(head=HEAD, blocks=kept, receipts=kept, final=0, cacheable=0)
        await pool.rig.driver.set_heights({"main": heights})
        assert (await call_as_new_client(receipt(7)))["result"] == {"status": "0x1"}

        large = {"logs": ["0x" + "ab" * 100_000]}
        pool.reset(NULL, NULL, responding({"result": large}))
        assert (await call_as_new_client(receipt(6)))["result"] == large


async def test_a_revert_is_not_retried_whatever_it_says() -> None:
    reverted = responding({"error": {"code": 3, "message": "execution reverted: token not found"}})
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD + 1, HEAD)
        pool.reset(reverted)
        assert "error" in await pool.call(rpc("eth_call", {"to": ADDRESS}, {"blockHash": hash_of(1)}))
        assert reached(pool) == [1, 0, 0]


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
            assert reached(pool) == [1, 0, 1]
        # The transaction that was sent has no receipt yet, and a reorg has removed the other one.
        for call, expected in ((receipt(1), [3, 0, 0]), (receipt(3), [3, 0, 1])):
            pool.reset(NULL, NULL, NULL)
            await asyncio.sleep(0.005)
            for _ in range(3):
                await pool.call(call)
            assert reached(pool) == expected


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
        assert reached(pool)[2] == 0


async def test_a_batch_gets_its_clients_own_transaction_and_a_receipt_from_a_node_that_is_ahead() -> None:
    def own(call: Mapping[str, Any]) -> dict[str, Any]:
        return {"result": None if call["method"] == "eth_getTransactionReceipt" else hash_of(1)}

    def ahead(call: Mapping[str, Any]) -> dict[str, Any]:
        return {"result": {"status": "0x1"} if call["method"] == "eth_getTransactionReceipt" else None}

    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD + 1, HEAD)
        pool.reset(responding(own), responding(ahead), NULL)
        await pool.call(rpc("eth_sendRawTransaction", "0x02f8"))
        responses = await pool.call([rpc("eth_getTransactionByHash", hash_of(1)), receipt(2, 2)])
        assert [each["result"] for each in responses] == [hash_of(1), {"status": "0x1"}]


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
        assert (response.json, reached(pool)) == ({"isSolid": True}, [1, 1, 0])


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

    def at(height: int, respond: Callable[[Request], bytes]) -> Callable[[Request], bytes]:
        head = responding({"result": str(height)})
        return lambda request: (head if b"getLatestCheckpoint" in request.body else respond)(request)

    plain = encoded(rpc("iota_getChainIdentifier"))
    async with pool_of("rebased", plain) as pool:
        await set_heights(pool, HEAD, HEAD, HEAD + 1)
        for call, fields in cases:
            client = await client_of(pool, 0, plain)
            # A list counts only if it has the requested transaction.
            is_list = call["method"] == "iota_multiGetTransactionBlocks"
            found = [{"digest": "8" * 44, "checkpoint": str(HEAD + 1)}] if is_list else {"status": "0x1"}
            ahead = at(HEAD + 1, responding({"result": found}, compact))
            pool.reset(at(HEAD, responding(fields, compact)), at(HEAD, NULL), ahead)
            assert (await pool.call(call, by=client))["result"] == found, call
            assert reached(pool) == [1, 0, 1], call

        # If no node reports its head, the probes' heights count.
        call, fields = cases[0]
        client = await client_of(pool, 0, plain)
        pool.reset(responding(fields, compact), NULL, FOUND)
        assert (await pool.call(call, by=client))["result"] == {"status": "0x1"}


async def test_iri_transactions_that_one_node_does_not_find_are_searched_on_the_node_that_is_ahead() -> None:
    async with pool_of("iri", encoded({"command": "getTips"})) as pool:
        await set_heights(pool, HEAD, HEAD + 1, HEAD)
        pool.reset(lambda _: http(b'{"hashes":[],"duration":0}'), lambda _: http(b'{"hashes":["A"]}'))
        assert await pool.call({"command": "findTransactions", "bundles": ["B" * 81]}) == {"hashes": ["A"]}
        assert reached(pool) == [1, 1, 0]


async def test_an_iri_transaction_that_was_just_stored_is_found_by_its_address_and_its_bundle() -> None:
    tips = encoded({"command": "getTips"})
    address = "A" * 81
    bundle = "B" * 81
    trytes = with_fields(GENESIS.trytes, address=address, bundle=bundle)
    async with pool_of("iri", tips) as pool:
        sender = await client_of(pool, 2, tips)
        await pool.rig.ask(encoded({"command": "storeTransactions", "trytes": [trytes]}), sender)
        for arguments in ({"addresses": ["C" * 81, address]}, {"bundles": [bundle]}):
            pool.reset(*[lambda _: http(b'{"hashes":[]}')] * 2, lambda _: http(b'{"hashes":["A"]}'))
            assert await pool.call({"command": "findTransactions", **arguments}) == {"hashes": ["A"]}
            assert reached(pool) == [1, 0, 1]


async def test_a_missing_iri_transaction_is_requested_from_each_other_node_once() -> None:
    def trytes(letter: bytes) -> Callable[[Request], bytes]:
        return lambda _: http(b'{"trytes":["%b"]}' % (letter * 2673))

    async with pool_of("iri", encoded({"command": "getTips"})) as pool:
        pool.reset(*[trytes(b"9")] * 3)
        await pool.call({"command": "getTrytes", "hashes": ["A" * 81]})
        assert reached(pool) == [1, 1, 1]


@dataclass(frozen=True, slots=True, kw_only=True)
class Api:
    """A kind's requests, as bodies or as paths: one that is never cached, a lookup of block `HEAD + 1`, and a read of the
    head. `found` is the response to the last two, and `not_found` a node's response without that block."""

    plain: bytes | str
    lookup: bytes | str
    head: bytes | str
    found: str
    not_found: bytes


APIS = {
    "rebased": Api(
        plain=encoded(rpc("iota_getChainIdentifier")),
        lookup=encoded(rpc("iota_getCheckpoint", str(HEAD + 1))),
        head=encoded(rpc("iotax_getBalance", ADDRESS)),
        found='{"jsonrpc":"2.0","id":1,"result":{"sequenceNumber":"%d"}}',
        not_found=http(b'{"jsonrpc":"2.0","id":1,"error":{"code":-32602,"message":"checkpoint not found"}}'),
    ),
    "hornet": Api(
        plain="/api/core/v2/tips",
        lookup=f"/api/core/v2/milestones/by-index/{HEAD + 1}",
        head="/api/core/v2/info",
        found='{"confirmedMilestone":{"index":%d}}',
        not_found=http(b"{}", 404),
    ),
    "beacon": Api(
        plain="/eth/v1/node/version",
        lookup=f"/eth/v1/beacon/headers/{HEAD + 1}",
        head="/eth/v2/beacon/blocks/head",
        found='{"data":{"message":{"slot":"%d"}}}',
        not_found=http(b"{}", 404),
    ),
}


@pytest.mark.parametrize(("kind", "reason"), [*((kind, "ahead") for kind in APIS), ("hornet", "history")])
async def test_a_client_whose_lookup_was_retried_reads_no_older_head_afterwards(
    kind: str, reason: str
) -> None:
    api = APIS[kind]

    def arguments(request: bytes | str) -> dict[str, Any]:
        if isinstance(request, bytes):
            return {"body": request}
        return {"body": b"", "path": request, "method": "GET"}

    def node_at(height: int) -> Callable[[Request], bytes]:
        def respond(request: Request) -> bytes:
            if height == HEAD and api.lookup in (request.body, request.path):
                return api.not_found
            if b"getLatestCheckpoint" in request.body:
                return http(b'{"jsonrpc":"2.0","id":1,"result":"%d"}' % height)
            return http((api.found % height).encode(), headers="Content-Type: application/json\r\n")

        return respond

    async with pool_of(kind, **arguments(api.plain)) as pool:
        await set_heights(pool, HEAD, HEAD, HEAD + 1 if reason == "ahead" else HEAD)
        pruned = [
            resting(each)
            for each in pool.rig.wanted.values()
            if each.name != pool.nodes[2].name and each.backend.endswith(HISTORY_LANE)
        ]
        await pool.rig.do(ChangeKind.SET_STATE, *pruned)
        if reason == "history":
            await pool.rig.set_archive(pool.nodes[2])
        pool.reset(node_at(HEAD), node_at(HEAD), node_at(HEAD + 1))
        for request in (api.lookup, api.head, api.head):
            response = await pool.rig.ask(**arguments(request))
            assert response.json == json.loads(api.found % (HEAD + 1)), request


async def test_geths_empty_raw_transaction_counts_as_not_found() -> None:
    async with rpc_pool(size=2) as pool:
        await set_heights(pool, HEAD, HEAD + 1)
        pool.reset(responding({"result": "0x"}), responding({"result": "0x02f8"}))
        assert (await pool.call(rpc("eth_getRawTransactionByHash", hash_of(1))))["result"] == "0x02f8"
        assert reached(pool) == [1, 1]
