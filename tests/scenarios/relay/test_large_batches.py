"""Batches of hundreds of calls, through a real HAProxy and the relay."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import aiohttp
import pytest

from support import until
from support.dataplane.dataplane_support import Request, http
from support.dataplane.rpc_nodes import ADDRESS, RpcPool, encoded, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario

ECHO = responding(lambda call: {"result": hex(call["id"])})


def error(call_id: object, message: str, code: int = -32600) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": call_id, "error": {"code": code, "message": message}}


REFUSALS: dict[str, Callable[[list[Any]], bytes]] = {
    "Erigon": lambda _: http(encoded(error(None, "batch limit 100 exceeded", -32000))),
    "geth": lambda calls: http(encoded([error(calls[0]["id"], "batch too large")])),
    "an error for each call": lambda calls: http(
        encoded([error(call["id"], "Batch too long") for call in calls])
    ),
    "a proxy": lambda _: http(b"<h1>Request Entity Too Large</h1>", 413),
    "only the first calls": lambda calls: http(
        encoded([{"id": call["id"], "result": "0x"} for call in calls[:100]])
    ),
}


def reads(count: int) -> list[dict[str, Any]]:
    return [rpc("eth_getTransactionCount", ADDRESS, "latest", call_id=number) for number in range(count)]


def results(count: int) -> list[dict[str, Any]]:
    return [{"jsonrpc": "2.0", "id": number, "result": hex(number)} for number in range(count)]


def take_sizes(pool: RpcPool) -> list[int]:
    """The sizes of the batches that have reached the node since the last call."""
    sizes = [request.body.count(b'"method"') for request in pool.nodes[0].requests]
    pool.nodes[0].requests.clear()
    return sorted(sizes, reverse=True)


async def test_a_node_that_takes_a_large_batch_gets_it_whole() -> None:
    async with rpc_pool(size=1) as pool:
        pool.reset(ECHO)
        for count in (101, 1000):
            assert await pool.call(reads(count)) == results(count)
            assert take_sizes(pool) == [count]
        # Responses in another order are sorted, at any size.
        padded = responding(lambda call: {"result": hex(call["id"]), "padding": "x" * 5000})
        for respond in (ECHO, padded):
            pool.reset(lambda request, respond=respond: respond(reversed_batch(request)))
            async with aiohttp.request(
                "POST", f"http://127.0.0.1:{pool.rig.port}", json=reads(300)
            ) as response:
                assert [each["result"] for each in await response.json()] == list(map(hex, range(300)))
            assert take_sizes(pool) == [300]


def reversed_batch(request: Request) -> Request:
    return Request(method="POST", path="/", headers={}, body=encoded(json.loads(request.body)[::-1]))


async def test_a_refused_batch_is_split_and_so_are_that_clients_next_ones() -> None:
    async with rpc_pool(size=1) as pool:
        for number, (name, refuse) in enumerate(REFUSALS.items()):

            def respond(request: Request, refuse: Callable[[list[Any]], bytes] = refuse) -> bytes:
                calls = json.loads(request.body)
                return refuse(calls) if len(calls) > 100 else ECHO(request)

            pool.reset(respond)
            for count, expected in ((250, [250, 100, 100, 50]), (150, [100, 50])):
                assert await pool.call(reads(count), by=f"198.51.100.{number}") == results(count), name
                assert take_sizes(pool) == expected, name
        # The log has a line for each trip to the node. Each call is charged once.
        await until(lambda: len(pool.rig.lines()) > 6 * len(REFUSALS))
        assert sum(line["cost"] for line in pool.rig.lines()[1:]) == 400 * len(REFUSALS)


async def test_a_batch_that_fits_into_haproxys_buffer_is_split_too() -> None:
    calls = [{"jsonrpc": "2.0", "id": number, "method": "net_peerCount"} for number in range(110)]
    async with rpc_pool(size=1) as pool:
        pool.reset(
            lambda request: REFUSALS["Erigon"]([]) if len(json.loads(request.body)) > 100 else ECHO(request)
        )
        assert await pool.call(calls) == results(110)


async def test_calls_beyond_geths_limit_on_the_response_are_sent_again() -> None:
    def respond(request: Request) -> bytes:
        calls = json.loads(request.body)
        full = [error(call["id"], "response too large", -32003) for call in calls[120:]]
        return http(encoded([*(results(300)[call["id"]] for call in calls[:120]), *full]))

    async with rpc_pool(size=1) as pool:
        pool.reset(respond)
        assert await pool.call(reads(300)) == results(300)
        assert take_sizes(pool) == [300, 100, 80]


async def test_a_policys_limit_holds_and_transactions_are_never_sent_on_trial() -> None:
    async with rpc_pool(size=1) as pool:
        pool.reset(ECHO)
        writes = [rpc("eth_sendRawTransaction", "0x02" + "ab" * 60, call_id=number) for number in range(110)]
        assert await pool.call(writes) == results(110)
        assert max(take_sizes(pool)) <= 100
    async with rpc_pool("[body]\nsplit_batches = 60\n", size=1) as pool:
        pool.reset(ECHO)
        assert await pool.call(reads(150)) == results(150)
        assert take_sizes(pool) == [60, 60, 30]
