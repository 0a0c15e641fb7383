"""What one gateway's client has seen, another gateway's client can look up. No daemon runs, so no probe reveals it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from nodegate.haproxy.config.backend.server_names import server_ids
from nodegate.haproxy.config.firewall.sharing import TIPS, PeerGateway, Sharing
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import Heights
from nodegate.model.node_heights import NodeHeight, PoolHeights
from nodegate.relay.announcements import announce_block
from nodegate.relay.jsonrpc import hash_prefix
from support import free_port, until
from support.cluster.haproxy_peers import secured
from support.dataplane.dataplane_support import server
from support.dataplane.policy_rig import BEHIND, PolicyRig
from support.dataplane.rpc_nodes import NONCE, encoded, responding, rpc

pytestmark = pytest.mark.scenario

HEAD = 1000
OLD_HASH = "0x" + "a" * 64
NEW_HASH = "0x" + "b" * 64
LATEST = rpc("eth_getBlockByNumber", "latest", False)
RECEIPT = rpc("eth_getTransactionReceipt", "0x" + "22" * 32)


class Member(PolicyRig):
    """A gateway with the nodes `ahead` and `behind`. Only `ahead` has the block `new`, and the receipt."""

    def __init__(self, sharing: Sharing, new: dict[str, str]) -> None:
        self.sharing = sharing
        self.new = new
        self.clients: dict[str, str] = {}
        super().__init__(BEHIND, kind="evm")

    async def begin(self, network: str) -> None:
        """Find a client of each node among the addresses that begin with `network`."""
        old = {"number": hex(HEAD), "hash": OLD_HASH}
        for name, head, receipt in (("ahead", self.new, {"status": "0x1"}), ("behind", old, None)):
            results = {LATEST["method"]: head, RECEIPT["method"]: receipt, "eth_blockNumber": head["number"]}
            await self.serve(
                name, responding(lambda call, of=results: {"result": of.get(call["method"], "")})
            )
        nodes = tuple(NodeHeight(server=server(node), height=HEAD, preferred=True) for node in self.nodes)
        await self.driver.set_heights({"main": Heights(head=HEAD)})
        await self.driver.set_node_heights({"main": PoolHeights(height=HEAD, block_time=None, nodes=nodes)})
        while len(self.clients) < len(self.nodes):
            client = f"{network}.{self.asked + 1}"
            self.clients[(await self.ask(encoded(NONCE), client)).headers["x-nodegate-node"]] = client

    async def call(self, document: object, client_of: str) -> Any:
        return (await self.ask(encoded(document), self.clients[client_of])).json

    async def until_told_of(self, node: str) -> None:
        async def is_told() -> bool:
            (table,) = await RuntimeSocket(self.driver.paths.runtime_socket).send([f"show table {TIPS}"])
            return f"={server_ids([node])[node]} " in table

        await until(is_told, what=f"a tip names the node {node}")


@asynccontextmanager
async def cluster(folder: Path, height: int) -> AsyncIterator[list[Member]]:
    common = secured(folder)
    peers = [PeerGateway(name=name, address=f"127.0.0.1:{free_port()}") for name in "ab"]
    async with AsyncExitStack() as stack:
        members = []
        for me, other in (peers, peers[::-1]):
            sharing = replace(common, me=me.name, listen=me.address, others=(other,))
            member = Member(sharing, {"number": hex(height), "hash": NEW_HASH})
            members.append(await stack.enter_async_context(member))
        await asyncio.gather(members[0].begin("192.0.2"), members[1].begin("198.51.100"))
        yield members


@pytest.mark.parametrize(
    ("height", "call"),
    [
        pytest.param(HEAD + 1, LATEST, id="a new block"),
        pytest.param(HEAD, LATEST, id="a reorg that keeps the height"),
        pytest.param(HEAD + 1, [rpc("eth_blockNumber"), {**NONCE, "id": 2}], id="in a batch"),
    ],
)
async def test_a_lookup_reaches_the_node_that_has_shown_a_block_to_another_gateway(
    tmp_path: Path, height: int, call: object
) -> None:
    async with cluster(tmp_path, height) as (a, b):
        await b.call(LATEST, "behind")
        assert (await b.call(RECEIPT, "behind"))["result"] is None
        await a.call(call, "ahead")
        await b.until_told_of("ahead")
        assert (await b.call(RECEIPT, "behind"))["result"] == {"status": "0x1"}


async def test_a_block_from_before_a_rewind_does_not_hide_later_tips(tmp_path: Path) -> None:
    async with cluster(tmp_path, HEAD + 1) as (a, b):
        behind = a.nodes[1]
        usual = behind.answer
        behind.answer = responding({"result": {"blockHash": "0x" + "c" * 64, "blockNumber": hex(HEAD + 9)}})
        await a.call(RECEIPT, "behind")
        behind.answer = usual
        await b.until_told_of("behind")
        await asyncio.sleep(0.003)  # a head limits only the claims of earlier milliseconds
        for node in ("behind", "ahead"):
            await a.ask(encoded(LATEST), a.clients[node], Cache_Control="no-cache")
        await b.until_told_of("ahead")


async def test_a_block_that_subscribers_of_another_gateway_have_got_counts_too(tmp_path: Path) -> None:
    async with cluster(tmp_path, HEAD + 1) as (a, b):
        await announce_block(
            a.driver.paths.reads_socket,
            "main",
            height=HEAD + 1,
            hashes=hash_prefix(NEW_HASH),
            clients=(),
            server=f"{server_ids(['ahead'])['ahead']} ahead",
        )
        await b.until_told_of("ahead")
        assert (await b.call(RECEIPT, "behind"))["result"] == {"status": "0x1"}
