"""geth behind the gateway, where it is installed: its responses, and a client with go-ethereum's library."""

from __future__ import annotations

from typing import Any

import aiohttp
import pytest

from support.gateway import Gateway, ids
from support.nodes.geth import Geth, console, needs_geth

pytestmark = [pytest.mark.scenario, pytest.mark.system, needs_geth]

LOGGING = "0x60006000a000"
"""A contract whose creation leaves a log, and no code."""


async def rpc(url: str, method: str, *params: object) -> dict[str, Any]:
    call = {"jsonrpc": "2.0", "id": method, "method": method, "params": params}
    async with aiohttp.ClientSession() as session, session.post(url, json=call) as response:
        return await response.json()  # type: ignore[no-any-return]


async def result(url: str, method: str, *params: object) -> Any:
    answer = await rpc(url, method, *params)
    assert "result" in answer, answer
    return answer["result"]


async def test_geths_responses_arrive_unchanged() -> None:
    async with Geth("geth") as node:
        (account,) = await result(node.url, "eth_accounts")
        sent = await result(node.url, "eth_sendTransaction", {"from": account, "data": LOGGING})
        async with Gateway([node]) as gateway:
            await gateway.until_serving(*ids([node]))
            block = await result(gateway.url, "eth_getBlockByNumber", "latest", True)
            assert [each["hash"] for each in block["transactions"]] == [sent]
            height = block["number"]
            call = {"from": account, "to": account, "value": "0x1"}
            tracer = {"tracer": "callTracer"}
            calls: tuple[tuple[object, ...], ...] = (
                ("eth_blockNumber",),
                ("eth_getHeaderByNumber", height),
                ("eth_getHeaderByHash", block["hash"]),
                ("eth_getBlockReceipts", height),
                ("eth_getTransactionReceipt", sent),
                ("eth_getRawTransactionByHash", sent),
                ("eth_getLogs", {"fromBlock": "0x0", "toBlock": "latest"}),
                ("eth_getLogs", {"blockHash": block["hash"]}),
                ("eth_getLogs", {"fromBlock": "0x1", "toBlock": "0x0"}),
                ("eth_feeHistory", "0x1", "latest", [10, 50, 90]),
                ("eth_baseFee",),
                ("eth_blobBaseFee",),
                ("eth_config",),
                ("eth_capabilities",),
                ("eth_getProof", account, ["0x0"], "latest"),
                ("eth_createAccessList", call, "latest"),
                ("eth_call", call, "latest", {account: {"balance": "0xffffffffffffffff"}}),
                ("eth_estimateGas", call),
                (
                    "eth_simulateV1",
                    {"blockStateCalls": [{"calls": [call]}], "traceTransfers": True},
                    "latest",
                ),
                ("eth_getStorageValues", {account: ["0x0"]}, "latest"),
                ("eth_fillTransaction", call),
                ("eth_sendRawTransaction", "0x00"),
                ("txpool_content",),
                ("txpool_contentFrom", account),
                ("debug_traceTransaction", sent, tracer),
                ("debug_traceBlockByNumber", height, tracer),
                ("debug_traceCall", call, "latest", {}),
                ("debug_getRawBlock", height),
                ("debug_getRawReceipts", height),
                ("net_version",),
                ("web3_clientVersion",),
            )
            for method, *params in calls:
                straight = await rpc(node.url, str(method), *params)
                assert (method, await rpc(gateway.url, str(method), *params)) == (method, straight)
            asked = (
                f"[eth.getBlock('latest'), eth.getTransactionReceipt('{sent}'), eth.getBalance('{account}')]"
            )
            assert await console(gateway.url, asked) == await console(node.url, asked)
