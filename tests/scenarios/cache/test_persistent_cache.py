"""The persistent cache behind a real HAProxy. Every response is compared with the node's.

Most pools here have one trusted node, so that its calls can be counted. `test_cache_evidence.py` has the default settings."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
from contextlib import suppress
from hashlib import sha256
from typing import Any

import aiohttp
import pytest

from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.model import PoolView
from nodegate.model.lanes import HISTORY_LANE, backend_name
from nodegate.relay.cache import reader, sqlite
from nodegate.relay.http import client
from support import free_port, until
from support.dataplane.cache_rig import (
    FINALIZED,
    HEAD,
    TOKEN,
    CacheRig,
    ChainNode,
    block,
    get_logs,
    hash_of,
    is_cached,
    rpc,
    without_deadlines,
)
from support.dataplane.dataplane_support import Request, http, server
from support.dataplane.policy_rig import BEHIND, rule

pytestmark = pytest.mark.scenario

OTHER = "0x" + "cd" * 20


@pytest.fixture(autouse=True)
def _without_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    without_deadlines(monkeypatch)


async def reaching(rig: CacheRig, node: ChainNode, request: Any, **headers: str) -> list[dict[str, Any]]:
    """The calls that reach the node for a request, whose response must be the node's."""
    before = len(node.calls)
    response = await rig.post(request, **headers)
    assert (response.status, response.json) == (200, ChainNode(node.transactions).respond(request))
    return node.calls[before:]


async def test_finalized_data_reaches_a_node_once_even_across_a_restart_of_the_relay() -> None:
    calls = [
        block(101),
        rpc("eth_getBlockByHash", hash_of(102), False),
        rpc("eth_getBlockReceipts", hex(FINALIZED - 1)),
        rpc("eth_getTransactionReceipt", hash_of(103, 1)),
        rpc(
            "eth_call", {"to": TOKEN, "data": "0x" + "12" * 20_000}, hex(FINALIZED)
        ),  # exceeds HAProxy's buffer
        rpc("eth_getBalance", TOKEN, {"blockHash": hash_of(104)}),
        rpc("debug_traceTransaction", hash_of(105, 0)),
        rpc("eth_getLogs", {"blockHash": hash_of(106)}),
        get_logs(1, 12),
    ]
    async with CacheRig(trust_single_node=True) as rig:
        node = await rig.chain_node(transactions=300)
        for call in calls:
            assert call in await reaching(rig, node, call)
            assert await is_cached(rig, call)
        await rig.stop_relay()
        await rig.start_relay()
        await rig.driver.cache.purge()
        for call in calls:
            assert await reaching(rig, node, {**call, "id": "other"}) == []
        assert await reaching(rig, node, calls[0], Cache_Control="no-cache") == [calls[0]]
        assert await rig.cache.purge("eth_call", TOKEN.upper()) == 1
        assert not await is_cached(rig, calls[4])


async def test_large_blocks_by_hash_are_stored_although_they_pass_the_head_cache() -> None:
    async with CacheRig(trust_single_node=True) as rig:
        node = await rig.chain_node(transactions=300)
        await rig.driver.set_pools(
            {"main": PoolSnapshot(view=PoolView(pool="main", height=HEAD), level=True)}
        )
        final, recent = (
            [rpc("eth_getBlockByHash", hash_of(first + n), True) for n in range(3)] for first in (1, HEAD - 5)
        )
        for call in (*final, *recent, *recent):
            await reaching(rig, node, call)
            await rig.driver.cache.purge()
        assert all([await is_cached(rig, call) for call in final])


async def test_requests_that_nearly_fill_haproxys_buffer_are_cached_and_fall_back_to_a_node() -> None:
    calls = [
        rpc("eth_call", {"to": TOKEN, "data": "0x" + "1" * size}, "0x1", id="i" * 1000)
        for size in range(10_000, 15_000, 100)
    ]
    async with CacheRig(trust_single_node=True) as rig:
        node = await rig.chain_node()
        for call in calls:
            assert await reaching(rig, node, call) == [call]
            assert await reaching(rig, node, call) == []
        await rig.stop_relay()
        for call in calls[:12]:
            assert await reaching(rig, node, call, Cache_Control="no-cache") == [call]


