"""Connections to distant nodes are kept, and a router that forgets them fails no call."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import pytest

from support.gateway import Gateway
from support.links import Internet
from support.nodes.distant import distant
from support.nodes.rebased_pool import (
    RECIPIENT,
    WALLET,
    clients_of,
    coin_at,
    rpc,
    still_lab,
)

pytestmark = pytest.mark.scenario

PATIENT = '[pools.main]\nkind = "rebased"\nmax_stall = 3600\nmax_head_age = 3600\n'
"""The chain makes no blocks."""

CALLS = [
    rpc("iota_getTotalTransactionBlocks"),
    rpc("iotax_getBalance", RECIPIENT),
    rpc("iotax_queryTransactionBlocks", {"filter": {"FromAddress": RECIPIENT}}),
    [rpc("iotax_getBalance", RECIPIENT), rpc("iotax_getCoins", RECIPIENT) | {"id": 2}],
]


async def forget_and_call(net: Internet, names: list[str], extra: str = "") -> None:
    """The last node's router loses its table while the gateway has connections in several lanes. `extra` is for that node."""
    async with still_lab() as lab, AsyncExitStack() as stack:
        servers = [await lab.add("rebased", name=name) for name in names]
        nodes = [await stack.enter_async_context(distant(net, each, rtt=0.2)) for each in servers]
        tables = "".join(node.table for node in nodes) + extra
        gateway = await stack.enter_async_context(Gateway(toml=PATIENT + tables))
        await gateway.until_serving(*names)
        (client,) = await stack.enter_async_context(clients_of(gateway, servers[-1:]))
        calls = CALLS * 3
        expected = await asyncio.gather(*map(client.send, calls))
        assert "error" not in str(expected)
        nodes[-1].link.forget()
        assert await asyncio.gather(*map(client.send, calls)) == expected


async def test_no_read_fails_when_a_volunteers_router_forgets(net: Internet) -> None:
    await forget_and_call(net, ["own", "volunteer"])


async def test_no_read_fails_when_the_only_nodes_router_forgets(net: Internet) -> None:
    await forget_and_call(net, ["own"])


async def test_no_read_fails_when_the_router_of_a_node_with_rewritten_requests_forgets(net: Internet) -> None:
    await forget_and_call(net, ["own", "volunteer"], 'headers = { "X-Pool" = "main" }\n')


async def test_transactions_share_a_connection_and_outlive_it(net: Internet) -> None:
    rarely_probed = "[probe]\ninterval = 30\n" + PATIENT
    async with (
        still_lab() as lab,
        distant(net, await lab.add("rebased", name="own"), rtt=0.1) as node,
        Gateway(toml=rarely_probed + node.table) as gateway,
        clients_of(gateway, [node.server]) as (client,),
    ):

        async def pay() -> None:
            transaction = WALLET.pay(coin_at(node.server), RECIPIENT, 1)
            assert "result" in await client.send(rpc("iota_executeTransactionBlock", *transaction))

        payments = 20
        before = node.server.accepted
        for _ in range(payments):
            await pay()
        assert node.server.accepted - before < payments / 2  # HAProxy's checks and threads have their own
        node.link.forget()
        await pay()
