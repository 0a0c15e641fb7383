from __future__ import annotations

import asyncio
import json
from collections import Counter
from pathlib import Path

import pytest
from aiohttp import web

from nodegate.chains.evm.relay.feed import Feed, Subscription
from nodegate.chains.evm.relay.receipts import ReceiptPublisher
from nodegate.chains.evm.relay.recent_blocks import Block, Change
from nodegate.chains.evm.topics import RECEIPTS, parse_topic
from nodegate.errors import Malformed
from nodegate.haproxy.contract.headers import SERVER
from nodegate.relay.members import Members
from nodegate.relay.subscriptions.sources import Sources
from support import until


def transaction(block: int, index: int) -> str:
    return f"0x{block:032x}{index:032x}"


def block(number: int, transactions: int = 2) -> Block:
    return Block(hash=hex(number), parent="", number=number, header=b"", transactions=transactions)


async def test_one_node_with_receipts_serves_all_subscribers_with_a_call_per_block(tmp_path: Path) -> None:
    reads = Sources("main", tmp_path / "reads")
    reads.members = lambda: Members(servers={name: name for name in "1234567"})
    calls: Counter[str] = Counter()

    async def nodes(request: web.BaseRequest) -> web.StreamResponse:
        calls[request.headers[SERVER]] += 1
        if request.headers[SERVER] != "7":
            return web.json_response({"error": {"code": -32601, "message": "no such method"}})
        (name,) = (await request.json())["params"]
        hashes = (transaction(int(name, 16), index) for index in range(2))
        return web.json_response(
            {"result": [{"transactionHash": each, "blockHash": name} for each in hashes]}
        )

    feed = Feed()
    closed: list[str] = []

    def subscribe(criteria: object) -> list[list[str]]:
        heard: list[list[str]] = []

        def notify(_: str, frame: bytes) -> None:
            receipts = json.loads(frame[frame.index(b'{"jsonrpc') :])["params"]["result"]
            heard.append([each["transactionHash"] for each in receipts])

        feed.add(
            Subscription(
                id="0x1", topic=parse_topic([RECEIPTS, criteria]), notify=notify, close=closed.append
            )
        )
        return heard

    everything = subscribe({"transactionHashes": []})
    one = subscribe({"transactionHashes": [transaction(3, 1), transaction(99, 0)]})
    publisher = ReceiptPublisher(reads, feed, retry_delays=(0, 0))
    loop = asyncio.get_running_loop()
    async with await loop.create_unix_server(web.Server(nodes), tmp_path / "reads"), reads.session:
        running = asyncio.create_task(publisher.run())
        assert await publisher.is_offered(block(1))
        publisher.add(Change(added=(block(1), block(2, transactions=0), block(3))))
        await until(lambda: bool(one) and len(everything) == 2)
        assert everything == [[transaction(number, 0), transaction(number, 1)] for number in (1, 3)]
        assert one == [[transaction(3, 1)]]
        assert (calls["7"], calls["1"]) == (3, 1)

        publisher.add(Change(added=(block(4, transactions=3),)))  # one receipt is missing
        await until(lambda: len(closed) == 2)
        assert len(everything) == 2
        running.cancel()
        await asyncio.wait([running])


@pytest.mark.parametrize("hashes", ["0x1", ["0x1"], [None], [transaction(1, index) for index in range(201)]])
def test_unusable_hashes_are_refused(hashes: object) -> None:
    with pytest.raises(Malformed):
        parse_topic([RECEIPTS, {"transactionHashes": hashes}])
