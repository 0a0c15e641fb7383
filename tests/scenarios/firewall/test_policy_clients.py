"""Honest clients through the shipped policies: what a wallet and a web application ask, with their libraries."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import aiohttp
import pytest
from eth_account import Account
from eth_account.signers.local import LocalAccount
from web3 import AsyncHTTPProvider, AsyncWeb3

from support import TEST_TIMEOUT
from support.clients.programs import needs_npm, output_of
from support.gateway import Gateway, calm_lab, ids, quick_lab
from support.nodes.anvil import CHAIN_ID, Anvil, needs_anvil

IRI = {"X-IOTA-API-Version": "1", "Content-Type": "application/json"}
BROWSER = {"Origin": "https://wallet.example", "Access-Control-Request-Method": "POST"}

# The first account of every anvil; its key is public and worth nothing.
SENDER: LocalAccount = Account.from_key("0xac0974bec39a17e36ba4a6b4d238ff944bacb478cbed5efcae784d7bf4f2ff80")
# Emits an event without topics and returns 42, whatever it is called with.
RUNTIME = "602a60005260206000a060206000f3"
CONTRACT = "0x600f8060095f395ff3" + RUNTIME

pytestmark = [pytest.mark.scenario, pytest.mark.npm]


@needs_npm("@iota/core")
async def test_a_wallet_that_does_its_own_proof_of_work_meets_no_refusal() -> None:
    async with calm_lab() as lab:
        await lab.start(3)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            output = await output_of("wallet.cjs", gateway.url)
    assert output["info"]["appName"] == "IRI"
    assert len(output["address"]) == 2
    assert output["account"]["balance"] == 0
    assert output["balances"]["balances"] == [0]
    assert output["many"] == 1000
    assert output["spent"] == [False]
    assert len(output["sent"]) == output["bundle"] == output["objects"] == len(output["trytes"]) == 2
    for field in ("tags", "addresses", "bundles"):
        assert sorted(output["found"][field]) == sorted(output["sent"]), field
    assert output["found"]["approvees"] == output["sent"][:1]
    assert len(output["states"]) == 2
    assert output["consistent"] is True
    assert output["sent"][0] in output["referenced"].values()
    assert output["promoted"] == 1
    for name, command in (
        ("pow", "attachToTangle"),
        ("interrupt", "interruptAttachingToTangle"),
        ("neighbours", "getNeighbors"),
    ):
        assert f"the method {command} does not exist" in output["refused"][name]


async def preflight(url: str, headers: str) -> tuple[int, Mapping[str, str]]:
    """The response to a browser's preflight request for these headers."""
    async with (
        aiohttp.ClientSession() as session,
        session.options(url, headers={**BROWSER, "Access-Control-Request-Headers": headers}) as response,
    ):
        return response.status, {name.lower(): value.lower() for name, value in response.headers.items()}


async def test_a_wallet_in_a_browser_passes_cors() -> None:
    async with quick_lab() as lab:
        await lab.start(2)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            requested = "authorization,baggage,content-type,sentry-trace,x-iota-api-version"
            status, granted = await preflight(gateway.url, requested)
            assert status in {200, 204}
            assert granted["access-control-allow-origin"] in {"*", BROWSER["Origin"]}
            assert granted["access-control-allow-headers"] == requested
            assert "access-control-allow-credentials" not in granted
            async with (
                aiohttp.ClientSession(headers={**IRI, "Origin": BROWSER["Origin"]}) as session,
                session.post(gateway.url, json={"command": "getNodeInfo"}) as response,
            ):
                assert response.status == 200
                assert response.headers.getall("Access-Control-Allow-Origin") in [["*"], [BROWSER["Origin"]]]


@asynccontextmanager
async def anvils(count: int) -> AsyncIterator[list[Anvil]]:
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(Anvil(f"anvil-{place}")) for place in range(1, count + 1)]


