"""EVM nodes that omit old logs or ignore the block parameter without an error, behind a real gateway."""

from __future__ import annotations

import json
from typing import Any

import aiohttp
import pytest

from nodegate.lab.evm.habits import Habit, ResponseFields
from nodegate.lab.evm.node import LOGS_PER_BLOCK, EvmNode
from support import until
from support.gateway import ROUND_ROBIN, Gateway, calm_lab, ids, quick_lab

pytestmark = pytest.mark.scenario


def without_logs_before(first: int) -> Habit:
    def logs(usual: ResponseFields, height: int) -> ResponseFields:
        return {"result": [log for log in usual["result"] if int(log["blockNumber"], 16) >= first]}

    return Habit("prunes logs silently", {"eth_getLogs": logs})


async def get_logs(gateway: Gateway, first: int, last: int) -> Any:
    query = {"fromBlock": hex(first), "toBlock": hex(last)}
    call = {"jsonrpc": "2.0", "id": 1, "method": "eth_getLogs", "params": [query]}
    async with (
        aiohttp.ClientSession() as session,
        session.post(gateway.url, json=call, headers={"Cache-Control": "no-cache"}) as response,
    ):
        return await response.json()


async def test_old_logs_come_from_the_only_node_that_has_them_and_are_refused_without_it() -> None:
    async with calm_lab() as lab:
        *short, complete = nodes = await lab.start(3, "evm")
        limit = complete.simulated.chain.first + 20
        for each in short:
            assert isinstance(each.simulated, EvmNode)
            each.simulated.habit = without_logs_before(limit)
        async with Gateway(nodes, toml=ROUND_ROBIN) as gateway:
            await gateway.until_serving(*ids(nodes))
            for name in ids(short):
                await gateway.until_node(name, lambda row: (row["first_log"] or 0) >= limit, "lacks old logs")

            async def are_complete() -> bool:
                responses = [await get_logs(gateway, limit - 2, limit + 1) for _ in range(6)]
                return all(len(each.get("result", ())) == 4 * LOGS_PER_BLOCK for each in responses)

            await until(are_complete, what="a range across the limit is always complete")
            assert "no gap found" in (await gateway.cli("nodes", "show", complete.id)).out

            def are_saved() -> bool:
                file = gateway.state / "consensus.json"
                record = json.loads(file.read_text())["pools"]["main"] if file.exists() else {}
                return {each["node"] for each in record.get("limitations", ())} == set(ids(short))

            await until(are_saved, what="the limits are saved")
            await gateway.intend(complete.id, "drain")

            async def is_refused() -> bool:
                response = await get_logs(gateway, limit - 2, limit + 1)
                return "no node here has receipts and logs" in response.get("error", {}).get("message", "")

            await until(is_refused, what="the range is refused")


async def test_nodes_that_all_ignore_the_block_parameter_are_recognised_and_keep_serving() -> None:
    latest_only = Habit(
        "latest state only", {"eth_getBalance": lambda usual, height: {"result": hex(height)}}
    )
    async with quick_lab() as lab:
        nodes = await lab.start(3, "evm")
        await lab.fault(nodes[0].id, "lag", milestones=2)
        for each in nodes:
            assert isinstance(each.simulated, EvmNode)
            each.simulated.habit = latest_only
        async with Gateway(nodes) as gateway:
            for name in ids(nodes):
                row = await gateway.until_node(
                    name, lambda row: row["block_parameter"] == "ignored", "ignores it"
                )
                assert "archive" not in (row["features"] or ())
            await gateway.until_serving(*ids(nodes))
