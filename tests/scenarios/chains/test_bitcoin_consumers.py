"""What Bitcoin's indexers and Lightning nodes send, and how they read the responses."""

from __future__ import annotations

import asyncio
import json
from base64 import b64encode
from typing import Any
from urllib.parse import urlsplit

import pytest

from nodegate.model.lanes import BLOCKS_LANE
from nodegate.policy.values import key_hash
from support import until
from support.gateway import Gateway, calm_lab, ids
from support.manual import Page
from support.nodes.bitcoin import Litecoind, call, needs_litecoind, post, result

pytestmark = pytest.mark.scenario

API_KEY = "Qm4xT7vB2nK9sD5fH8jL3pR6wY1zC0aE4gU7iO2tX5b"
EXAMPLE_HASH = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08"
_GUIDE = Page.read("guides/bitcoin.md").section("Indexers and other consumers")
(LND_POLICY,) = _GUIDE.replace({EXAMPLE_HASH: key_hash(API_KEY.encode())}).blocks("toml")


async def like_electrs(url: str, *bodies: object) -> list[Any]:
    """Send the bodies over one connection as Blockstream's electrs does: without CR or Host. It looks for `Content-Length` in
    that spelling, and takes the next line for the body."""
    parts = urlsplit(url)
    login = b64encode(f"{parts.username}:{parts.password}".encode()).decode()
    reader, writer = await asyncio.open_connection(parts.hostname, parts.port, limit=2**26)
    documents = []
    try:
        for body in map(json.dumps, bodies):
            writer.write(
                f"POST / HTTP/1.1\nAuthorization: Basic {login}\nContent-Length: {len(body)}\n\n{body}".encode()
            )
            _, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = dict(line.split(": ", 1) for line in lines)
            line = await reader.readline()
            assert len(line) == int(headers["Content-Length"])
            assert headers["Content-Type"] == "application/json"  # ElectrumX compares it exactly
            documents.append(json.loads(line))
    finally:
        writer.close()
    return documents


async def consumer_calls(node: Litecoind, txid: str) -> list[object]:
    """What electrs, ElectrumX and lnd ask at their start, and whose results do not depend on the node."""
    hashes = [await node.call("getblockhash", height) for height in range(111)]
    coinbase = (await node.call("getblock", hashes[3]))["tx"][0]
    return [
        call("getblockcount"),
        call("getbestblockhash"),
        [call("getblockhash", height) for height in range(111)],
        [call("getblockheader", each, False) for each in hashes],
        [call("getblock", each, False) for each in hashes[:50]],
        call("getblock", hashes[5], 0),
        call("getblockheader", hashes[110], True),
        call("getrawmempool", False),
        [call("getrawtransaction", each, 0) for each in (txid, coinbase)],
        call("getrawtransaction", coinbase, False, hashes[3]),
        call("gettxout", coinbase, 0, True),
        [call("estimatesmartfee", blocks, "ECONOMICAL") for blocks in (1, 6)],
        call("estimatesmartfee", 2, None),
        call("getindexinfo"),
        call("getblock", "ab" * 32),
    ]


@needs_litecoind
async def test_consumers_get_from_three_real_nodes_what_they_get_from_one() -> None:
    async with (
        Litecoind("ltc-1", "-txindex") as miner,
        Litecoind("ltc-2", "-txindex") as second,
        Litecoind("ltc-3", "-txindex") as third,
    ):
        nodes = [miner, second, third]
        await miner.mine(110)
        await second.sync_with(miner)
        await third.sync_with(miner)
        transaction = await miner.spend_coinbase(1)
        for node in nodes:
            txid = await node.call("sendrawtransaction", transaction)
        bodies = await consumer_calls(miner, txid)
        expected = await like_electrs(miner.url, *bodies)
        async with Gateway(nodes, policy=LND_POLICY) as gateway:
            await gateway.until_serving(*ids(nodes))
            url = f"http://lnd:{API_KEY}@{gateway.listen}"
            for _ in range(3):  # misses, then hits
                assert await like_electrs(url, *bodies) == expected

            peers = await post(url, call("getpeerinfo"))
            assert peers.document["result"]
            for method in ("getpeerinfo", "getnetworkinfo"):
                (refused,) = await like_electrs(f"http://any:other@{gateway.listen}", call(method))
                assert "restricted" in refused["error"]["message"]

            await next(node for node in nodes if node.id == peers.headers["x-nodegate-node"]).kill()
            assert await like_electrs(url, *bodies) == expected


async def test_a_batch_of_50_000_calls_is_served_whole_and_in_order() -> None:
    async with calm_lab() as lab:
        nodes = await lab.start(2, "bitcoin")
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            batch = [call("getblockhash", height) for height in range(50_000)]
            (responses,) = await like_electrs(f"http://any:any@{gateway.listen}", batch)
    assert [int(each["result"][-8:], 16) for each in responses] == list(range(50_000))


async def test_pruned_nodes_serve_what_they_have_while_the_archive_node_is_down() -> None:
    async with calm_lab() as lab:
        archive, *pruned = nodes = await lab.start(3, "bitcoin")
        for node in pruned:
            await lab.fault(node.id, "pruned", milestones=10)
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            await gateway.until_history(archive.id, lane=BLOCKS_LANE)
            url = gateway.url
            old, other = [await result(url, "getblockhash", height) for height in (1000, 1001)]
            (txid,) = (await result(url, "getblock", old))["tx"]
            assert (await result(url, "getrawtransaction", txid, True))["blockhash"] == old

            await lab.fault(archive.id, "refuse")
            await gateway.until_out(archive.id)
            newest = await result(url, "getbestblockhash")
            assert (await result(url, "getblock", newest))["hash"] == newest
            assert "pruned" in (await post(url, call("getblock", other))).document["error"]["message"]

            await lab.heal(archive.id)

            async def is_served() -> bool:
                return (await post(url, call("getblock", other))).status == 200

            await until(is_served, what="the old block is served again")
