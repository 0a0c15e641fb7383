"""A pool serves one chain, remembers it, and changes it only for an operator."""

from __future__ import annotations

import aiohttp
import pytest

from support import until
from support.cluster.consul import ConsulAgent
from support.gateway import QUICK, Gateway, declared, ids, quick_lab, run

pytestmark = pytest.mark.scenario


async def chain_at(url: str) -> str | None:
    """The chain id that a client gets, None for an error."""
    call = {"jsonrpc": "2.0", "id": 1, "method": "eth_chainId", "params": []}
    async with aiohttp.ClientSession() as session, session.post(url, json=call) as response:
        result = (await response.json(content_type=None)).get("result")
    return None if result is None else str(int(result, 16))


async def test_a_majority_of_another_chain_serves_only_when_the_operator_says_so() -> None:
    async with quick_lab() as lab:
        right, *wrong = await lab.start(4, "evm")
        for node in wrong:
            await lab.fault(node.id, "wrong-chain")
        first = await chain_at(right.url)
        second = await chain_at(wrong[0].url)
        async with Gateway([right]) as gateway:
            await gateway.until_serving(right.id)
            await gateway.interrupt()
            gateway.config.write_text(QUICK + declared(wrong))
            await gateway.start()
            for node in wrong:
                await gateway.until_out(node.id, f"set chain = '{second}' in [pools.main]")
            status = await gateway.until_fault(f"is on chain '{first}'", f"3 nodes on '{second}'")
            assert status["state"] == "impaired"
            assert await chain_at(gateway.url) is None

            gateway.config.write_text(f"{QUICK}chain = '{second}'\n{declared(wrong)}")
            assert (await gateway.cli("reload")).code == 0
            await gateway.until_serving(*ids(wrong))
            assert await chain_at(gateway.url) == second


async def test_up_names_both_chains_and_init_gives_each_a_pool() -> None:
    async with quick_lab() as lab, Gateway(start=False) as gateway:
        one, other = await lab.start(2, "evm")
        await lab.fault(other.id, "wrong-chain")
        first = await chain_at(one.url)
        second = await chain_at(other.url)
        both = f"{one.url} is on '{first}', {other.url} is on '{second}'"
        gateway.options = ("--node", one.url, "--node", other.url)
        await gateway.start()
        await gateway.until_fault("pool main has no chain", f"'{first}'", f"'{second}'")
        assert both in gateway.log
        assert "`nodegate init` with the same --node options" in gateway.log
        assert await chain_at(gateway.url) is None

        said = await run("init", str(gateway.config), "--force", *gateway.options)
        assert both in said.err
        assert f"main at / for '{first}', evm-2 at /evm-2 for '{second}'" in said.err
        gateway.options = ()
        await gateway.restart()
        await gateway.until_serving(*await gateway.nodes())
        assert [await chain_at(gateway.url + path) for path in ("/", "/evm-2")] == [first, second]


async def test_a_new_gateway_takes_the_chain_of_its_cluster_against_the_majority_of_nodes() -> None:
    with ConsulAgent() as consul:
        toml = f'[registry]\nurl = "{consul.url}"\n[cluster]\nname = "NAME"\n{QUICK}'
        async with quick_lab() as lab:
            right, *wrong = await lab.start(3)
            async with Gateway(lab.nodes, toml=toml.replace("NAME", "old")) as old:
                await old.until_serving(*ids(lab.nodes))
                await until(
                    lambda: "nodegate/chains/old" in consul.call("GET", "/v1/kv/?keys"),
                    what="the chain is shared",
                )
                for node in wrong:
                    await lab.fault(node.id, "wrong-chain")
                async with Gateway(lab.nodes, toml=toml.replace("NAME", "new")) as new:
                    await new.until_serving(right.id)
                    for node in wrong:
                        await new.until_out(node.id, "but the pool is on")
