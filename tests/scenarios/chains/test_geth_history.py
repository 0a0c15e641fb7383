"""Real geths that keep different amounts of history: the gateway refuses nothing that one of them serves."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from support import until
from support.gateway import Gateway
from support.nodes.geth import CONTRACT, FLAGS, RECIPIENT, Block, GethChain, needs_geth

pytestmark = [pytest.mark.scenario, pytest.mark.system, needs_geth]

Call = tuple[Any, ...]


def by_number(block: Block) -> list[Call]:
    number = hex(block.number)
    return [
        ("eth_getLogs", {"fromBlock": number, "toBlock": hex(block.number + 4)}),
        ("eth_getLogs", {"fromBlock": "0x0", "toBlock": number, "address": CONTRACT}),
        ("eth_getLogs", {"blockHash": block.hash}),
        ("eth_getBlockReceipts", number),
        ("eth_getBlockReceipts", block.hash),
        ("debug_getRawReceipts", number),
        ("eth_getBlockByNumber", number, True),
    ]


def by_hash(block: Block) -> list[Call]:
    return [("eth_getTransactionByHash", block.transfer), ("eth_getTransactionReceipt", block.failed)]


def of_state(block: Block) -> list[Call]:
    number = hex(block.number)
    return [("eth_getBalance", RECIPIENT, number), ("eth_call", {"to": CONTRACT}, number)]


async def differences(chain: GethChain, gateway: Gateway, node: str, calls: Sequence[Call]) -> list[object]:
    """The calls to which the gateway responds differently from a node, with the gateway's response."""
    responses = [(call, await chain.call(gateway.url, *call)) for call in calls]
    return [(call, own) for call, own in responses if own != await chain.call(chain.nodes[node], *call)]


@pytest.mark.parametrize(
    "flags",
    [
        FLAGS["short"],
        ("--history.logs.disable", "--state.scheme=hash"),
        ("--gcmode=archive", "--history.state=150"),
    ],
    ids=["short index", "hash scheme", "short archive"],
)
async def test_one_geth_gets_every_call_for_old_data(flags: Sequence[str]) -> None:
    async with GethChain({"only": flags}) as chain, Gateway(chain.nodes.values()) as gateway:
        await gateway.until_serving("only")
        await gateway.until_node(
            "only", lambda row: row["pruned"] and row["first_log"] is not None, "is sampled"
        )
        # With the hash scheme, geth keeps the state of genesis.
        calls = [
            *by_number(chain.old),
            *by_hash(chain.old),
            *of_state(chain.old),
            ("eth_getCode", CONTRACT, "0x0"),
        ]
        assert await differences(chain, gateway, "only", calls) == []
        assert "state before" in (await gateway.cli("status")).out


async def test_a_pool_serves_what_its_best_running_node_has() -> None:
    async with GethChain(block_time=2) as chain, Gateway(chain.nodes.values()) as gateway:
        await gateway.until_serving(*chain.nodes)
        await gateway.until_history("archive", lane="archive")
        await gateway.until_history("archive", "default", lane="receipts")
        old, other = chain.old, chain.blocks[20]
        traced = ("debug_traceTransaction", old.logging, {"tracer": "callTracer"})
        calls = [*by_number(old), *by_hash(old), *of_state(old), traced]
        assert await differences(chain, gateway, "archive", calls) == []

        for name in ("archive", "default"):
            await chain.nodes[name].kill()
            await gateway.until_out(name)
        assert await differences(chain, gateway, "short", by_number(other)) == []
        for call in (*by_hash(other), *of_state(other)):
            assert "error" in await chain.call(gateway.url, *call), call

        async def serves_its_oldest_state() -> bool:
            response = await chain.call(gateway.url, "eth_getBalance", RECIPIENT, hex(chain.height - 125))
            return "result" in response

        await until(
            serves_its_oldest_state, what="the remaining node is asked for all state that it has", every=0.5
        )
