"""The persistent cache with its default settings: what it takes as evidence, and how it drops what turns out wrong."""

from __future__ import annotations

import asyncio
import json
import sqlite3
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from nodegate.model import BlockParameter, Check, Instant, Intent, Mismatch, Provider
from nodegate.model.node_heights import NodeHeight, PoolHeights, ProbedHead
from nodegate.relay.announcements import announce_block
from nodegate.relay.cache import rechecks, reports, sqlite, state, unconfirmed
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.jsonrpc import hash_prefix
from nodegate.store.migrations import migrate_files
from support import until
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
from support.dataplane.valkey import cache_server

pytestmark = pytest.mark.scenario

FORMER_CACHE = (Path(__file__).parents[2] / "data" / "cache-0.4.0.sql").read_text()

BALANCE = rpc("eth_getBalance", TOKEN, "0x7")

CALLS = (
    block(7),
    BALANCE,
    rpc("eth_getBlockReceipts", "0x7"),
    rpc("eth_getTransactionReceipt", hash_of(7, 1)),
    rpc("debug_traceTransaction", hash_of(7, 0)),
    get_logs(1, 9),
    get_logs(1, 9, address="0x" + "cd" * 20),
)


@pytest.fixture(autouse=True)
def _without_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    without_deadlines(monkeypatch)


async def pool_of(rig: CacheRig, *names: str) -> list[ChainNode]:
    return [await rig.chain_node(name) for name in names]


async def is_stored(rig: CacheRig, request: Any) -> bool:
    """Whether a request is a hit the second time."""
    await is_cached(rig, request)
    return await is_cached(rig, request)


async def entries(rig: CacheRig) -> int:
    figures = await rig.cache.figures()
    assert figures is not None
    return sum(count for count, _ in figures.sizes.values())


def calls_of(method: str, *nodes: ChainNode) -> list[Any]:
    return [call for node in nodes for call in node.calls if call["method"] == method]


async def test_a_result_is_stored_once_a_second_node_returns_the_same() -> None:
    async with CacheRig() as rig:
        one, two = await pool_of(rig, "one", "two")
        two.faults["eth_getBlockByNumber"] = lambda result: {**result, "author": TOKEN}  # other node software
        for call in CALLS:
            assert await is_stored(rig, call)
            assert [node.calls.count(call) for node in (one, two)] == [1, 1]


async def test_no_fault_of_one_node_is_stored() -> None:
    faults: dict[str, Callable[[Any], Any]] = {
        "eth_getBlockByNumber": lambda result: {**result, "transactions": result["transactions"][:1]},
        "eth_getBalance": lambda _: "0x1",
        "eth_getBlockReceipts": lambda result: result[:1],
        "eth_getTransactionReceipt": lambda result: {**result, "status": "0x0"},
        "debug_traceTransaction": lambda _: {"failed": True},
        "eth_getLogs": lambda result: result[4:],
    }
    async with CacheRig() as rig:
        nodes = await pool_of(rig, "one", "two")
        for node in nodes:  # as the client's node, and as the second one
            node.faults = faults
            assert not any([await is_stored(rig, call) for call in CALLS[:-1]])
            await rig.restart()  # no evidence is pending when the node recovers
            node.faults = {}
        assert await entries(rig) == 0


def balances(count: int) -> list[dict[str, Any]]:
    return [rpc("eth_getBalance", TOKEN, hex(number + 1), id=number) for number in range(count)]


async def test_the_results_of_a_batch_are_confirmed_in_one_request_and_each_by_itself() -> None:
    calls = balances(unconfirmed.FIRST_RESULTS)
    disputed = ChainNode().respond(calls[7])["result"]
    async with CacheRig() as rig:
        one, _ = await pool_of(rig, "one", "two")
        one.faults["eth_getBalance"] = lambda result: "0x1" if result == disputed else result
        await rig.post(calls)
        assert await is_cached(rig, calls[:7] + calls[8:])
        assert [len(node.requests) for node in rig.nodes] == [1, 1]
        assert not await is_cached(rig, calls[7])


