"""With `trusted_only`, a call is served by a trusted node or fails."""

from __future__ import annotations

from typing import Any

import pytest
from aiohttp import WSMsgType

from nodegate.policy.values import key_hash
from support import until
from support.daemon.relay_outage import cut_off_relay
from support.dataplane.rpc_nodes import ADDRESS, NONCE, rpc
from support.nodes.mixed_pool import CLIENTS, FORMS, Pool, mixed_pool
from support.nodes.volunteer import CLIENT

pytestmark = pytest.mark.scenario

SECRET = "the-exchange-has-a-long-secret-0123456789"
KEY = {"X-Api-Key": SECRET}
KEY_TABLE = f'[keys.exchange]\nhash = "{key_hash(SECRET.encode())}"\ntrusted_only = true\n'
ALL_FORMS = FORMS | {
    "quorum": rpc("eth_getBalance", ADDRESS, "latest"),
    "finality": rpc("eth_getBlockByNumber", "finalized", False),
    "not found": rpc("eth_getTransactionReceipt", "0x" + "12" * 32),
    "split batch": [NONCE, rpc("eth_getBalance", ADDRESS, "latest", call_id=2)],
}


def evm_policy(*, by_method: bool) -> str:
    tables = {call["method"]: "" for call in ALL_FORMS.values() if isinstance(call, dict)}
    tables |= {"eth_getBalance": "quorum = 2\n", "eth_sendRawTransaction": "nodes = 3\n"}
    option = "trusted_only = true\n" if by_method else ""
    methods = "".join(f"[methods.{name}]\n{text}{option}" for name, text in tables.items())
    return f'kind = "evm"\n{methods}'


async def stored_key(pool: Pool, *options: str) -> dict[str, str]:
    """Its address limit makes it public, so that its clients are spread over the nodes."""
    said = await pool.gateway.cli("keys", "add", "shop", "--address-per-10s", "1000000", "--json", *options)
    return {"X-Api-Key": said.json["secret"]}


async def served_over_websockets(pool: Pool, headers: dict[str, str]) -> int:
    count = 0
    for client in pool.clients:
        sent = {**CLIENT, **headers, "X-Forwarded-For": client}
        async with pool.session.ws_connect(pool.gateway.url, headers=sent) as socket:
            await socket.send_json(NONCE)
            count += "result" in await socket.receive_json()
    return count


@pytest.mark.parametrize("source", ["method", "plan"])
async def test_no_form_of_a_call_reaches_a_volunteer(source: str) -> None:
    async with mixed_pool(policy=evm_policy(by_method=source == "method")) as pool:
        await pool.keep_few_clients()
        headers = {}
        if source == "plan":
            assert (await pool.gateway.cli("plans", "add", "exchanges", "--trusted-only")).code == 0
            headers = await stored_key(pool, "--plan", "exchanges")
        for expected in (len(pool.clients), 0):
            for name, body in ALL_FORMS.items():
                assert await pool.served(headers, body) == expected, name
                assert not pool.volunteer.seen, name
            assert await served_over_websockets(pool, headers) == expected
            assert not pool.volunteer.seen
            assert not pool.volunteer.transactions
            await pool.stop_own_nodes()
        assert await pool.served({}, rpc("eth_gasPrice")) == len(pool.clients)


@pytest.mark.parametrize(
    ("kind", "request_"),
    [
        ("evm", (rpc("eth_chainId"),)),
        ("rebased", ([rpc("iota_getLatestCheckpointSequenceNumber")],)),
        ("cometbft", (None, "/status")),
        ("hornet", (None, "/api/core/v2/info")),
        ("http", (None, "/health")),
    ],
)
async def test_neither_a_retry_nor_the_cache_gives_a_volunteers_response(kind: str, request_: Any) -> None:
    async with mixed_pool(kind, policy=f'kind = "{kind}"\n{KEY_TABLE}') as pool:
        pool.own[0].is_failing = True
        assert await pool.served(KEY, *request_) == len(CLIENTS)
        assert not pool.volunteer.seen

        await pool.stop_own_nodes()

        async def others_are_served() -> bool:
            return await pool.served({}, *request_) == len(CLIENTS)

        await until(others_are_served, every=0.2)
        assert await pool.served(KEY, *request_) == 0
        assert not pool.volunteer.seen


async def test_it_holds_without_the_relay() -> None:
    async with mixed_pool(policy=evm_policy(by_method=True)) as pool:
        await pool.keep_few_clients()
        await cut_off_relay(pool.gateway)
        for name in ("call", "cacheable", "finalized", "held", "batch"):
            assert await pool.served({}, FORMS[name]), name
            assert not pool.volunteer.seen, name


async def test_a_key_that_gets_the_option_loses_its_subscriptions_and_filters() -> None:
    subscribe = rpc("eth_subscribe", "newHeads")
    async with mixed_pool() as pool:
        headers = await stored_key(pool)
        async with pool.session.ws_connect(pool.gateway.url, headers=headers) as socket:
            await socket.send_json(subscribe)
            assert "result" in await socket.receive_json()
            assert (await pool.gateway.cli("keys", "set", "shop", "--trusted-only")).code == 0
            while (message := await socket.receive()).type is WSMsgType.TEXT:
                pass
            assert "trusted nodes" in message.extra
        async with pool.session.ws_connect(pool.gateway.url, headers=headers) as socket:
            for call in (subscribe, rpc("eth_newBlockFilter")):
                await socket.send_json(call)
                error = (await socket.receive_json())["error"]
                assert (error["code"], "trusted-only" in error["message"]) == (-32601, True)
        assert "trusted only" in (await pool.gateway.cli("keys", "show", "shop")).out

        assert (await pool.gateway.cli("keys", "set", "shop", "--no-trusted-only")).code == 0
        assert await pool.served(headers, rpc("eth_newBlockFilter")) == len(CLIENTS)
