"""The `safe` and `finalized` blocks do not go back for a client, whichever relay process has its calls."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.model import Heights
from support.dataplane.dataplane_support import Answer
from support.dataplane.policy_rig import running_relay
from support.dataplane.rpc_nodes import RpcPool, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario


def finalized_at(final: int, branch: int = 1) -> Answer:
    def respond(call: dict[str, Any]) -> dict[str, object]:
        name = call["params"][0]
        height = int(name, 16) if name.startswith("0x") else final
        return {"result": {"number": hex(height), "hash": f"0x{branch:x}{height:063x}"}}

    return responding(respond)


async def height_of(pool: RpcPool, tag: str = "finalized", **client: str) -> int:
    return int((await pool.call(rpc("eth_getBlockByNumber", tag, False), **client))["result"]["number"], 16)


async def test_another_relay_process_knows_the_block_that_a_client_has_had() -> None:
    async with rpc_pool("[methods.eth_getBlockByNumber]\ncache = 0\n", size=1) as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=100, final=60)})
        pool.reset(finalized_at(64))
        assert await height_of(pool) == 64
        await pool.rig.stop_relay()
        async with running_relay(pool.rig.state):
            pool.reset(finalized_at(32))
            assert await height_of(pool) == 64
            assert await height_of(pool, "safe") == 32
            assert await height_of(pool, by="192.0.2.2") == 32

            pool.reset(finalized_at(32, branch=2))  # the chain no longer has the client's block
            assert await height_of(pool) == 32
            pool.reset(finalized_at(33))
            assert await height_of(pool) == 33
