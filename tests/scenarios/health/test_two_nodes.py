"""A gateway with two nodes of which one is behind: who serves, and what the operator sees."""

from __future__ import annotations

import aiohttp
import pytest

from support import until
from support.gateway import Gateway
from support.nodes.anvil import Anvil, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil]


async def test_the_node_that_is_ahead_serves_and_the_lag_of_the_other_is_shown() -> None:
    async with Anvil("behind") as behind, Anvil("ahead") as ahead, aiohttp.ClientSession() as client:

        async def ask(url: str, method: str, *params: object) -> aiohttp.ClientResponse:
            call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
            async with client.post(url, json=call, headers={"Cache-Control": "no-cache"}) as answer:
                assert "result" in await answer.json()
                return answer

        await ask(ahead.url, "anvil_mine", hex(40))
        async with Gateway([behind, ahead]) as gateway:
            row = await gateway.until_node("behind", lambda row: row["status"] == "degraded", "is degraded")
            assert 20 <= row["lag"] <= 50
            row = await gateway.until_node("ahead", lambda row: row["status"] == "up", "is up")
            assert row["lag"] == 0

            async def served_by_the_better() -> bool:
                answer = await ask(gateway.url, "eth_blockNumber")
                return answer.headers["x-nodegate-node"] == "ahead"

            await until(served_by_the_better, what="the node that is ahead serves")