@pytest.mark.parametrize(
    ("ending", "is_stored"),
    [(b"}}", True), (b'},"usage":{}}', True), (b'},"error":{"code":1}}', False), (b",}}", False)],
)
async def test_a_large_result_is_stored_only_from_a_valid_response(ending: bytes, is_stored: bool) -> None:
    start = b'{"jsonrpc":"2.0","id":1,"result":{"number":"0x1","extraData":"%b"' % (b"1" * 20_000)
    async with CacheRig(trust_single_node=True) as rig:
        await rig.serve("one", lambda _: http(start + ending))
        await rig.agree()
        await rig.post(block(1))
        response = await rig.post(block(1))
        expected = ("hit", start + b"}}") if is_stored else ("miss", start + ending)
        assert (response.headers["x-cache"], response.body) == expected


async def test_hits_are_logged_counted_and_charged_a_tenth() -> None:
    async with CacheRig(
        BEHIND + "[budget]\nper_10s = 6000\nper_1m = 6000\n[methods.eth_getBlockReceipts]\ncost = 2900\n",
        trust_single_node=True,
    ) as rig:
        await rig.chain_node()
        call = rpc("eth_getBlockReceipts", "0x1")
        assert (await rig.post(call)).headers["x-cache"] == "miss"
        line = await rig.last_line()
        assert (line["node"], line["cost"], line.get("cache")) == ("one", 2900, None)
        hit = await rig.post(call)
        line = await rig.last_line()
        assert (line["method"], line["cost"], line["cache"], line["verdict"]) == (
            call["method"],
            290,
            "hit",
            "served",
        )
        assert hit.headers["x-cache"] == "hit"
        assert len(rig.lines()) == 2
        (counted,) = (await rig.driver.firewall.tables()).methods
        assert (counted.requests, counted.cached) == (2, 1)
        assert rule(await rig.post(call)) in {"budget-10s", "budget-1m"}

        async def counts() -> object:
            figures = await rig.cache.figures()
            return figures and figures.counts == {"main": (1, 1)}

        await until(counts, what="the relay has recorded its counts")


async def test_a_key_gets_no_cached_result_of_a_method_that_it_may_not_call() -> None:
    key = f'[keys.narrow]\nhash = "{sha256(b"narrow").hexdigest()}"\nmethods = ["eth_getBalance"]\n'
    async with CacheRig(BEHIND + key, trust_single_node=True) as rig:
        node = await rig.chain_node()
        balance = rpc("eth_getBalance", TOKEN, "0x1", id=2)
        await reaching(rig, node, [block(1), balance])
        assert rule(await rig.post(block(1), X_Api_Key="narrow")) == "key-method"
        refused, allowed = (await rig.post([block(1), balance], X_Api_Key="narrow")).json
        assert ("error" in refused, allowed) == (True, node.respond(balance))
        assert len(node.calls) == 2
        assert await reaching(rig, node, rpc("eth_getBalance", TOKEN, "0x2"), X_Api_Key="narrow")
        assert not any("x-api-key" in request.headers for request in rig.nodes[0].requests)


async def test_a_quorum_read_bypasses_the_cache() -> None:
    key = f'[keys.bridge]\nhash = "{sha256(b"bridge").hexdigest()}"\nquorum = 2\n'
    async with CacheRig(BEHIND + key, trust_single_node=True) as rig:
        nodes = [await rig.chain_node(name) for name in ("one", "two")]
        assert [await is_cached(rig, block(1)) for _ in range(2)] == [False, True]
        for request in (block(1), [block(1), block(2, id=2)]):
            for node in nodes:
                node.calls.clear()
            assert (await rig.post(request, X_Api_Key="bridge")).json == nodes[0].respond(request)
            assert all(block(1) in node.calls for node in nodes)


async def test_only_the_misses_of_a_batch_reach_a_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "MAX_READ_BYTES", 2000)  # so that the entries are loaded in several steps
    async with CacheRig(trust_single_node=True) as rig:
        node = await rig.chain_node()
        first = [*(block(number, id=number) for number in range(1, 40)), {**get_logs(1, 9), "id": "logs"}]
        assert await reaching(rig, node, first) == first
        assert await reaching(rig, node, first[::-1]) == []
        others = [block(HEAD, id="head"), block(77, id="new")]
        assert await reaching(rig, node, [first[0], *others, *first[1:]]) == others
        large = [block(number, id=number) for number in range(1, 400)]
        assert len(await reaching(rig, node, large)) == len(large) - 40
        assert await reaching(rig, node, large) == []


