"""The subscription `transactionReceipts`, before nodes that do not offer it themselves."""

from __future__ import annotations

import aiohttp
import pytest

from support import TEST_TIMEOUT
from support.gateway import Gateway, ids
from support.nodes.anvil import SharedChain, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil]


async def test_receipts_outlive_their_node_and_follow_the_policy() -> None:
    async with SharedChain("a", "b") as chain, aiohttp.ClientSession() as session:
        await chain.mine()
        async with Gateway(chain.peers) as gateway:
            await gateway.until_serving(*ids(chain.peers))
            subscribe = {
                "jsonrpc": "2.0",
                "id": 1,
                "method": "eth_subscribe",
                "params": ["transactionReceipts", None],
            }
            socket = await session.ws_connect(gateway.url)
            await socket.send_json(subscribe)
            assert "result" in await socket.receive_json(timeout=TEST_TIMEOUT)

            async def expect(height: int) -> None:
                (receipt,) = (await socket.receive_json(timeout=TEST_TIMEOUT))["params"]["result"]
                assert (receipt["blockNumber"], receipt["status"]) == (hex(height), "0x1")

            await expect(await chain.mine())
            await chain.peers[0].kill()
            for height in [await chain.mine(without=chain.peers[0]) for _ in range(3)]:
                await expect(height)

            async def response_under(rules: str) -> dict[str, object]:
                policy = gateway.home / "own.toml"
                policy.write_text(f'kind = "evm"\n[methods.eth_getBlockReceipts]\ndeny = true\n{rules}')
                assert (await gateway.cli("policy", "apply", str(policy))).code == 0
                other = await session.ws_connect(gateway.url)
                await other.send_json(subscribe)
                return await other.receive_json(timeout=TEST_TIMEOUT)

            assert "arg-value" in str((await response_under(""))["error"])
            assert "result" in await response_under(
                '[methods.eth_subscribe.args]\n0.one_of = ["transactionReceipts"]'
            )