async def test_a_node_that_refuses_batches_confirms_results_one_by_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(unconfirmed, "FIRST_RESULTS", 0)

    def without_batches(request: Request) -> bytes:
        if request.body.startswith(b"["):
            return http(b'{"jsonrpc":"2.0","id":null,"error":{"code":-32600,"message":"no batches"}}')
        return ChainNode()(request)

    calls = balances(5)
    async with CacheRig() as rig:
        for name in ("one", "two"):
            await rig.serve(name, without_batches)
        await rig.agree()
        for call in calls:
            assert (await rig.post(call)).json == ChainNode().respond(call)
        assert await is_cached(rig, calls)


async def test_an_empty_result_is_stored_only_if_two_nodes_have_its_state_or_its_block_is_empty() -> None:
    code = rpc("eth_getCode", TOKEN, "0x7")
    call = rpc("eth_call", {"to": TOKEN}, {"blockHash": hash_of(7)})
    async with CacheRig() as rig:
        one, two = await pool_of(rig, "one", "two")
        one.faults = dict.fromkeys(("eth_getCode", "eth_call"), lambda _: "0x")
        assert not await is_stored(rig, code)
        await rig.restart()  # no evidence is pending when the nodes agree
        two.faults = one.faults
        await rig.agree(block_parameter={"one": BlockParameter.HONOURED})
        assert not await is_stored(rig, code)
        await rig.agree()
        assert [await is_stored(rig, each) for each in (code, call)] == [True, True]
        assert await is_stored(rig, rpc("eth_getBlockReceipts", hash_of(10)))
        one.faults["eth_getBlockReceipts"] = lambda _: []
        assert not await is_stored(rig, rpc("eth_getBlockReceipts", hash_of(11)))


async def test_logs_that_all_nodes_truncate_are_not_stored_but_as_many_complete_ones_are() -> None:
    async with CacheRig() as rig:
        nodes = await pool_of(rig, "one", "two")
        assert await is_stored(rig, get_logs(101, 111))  # 20 logs
        assert len(calls_of("eth_getLogs", *nodes)) == 2
        for node in nodes:
            node.faults["eth_getLogs"] = lambda result: result[:20]
        assert not await is_stored(rig, get_logs(0, 99))
        assert not await is_stored(rig, get_logs(201, 299))


async def test_cached_logs_serve_only_the_range_that_they_were_fetched_for() -> None:
    async with CacheRig() as rig:
        nodes = await pool_of(rig, "one", "two")
        for node in nodes:
            node.faults["eth_getLogs"] = lambda result: result[:17]
        await is_stored(rig, get_logs(1, 99))
        for call in (get_logs(50, 55), get_logs(1, 120)):
            assert (await rig.post(call)).json == nodes[0].respond(call)


async def test_the_parts_of_a_range_that_nodes_refuse_are_stored() -> None:
    async with CacheRig() as rig:
        nodes = await pool_of(rig, "one", "two")
        for node in nodes:
            node.max_range = 9
        call = get_logs(1, 45)

        async def needs_one_call() -> bool:
            before = len(calls_of("eth_getLogs", *nodes))
            assert (await rig.post(call)).json == ChainNode().respond(call)
            return len(calls_of("eth_getLogs", *nodes)) - before <= 2  # and its evidence

        await until(needs_one_call, what="the other parts are hits")


async def test_a_node_cannot_confirm_logs_or_state_that_its_probes_have_not_found() -> None:
    async with CacheRig() as rig:
        await pool_of(rig, "one", "two")
        for first_logs in ({"one": 0}, {"one": 0, "two": 5}):
            await rig.agree(first_logs=first_logs)
            assert not await is_stored(rig, get_logs(1, 9))
        assert await is_stored(rig, get_logs(5, 8))
        await rig.agree(block_parameter={"one": BlockParameter.HONOURED, "two": BlockParameter.RECENT_ONLY})
        assert not await is_stored(rig, BALANCE)
        await rig.agree(first_logs={"one": 7, "two": 0})
        await rig.cache.maintain()
        assert await entries(rig) == 0


