"""A provider beside a self-hosted node: its limits are respected, and a call that it refuses anyway fails over."""

from __future__ import annotations

import json
from dataclasses import replace

import aiohttp
import pytest

from nodegate.lab.evm.rpc_provider import LabProvider, Terms
from nodegate.planner.quotas import MAX_RESERVED_CALLS
from support import until
from support.clients.programs import needs_npm, output_of
from support.gateway import ROUND_ROBIN, Gateway, flowing, unharmed
from support.nodes.anvil import CHAIN_ID, SENDER, Anvil, ask, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil, needs_npm("ethers"), needs_npm("viem")]

TERMS = Terms(max_batch=5, max_block_range=3, requests_per_second=200)
QUOTA = 500
READ = json.dumps(
    {"jsonrpc": "2.0", "id": 1, "method": "eth_getBalance", "params": [SENDER, "latest"]}
).encode()
READS = {
    "bodies": (READ,),
    "headers": {"Content-Type": "application/json", "Cache-Control": "no-cache"},
    "expect": b'"result"',
}


async def test_clients_notice_neither_what_a_provider_refuses_nor_that_its_quota_ends() -> None:
    async with (
        Anvil("own") as own,
        Anvil("hidden") as hidden,
        LabProvider(hidden.url, TERMS) as provider,
        Gateway([own], toml=ROUND_ROBIN + 'checks = "none"  # two chains\n') as gateway,
    ):
        await gateway.until_serving("own")
        # The client reads their logs. A provider with so small a quota is soon probed only every few minutes.
        await ask(hidden, [("anvil_mine", 3)])
        grants = (
            "--max-batch",
            "5",
            "--max-block-range",
            "3",
            "--requests-per-second",
            "150",
            "--requests-per-day",
            str(QUOTA),
        )
        said = await gateway.cli("nodes", "add", provider.url, "--kind", "evm", "--id", "paid", *grants)
        assert said.code == 0, said.err
        await gateway.until_serving("own", "paid")
        for node in ("own", "paid"):
            await gateway.until_node(
                node, lambda row: row["height"] >= 3, "has the blocks whose logs are read"
            )

        output = await output_of("provider.mjs", gateway.url)
        assert output == {"sent": 1, "single": 10, "batched": 20, "logs": 0}
        assert provider.calls["eth_getBalance"] > 0
        assert provider.refused == {}

        async with gateway.load(connections=10, rate=500.0, **READS) as stream:
            closed = replace(TERMS, requests_per_second=0)
            for number, terms in enumerate((closed, replace(closed, refusal_status=200)), start=1):
                provider.terms = terms
                await until(lambda least=number: provider.refused["rate"] >= least, what="it refuses")
            provider.terms = replace(TERMS, page=200)
            await flowing(stream, 200)
            provider.terms = TERMS
            refused = provider.refused.copy()
            await gateway.kill()
            await gateway.start()
            row = await gateway.until_node(
                "paid",
                lambda row: not row["serving"] and "500 calls" in str(row["reasons"]),
                "has no calls left",
            )
            assert row["status"] == "up"
            await flowing(stream, 100)
        unharmed(stream.report())
        # The rate is kept, too; on a busy machine requests may reach the provider closer to each other than they were sent.
        assert (provider.refused - refused).total() <= 0.01 * QUOTA
        assert 0.99 * QUOTA - MAX_RESERVED_CALLS <= provider.calls.total() <= QUOTA

        await own.kill()

        async def clients_are_refused() -> bool:
            try:
                async with (
                    aiohttp.ClientSession() as session,
                    session.post(gateway.url, data=READ) as response,
                ):
                    message = (await response.json())["error"]["message"]
            except aiohttp.ServerDisconnectedError:  # the node died with this very request
                return False
            return str(message).startswith("pool main: no node can take")

        await until(clients_are_refused, what="clients get the error that no node can take requests")


async def test_a_provider_is_not_paid_for_the_calls_of_a_batch_that_are_cached() -> None:
    async with (
        Anvil("hidden") as hidden,
        LabProvider(hidden.url) as provider,
        Gateway() as gateway,
    ):
        said = await gateway.cli("nodes", "add", provider.url, "--id", "paid", "--requests-per-day", "100000")
        assert said.code == 0, said.err
        await gateway.until_serving("paid")
        output = await output_of("batches.mjs", gateway.url)
    assert output["rounds"] == [[0, CHAIN_ID, 0, CHAIN_ID, 0, 0, CHAIN_ID]] * 10
    assert provider.calls["eth_getTransactionCount"] == 20
    assert provider.calls["eth_chainId"] < 10  # of 20, and those of the gateway itself
