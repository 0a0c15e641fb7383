"""A client that was notified of a block can read it at once, although one of the nodes lags."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping
from typing import Any

import pytest
from aiohttp import ClientSession, ClientWebSocketResponse

from support.gateway import ROUND_ROBIN, Gateway, ids
from support.nodes.anvil import SENDER, SharedChain, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil]

POLICY = '[client]\ntrusted_proxies = ["127.0.0.0/8"]\n'
CLIENTS = 20
BLOCKS = 5

NEWEST = {"latest": ("eth_getBlockByNumber", "latest", False), "number": ("eth_blockNumber",)}
"""What must not be older than what a client has heard of through the same connection."""


def about(block: Mapping[str, Any]) -> dict[str, tuple[object, ...]]:
    """All that clients ask about a block, by its number and its hash."""
    number = block["number"]
    name = block["hash"]
    transaction = block["transactions"][0]
    return {
        "balance": ("eth_getBalance", SENDER, number),
        "balance by hash": ("eth_getBalance", SENDER, {"blockHash": name}),
        "block": ("eth_getBlockByNumber", number, False),
        "block by hash": ("eth_getBlockByHash", name, False),
        "logs": ("eth_getLogs", {"fromBlock": "0x1", "toBlock": number}),
        "logs by hash": ("eth_getLogs", {"blockHash": name}),
        "receipt": ("eth_getTransactionReceipt", transaction),
        "receipts": ("eth_getBlockReceipts", number),
        "transaction": ("eth_getTransactionByHash", transaction),
    }


def documents(calls: Mapping[str, tuple[object, ...]]) -> list[dict[str, Any]]:
    return [
        {"jsonrpc": "2.0", "id": name, "method": method, "params": params}
        for name, (method, *params) in calls.items()
    ]


async def by_http(session: ClientSession, url: str, call: object, client: Mapping[str, str]) -> Any:
    async with session.post(url, json=call, headers=client) as response:
        return await response.json()


async def by_websocket(socket: ClientWebSocketResponse, calls: list[dict[str, Any]]) -> list[Any]:
    """The responses, once the connection has announced a block."""
    assert (await socket.receive_json())["method"] == "eth_subscription"
    for call in calls:
        await socket.send_json(call)
    return [await socket.receive_json() for _ in calls]


async def test_every_call_about_a_just_announced_block_is_answered_for_every_client() -> None:
    wrong: Counter[str] = Counter()
    async with (
        SharedChain("early", "late") as chain,
        Gateway(chain.peers, toml=ROUND_ROBIN, policy=POLICY) as gateway,
        ClientSession() as session,
    ):
        await chain.mine()
        await gateway.until_serving(*ids(chain.peers))
        clients = [{"X-Forwarded-For": f"198.51.100.{last}"} for last in range(CLIENTS)]
        sockets = [await session.ws_connect(gateway.url, headers=client) for client in clients]
        for socket in sockets:
            await socket.send_json(documents({"heads": ("eth_subscribe", "newHeads")})[0])
            assert "result" in await socket.receive_json()
        early, late = chain.peers
        for _ in range(BLOCKS):
            await chain.mine(without=late)
            (latest,) = documents({"latest": NEWEST["latest"]})
            calls = about((await by_http(session, early.url, latest, {}))["result"])
            expected = {
                answer["id"]: answer["result"]
                for answer in await by_http(session, early.url, documents(calls | NEWEST), {})
            }
            heard = await asyncio.gather(
                *(by_websocket(socket, documents(calls | NEWEST)) for socket in sockets)
            )
            read = await asyncio.gather(
                *(
                    by_http(session, gateway.url, call, client)
                    for client in clients
                    for call in documents(calls)
                )
            )
            for way, answers in {
                "websocket": [each for some in heard for each in some],
                "http": read,
            }.items():
                wrong.update(
                    f"{way}: {each}" for each in answers if each.get("result") != expected[each["id"]]
                )
            await chain.catch_up(late, chain.height - 1)
    assert not wrong
