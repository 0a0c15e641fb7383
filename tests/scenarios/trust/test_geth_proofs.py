"""Blocks that a real geth has built pass the checks, with every type of transaction and with withdrawals."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import aiohttp
import pytest
from eth_account import Account

from nodegate.chains.evm.proofs import (
    header_matches,
    receipts_match,
    transactions_match,
    withdrawals_match,
)
from support import until
from support.dataplane.cache_rig import rpc
from support.nodes.anvil import KEY, SENDER
from support.nodes.geth import Geth, needs_geth

pytestmark = [pytest.mark.scenario, pytest.mark.system, needs_geth]

EMITS_LOG = "0x600160206000a1"


class DevGeth(Geth):
    def command(self) -> Sequence[str]:
        return (*super().command()[:-1], "eth,dev")

    async def call(self, method: str, *params: object) -> Any:
        async with aiohttp.request("POST", self.url, json=rpc(method, *params)) as response:
            document = await response.json()
        assert "result" in document, document
        return document["result"]

    async def until_mined(self, account: str, count: int) -> None:
        async def is_mined() -> bool:
            return await self.call("eth_getTransactionCount", account, "latest") == hex(count)

        await until(is_mined)


async def test_all_blocks_of_geth_match_their_hashes() -> None:
    async with DevGeth("geth") as geth:
        (rich,) = await geth.call("eth_accounts")
        await geth.call("eth_sendTransaction", {"from": rich, "to": SENDER, "value": hex(10**20)})
        await geth.until_mined(rich, 1)
        await geth.call(
            "dev_addWithdrawal", {"index": "0x1", "validatorIndex": "0x2", "address": SENDER, "amount": "0x3"}
        )
        fees = {"maxFeePerGas": 10**10, "maxPriorityFeePerGas": 10**9}
        access = {"accessList": [{"address": SENDER, "storageKeys": ["0x" + "00" * 32]}]}
        authorization = Account.sign_authorization(
            {"chainId": 1337, "address": SENDER, "nonce": 0}, b"\x01" * 32
        )
        kinds = [
            {"gasPrice": 10**10, "data": EMITS_LOG},
            {"gasPrice": 10**10, "to": SENDER, **access},
            {**fees, **access, "data": EMITS_LOG},
            {**fees, "to": SENDER, "authorizationList": [authorization]},
            *[{**fees, "to": SENDER}] * 20,
        ]
        for nonce, fields in reversed(list(enumerate(kinds))):  # so that they share a block
            signed = Account.sign_transaction(
                {"chainId": 1337, "nonce": nonce, "gas": 400_000, **fields}, KEY
            )
            await geth.call("eth_sendRawTransaction", signed.raw_transaction.to_0x_hex())
        await geth.until_mined(SENDER, len(kinds))
        blob = {
            **fees,
            "chainId": 1337,
            "nonce": len(kinds),
            "gas": 400_000,
            "to": SENDER,
            "maxFeePerBlobGas": 10**9,
        }
        signed = Account.sign_transaction(blob, KEY, blobs=[bytes(2**17)])
        await geth.call("eth_sendRawTransaction", signed.raw_transaction.to_0x_hex())
        await geth.until_mined(SENDER, len(kinds) + 1)

        heights = range(int(await geth.call("eth_blockNumber"), 16) + 1)
        blocks = [await geth.call("eth_getBlockByNumber", hex(height), True) for height in heights]
        for block in blocks:
            assert header_matches(block)
            assert transactions_match(block)
            assert withdrawals_match(block)
            assert receipts_match(block, await geth.call("eth_getBlockReceipts", block["number"]))
        assert {int(each["type"], 16) for block in blocks for each in block["transactions"]} == set(range(5))
        assert any(block["withdrawals"] for block in blocks)