async def test_a_node_is_not_disputed_for_receipts_that_it_is_known_to_have_pruned() -> None:
    async with CacheRig() as rig:
        rig.declared = {"pruned": {"options": {"first_receipt": 8}}}
        _, pruned = await pool_of(rig, "one", "pruned")
        assert await is_stored(rig, rpc("eth_getBlockReceipts", "0x8"))
        pruned.faults["eth_getBlockReceipts"] = lambda _: []
        assert not await is_stored(rig, rpc("eth_getBlockReceipts", "0x7"))
        assert not reports.take(state.cache_directory(rig.state), reports.Dispute)


async def test_a_pool_of_one_node_stores_only_whole_blocks_and_only_until_it_has_a_second_node() -> None:
    async with CacheRig() as rig:
        (node,) = await pool_of(rig, "one")
        assert [await is_stored(rig, call) for call in CALLS] == [True] + [False] * (len(CALLS) - 1)
        node.faults["eth_getBlockByNumber"] = lambda result: {
            **result,
            "transactions": [],
            "gasUsed": "0x5208",
        }
        assert not await is_stored(rig, block(8))
        node.faults.clear()
        await rig.chain_node("two")
        assert [await is_cached(rig, block(7)) for _ in range(2)] == [False, True]


async def test_a_provider_is_never_queried_for_confirmation() -> None:
    async with CacheRig() as rig:
        rig.declared = {name: {"provider": Provider(requests_per_day=1000)} for name in ("one", "two")}
        nodes = await pool_of(rig, "one", "two")
        assert await is_stored(rig, block(7))
        assert not await is_stored(rig, get_logs(1, 9))
        assert sum(len(node.calls) for node in nodes) == 3


async def test_a_trusted_provider_is_cached_in_full_although_its_quota_allows_no_probes() -> None:
    async with CacheRig(trust_single_node=True) as rig:
        rig.declared = {"one": {"provider": Provider(requests_per_day=1000)}}
        await pool_of(rig, "one")
        await rig.agree(first_logs={}, block_parameter={})
        assert await is_stored(rig, BALANCE)
        assert await is_stored(rig, get_logs(1, 9))


async def test_the_client_does_not_wait_for_the_evidence(monkeypatch: pytest.MonkeyPatch) -> None:
    gate = asyncio.Event()
    fetch = Nodes.fetch

    async def held_back(*arguments: Any) -> bytes | None:
        await gate.wait()
        return await fetch(*arguments)

    monkeypatch.setattr(Nodes, "fetch", held_back)
    async with CacheRig() as rig:
        await pool_of(rig, "one", "two")
        assert (await rig.post(BALANCE)).json == ChainNode().respond(BALANCE)
        assert await entries(rig) == 0
        gate.set()
        assert await is_cached(rig, BALANCE)


