"""What clients and the gateway rely on in an EVM node. The simulated node, geth and its recording must all pass."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from typing import Any

import aiohttp
import pytest

from contract.recordings import Recording
from nodegate.chains.evm import Evm
from nodegate.kinds.probe_errors import classify
from nodegate.lab.evm.node import VERSION
from nodegate.model import Answer, Node, Reading, Seconds
from nodegate.model.lanes import OLD_STATE
from nodegate.model.node_errors import ErrorClass
from support.gateway import quick_lab
from support.nodes.geth import FLAGS, SHORT_INDEX, GethChain, needs_geth

RELEASE = VERSION.split("/")[2].removeprefix("v").removesuffix("-stable")
"""The release of geth that the lab imitates."""

ACCOUNT = "0x" + "ab" * 20
UNKNOWN_HASH = "0x" + "ab" * 32
RECENT_STATE = 128


@dataclass
class Nodes:
    """`default` has only recent state, `short` a short index of transactions, and `archive` all state."""

    urls: Mapping[str, str]

    async def post(self, node: str, body: bytes) -> bytes:
        async with (
            aiohttp.ClientSession(headers={"Content-Type": "application/json"}) as session,
            session.post(self.urls[node], data=body) as response,
        ):
            assert response.status == 200
            return await response.read()

    async def call(self, node: str, method: str, *params: object) -> Any:
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        return json.loads(await self.post(node, body.encode()))

    async def result(self, node: str, method: str, *params: object) -> Any:
        response = await self.call(node, method, *params)
        assert "result" in response, response
        return response["result"]

    async def head(self) -> int:
        return int(await self.result("archive", "eth_blockNumber"), 16)

    async def probed(self, name: str) -> Reading:
        """What the gateway's first probe learns about a node."""
        node = Node(id=name, url="http://192.0.2.1:9545", kind="evm")
        evm = Evm()
        answers: tuple[Answer, ...] = ()
        while questions := evm.ask(node, answers):
            for question in questions:
                body = await self.post(name, question.body)
                answers += (Answer(status=200, body=body, duration=Seconds(0.01)),)
        return evm.read(node, answers)


@pytest.fixture(
    params=["simulated", "recorded", pytest.param("real", marks=[pytest.mark.system, needs_geth])]
)
async def nodes(request: pytest.FixtureRequest) -> AsyncIterator[Nodes]:
    recording = Recording(f"geth-{RELEASE}", request)
    if request.param == "simulated":
        async with quick_lab(interval=Seconds(3600), spread=Seconds(0)) as lab:
            servers = dict(zip(FLAGS, await lab.start(3, "evm"), strict=True))
            await lab.fault(servers["default"].id, "pruned-state", milestones=RECENT_STATE)
            await lab.fault(servers["short"].id, "pruned-index", milestones=SHORT_INDEX)
            yield Nodes({name: server.url for name, server in servers.items()})
    elif request.param == "recorded":
        async with recording.replayed() as urls:
            yield Nodes(urls)
    else:
        async with (
            GethChain(height=210, block_time=None) as chain,
            recording.made_from(**{name: node.url for name, node in chain.nodes.items()}) as urls,
        ):
            yield Nodes(urls)


def class_of(response: object) -> ErrorClass | None:
    return classify("evm", 200, json.dumps(response).encode()).error_class


async def test_receipts_are_claimed_to_end_with_the_index_but_older_logs_are_served(nodes: Nodes) -> None:
    head = await nodes.head()
    claims = await nodes.result("short", "eth_capabilities")
    assert list(claims) == ["head", "state", "tx", "logs", "receipts", "blocks", "stateproofs"]
    first = hex(head + 1 - SHORT_INDEX)
    window = {"type": "window", "retentionBlocks": hex(SHORT_INDEX)}
    assert (
        claims["tx"] == claims["logs"] == {"disabled": False, "oldestBlock": first, "deleteStrategy": window}
    )
    assert claims["receipts"] == {"disabled": False, "oldestBlock": first}
    assert claims["blocks"] == {"disabled": False, "oldestBlock": "0x0"}
    usual = await nodes.result("default", "eth_capabilities")
    assert usual["tx"]["deleteStrategy"] == {"type": "window", "retentionBlocks": hex(2_350_000)}

    old = {"fromBlock": hex(head - 80), "toBlock": hex(head - 80)}
    log, *_ = logs = await nodes.result("short", "eth_getLogs", old)
    assert logs == await nodes.result("archive", "eth_getLogs", old)
    for method in ("eth_getTransactionByHash", "eth_getTransactionReceipt"):
        assert await nodes.result("short", method, log["transactionHash"]) is None
        found = await nodes.result("default", method, log["transactionHash"])
        assert found["blockHash"] == log["blockHash"]


async def test_pruned_state_and_unknown_things_have_these_responses(nodes: Nodes) -> None:
    head = await nodes.head()
    state = (await nodes.result("default", "eth_capabilities"))["state"]
    assert state["oldestBlock"] == hex(head + 1 - RECENT_STATE)
    assert await nodes.result("default", "eth_getBalance", ACCOUNT, state["oldestBlock"]) == "0x0"
    assert await nodes.result("archive", "eth_getBalance", ACCOUNT, hex(head - 200)) == "0x0"
    future = hex(head + 1000)
    errors: list[tuple[tuple[Any, ...], int, str, ErrorClass | None]] = [
        (("eth_getBalance", ACCOUNT, hex(head - 200)), -32000, "state not available: historical state 0x.{64}", ErrorClass.MISSING),
        (("eth_getBalance", ACCOUNT, future), -32000, "header not found", ErrorClass.MISSING),
        (("eth_getLogs", {"blockHash": UNKNOWN_HASH}), -32000, "unknown block", ErrorClass.MISSING),
        (("eth_getLogs", {"fromBlock": "0x2", "toBlock": "0x1"}), -32602, "invalid block range params", ErrorClass.CLIENT),
        (("eth_getBlockByNumber",), -32602, "missing value for required argument 0", ErrorClass.CLIENT),
        (("eth_unknown",), -32601, "the method eth_unknown does not exist/is not available", ErrorClass.UNSUPPORTED),
    ]  # fmt: skip
    for call, code, message, error_class in errors:
        response = await nodes.call("default", *call)
        assert (response["error"]["code"], class_of(response)) == (code, error_class), response
        assert re.fullmatch(message, response["error"]["message"]), response
    for call in (
        ("eth_getBlockByNumber", future, False),
        ("eth_getBlockByHash", UNKNOWN_HASH, False),
        ("eth_getTransactionByHash", UNKNOWN_HASH),
        ("eth_getTransactionReceipt", UNKNOWN_HASH),
    ):
        assert await nodes.result("default", *call) is None


async def test_a_probe_finds_the_release_and_no_reason_to_refuse_a_call(nodes: Nodes) -> None:
    head = await nodes.head()
    default, short, archive = [await nodes.probed(name) for name in FLAGS]
    assert (default.app, default.version) == ("Geth", f"{RELEASE}-stable")
    assert (default.pruned, default.soft_limits, archive.pruned) == (head - RECENT_STATE, (OLD_STATE,), 0)
    assert short.first_indexed == head + 1 - SHORT_INDEX
    assert not any(each.first_block or each.first_receipt for each in (default, short, archive))
