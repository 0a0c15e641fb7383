"""`nodegate compare` finds nothing on real nodes with unequal histories, behind a gateway with the shipped settings."""

from __future__ import annotations

import pytest

from support import until
from support.gateway import Gateway, ids, run
from support.nodes.bitcoin import Litecoind, needs_litecoind
from support.nodes.cometbft import Comet, height_of, needs_cometbft, result
from support.nodes.geth import GethChain, needs_geth
from support.nodes.iota_indexer import indexer_of, needs_iota_indexer
from support.nodes.iota_network import needs_iota_node

pytestmark = [pytest.mark.scenario, pytest.mark.system]


async def compared(gateway, nodes):
    """The report of a comparison that has found nothing, and has tried a client of each node."""
    await gateway.until_serving(*ids(nodes))
    said = await run("compare", "--rate", "200", "--json", "--state", str(gateway.state), within=500)
    report = said.json["pools"][0]
    assert (report["findings"], report["unknown"], said.code) == ([], [], 0), said.out
    assert sorted(report["clients"]) == sorted(ids(nodes))
    return report


@needs_geth
async def test_geth_with_its_defaults_a_short_index_and_an_archive():
    async with GethChain(block_time=2) as chain, Gateway(chain.nodes.values()) as gateway:
        await gateway.until_history("archive", lane="archive")
        report = await compared(gateway, list(chain.nodes.values()))
    assert report["not_compared"] == []
    assert {"eth_getLogs", "eth_getProof", "debug_traceTransaction"} <= set(report["served"])
    assert "debug_getBadBlocks" in report["denied"]


@needs_iota_node
@pytest.mark.timeout(1500)
@pytest.mark.parametrize(("api", "unserved"), [("json_rpc", ["iota_view"]), ("grpc", [])])
async def test_an_iota_archive_and_a_pruned_node(iota_pool, api, unserved):
    nodes = getattr(iota_pool, api)
    async with Gateway(nodes) as gateway:
        await gateway.until_history(nodes[0].id)
        report = await compared(gateway, nodes)
    assert report["not_compared"] == unserved


@pytest.fixture(scope="module")
def indexed(iota_pool):
    with indexer_of(iota_pool.archive) as started:
        yield started


@needs_iota_node
@needs_iota_indexer
@pytest.mark.timeout(2000)
async def test_an_iota_indexer_beside_a_pruned_node(iota_pool, indexed):
    nodes = [indexed.json_rpc, iota_pool.pruned.json_rpc]
    async with Gateway(nodes) as gateway:
        await gateway.until_history("indexer")
        report = await compared(gateway, nodes)
    assert "iotax_getEpochs" in report["served"]


@needs_iota_node
@needs_iota_indexer
@pytest.mark.timeout(2000)
async def test_iotas_graphql_service(indexed):
    async with Gateway([indexed.graphql]) as gateway:
        report = await compared(gateway, [indexed.graphql])
    assert report["calls"] > 30


@needs_litecoind
async def test_litecoin_core_with_and_without_its_indexes():
    async with Litecoind("indexed", "-txindex", "-blockfilterindex") as indexed, Litecoind("plain") as plain:
        await indexed.mine(150)
        await plain.sync_with(indexed)
        async with Gateway([indexed, plain]) as gateway:
            report = await compared(gateway, [indexed, plain])
    assert {"getrawtransaction", "getblockfilter", "verifytxoutproof"} <= set(report["served"])
    assert "stop" in report["denied"]


@needs_cometbft
async def test_cometbft():
    async with Comet("validator", block_time="500ms") as validator:
        await result(validator.url, "broadcast_tx_commit", tx="YT1i")

        async def has_history():
            return await height_of(validator.url) > 10

        await until(has_history)
        async with (
            Comet("follower", genesis_of=validator, peer=validator.peer_at()) as follower,
            Gateway([validator, follower]) as gateway,
        ):
            report = await compared(gateway, [validator, follower])
    assert {"tx", "tx_search", "block_results"} <= set(report["served"])
    assert "dial_peers" in report["denied"]