async def test_a_recheck_deletes_and_reports_what_the_nodes_no_longer_return(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with CacheRig() as rig:
        nodes = await pool_of(rig, "one", "two")
        for node in nodes:
            node.faults["eth_getBalance"] = lambda _: "0x1"
        for call in (BALANCE, rpc("eth_getBalance", TOKEN, "0x8"), block(7)):
            assert await is_stored(rig, call)
        for node in nodes:
            node.faults = {
                "eth_getBlockByNumber": lambda result: {**result, "mixHash": hash_of(1)}
            }  # an upgrade
        monkeypatch.setattr(rechecks, "HITS_PER_RECHECK", 1)
        assert await is_cached(rig, block(7))
        assert await is_cached(rig, BALANCE)

        async def is_reported() -> bool:
            await rig.cache.maintain()
            return bool(rig.events)

        await until(is_reported, what="the mismatch is reported")
        (event,) = rig.events
        assert (event.kind.value, event.subject, event.data["method"]) == (
            "cache-mismatch",
            "pool/main",
            "eth_getBalance",
        )
        figures = await rig.cache.figures()
        assert figures is not None
        assert (figures.mismatches, list(figures.sizes)) == ({"main": 1}, [("main", "eth_getBlockByNumber")])


async def test_a_third_node_that_disagrees_costs_only_the_rechecked_entry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with CacheRig() as rig:
        await pool_of(rig, "one", "two")
        for call in (BALANCE, rpc("eth_getBalance", TOKEN, "0x8")):
            assert await is_stored(rig, call)
        (third,) = await pool_of(rig, "three")
        third.faults["eth_getBalance"] = lambda _: "0x1"
        monkeypatch.setattr(rechecks, "HITS_PER_RECHECK", 1)
        monkeypatch.setattr(rechecks, "MAX_CONCURRENT", 1)

        async def is_reported() -> bool:
            await rig.post(BALANCE)
            await rig.cache.maintain()
            return bool(rig.events)

        await until(is_reported, what="the third node has been asked")
        assert "differs from what three returns now; the entry was deleted" in rig.events[0].text
        assert await is_cached(rig, rpc("eth_getBalance", TOKEN, "0x8"))


async def test_entries_are_withheld_while_all_their_nodes_are_drained() -> None:
    async with CacheRig() as rig:
        await pool_of(rig, "one", "two")
        assert await is_stored(rig, BALANCE)
        for drained, is_served in ((["one"], True), (["one", "two"], False), ([], True)):
            rig.declared = {name: {"intent": Intent.DRAIN} for name in drained}
            await rig.agree()
            assert await is_cached(rig, BALANCE) == is_served
        await rig.chain_node("three")
        await rig.agree(unverified={"one", "two"})  # as after a start
        assert await is_cached(rig, BALANCE)


@pytest.mark.parametrize("declared", [None, {"url": "http://other"}], ids=["removed", "replaced"])
async def test_the_entries_of_a_node_that_has_left_while_the_gateway_was_stopped_are_deleted(
    declared: dict[str, str] | None,
) -> None:
    async with CacheRig() as rig:
        await pool_of(rig, "one", "two")
        assert await is_stored(rig, BALANCE)
        await rig.restart()
        rig.declared["two"] = declared
        await rig.agree()
        await rig.restart()  # before the deletion
        await rig.agree()
        assert not await is_cached(rig, BALANCE)
        await rig.stop_relay()
        await rig.cache.maintain()
        assert await rig.cache.purge(None, None, "one") <= (declared is not None)  # the new node's entry


async def test_entries_stay_after_doubt_or_late_finality_and_go_when_their_node_is_purged() -> None:
    async with CacheRig() as rig:
        await pool_of(rig, "one", "two")
        assert await is_stored(rig, BALANCE)
        mismatches = {
            "one": (Mismatch(check=Check.FINALITY, text="late"),),
            "two": (Mismatch(check=Check.LOGS, text="more logs", decided=False),),
        }
        await rig.agree(unverified=mismatches.keys(), mismatches=mismatches)
        await rig.cache.maintain()
        await rig.agree()
        assert await is_cached(rig, BALANCE)
        assert [await rig.cache.purge(None, None, name) for name in ("three", "two")] == [0, 1]


async def test_gateways_share_entries_only_if_the_writers_finalized_block_is_on_their_chain() -> None:
    with cache_server() as (url, _):
        async with CacheRig(url=url) as writer, CacheRig(url=url) as peer, CacheRig(url=url) as fork:
            await pool_of(writer, "one", "two")
            await pool_of(peer, "three")
            (forked,) = await pool_of(fork, "one")
            forked.faults["eth_getBlockByNumber"] = lambda result: {**result, "hash": "0x" + "f0" * 32}
            await peer.agree(finalized=FINALIZED + 10)
            await fork.agree(finalized=FINALIZED + 10, finalized_hash="0x" + "f1" * 32)
            assert await is_stored(writer, BALANCE)
            assert await is_cached(peer, BALANCE)
            assert not await is_cached(fork, BALANCE)


async def test_a_beacon_document_needs_the_same_data_from_a_second_node_and_outlives_a_restart() -> None:
    def beacon_node(name: str) -> Callable[[Request], bytes]:
        def respond(request: Request) -> bytes:
            data = {"root": hash_of(FINALIZED), "graffiti": name if request.path.endswith("/2") else ""}
            document = {"finalized": True, "data": data, name: True}
            return http(json.dumps(document).encode(), headers="Content-Type: application/json\r\n")

        return respond

    async with CacheRig(kind="beacon") as rig:

        async def is_hit(slot: int) -> bool:
            return (await rig.fetch(f"/eth/v2/beacon/blocks/{slot}")).headers.get("x-cache") == "hit"

        for name in ("one", "two"):
            await rig.serve(name, beacon_node(name))
        await rig.agree()
        assert [await is_hit(slot) for slot in (1, 1, 2, 2)] == [False, True, False, False]
        await rig.restart()
        await rig.agree(finalized=FINALIZED + 32)
        assert await is_hit(1)


async def test_a_checkpoint_needs_a_second_node_and_outlives_a_restart() -> None:
    def rebased_node(name: str) -> Callable[[Request], bytes]:
        def respond(request: Request) -> bytes:
            (number,) = json.loads(request.body)["params"]
            checkpoint = {
                "sequenceNumber": number,
                "digest": hash_of(int(number)),
                "transactions": [name] if number == "2" else ["same"],
                "validatorSignature": name,
            }
            return http(json.dumps({"jsonrpc": "2.0", "id": 1, "result": checkpoint}).encode())

        return respond

    async with CacheRig(kind="rebased") as rig:
        for name in ("one", "two"):
            await rig.serve(name, rebased_node(name))
        await rig.agree()
        assert [await is_stored(rig, rpc("iota_getCheckpoint", number)) for number in "12"] == [True, False]
        await rig.restart()
        await rig.agree(finalized=FINALIZED + 1)
        assert await is_cached(rig, rpc("iota_getCheckpoint", "1"))


@pytest.mark.parametrize("combine", [False, True])
async def test_the_unconfirmed_entries_of_release_0_4_0_are_deleted(combine: bool) -> None:
    async with CacheRig(combine_log_ranges=combine) as rig:
        directory = rig.state / "cache"
        directory.mkdir()
        (directory / "state-1.json").touch()
        with closing(sqlite3.connect(directory / sqlite.FILE_NAME)) as db:
            db.executescript(f"PRAGMA journal_mode = WAL; {FORMER_CACHE}")
        migrate_files(rig.state)
        nodes = await pool_of(rig, "one", "two")
        assert await entries(rig) == 0
        for call in (BALANCE, get_logs(1, 9)):
            assert (await rig.post(call)).json == nodes[0].respond(call)
            assert await is_cached(rig, call)
        migrate_files(rig.state)
        assert await entries(rig) == 2


async def test_a_node_does_not_confirm_its_own_result_that_has_replaced_an_older_one() -> None:
    """During a fork, the response of a node that is behind the client is replaced with that of a node that is not."""
    request = get_logs(101, 101)  # so short that Lua replaces the response, and has to name its real source
    with_gap = ChainNode()
    with_gap.faults["eth_getLogs"] = lambda _: []
    failures = [http(b"", status=503)]

    def failing_once(received: Request) -> bytes:
        if failures and b"eth_getLogs" in received.body:
            return failures.pop()
        return with_gap(received)

    async with CacheRig() as rig:
        behind = await rig.serve("behind", ChainNode())
        ahead = await rig.serve("ahead", failing_once)
        await rig.agree()
        heights = []
        for node, height in ((behind, HEAD), (ahead, HEAD + 1)):
            head = ProbedHead(height=height, hash=hash_of(height), started=Instant(time.time()))
            heights.append(NodeHeight(server=server(node), height=height, preferred=True, head=head))
        await rig.driver.set_node_heights(
            {"main": PoolHeights(height=HEAD, block_time=None, nodes=tuple(heights))}
        )
        await announce_block(
            rig.driver.paths.reads_socket,
            "main",
            height=HEAD + 1,
            hashes=hash_prefix(hash_of(HEAD + 1)),
            clients=["192.0.2.1"],
            is_reorg=True,
        )

        assert (await rig.post(request)).json["result"] == []
        assert not failures
        assert not await is_cached(rig, request)
