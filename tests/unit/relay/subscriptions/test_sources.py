"""One owner, who has most of the nodes, can neither forge nor stall what subscribers get."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import pytest
from aiohttp import web

from nodegate.base.files.private import write_private
from nodegate.chains.evm.relay import block_logs, log_index
from nodegate.chains.evm.relay.block_logs import BlockLogs, IndexState
from nodegate.chains.evm.relay.block_sources import BlockSources
from nodegate.chains.evm.relay.feed import Feed, Filter
from nodegate.chains.evm.relay.log_index import LogIndex
from nodegate.chains.evm.relay.node_socket import NodeSocket, PendingPoller
from nodegate.chains.evm.relay.recent_blocks import parse_block
from nodegate.chains.evm.topics import PENDING, Topic
from nodegate.errors import Unavailable
from nodegate.haproxy.contract.headers import ANSWERED, NODE, SERVER
from nodegate.haproxy.contract.paths import Paths
from nodegate.model.trust import Trust
from nodegate.relay.jsonrpc import encode_call
from nodegate.relay.members import Members
from nodegate.relay.subscriptions import sources
from nodegate.relay.subscriptions.panel_socket import MAX_REMEMBERED, Tally
from support import TEST_TIMEOUT, until
from support.dataplane.error_tables import evm_guard
from support.nodes.hashed_chain import HashedChain, HashedNode

CHAIN = HashedChain(9)
LIARS = ("liar-1", "liar-2", "liar-3")
OWNERS = {"ann": "ann", "bob": "bob", **dict.fromkeys(LIARS, "liar")}
TRUST = Trust(trusted=frozenset({"own", "standby"}), owners=OWNERS, voters=frozenset(OWNERS))
TRUE_LOGS = [each["logs"][0] for each in CHAIN.receipts[9]]


class Pool:
    """Stands for HAProxy, which fails over to a liar if a node is missing. `silent` nodes do not respond yet."""

    def __init__(self, paths: Paths) -> None:
        self.paths = paths
        self.nodes = {name: HashedNode(name, CHAIN) for name in (*OWNERS, *TRUST.trusted)}
        self.silent: set[str] = set()
        self.sources = BlockSources("main", paths.reads_socket)
        self.logs = BlockLogs(self.sources, lambda: None, lambda _: evm_guard())
        self.serve(*OWNERS)

    def serve(self, *names: str) -> None:
        members = Members(trust=TRUST, servers={name: name for name in names}, backups=frozenset({"standby"}))
        write_private(self.paths.members, msgspec.json.encode({"main": members}))

    def lie(self, **faults: Any) -> None:
        for name in LIARS:
            self.nodes[name].faults = faults

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        node = self.nodes.get(request.headers.get(SERVER, ""), self.nodes["liar-1"])
        await until(lambda: node.id not in self.silent)
        return await node.handle(request, {NODE: node.id, ANSWERED: f"1 {node.id}"})

    async def head(self, number: int = 0) -> Any:
        return (await self.sources.call("eth_getBlockByNumber", ["latest", False], number))[1]


@pytest.fixture
async def pool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pool]:
    monkeypatch.setattr(sources, "HEADER_TIMEOUT", TEST_TIMEOUT)
    monkeypatch.setattr(log_index, "NODE_TIMEOUT", TEST_TIMEOUT)
    monkeypatch.chdir(tmp_path)  # keeps the socket's path short
    pool = Pool(Paths(directory=Path()))
    runner = web.ServerRunner(web.Server(pool.handle), shutdown_timeout=0.01)
    await runner.setup()
    await web.UnixSite(runner, pool.paths.reads_socket).start()
    async with pool.sources.session:
        yield pool
    await runner.cleanup()


async def test_only_a_trusted_node_is_asked_and_a_failover_from_it_does_not_count(pool: Pool) -> None:
    pool.serve(*pool.nodes)
    for number in range(7):
        await pool.head(number)
    assert [name for name, node in pool.nodes.items() if node.calls] == ["own"]
    del pool.nodes["own"]
    with pytest.raises(Unavailable):
        await pool.head()
    with pytest.raises(aiohttp.ClientError):
        await pool.sources.open_socket(0)


@pytest.mark.parametrize("lag", [0, 2])
@pytest.mark.parametrize(
    "lie", [{"number": "0xffff"}, {"number": "0x0"}, {"logsBloom": "0x" + "f" * 512}, {"hash": "0x1"}]
)
async def test_the_head_is_the_highest_block_of_two_owners(pool: Pool, lie: dict[str, str], lag: int) -> None:
    pool.lie(eth_getBlockByNumber=lambda block: block | lie)
    pool.nodes["bob"].lag = lag
    assert await pool.head() == pool.nodes["bob"].result("eth_getBlockByNumber", ["latest", False])


async def test_one_owner_confirms_nothing(pool: Pool) -> None:
    pool.serve(*LIARS)
    with pytest.raises(Unavailable):
        await pool.head()


@pytest.mark.parametrize(
    "lie", [lambda _: [], lambda items: items * 2, lambda items: [each | {"x": 1} for each in items], None]
)
async def test_logs_are_true_although_honest_nodes_run_different_software(pool: Pool, lie: Any) -> None:
    pool.nodes["ann"].faults["eth_getLogs"] = lambda logs: [each | {"blockTimestamp": "0x1"} for each in logs]
    if lie is None:
        pool.silent.update(LIARS)
    else:
        pool.lie(eth_getLogs=lie, eth_getBlockReceipts=lie)
    assert await pool.logs.complete(parse_block(CHAIN.blocks[9])) == TRUE_LOGS


async def test_a_large_result_counts_once_another_owners_is_as_large(pool: Pool) -> None:
    large = [each | {"data": "0x" + "1" * sources.MAX_UNMATCHED_BYTES} for each in TRUE_LOGS]
    for name in ("ann", "bob"):
        pool.nodes[name].faults["eth_getLogs"] = lambda _: large
    response = await pool.sources.request("eth_getLogs", [{"fromBlock": "0x9", "toBlock": "0x9"}], 0)
    assert json.loads(response)["result"] == large


async def test_a_notification_needs_two_owners_and_outlasts_the_loss_of_one(pool: Pool) -> None:
    ann, bob, liar = (pool.nodes[name] for name in ("ann", "bob", "liar-1"))
    async with await pool.sources.open_socket(0) as socket:
        await socket.send_str(encode_call("eth_subscribe", [PENDING]).decode())
        name = (await socket.receive()).json()["result"]
        await until(lambda: all(node.sockets for node in (ann, bob, liar)))
        for _ in range(2):
            await liar.push(PENDING, "forged")
        await liar.sockets[PENDING].close()
        for node in (ann, bob):
            await node.push(PENDING, "true")
        assert (await socket.receive()).json()["params"] == {"subscription": name, "result": "true"}
        await bob.sockets[PENDING].close()
        assert (await socket.receive()).type is aiohttp.WSMsgType.CLOSED


async def test_polled_transactions_need_two_owners(pool: Pool) -> None:
    feed = Feed()
    filter_ = Filter(pool="main", client_id="x", topic=Topic(PENDING), used=0)
    feed.add(filter_)
    poller = PendingPoller(pool.sources, feed, NodeSocket(pool.sources, feed, lambda *_: asyncio.sleep(0)))
    for name, node in pool.nodes.items():
        node.pending = ["forged", "forged", "true"] if name in LIARS else ["true"]
    assert await poller.offers(filter_.topic)
    await poller._poll(filter_.topic)
    assert list(map(json.loads, filter_.take())) == ["true"]


def test_a_flood_evicts_nothing_of_other_nodes_and_a_true_repetition_is_published() -> None:
    tally = Tally(TRUST)
    assert not tally.confirms("ann", "true")
    assert not any(tally.confirms("liar-1", str(each)) for each in range(2 * MAX_REMEMBERED))
    outcomes = [tally.confirms(node, "true") for node in ("bob", "liar-1", "ann", "bob")]
    assert outcomes == [True, False, False, True]


@pytest.mark.parametrize(("late", "is_checking"), [(LIARS, True), (("ann", "bob"), False)])
async def test_one_owner_cannot_end_the_log_checks_with_a_block_that_all_have_pruned(
    pool: Pool, monkeypatch: pytest.MonkeyPatch, late: tuple[str, ...], is_checking: bool
) -> None:
    monkeypatch.setattr(block_logs, "MAX_INDEX_DELAY", 0.0)
    for node in pool.nodes.values():
        node.faults["eth_getLogs"] = lambda _: []
    for name in late:
        assert await pool.logs.index_state(parse_block(CHAIN.blocks[1]), name) is IndexState.LATE
    await pool.logs.review()
    assert pool.logs.trusts_evidence is is_checking


async def test_a_fast_liar_makes_no_honest_node_late_or_slow(
    pool: Pool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_index, "STRAGGLER_TIMEOUT", 0.0)
    pool.lie(eth_getLogs=lambda logs: logs * 2, eth_getBlockReceipts=lambda receipts: receipts * 2)
    pool.silent.add("ann")
    index = LogIndex(pool.logs, pool.sources)
    checking = asyncio.create_task(index.states("latest", ["ann", "liar-1"]))
    await until(lambda: index._verified)
    pool.silent.clear()
    assert (await checking)["ann"].state is IndexState.INDEXED