async def test_a_batch_with_equal_ids_cannot_store_one_result_for_another_call() -> None:
    async with CacheRig(trust_single_node=True) as rig:
        node = ChainNode()
        await rig.serve(
            "one", lambda request: http(json.dumps(node.respond(json.loads(request.body))[::-1]).encode())
        )
        await rig.agree()
        for ids in ((1, 1), (1, 1.0)):
            await rig.post(
                [
                    rpc("eth_getBalance", each, "0x1", id=id)
                    for each, id in zip((TOKEN, OTHER), ids, strict=True)
                ]
            )
        figures = await rig.cache.figures()
        assert figures is not None
        assert not figures.sizes


async def test_log_ranges_that_may_be_combined_hit_however_they_are_cut() -> None:
    async with CacheRig(trust_single_node=True, combine_log_ranges=True) as rig:
        node = await rig.chain_node(transactions=1)
        node.max_range = 700
        for first, last in ((1, 1500), (1501, 1600), (1700, 1800)):
            assert await reaching(rig, node, get_logs(first, last, address=TOKEN))
            await rig.until_stored(get_logs(first, last, address=TOKEN))
        for first, last in ((1, 1600), (499, 501), (20, 20), (1490, 1555)):
            assert await reaching(rig, node, get_logs(first, last, address="0x" + "AB" * 20)) == []
        gaps = await reaching(rig, node, get_logs(1550, 1850, address=TOKEN))
        assert gaps == [get_logs(1601, 1699, address=TOKEN), get_logs(1801, 1850, address=TOKEN)]
        await rig.until_stored(get_logs(1550, 1850, address=TOKEN))
        assert await reaching(rig, node, get_logs(1, 1850, address=TOKEN)) == []
        assert await reaching(rig, node, get_logs(1, 10))  # another filter


async def test_nothing_is_stored_that_is_not_final_or_could_be_a_fault() -> None:
    receipt = rpc("eth_getTransactionReceipt", hash_of(FINALIZED + 1, 0))
    faulty = {
        "eth_getTransactionReceipt": (rpc("eth_getTransactionReceipt", hash_of(1, 0)), None),
        "eth_getBlockReceipts": (rpc("eth_getBlockReceipts", "0x1"), []),
        "eth_getLogs": (get_logs(1, 9), ChainNode().respond(get_logs(11, 12))["result"]),
        "eth_call": (rpc("eth_call", {"to": TOKEN}, "0x1"), "0x"),
        "eth_getBlockByHash": (
            rpc("eth_getBlockByHash", hash_of(1), True),
            ChainNode().respond(block(2))["result"],
        ),
    }
    async with CacheRig(trust_single_node=True) as rig:
        node = await rig.chain_node()
        for call in (
            block(FINALIZED + 1),
            receipt,
            rpc("debug_traceTransaction", hash_of(HEAD - 1, 0)),
            get_logs(FINALIZED, HEAD),
        ):
            await reaching(rig, node, call)
        for method, (call, result) in faulty.items():
            node.faults[method] = lambda _, result=result: result
            await rig.post(call)
        await until(
            lambda: rpc("eth_getBlockByNumber", "0x1", False) in node.calls, what="the block is consulted"
        )
        await rig.stop_relay()
        figures = await rig.cache.figures()
        assert figures is not None
        assert not figures.sizes
        await rig.start_relay()
        node.faults.clear()
        await rig.agree(finalized=FINALIZED + 1)
        assert [await is_cached(rig, receipt) for _ in range(2)] == [False, True]


async def test_a_hash_that_is_not_final_stops_passing_through_the_relay() -> None:
    async with CacheRig(trust_single_node=True) as rig:
        node = await rig.chain_node()
        for call in (rpc("eth_getTransactionReceipt", hash_of(number, 0)) for number in (HEAD - 1, HEAD + 1)):
            for _ in range(2):
                await rig.driver.cache.purge()
                await reaching(rig, node, call)
        await rig.last_line()
        assert ["websocket" in line for line in rig.lines()] == [
            True,
            False,
        ] * 2  # a field of the frontend `calls`


