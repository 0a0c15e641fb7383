"""Requests that only the relay can serve outlast its death."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import aiohttp
import pytest

from nodegate.daemon.relay_control.process import KNOWN_MODULES
from nodegate.haproxy.config.relay import restarts
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.alive import find_processes
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import Node as NodeRecord
from scenarios.keys.test_api_keys import respond
from support import freeze, until
from support.clients.keys import add_key, calls_by_method
from support.dataplane.dataplane_support import Node, Request, read_request
from support.dataplane.rpc_nodes import ADDRESS, NONCE, encoded, rpc, rpc_pool
from support.gateway import Gateway, quick_lab

pytestmark = pytest.mark.scenario

BALANCE = rpc("eth_getBalance", ADDRESS, "0x1388", call_id=2)
DENIED = rpc("admin_peers", call_id="denied")
"""Makes the relay split a batch."""
WRITE = rpc("eth_sendRawTransaction", "0x02" + "ab" * 100, call_id=3)
NEW_FILTER = rpc("eth_newBlockFilter")
QUORUM = "[methods.eth_getBalance]\nquorum = 2\n"


async def test_reads_outlast_a_killed_relay_and_are_billed_once() -> None:
    is_holding = True
    held: list[Request] = []

    def holding(request: Request) -> bytes:
        if is_holding and ADDRESS.encode() in request.body:
            held.append(request)
            return b""
        return respond(request)

    nodes = [await Node(name, holding).start() for name in ("one", "two")]
    records = [NodeRecord(id=each.name, url=f"http://127.0.0.1:{each.port}", kind="evm") for each in nodes]
    try:
        async with (
            Gateway(records, policy=f'kind = "evm"\n{QUORUM}') as gateway,
            aiohttp.ClientSession() as session,
        ):
            await gateway.until_serving("one", "two")
            url = await add_key(gateway, "acme")
            paths = Paths(directory=gateway.state / "haproxy")

            async def ask(body: object) -> Any:
                async with session.post(url, json=body) as response:
                    return await response.json()

            async def all_wait() -> bool:
                assert [each.result() for each in asked if each.done()] == []
                stat = await RuntimeSocket(paths.runtime_socket).ask("show stat -1 1 -1")
                return f"\n{restarts.FRONTEND},FRONTEND,,,{len(asked)}," in stat

            asked = [asyncio.create_task(ask(body)) for body in (BALANCE, [NONCE, DENIED])]
            await until(lambda: len(held) >= 3, what="the nodes have the calls")
            is_holding = False
            assert gateway.process is not None
            freeze(gateway.process.pid)  # so that nothing listens in the relay's place
            try:
                for relay in find_processes(KNOWN_MODULES, paths.directory):
                    os.kill(relay, signal.SIGKILL)
                await until(all_wait, what="the lost requests wait")
                asked += (asyncio.create_task(ask(body)) for body in (BALANCE, NEW_FILTER))
                await until(all_wait, what="new requests wait too")
                connecting = asyncio.ensure_future(session.ws_connect(url))
                assert not (await asyncio.wait([connecting], timeout=0.1))[0]
            finally:
                os.kill(gateway.process.pid, signal.SIGCONT)

            await (await connecting).close()
            lost, (nonce, denied), new, new_filter = await asyncio.gather(*asked)
            assert [each["result"] for each in (lost, nonce, new)] == ["0x1"] * 3
            assert "error" in denied
            assert "result" in new_filter
            billed = {BALANCE["method"]: 2, NONCE["method"]: 1, NEW_FILTER["method"]: 1}
            assert await calls_by_method(gateway) == billed
    finally:
        for node in nodes:
            await node.stop()
        await asyncio.sleep(0)  # their connections end


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM])
async def test_filters_continue_in_the_next_relay_and_a_poll_in_flight_is_billed_once(
    how: signal.Signals,
) -> None:
    async with quick_lab() as lab:
        await lab.start(2, kind="evm")
        async with Gateway(lab.nodes) as gateway, aiohttp.ClientSession() as session:
            await gateway.until_serving(*(node.id for node in lab.nodes))
            url = await add_key(gateway, "acme")
            paths = Paths(directory=gateway.state / "haproxy")

            async def ask(body: object) -> Any:
                async with session.post(url, json=body) as response:
                    return await response.json()

            names = [(await ask(NEW_FILTER))["result"] for _ in range(3)]
            alone, batched, on_socket = (rpc("eth_getFilterChanges", name, call_id=5) for name in names)
            hashes: list[list[str]] = [[], [], []]
            polls = 0

            async def poll(*, uses_socket: bool = True) -> int:
                """The fewest blocks that a filter has returned."""
                nonlocal polls
                single, (_, part) = await asyncio.gather(ask(alone), ask([rpc("eth_chainId"), batched]))
                responses = [single, part]
                if uses_socket:
                    async with session.ws_connect(url) as socket:
                        await socket.send_json(on_socket)
                        responses.append(await socket.receive_json())
                for received, response in zip(hashes, responses, strict=False):
                    received.extend(response["result"])
                polls += len(responses)
                return min(map(len, hashes))

            async def poll_until(blocks: int) -> None:
                async def has_enough() -> bool:
                    return await poll() >= blocks

                await until(has_enough, every=0.2, what="the filters return blocks")

            await poll_until(2)
            (relay,) = find_processes(KNOWN_MODULES, paths.directory)
            freeze(relay)
            in_flight = asyncio.create_task(poll(uses_socket=False))
            assert not (await asyncio.wait([in_flight], timeout=0.5))[0]
            os.kill(relay, how)
            with suppress(ProcessLookupError):
                os.kill(relay, signal.SIGCONT)
            await poll_until(await in_flight + 4)

            assert (await calls_by_method(gateway))["eth_getFilterChanges"] == polls
            for received in hashes:
                blocks = [(await ask(rpc("eth_getBlockByHash", each, False)))["result"] for each in received]
                assert [each["parentHash"] for each in blocks[1:]] == received[:-1]


@asynccontextmanager
async def dying_relay(paths: Paths) -> AsyncIterator[list[bytes]]:
    """Stands for relays that every call kills. Yields the bodies that they have got."""
    bodies: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await read_request(reader)
        if request is not None and request.method == "GET":
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        elif request is not None:
            bodies.append(request.body)
        writer.close()

    async with (
        await asyncio.start_unix_server(serve, paths.requests_socket),
        await asyncio.start_unix_server(serve, paths.subscriptions_socket),
    ):
        yield bodies


async def test_only_reads_are_repeated_and_only_once() -> None:
    async with rpc_pool(QUORUM, size=2) as pool:
        await pool.rig.stop_relay()
        cases: list[tuple[Any, int]] = [
            (BALANCE, 2),
            ([NONCE, DENIED], 2),
            ([NONCE, WRITE, DENIED], 1),
            ([NONCE, {**WRITE, "params": []}], 1),  # most refusals may not apply to all clients
            ({key: value for key, value in WRITE.items() if key != "id"}, 1),
            (rpc("eth_getFilterChanges", "0x1"), 2),
            ([NONCE, rpc("eth_getFilterChanges", "0x1", call_id=4)], 2),
        ]
        async with dying_relay(pool.rig.driver.paths) as bodies:
            for body, attempts in cases:
                bodies.clear()
                response = await pool.rig.ask(encoded(body))
                assert (response.status, bodies) == (502, [encoded(body)] * attempts)
                assert response.headers["x-nodegate-rule"] == "node-failed"

        # Nobody replaces this relay.
        response = await pool.rig.ask(encoded([NONCE, DENIED]))
        assert response.status == 503
        assert "retry-after" in response.headers
        assert [each["id"] for each in response.json] == [NONCE["id"], DENIED["id"]]
