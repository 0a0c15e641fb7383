"""The check of a node that wants to join: the other nodes of the fleet know how far the chain is."""

from __future__ import annotations

import json

import pytest
from aiohttp import web

from nodegate.model import FleetHealth, PoolView, Snapshot
from nodegate.settings.sections import Settings
from nodegate.web.portal.check import NodeChecker
from support import free_port
from support.daemon.daemon_double import T0, DaemonDouble

SETTINGS = Settings.model_validate(
    {"portal": {"networks": ["127.0.0.0/8"]}, "pools": {"main": {"kind": "evm"}}}
)
BLOCK = {"number": hex(1000), "timestamp": "0x1"}


async def answer(request: web.Request) -> web.Response:
    """A node at height 1000 with an old block, which calls itself syncing and does not say towards what."""
    results = {"eth_chainId": "0x1", "eth_syncing": True, "eth_getBlockByNumber": BLOCK}
    calls = json.loads(await request.read())
    return web.json_response([{"id": call["id"], "result": results.get(call["method"])} for call in calls])


@pytest.mark.parametrize(("fleet", "good"), [(1000, True), (1010, True), (1100, False), (None, False)])
async def test_a_node_that_calls_itself_syncing_may_join_where_it_stands_with_the_fleet(
    fleet: int | None, good: bool
) -> None:
    view = PoolView(pool="main", height=fleet)
    snapshot = Snapshot(at=T0, started_at=T0, health=FleetHealth(pools={"main": view}))
    app = web.Application()
    app.router.add_post("/", answer)
    runner = web.AppRunner(app)
    await runner.setup()
    port = free_port()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    try:
        context = DaemonDouble(SETTINGS).context()
        context.snapshot = lambda: snapshot
        checker = NodeChecker(context)
        examined = await checker.check(f"http://127.0.0.1:{port}", "evm", "main")
    finally:
        await runner.cleanup()
    assert examined.passed is good, examined
    assert (examined.advice == ()) is good


@pytest.mark.parametrize(
    ("networks", "address", "port", "is_gateway"),
    [
        ((), "127.0.0.1", 8500, True),  # a private service of this machine
        (("127.0.0.0/8",), "127.0.0.1", 8500, False),
        (("127.0.0.0/8",), "127.0.0.1", 80, True),  # the gateway listens on all addresses
        ((), "192.0.2.80", 8080, True),
        ((), "192.0.2.80", 80, False),
        ((), "192.0.2.81", 8080, False),
    ],
)
def test_the_gateway_itself_and_local_only_addresses_are_not_nodes(
    networks: tuple[str, ...], address: str, port: int, is_gateway: bool
) -> None:
    settings = Settings.model_validate(
        {"portal": {"networks": networks}, "gateway": {"listen": ["*:80", "192.0.2.80:8080"]}}
    )
    checker = NodeChecker(DaemonDouble(settings).context())
    assert checker._is_gateway(address, port) is is_gateway
