"""The persistent cache in whole gateways, in front of real nodes whose chains have reorgs and resets."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from typing import Any

import aiohttp
import psutil
import pytest

from nodegate.daemon.relay_control.process import KNOWN_MODULES
from nodegate.haproxy.runtime.alive import find_processes
from support import until
from support.dataplane.cache_rig import get_logs, rpc
from support.dataplane.valkey import cache_server
from support.gateway import QUICK, Gateway, declared
from support.nodes.anvil import Anvil, SharedChain, ask, mine_empty_blocks, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil]

TRUSTING = f"{QUICK}[cache]\ntrust_single_node = true\n"
"""Each pool here has one node."""

BACKFILL = [
    *(rpc("eth_getBlockByNumber", hex(number), True) for number in range(1, 6)),
    *(rpc("eth_getBlockReceipts", hex(number)) for number in range(1, 6)),
    get_logs(1, 5),
]


async def post(url: str, call: object) -> tuple[Any, str | None]:
    async with aiohttp.request("POST", url, json=call) as response:
        return await response.json(), response.headers.get("x-cache")


async def hits(url: str, node: Anvil) -> int:
    """Run the backfill, compare each response with the node's, and count the hits."""
    count = 0
    for call in BACKFILL:
        response, source = await post(url, call)
        assert response == (await post(node.url, call))[0]
        count += source == "hit"
    return count


async def until_cached(url: str, node: Anvil) -> None:
    """Wait until the gateway has the node's version of the backfill in its cache."""

    async def is_cached() -> bool:
        return all([await post(url, call) == ((await post(node.url, call))[0], "hit") for call in BACKFILL])

    await until(is_cached, what="the backfill is cached", every=0.2)


async def extend(chain: SharedChain, blocks: int) -> None:
    """Add blocks with logs, and finalize them: anvil's `finalized` is 64 blocks behind its head."""
    for _ in range(blocks):
        await chain.mine()
    for peer in chain.peers:
        await mine_empty_blocks(peer, 70)


async def until_final(gateway: Gateway) -> None:
    async def is_final() -> bool:
        return bool((await gateway.api("GET", "/api/v1/cache"))["persistent"]["finalized"].get("main"))

    await until(is_final, what="the pool has a finalized block")


async def test_a_backfill_is_cached_across_crashes_but_not_across_a_deep_reorg_or_a_reset() -> None:
    async with SharedChain("one") as chain:
        (node,) = chain.peers
        await extend(chain, 5)
        async with Gateway(chain.peers, toml=TRUSTING) as gateway:
            await until_cached(gateway.url, node)
            await gateway.kill()
            gateway.kill_haproxy()
            for process in psutil.process_iter(["cmdline"]):
                if (process.info["cmdline"] or [])[-2:] == ["nodegate.relay", str(gateway.state / "haproxy")]:
                    process.kill()
            await gateway.start()
            await until_final(gateway)
            await until(lambda: _is_hit(gateway.url, BACKFILL[0]), what="the cache is in use")
            assert await hits(gateway.url, node) == len(BACKFILL)

            await ask(node, [("anvil_rollback", 70)])
            await chain.forget(3)
            await extend(chain, 8)
            await until_cached(gateway.url, node)

            # The reset happens while no gateway watches, and the new chain is longer.
            await gateway.down()
            await node.kill()
            await node.start()
            chain.height = 1
            await ask(node, [("evm_mine",)])
            await chain.forget(1)
            await extend(chain, 20)
            await gateway.start()
            assert await hits(gateway.url, node) == 0
            await until_cached(gateway.url, node)


SLOW_RELAY_START = """
import pathlib, sys, time

hold = pathlib.Path(__file__).with_name("hold")
if "nodegate.relay" in sys.orig_argv and hold.exists():
    hold.with_name("held").touch()
    while hold.exists():
        time.sleep(0.05)
"""
"""A `sitecustomize` module, which keeps a new relay from starting while the file `hold` exists."""


async def test_no_finalized_read_waits_for_the_successor_of_a_killed_relay(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(SLOW_RELAY_START)
    async with SharedChain("one") as chain:
        (node,) = chain.peers
        await extend(chain, 5)
        async with Gateway(chain.peers, toml=TRUSTING, start=False) as gateway:
            gateway.prefix = ("env", f"PYTHONPATH={tmp_path}")
            await gateway.start()
            await until_cached(gateway.url, node)

            (tmp_path / "hold").touch()
            try:
                (relay,) = find_processes(KNOWN_MODULES, gateway.state / "haproxy")
                psutil.Process(relay).kill()
                await until((tmp_path / "held").exists, what="the next relay starts")
                async with asyncio.timeout(60):
                    await hits(gateway.url, node)  # each response is compared with the node's
            finally:
                (tmp_path / "hold").unlink()
            await until_cached(gateway.url, node)


async def _is_hit(url: str, call: object) -> bool:
    return (await post(url, call))[1] == "hit"


async def test_two_pools_with_one_chain_id_never_share_entries() -> None:
    async with SharedChain("one") as first, SharedChain("two") as second:
        await second.mine()
        await second.forget(1)  # its blocks now have other timestamps
        for chain in (first, second):
            await extend(chain, 5)
        toml = TRUSTING + '[pools.other]\npaths = ["/other"]\n' + declared(second.peers, "other")
        async with Gateway(first.peers, toml=toml) as gateway:
            await until_cached(gateway.url, first.peers[0])
            assert await hits(f"{gateway.url}/other", second.peers[0]) == 0
            await until_cached(f"{gateway.url}/other", second.peers[0])
            assert await hits(gateway.url, first.peers[0]) == len(BACKFILL)


async def test_gateways_share_a_server_and_keep_serving_without_it() -> None:
    with cache_server() as (url, server):
        async with SharedChain("one") as chain:
            (node,) = chain.peers
            await extend(chain, 5)
            toml = f'{TRUSTING}url = "{url}"\n'
            async with Gateway(chain.peers, toml=toml) as first, Gateway(chain.peers, toml=toml) as second:
                await until_cached(first.url, node)
                await until(
                    lambda: _is_hit(second.url, BACKFILL[0]), what="the second gateway uses the cache"
                )
                assert await hits(second.url, node) == len(BACKFILL)
                assert not list(first.state.glob("cache/*.sqlite"))
                server.kill()
                assert await hits(first.url, node) == 0
                said = await first.cli("cache")
                assert "bypassed: the cache server" in said.err
                assert not re.search(r"\bsecret\b", said.out + said.err + first.log)
