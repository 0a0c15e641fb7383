"""Only served calls are billed: on whole gateways, with nodes that fail and processes that are killed."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import aiohttp
import psutil
import pytest

from nodegate.daemon.relay_control.process import KNOWN_MODULES
from nodegate.haproxy.runtime.alive import find_processes
from scenarios.keys.test_api_keys import respond, serving
from support import TEST_TIMEOUT, until
from support.clients.keys import add_key, calls_by_method, outcome, post
from support.dataplane.dataplane_support import Node, Request, http
from support.dataplane.rpc_nodes import ADDRESS, NONCE, rpc
from support.gateway import Gateway, calm_lab, quick_lab

pytestmark = pytest.mark.scenario

BROKEN = "0x" + "bb" * 20
"""The node responds to calls about this address with status 503."""
STUCK = "0x" + "cc" * 20
"""And never to calls about this one."""
DENIED = rpc("admin_peers", call_id="denied")
"""Makes the relay split a batch."""
NO_BANS = "[budget]\nban_after = 0\n"
POLICY = f'kind = "evm"\n{NO_BANS}'


def balance(address: str, call_id: object = 2) -> dict[str, Any]:
    return rpc("eth_getBalance", address, "latest", call_id=call_id)


def large_call(address: str) -> dict[str, Any]:
    return rpc("eth_estimateGas", {"to": address, "data": "0x" + "00" * 20_000})


def failing(request: Request) -> bytes:
    if STUCK.encode() in request.body:
        return b""
    if BROKEN.encode() in request.body:
        return http(status=503)
    return respond(request)


async def stuck(session: aiohttp.ClientSession, node: Node, url: str, body: object) -> asyncio.Task[None]:
    """Start a request, and return its task once the node has its call about `STUCK`."""

    def arrived() -> int:
        return sum(STUCK.encode() in each.body for each in node.requests)

    async def send() -> None:
        with suppress(aiohttp.ClientError):
            await post(session, url, body)

    before = arrived()
    sending = asyncio.create_task(send())
    await until(lambda: arrived() > before, what="the node has the call")
    return sending


async def test_calls_that_fail_are_not_billed_and_leave_the_quota_alone() -> None:
    async with serving(NO_BANS) as (gateway, node), aiohttp.ClientSession() as session:
        node.answer = failing
        url = await add_key(gateway, "acme", calls_per_month=200)
        strict = await add_key(gateway, "strict", quorum=2)
        async with session.post(strict, json=NONCE) as response:
            assert "no quorum" in await response.text()
        async with session.post(url, json=[balance(ADDRESS, number) for number in range(201)]) as response:
            assert "key-quota-size" in await response.text()
            assert "retry-after" not in response.headers
        async with session.ws_connect(url) as socket:
            await socket.send_json(rpc("eth_unsubscribe", "0x1"))
            assert "error" in await socket.receive_json()
            await gateway.intend("one", "drain")
            await until(lambda: is_outcome(session, gateway.url, "no-node"), what="the outage")
            notification = {key: value for key, value in NONCE.items() if key != "id"}
            many = [balance(ADDRESS, number) for number in range(150)]
            for body in (NONCE, [NONCE, DENIED], large_call(ADDRESS), notification, many, many):
                await post(session, url, body)
            await socket.send_json(NONCE)
            assert "error" in await socket.receive_json()
        assert await calls_by_method(gateway) == {}

        await gateway.intend("one", "serve")
        await until(lambda: is_outcome(session, gateway.url, ""), what="the node serves")
        assert await outcome(session, url, [balance(ADDRESS, number) for number in range(200)]) == ""
        assert await calls_by_method(gateway) == {"eth_getBalance": 200}
        with pytest.raises(aiohttp.WSServerHandshakeError, match="429"):
            await session.ws_connect(url)

        # A key with a method allowlist has each call of a batch sent alone.
        partial = await add_key(gateway, "partial", methods=["eth_*"])
        async with session.post(partial, json=[NONCE, balance(BROKEN)]) as response:
            assert "x-nodegate-charged" not in response.headers
            assert "result" in (await response.json())[0]
        assert await calls_by_method(gateway) == {"eth_getBalance": 200, NONCE["method"]: 1}


async def is_outcome(session: aiohttp.ClientSession, url: str, expected: str) -> bool:
    return await outcome(session, url) == expected


async def test_calls_in_flight_are_not_billed_if_their_client_the_relay_or_haproxy_dies() -> None:
    async with serving(NO_BANS) as (gateway, node), aiohttp.ClientSession() as session:
        node.answer = failing
        url = await add_key(gateway, "acme", calls_per_month=1)
        split = await add_key(gateway, "split", methods=["eth_*"])

        # Without a write, the next relay would serve the batch.
        write = rpc("eth_sendRawTransaction", "0x02" + "ab" * 100, call_id=3)
        sending = await stuck(session, node, split, [NONCE, balance(STUCK), write])
        for relay in find_processes(KNOWN_MODULES, gateway.state / "haproxy"):
            psutil.Process(relay).kill()
        await sending

        sending = await stuck(session, node, url, balance(STUCK))
        await gateway.kill()
        gateway.kill_haproxy()
        await sending
        await gateway.start()
        await gateway.until_serving("one")

        sending = await stuck(session, node, await add_key(gateway, "impatient"), balance(STUCK))
        sending.cancel()
        await asyncio.wait([sending])
        assert await calls_by_method(gateway) == {}


async def test_notifications_are_counted_until_the_key_is_exhausted() -> None:
    async with (
        quick_lab() as lab,
        Gateway(await lab.start(1, kind="evm"), policy=POLICY) as gateway,
        aiohttp.ClientSession() as session,
    ):
        await gateway.until_serving(*await gateway.nodes())
        url = await add_key(gateway, "acme", calls_per_month=2)
        async with session.ws_connect(url) as socket, asyncio.timeout(TEST_TIMEOUT):
            await socket.send_json(rpc("eth_subscribe", "newHeads"))
            assert "result" in await socket.receive_json()
            await socket.receive_json()
            assert await outcome(session, url) == ""
            received = 1 + len([message async for message in socket])
        rows = (await gateway.api("GET", "/api/v1/usage?by=pool&since=2020-01-01"))["rows"]
        assert [(row["pool"], row["calls"], row["notifications"]) for row in rows] == [("main", 2, received)]


async def test_a_quorum_read_with_a_large_body_is_refused_once_the_quota_is_exhausted() -> None:
    async with (
        calm_lab() as lab,
        Gateway(await lab.start(3, kind="evm"), policy=POLICY) as gateway,
        aiohttp.ClientSession() as session,
    ):
        await gateway.until_serving(*await gateway.nodes())
        url = await add_key(gateway, "bridge", quorum=2, calls_per_month=1)
        large = rpc("eth_call", {"to": ADDRESS, "data": "0x" + "00" * 20_000}, "latest")
        await until(lambda: is_outcome(session, url, "key-quota-month"), what="the quota is exhausted")
        assert await outcome(session, url, large) == "key-quota-month"