@asynccontextmanager
async def web3(url: str) -> AsyncIterator[AsyncWeb3[AsyncHTTPProvider]]:
    provider = AsyncHTTPProvider(url)
    try:
        yield AsyncWeb3(provider)
    finally:
        await provider.disconnect()


async def sent(client: AsyncWeb3[AsyncHTTPProvider], **fields: Any) -> Any:
    """The receipt of a transaction that is signed here, as wallets do, with all its fields asked for."""
    tip = await client.eth.max_priority_fee
    block = await client.eth.get_block("latest")
    transaction = {
        "from": SENDER.address,
        "nonce": await client.eth.get_transaction_count(SENDER.address, "pending"),
        "chainId": await client.eth.chain_id,
        "maxPriorityFeePerGas": tip,
        "maxFeePerGas": 2 * block["baseFeePerGas"] + tip,
        **fields,
    }
    transaction["gas"] = await client.eth.estimate_gas(transaction)
    signed = SENDER.sign_transaction(transaction)
    name = await client.eth.send_raw_transaction(signed.raw_transaction)
    receipt = await client.eth.wait_for_transaction_receipt(name, timeout=TEST_TIMEOUT, poll_latency=0.2)
    assert receipt["status"] == 1
    return receipt


@needs_anvil
async def test_web3_pays_deploys_calls_and_reads_events_through_the_shipped_policy() -> None:
    async with anvils(1) as nodes, Gateway(nodes) as gateway:  # each anvil is a chain of its own
        await gateway.until_serving(*ids(nodes))
        async with web3(gateway.url) as client:
            assert await client.is_connected()
            assert "anvil" in await client.client_version
            assert await client.net.version == str(CHAIN_ID)
            assert (await client.eth.syncing) is False
            receiver = Account.create().address
            paid = await sent(client, to=receiver, value=10**15)
            assert await client.eth.get_balance(receiver) == 10**15
            assert (await client.eth.get_transaction(paid["transactionHash"]))["value"] == 10**15
            deployed = await sent(client, data=CONTRACT)
            address = deployed["contractAddress"]
            assert (await client.eth.get_code(address)).hex() == RUNTIME
            assert int((await client.eth.call({"to": address})).hex(), 16) == 42
            assert await client.eth.get_storage_at(address, 0)
            called = await sent(client, to=address)
            logs = await client.eth.get_logs(
                {"address": address, "fromBlock": deployed["blockNumber"], "toBlock": called["blockNumber"]}
            )
            assert [log["transactionHash"] for log in logs] == [called["transactionHash"]]
            latest = await client.eth.get_logs(
                {"address": address, "fromBlock": deployed["blockNumber"], "toBlock": "latest"}
            )
            assert latest == logs
            block = await client.eth.get_block(called["blockNumber"], full_transactions=True)
            assert called["transactionHash"] in [each["hash"] for each in block["transactions"]]
            history = await client.eth.fee_history(4, "latest", [10, 90])
            assert history["baseFeePerGas"]
            assert await client.eth.gas_price > 0


@needs_anvil
async def test_web3_sends_batches_and_gets_errors_for_refused_calls() -> None:
    async with anvils(2) as nodes, Gateway(nodes) as gateway:
        await gateway.until_serving(*ids(nodes))
        async with web3(gateway.url) as client:
            async with client.batch_requests() as batch:
                for _ in range(10):
                    batch.add(client.eth.get_block("latest"))
                blocks = await batch.async_execute()
            assert len(blocks) == 10
        for method in ("eth_sign", "eth_sendTransaction", "personal_unlockAccount", "evm_mine"):
            status, document = await raw(gateway.url, method)
            assert (status, document["id"], document["error"]["code"]) == (200, 1, -32601)
            assert f"the method {method} does not exist" in document["error"]["message"]


async def raw(url: str, method: str) -> tuple[int, Any]:
    """Status and document of one call."""
    call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": []}
    async with aiohttp.ClientSession() as session, session.post(url, json=call) as response:
        return response.status, await response.json()
