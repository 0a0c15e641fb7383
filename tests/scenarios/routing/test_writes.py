"""A write goes to a node that has the block which its client has seen, in every kind and form of request. No daemon runs,
so the gateway knows only what a test reports as probed, and what responses show."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import aiohttp
import pytest

from nodegate.model import ChangeKind
from nodegate.model.node_heights import NodeHeight, PoolHeights
from support import until
from support.dataplane.dataplane_support import Node, Request, Response, drained, http, server
from support.dataplane.policy_rig import BEHIND, PolicyRig
from support.dataplane.rpc_nodes import NONCE, encoded, rpc

pytestmark = pytest.mark.scenario

FUNDED_AT = 6
"""The block on which every write depends."""

MARK = "9999"
"""Only the bodies of writes contain this."""


@dataclass(frozen=True)
class Call:
    body: object = None
    path: str = "/"


@dataclass(frozen=True)
class Kind:
    head: Call
    head_result: Callable[[int, str], object]
    """The result of any read, from the node's height and its head's hash."""
    write: Call
    rejection_status: int = 200


def raw_transaction(method: str = "eth_sendRawTransaction", size: int = 60) -> dict[str, Any]:
    return rpc(method, "0x02" + MARK + "ab" * size)


KINDS = {
    "evm": Kind(
        Call(rpc("eth_getBlockByNumber", "latest", False)),
        lambda height, name: {"hash": "0x" + name, "number": hex(height)},
        Call(raw_transaction()),
    ),
    "rebased": Kind(
        Call(rpc("iota_getLatestCheckpointSequenceNumber")),
        lambda height, _: str(height),
        Call(rpc("iota_executeTransactionBlock", MARK, ["AAAA"])),
    ),
    "cometbft": Kind(
        Call(rpc("status")),
        lambda height, name: {"sync_info": {"latest_block_hash": name, "latest_block_height": str(height)}},
        Call(rpc("broadcast_tx_sync", MARK)),
    ),
    "bitcoin": Kind(
        Call(rpc("getblockchaininfo")),
        lambda height, name: {"blocks": height, "bestblockhash": name},
        Call(rpc("sendrawtransaction", MARK + "ab" * 60)),
        rejection_status=500,
    ),
    "iri": Kind(
        Call({"command": "getNodeInfo"}),
        lambda height, _: {"latestSolidSubtangleMilestoneIndex": height},
        Call({"command": "storeTransactions", "trytes": ["9" * 2673]}),
        rejection_status=400,
    ),
    "hornet": Kind(
        Call(path="/api/core/v2/info"),
        lambda height, _: {"status": {"confirmedMilestone": {"index": height}}},
        Call({"parents": ["0x" + "11" * 32], "nonce": MARK}, "/api/core/v2/blocks"),
        rejection_status=400,
    ),
    "beacon": Kind(
        Call(path="/eth/v1/beacon/headers/head"),
        lambda height, _: {"data": {"header": {"message": {"slot": str(height)}}}},
        Call([{"signature": MARK}], "/eth/v2/beacon/pool/attestations"),
        rejection_status=400,
    ),
}


@dataclass
class Chain:
    """One node, which rejects writes until it has their block."""

    kind: Kind
    height: int = FUNDED_AT - 1
    writes: list[bool] = field(default_factory=list)
    """Whether it has accepted each write."""
    dies_at_write: bool = False

    def respond(self, request: Request) -> bytes | None:
        call = json.loads(request.body or b"{}")
        if MARK.encode() not in request.body:
            return self._reply(call, self.kind.head_result(self.height, f"{self.height}".ljust(64, "A")))
        if self.dies_at_write:
            return None
        self.writes.append(self.height >= FUNDED_AT)
        if self.writes[-1]:
            return self._reply(call, {"outcome": "accepted"})
        error = {"code": -32000, "message": "insufficient funds" + ", and a long explanation" * 20}
        identity = {"id": call["id"]} if "id" in call else {}
        return http(encoded({**identity, "error": error}), self.kind.rejection_status)

    def _reply(self, call: Any, result: object) -> bytes:
        is_rpc = "jsonrpc" in call
        return http(encoded({"jsonrpc": "2.0", "id": call["id"], "result": result} if is_rpc else result))


async def send(rig: PolicyRig, call: Call) -> Response:
    if call.body is None:
        return await rig.ask(b"", path=call.path, method="GET")
    return await rig.ask(encoded(call.body), path=call.path, Content_Type="application/json")


async def report_heights(rig: PolicyRig, height: int) -> None:
    """Report to the guard that probes have found all nodes at this height."""
    nodes = tuple(NodeHeight(server=server(node), height=height, preferred=True) for node in rig.nodes)
    await rig.driver.running()
    await rig.driver.set_node_heights({"main": PoolHeights(height=height, block_time=None, nodes=nodes)})


@dataclass
class Pool:
    """The client has seen its block at the node `fast`. Load balancing now chooses another one, which lacks that block."""

    rig: PolicyRig
    fast: Chain
    late: list[Chain]
    fast_node: Node

    async def write(self) -> bytes:
        return (await send(self.rig, self.fast.kind.write)).body

    def catch_up(self) -> None:
        for chain in self.late:
            chain.height = FUNDED_AT

    @property
    def late_writes(self) -> list[bool]:
        return [each for chain in self.late for each in chain.writes]


@asynccontextmanager
async def funded(name: str = "evm", size: int = 2, **gateway: Any) -> AsyncIterator[Pool]:
    kind = KINDS[name]
    async with PolicyRig(BEHIND, kind=name, gateway=gateway) as rig:
        chains = {f"node{number}": Chain(kind, FUNDED_AT) for number in range(size)}
        nodes = {each: await rig.serve(each, chain.respond) for each, chain in chains.items()}
        await report_heights(rig, FUNDED_AT - 1)
        own = (await send(rig, kind.head)).headers["x-nodegate-node"]
        pool = Pool(rig, chains.pop(own), list(chains.values()), nodes[own])
        for chain in pool.late:
            chain.height -= 1
        servers = [each for each in rig.wanted.values() if each.name == own]
        assert await rig.do(ChangeKind.SET_STATE, *map(drained, servers)) == ()
        yield pool


@pytest.mark.parametrize("name", sorted(KINDS.keys() - {"beacon"}))
async def test_a_write_goes_to_the_node_with_the_clients_block(name: str) -> None:
    async with funded(name) as pool:
        assert b"accepted" in await pool.write()
        assert (pool.fast.writes, pool.late_writes) == ([True], [])


async def test_a_broadcast_that_lagging_nodes_reject_goes_to_the_node_with_the_clients_block() -> None:
    async with funded("beacon", size=4) as pool:
        assert b"accepted" in await pool.write()
        assert (pool.fast.writes, pool.late_writes) == ([True], [False] * 3)


async def test_every_form_of_a_write_is_routed_like_that() -> None:
    async def over_websocket(pool: Pool) -> bytes:
        url = f"ws://127.0.0.1:{pool.rig.port}"
        headers = {"X-Forwarded-For": "192.0.2.1"}
        async with aiohttp.ClientSession(headers=headers) as session, session.ws_connect(url) as socket:
            await socket.send_json(raw_transaction())
            return (await socket.receive_str()).encode()

    forms = (
        [raw_transaction()],
        [NONCE | {"id": 2}, raw_transaction()],
        raw_transaction(size=400_000),
        raw_transaction("eth_sendRawTransactionSync"),
        None,
    )
    for form in forms:
        async with funded() as pool:
            response = (await send(pool.rig, Call(form))).body if form else await over_websocket(pool)
            assert b"accepted" in response, f"{form!s:.80}"
            assert pool.late_writes == [], f"{form!s:.80}"


@pytest.mark.parametrize("name", ["evm", "rebased", "bitcoin"])
async def test_a_write_whose_node_dies_waits_for_another_to_get_the_block(name: str) -> None:
    async with funded(name) as pool:
        pool.fast.dies_at_write = True
        sending = asyncio.create_task(pool.write())
        await until(lambda: pool.late_writes, what="the failover has reached a node that lags")
        await pool.fast_node.stop()
        pool.catch_up()
        assert b"accepted" in await sending


@pytest.mark.usefixtures("short_waits")
@pytest.mark.parametrize(("name", "has_relay"), [("evm", True), ("evm", False), ("cometbft", False)])
async def test_a_write_is_sent_although_no_node_gets_the_block(name: str, has_relay: bool) -> None:
    async with funded(name) as pool:
        await pool.fast_node.stop()
        if not has_relay:
            await pool.rig.stop_relay()
        for _ in range(2):  # the gateway notices the node's death during the first
            assert b"insufficient funds" in await pool.write()


async def test_a_rejection_by_a_node_with_the_clients_block_is_final() -> None:
    async with funded() as pool:
        pool.fast.height -= 1
        assert b"insufficient funds" in await pool.write()
        assert (pool.fast.writes, pool.late_writes) == ([False], [])


async def test_a_burst_of_writes_stays_at_one_node_while_others_catch_up() -> None:
    async with funded(size=3) as pool:
        pool.fast_node.gate.clear()
        reached = len(pool.fast_node.requests)
        first = asyncio.create_task(pool.write())
        await until(lambda: len(pool.fast_node.requests) > reached, what="the first write is at its node")
        pool.catch_up()
        await report_heights(pool.rig, FUNDED_AT)
        others = asyncio.gather(*(pool.write() for _ in range(3)))
        await until(lambda: len(pool.fast_node.requests) == reached + 4, what="the others have followed")
        pool.fast_node.gate.set()
        await asyncio.gather(first, others)
        assert pool.late_writes == []
