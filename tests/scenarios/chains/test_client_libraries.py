"""Common Ethereum libraries through the shipped policy, each with the defaults that its README shows."""

from __future__ import annotations

import aiohttp
import pytest

from support.clients.programs import output_of
from support.gateway import STEADY, Gateway, ids
from support.nodes.anvil import CHAIN_ID, KEY, Anvil, ask, cast, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil]

APART = STEADY + "max_lag = 1000\n"
"""Two chains of their own under one chain id: neither node ever catches up with the other, and a client that is not kept on
one of them does not find its transactions."""

VALUE = 10**15
"""What each payment of the programs brings, in wei."""

PROGRAMS = {
    "ethers 6": ("ethers6.mjs",),
    "ethers 5": ("ethers5.mjs",),
    "viem": ("viem.mjs",),
    "viem with batching": ("viem.mjs", "batch"),
    "web3.js 4": ("web3.mjs",),
    "web3.js 1": ("web3-1.mjs",),
    "web3.py": ("client_web3.py",),
}


async def wake(gateway: Gateway) -> None:
    """Start the relay, which splits batches: web3.js 4 waits at most a second for a batch."""
    notification = {"jsonrpc": "2.0", "method": "eth_chainId"}
    async with aiohttp.ClientSession() as session, session.post(gateway.url, json=notification) as response:
        assert await response.read() == b""


@pytest.mark.parametrize("library", PROGRAMS)
async def test_a_library_with_its_own_defaults_works_under_the_shipped_policy(library: str) -> None:
    program, *options = PROGRAMS[library]
    async with Anvil("one") as node, Gateway([node], toml=STEADY) as gateway:
        await gateway.until_serving(node.id)
        await wake(gateway)
        output = await output_of(program, gateway.url, *options)
    assert output["chain"] == CHAIN_ID
    assert output["balances"] == [0] * 100
    assert output["gas"] == 21000
    assert output["paid"] == 1
    assert output["balance"] == VALUE
    assert output["returned"] == 42
    assert output["events"]
    for event in output["events"]:
        assert event["value"] == 42
        assert event["transaction"] in output["pings"]
    assert output["batch"] == {"paid": 1, "reads": 50}


BLOCKS = 300
LOGS = "0x60006000a000"
"""A contract that writes a log when it is made."""


async def test_an_indexer_finds_among_hundreds_of_blocks_what_cast_has_deployed() -> None:
    async with Anvil("one") as node, Gateway([node], toml=STEADY) as gateway:
        await gateway.until_serving(node.id)
        made = await cast("send", "--rpc-url", gateway.url, "--private-key", KEY, "--create", LOGS)
        await ask(node, [("anvil_mine", hex(BLOCKS))])
        logs = await output_of("indexer.mjs", gateway.url, made["contractAddress"], str(BLOCKS))
    assert logs == [[int(made["blockNumber"], 16), made["transactionHash"]]]


async def test_libraries_get_errors_for_refused_calls_and_results_for_the_others() -> None:
    async with Anvil("one") as node, Gateway([node], toml=STEADY) as gateway:
        await gateway.until_serving(node.id)
        output = await output_of("refused.mjs", gateway.url)
    assert len(output) == 5
    for library, answers in output.items():
        assert "the method eth_sign does not exist/is not available" in answers["closed"], library
        assert "rule arg-value" in answers["wrong"], library
        assert answers["good"] == hex(CHAIN_ID), library


async def test_a_client_finds_its_receipts_even_in_a_burst_of_requests() -> None:
    async with (
        Anvil("one") as one,
        Anvil("two") as two,
        Gateway([one, two], toml=APART) as gateway,
    ):
        await gateway.until_serving(*ids([one, two]))
        output = await output_of("burst.mjs", gateway.url)
    assert output["receipts"] == 100


async def test_ethers_waits_when_its_budget_is_spent() -> None:
    small = 'kind = "evm"\n[budget]\nper_10s = 1000\nban_after = 0\n'
    async with Anvil("one") as node, Gateway([node], toml=STEADY, policy=small) as gateway:
        await gateway.until_serving(node.id)
        output = await output_of("burst.mjs", gateway.url)
    assert output["balances"] == 300