async def test_an_empty_list_of_receipts_is_stored_if_the_block_has_no_transactions() -> None:
    async with CacheRig(trust_single_node=True) as rig:
        await rig.chain_node()
        assert [await is_cached(rig, rpc("eth_getBlockReceipts", hex(10))) for _ in range(2)] == [False, True]


async def test_identical_calls_are_coalesced() -> None:
    async with CacheRig(trust_single_node=True) as rig:
        node = await rig.chain_node(transactions=300)
        rig.nodes[0].gate.clear()
        calls = asyncio.gather(
            *(rig.post(block(1, id=number), f"192.0.2.{number}") for number in range(1, 21))
        )

        async def all_arrived() -> bool:
            return len((await rig.driver.firewall.tables()).clients) == 20

        await until(all_arrived, what="all clients wait")
        rig.nodes[0].gate.set()
        assert [each.json for each in await calls] == [
            node.respond(block(1, id=number)) for number in range(1, 21)
        ]
        assert len(node.calls) == 1


async def test_entries_go_with_their_node_and_their_chain() -> None:
    async with CacheRig(trust_single_node=True) as rig:
        await rig.chain_node()

        async def twice(number: int) -> list[bool]:
            return [await is_cached(rig, block(number)) for _ in range(2)]

        assert await twice(1) == [False, True]
        await rig.agree(unverified={"one"})
        assert await twice(2) == [False, False]
        await rig.agree()  # it was a reorg
        assert await twice(1) == [True, True]
        await rig.agree(wrong={"one"})
        await rig.cache.maintain()
        await rig.agree()
        assert await twice(1) == [False, True]
        await rig.agree(identity=None)
        assert await twice(1) == [False, False]
        await rig.agree(identity="b" * 16)
        assert await twice(1) == [False, True]
        await rig.cache.maintain()
        assert await rig.cache.purge(None, None) == 1


async def test_misses_over_pooled_connections_keep_their_client_and_survive_a_reload(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(client, "IDLE_CHECK_INTERVAL", 3600)
    async with CacheRig(trust_single_node=True) as rig:
        node = await rig.chain_node()
        calls = {f"192.0.2.{n}": rpc("eth_getBalance", TOKEN, hex(n)) for n in range(1, 7)}
        for number, (address, call) in enumerate(calls.items()):
            if number == 3:
                await rig.reload(rig.shape)
                await rig.agree()
            assert await reaching(rig, node, call, by=address) == [call]
        await until(lambda: len(rig.lines()) >= len(calls), what="all calls are logged")
        assert sorted((line["client"], line["status"]) for line in rig.lines()) == [
            (each, 200) for each in calls
        ]


async def test_a_dead_relay_a_damaged_file_and_an_unreachable_server_cost_only_speed() -> None:
    async with CacheRig(trust_single_node=True) as rig:
        node = await rig.chain_node()
        await reaching(rig, node, block(1))
        await rig.stop_relay()
        for request in (block(1), [block(1), block(2, id=2)], get_logs(1, 5)):
            assert await reaching(rig, node, request)
        assert (await rig.last_line())["node"] == "one"
        assert len(rig.lines()) == 4
        rig.cache.close()
        (rig.state / "cache" / sqlite.FILE_NAME).write_bytes(os.urandom(50_000))
        await rig.start_relay()
        assert await reaching(rig, node, block(1))
        await until(lambda: is_cached(rig, block(1)), what="the cache starts afresh")
    async with CacheRig(url=f"redis://127.0.0.1:{free_port()}") as rig:
        node = await rig.chain_node()
        assert await reaching(rig, node, block(1))
        await rig.cache.maintain()
        await rig.agree()
        assert "cache server" in rig.cache.fault
        assert await reaching(rig, node, block(1))
        assert "websocket" not in await rig.last_line()


async def test_a_full_disk_costs_only_speed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite, "MIN_RESERVE_BYTES", 2**20)
    async with CacheRig(trust_single_node=True) as rig:
        disk = rig.state / "cache"
        disk.mkdir()
        mount = await asyncio.create_subprocess_exec("mount", "-t", "tmpfs", "-o", "size=8m", "none", disk)
        if await mount.wait():
            pytest.skip("a small disk cannot be mounted")
        try:
            node = await rig.chain_node(transactions=300)
            await rig.until_stored(block(1))
            with suppress(OSError):  # the relay has written something meanwhile
                (disk / "stuffing").write_bytes(bytes(shutil.disk_usage(disk).free))
            for number in (1, 2, 2, 3):
                await reaching(rig, node, block(number))
                await rig.cache.maintain()
                await rig.agree(finalized=FINALIZED + number)
            (disk / "stuffing").unlink()
            await rig.cache.maintain()
            await rig.agree()
            await until(lambda: is_cached(rig, block(4)), what="the cache works again")
        finally:
            await (await asyncio.create_subprocess_exec("umount", "--lazy", disk)).wait()


