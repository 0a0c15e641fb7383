"""A gateway in front of Bitcoin nodes: simulated ones, and three real ones with their own client."""

from __future__ import annotations

import asyncio
import json
from base64 import b64encode

import pytest

from nodegate.lab.load import Load
from nodegate.model.lanes import BLOCKS_LANE
from nodegate.policy.values import key_hash
from support import until
from support.gateway import Gateway, calm_lab, flowing, ids, unharmed
from support.nodes.bitcoin import Litecoind, call, litecoin_cli, needs_litecoind, post, result

pytestmark = pytest.mark.scenario

UNKNOWN_HASH = "ab" * 32
API_KEY = "Qm4xT7vB2nK9sD5fH8jL3pR6wY1zC0aE4gU7iO2tX5b"

POLICY = f"""
kind = "bitcoin"
[keys.wallet]
hash = "{key_hash(API_KEY.encode())}"
[methods.getblockheader]
quorum = 2
"""


async def test_clients_need_no_password_of_a_node_and_get_its_results_and_errors() -> None:
    async with calm_lab() as lab:
        nodes = await lab.start(3, "bitcoin")
        async with Gateway(nodes, policy=POLICY) as gateway:
            await gateway.until_serving(*ids(nodes))
            url = f"http://client:unused@{gateway.listen}"
            genesis = await result(nodes[0].url, "getblockhash", 0)
            await check_versions(url, genesis)
            await check_errors(url, genesis)

            async def is_cached() -> bool:
                return (await post(url, call("getblockcount"))).headers.get("x-cache") == "hit"

            await until(is_cached, what="a client's password does not bypass the cache")
            await result(f"http://any:{API_KEY}@{gateway.listen}", "getconnectioncount")
            access_log = gateway.state / "access.log"
            await until(lambda: '"key":"wallet"' in access_log.read_text(), what="the password is an API key")

            for node in nodes[:2]:
                await lab.fault(node.id, "pruned", milestones=10)
            await gateway.until_history(nodes[2].id, lane=BLOCKS_LANE)
            old = await result(url, "getblockhash", 1000)
            for verbosity in (0, 1, 2):
                assert await result(url, "getblock", old, verbosity)

            shown = [gateway.log, access_log.read_text(), (await gateway.cli("nodes", "export")).out]
            for node in nodes:
                assert node.requests["unauthorized"] == 0
                shown.append(json.dumps(await gateway.api("GET", f"/api/v1/nodes/{node.id}")))
            for login in (node.simulated.login for node in nodes):
                secrets = (login.partition(":")[2], b64encode(login.encode()).decode())
                assert not any(secret in text for secret in secrets for text in shown)


async def check_versions(url: str, genesis: str) -> None:
    for version in ({}, {"jsonrpc": "1.0"}, {"version": "1.1"}):
        for params in ([0], {"height": 0}):
            response = await post(url, {**version, "method": "getblockhash", "params": params, "id": "a"})
            assert response.status == 200
            assert response.document.items() >= {"result": genesis, "error": None, "id": "a"}.items()
    without_id = await post(url, {"method": "getblockhash", "params": [0]})
    assert (without_id.document["result"], without_id.document["id"]) == (genesis, None)


async def check_errors(url: str, genesis: str) -> None:
    """A node's error reaches the client, also from a quorum read and in a batch that the gateway splits."""
    not_found = {"code": -5, "message": "Block not found"}
    response = await post(url, call("getblock", UNKNOWN_HASH))
    assert (response.status, response.document) == (500, {"result": None, "error": not_found, "id": 1})
    assert (await result(url, "getblockheader", genesis))["height"] == 0
    assert (await post(url, call("getblockheader", UNKNOWN_HASH))).document["error"] == not_found
    calls = [call("getblock", UNKNOWN_HASH), call("stop"), call("getblockhash", 0)]
    batch = await post(url, [{**each, "id": number} for number, each in enumerate(calls)])
    assert batch.status == 200
    assert [each["id"] for each in batch.document] == [0, 1, 2]
    failed, refused, served = batch.document
    assert failed["error"] == not_found
    assert refused["error"]["code"] == -32601
    assert (served["result"], served["error"]) == (genesis, None)


@needs_litecoind
async def test_real_nodes_that_lag_fork_or_die_are_taken_out_and_no_call_fails() -> None:
    async with (
        Litecoind("ltc-1", "-txindex") as miner,
        Litecoind("ltc-2", "-txindex") as second,
        Litecoind("ltc-3", "-txindex") as third,
    ):
        nodes = (miner, second, third)
        await miner.mine(110)
        await second.sync_with(miner)
        await third.sync_with(miner)
        async with Gateway(nodes, policy='kind = "bitcoin"\nclient.local = ["127.0.0.1"]\n') as gateway:
            await gateway.until_serving(*ids(nodes))
            await check_litecoin_cli(gateway, miner)

            await third.disconnect()
            await miner.mine(2)
            await gateway.until_out(third.id, "behind")
            await third.sync_with(miner)
            await gateway.until_serving(third.id)

            await third.disconnect()
            await asyncio.gather(miner.mine(3), third.mine(3, "raw(52)"))
            await gateway.until_out(third.id, "minority fork")
            await miner.mine()
            await third.sync_with(miner)
            await gateway.until_serving(*ids(nodes))

            async with await reads_and_writes(gateway, miner) as load:
                await flowing(load)
                busiest = max(nodes, key=lambda node: load.report().by_node[node.id])
                await busiest.kill()
                await gateway.until_out(busiest.id)
                await flowing(load)
                unharmed(load.report())


async def check_litecoin_cli(gateway: Gateway, miner: Litecoind) -> None:
    async def cli(*arguments: str) -> tuple[int, str]:
        done = await litecoin_cli(gateway.listen, *arguments)
        return done.code, (done.out + done.err).strip()

    assert await cli("getblockcount") == (0, "110")
    assert await cli("-named", "getblockhash", "height=5") == (0, await miner.call("getblockhash", 5))
    too_high = await litecoin_cli(f"127.0.0.1:{miner.port}", *miner.login_options, "getblockhash", "500")
    assert await cli("getblockhash", "500") == (8, too_high.err.strip())
    code, text = await cli("stop")
    assert code != 0
    assert "error code: -32601" in text
    code, text = await cli("-getinfo")  # a batch with wallet methods
    assert (code, json.loads(text)["blocks"]) == (0, 110)
    transaction = await miner.spend_coinbase(1)
    code, txid = await cli("sendrawtransaction", transaction)
    assert code == 0, txid
    assert await cli("getrawtransaction", txid) == (0, transaction)


async def reads_and_writes(gateway: Gateway, miner: Litecoind) -> Load:
    calls = (
        call("getblockcount"),
        call("getblock", await miner.call("getblockhash", 5)),
        call("sendrawtransaction", await miner.spend_coinbase(2)),
    )
    bodies = [json.dumps(each).encode() for each in calls]
    return gateway.load(bodies=bodies, expect=b'"error":null', rate=40.0)
