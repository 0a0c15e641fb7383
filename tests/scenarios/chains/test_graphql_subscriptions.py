"""GraphQL subscriptions reach IOTA's service within the client's limits, and nothing else does over their WebSocket."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import aiohttp
import pytest

from support import until
from support.clients.programs import needs_npm, output_of, running
from support.gateway import Gateway, ids

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_npm("graphql-ws")]

KIND = 'kind = "rebased-graphql"\n'
PROTOCOLS = ("graphql-transport-ws",)
EVENTS = {"query": "subscription { events { ... on Event { timestamp } } }"}


@asynccontextmanager
async def pool(policy: str = "") -> AsyncIterator[tuple[Gateway, aiohttp.ClientSession]]:
    async with running("graphql-services.mjs", "0", "0") as urls:
        nodes = [
            SimpleNamespace(id=f"n{number}", url=url, kind="rebased-graphql")
            for number, url in enumerate(urls)
        ]
        async with (
            Gateway(nodes, policy=KIND + policy) as gateway,
            aiohttp.ClientSession(gateway.url) as session,
        ):
            await gateway.until_serving(*ids(nodes))
            yield gateway, session


async def connected(session: aiohttp.ClientSession, **options: Any) -> aiohttp.ClientWebSocketResponse:
    socket = await session.ws_connect("/subscriptions", protocols=PROTOCOLS, **options)
    await socket.send_json({"type": "connection_init"})
    assert (await socket.receive_json())["type"] == "connection_ack"
    return socket


async def subscribe(socket: aiohttp.ClientWebSocketResponse, name: str, payload: Any = EVENTS) -> Any:
    """The first message for a new subscription."""
    await socket.send_json({"type": "subscribe", "id": name, "payload": payload})
    while (message := await socket.receive_json()).get("id") != name:
        pass
    return message


async def close_code(socket: aiohttp.ClientWebSocketResponse) -> int:
    while (message := await socket.receive()).type is aiohttp.WSMsgType.TEXT:
        pass
    return message.data


async def test_the_reference_client_subscribes_up_to_its_limit() -> None:
    async with pool("[client]\nmax_subscriptions = 3\n") as (gateway, _):
        output = await output_of("graphql-subscriptions.mjs", f"ws://{gateway.listen}/subscriptions", "3")
    assert output == {
        "invalid": 'Cannot query field "nothing" on type "Subscription".',
        "query": "only subscriptions without block strings are allowed here: send other operations by POST",
        "withinLimit": ["event"] * 3,
        "beyondLimit": "too many subscriptions: one client may have 3 (client.max_subscriptions)",
        "afterUnsubscribing": "event",
    }


async def test_a_connection_without_subscriptions_still_counts_while_it_has_a_websocket_to_a_node() -> None:
    async with pool("[client]\nmax_subscriptions = 2\n") as (_, session):
        idle = [await connected(session) for _ in range(2)]
        for socket in idle:
            assert (await subscribe(socket, "a"))["type"] == "next"
            await socket.send_json({"type": "complete", "id": "a"})
        refusal = await subscribe(await connected(session), "a")
        assert "one client may have 2" in refusal["payload"][0]["message"]
        assert (await subscribe(idle[0], "b"))["type"] == "next"


async def test_a_subscription_survives_a_drain_unless_it_has_a_cursor_and_is_dropped_by_a_ban() -> None:
    async with pool() as (gateway, session):
        socket = await connected(session)
        assert (await subscribe(socket, "a"))["type"] == "next"

        async def busy_node() -> str | None:
            return next((name for name, row in (await gateway.nodes()).items() if row["sessions"]), None)

        first = await until(busy_node, what="a node has the WebSocket")
        await gateway.intend(first, "drain")

        async def has_moved() -> bool:
            return await busy_node() not in {first, None}

        await until(has_moved, what="only the other node has a WebSocket")
        moved_at = datetime.now(UTC)
        times: list[datetime] = []
        while not times or times[-1] < moved_at:
            times.append(
                datetime.fromisoformat(
                    (await socket.receive_json())["payload"]["data"]["events"]["timestamp"]
                )
            )
        assert {(later - earlier).total_seconds() for earlier, later in pairwise(times)} == {0.2}

        await gateway.intend(first, "serve")
        await gateway.until_serving("n0", "n1")
        await subscribe(socket, "b", {"query": EVENTS["query"] + " # startAfter"})
        await gateway.intend(await until(busy_node, what="a node has the WebSocket"), "drain")
        assert await close_code(socket) == aiohttp.WSCloseCode.SERVICE_RESTART

        socket = await connected(session)
        assert (await subscribe(socket, "a"))["type"] == "next"
        await gateway.api("POST", "/api/v1/bans", {"client": "127.0.0.1", "seconds": 600})
        assert await close_code(socket) == aiohttp.WSCloseCode.POLICY_VIOLATION


async def test_each_subscription_counts_as_a_call_and_other_uses_of_its_path_are_refused() -> None:
    async with pool('[methods.subscriptions]\nrate = "2/1m"\n') as (_, session):
        for path, protocols in (("/subscriptions", ()), ("/graphql", PROTOCOLS), ("/health", PROTOCOLS)):
            with pytest.raises(aiohttp.WSServerHandshakeError):
                await session.ws_connect(path, protocols=protocols)
        socket = await connected(session)
        assert (await subscribe(socket, "a"))["type"] == "next"
        call = {"jsonrpc": "2.0", "id": 1, "method": "eth_newBlockFilter"}
        async with session.post("/subscriptions", json=call) as response:
            assert response.status == 426
        assert "status 429, rule rate" in (await subscribe(socket, "b"))["payload"][0]["message"]
        await socket.send_json({"type": "subscribe", "id": "a", "payload": EVENTS})
        assert await close_code(socket) == 4409


async def test_subscriptions_use_up_an_api_keys_quota_and_then_end() -> None:
    async with pool() as (gateway, session):
        key = await gateway.api("POST", "/api/v1/keys", {"name": "anna", "calls_per_day": 2})
        socket = await connected(session, headers={"x-api-key": key["secret"]})
        assert (await subscribe(socket, "a"))["type"] == "next"
        await socket.send_json({"type": "subscribe", "id": "b", "payload": EVENTS})
        assert await close_code(socket) == aiohttp.WSCloseCode.POLICY_VIOLATION


async def test_an_operators_own_tunnel_stays_one() -> None:
    async with pool('[methods.subscriptions]\npath = "/subscriptions"\nwebsocket = true\n') as (_, session):
        message = await subscribe(await connected(session), "a", {"query": "{ chainIdentifier }"})
        assert message["payload"] == {"data": {"chainIdentifier": "6364aad5"}}