async def test_calls_over_a_websocket_use_the_cache() -> None:
    async with CacheRig(trust_single_node=True) as rig, aiohttp.ClientSession() as session:
        node = await rig.chain_node()
        async with session.ws_connect(f"http://127.0.0.1:{rig.port}") as socket:
            for number in range(2):
                await socket.send_json(block(1, id=number))
                assert await socket.receive_json() == node.respond(block(1, id=number))
        assert node.calls.count(block(1, id=1)) == 0


async def test_finalized_beacon_data_is_cached_in_each_format() -> None:
    def respond(request: Request) -> bytes:
        if request.headers.get("accept") == "application/octet-stream":
            return http(
                bytes(range(256)) * 400,
                headers="Content-Type: application/octet-stream\r\nEth-Consensus-Version: fulu\r\n",
            )
        document = {
            "finalized": "ff" not in request.path,
            "data": [] if "blobs" in request.path else {"at": request.path},
        }
        return http(json.dumps(document).encode(), headers="Content-Type: application/json\r\n")

    blocks = "/eth/v2/beacon/blocks/"
    async with CacheRig(kind="beacon", trust_single_node=True) as rig:
        node = await rig.serve("one", respond)
        await rig.agree()
        for path, accept, calls in (
            (f"{blocks}100", "application/json", 1),
            (f"{blocks}100", "application/octet-stream", 1),
            (f"{blocks}0x{'aa' * 32}", "application/json", 1),
            (f"{blocks}0x{'ff' * 32}", "application/json", 2),
            (f"{blocks}{FINALIZED + 1}", "application/json", 2),
            (f"{blocks}finalized", "application/json", 2),
            ("/eth/v1/beacon/blobs/100", "application/json", 4),  # the gateway counts them in the block
        ):
            node.requests.clear()
            first, second = [await rig.fetch(path, Accept=accept) for _ in range(2)]
            assert (first.status, second.status, first.body, len(node.requests)) == (
                200,
                200,
                second.body,
                calls,
            )
            for header in ("content-type", "eth-consensus-version"):
                assert first.headers.get(header) == second.headers.get(header)


async def test_iota_checkpoints_are_cached_by_number_and_digest() -> None:
    digest = "9zA7Q9Ka1ykvYjSQGhQCdCf32FZkcWNWx7L22JczXGsk"
    response = {"jsonrpc": "2.0", "id": 1, "result": {"sequenceNumber": "77", "digest": digest}}
    async with CacheRig(kind="rebased", trust_single_node=True) as rig:
        node = await rig.serve("one", lambda _: http(json.dumps(response).encode()))
        await rig.agree()
        for name, calls in (("77", 1), (digest, 1), ("78", 2)):  # the node returns the wrong one for 78
            node.requests.clear()
            assert [(await rig.post(rpc("iota_getCheckpoint", name))).json for _ in range(2)] == [
                response
            ] * 2
            assert len(node.requests) == calls


async def test_a_checkpoint_from_a_history_retry_belongs_to_the_node_that_had_it() -> None:
    call = rpc("iota_getCheckpoint", "77")
    found = {"jsonrpc": "2.0", "id": 1, "result": {"sequenceNumber": "77"}}
    async with CacheRig(kind="rebased", trust_single_node=True) as rig:
        pruned = await rig.node("pruned", lambda _: http(b'{"jsonrpc":"2.0","id":1,"result":null}'))
        archive = await rig.node("archive", lambda _: http(json.dumps(found).encode()))
        await rig.add(server(pruned), server(archive, backend=backend_name("main", HISTORY_LANE)))
        await rig.set_archive(archive)
        assert (await rig.post(call)).json == found  # without the relay
        await rig.agree(unverified={"archive"})
        assert [await is_cached(rig, call) for _ in range(2)] == [False, False]
        await rig.agree()
        assert [await is_cached(rig, call) for _ in range(2)] == [False, True]
