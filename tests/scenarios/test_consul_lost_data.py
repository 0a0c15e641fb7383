"""All Consul servers start on empty disks: gateways serve on until one operator decides, for all of them."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import AsyncExitStack

import pytest

from nodegate.tools.lab.load import IRI_HEADERS, Load
from support.consul import ConsulAgent, consul_binary
from support.consulservers import ConsulServers
from support.gateway import Gateway, flowing, ids, quick_lab, unharmed

pytestmark = pytest.mark.scenario

TOML = """
[registry]
url = "{url}"
vanish_hold = 1.0

[probe]
interval = 0.5
timeout = 5.0

[pools.main]
kind = "iri"
server_timeout = 5.0
"""


@pytest.fixture
def servers() -> Iterator[ConsulServers]:
    consul_binary()
    with ConsulServers() as servers:
        yield servers


def start_empty(servers: ConsulServers) -> None:
    """As after a disaster, or a mistake with volumes."""
    for agent in servers.agents:
        agent.kill()
    for agent in servers.agents:
        shutil.rmtree(agent.home / "data")
        agent.launch()


def register(agent: ConsulAgent, port: int) -> None:
    agent.register(
        "shop", "shop-1", Address="127.0.0.1", Port=port, Tags=["urlprefix-shop.example.org/"],
        Check={"CheckID": "shop", "TTL": "600s", "Status": "passing"},
    )  # fmt: skip


async def lost_on_all(gateways: list[Gateway], *names: str) -> None:
    for gateway in gateways:
        await gateway.until_status(
            lambda status: status["registry"]["ok"] and status["registry"]["lost"] == sorted(names),
            f"{names} are lost, and nothing else",
        )  # fmt: skip


async def test_servers_without_their_data_take_neither_nodes_nor_routes_along(servers: ConsulServers) -> None:
    async with quick_lab() as lab, AsyncExitStack() as stack:
        await lab.start(3)
        *own, shop = lab.nodes
        port = int(shop.url.rpartition(":")[2])
        register(servers.agents[0], port)
        gateways = [
            await stack.enter_async_context(Gateway(toml=TOML.format(url=agent.url)))
            for agent in servers.agents[1:]
        ]
        for node in own:
            await gateways[0].api("POST", "/api/v1/nodes", {"id": node.id, "url": node.url, "kind": "iri"})
        streams: list[Load] = []
        for gateway in gateways:
            await gateway.until_serving(*ids(own), "shop-1")
            for host in ("gateway.example.org", "shop.example.org"):
                stream = gateway.load(connections=2, rate=20.0, headers={**IRI_HEADERS, "Host": host})
                streams.append(await stack.enter_async_context(stream))

        start_empty(servers)
        await lost_on_all(gateways, *ids(own), "shop-1")
        await asyncio.sleep(2)  # longer than `vanish_hold`
        await lost_on_all(gateways, *ids(own), "shop-1")
        assert (await gateways[0].api("POST", "/api/v1/registry/restore"))["nodes"] == ids(own)
        await lost_on_all(gateways, "shop-1")
        register(servers.agents[0], port)
        await lost_on_all(gateways)
        for stream in streams:
            await flowing(stream, 20)

        start_empty(servers)
        await lost_on_all(gateways, *ids(own), "shop-1")
        for stream in streams:
            await flowing(stream, 20)
            unharmed(stream.report())
        assert (await gateways[1].api("POST", "/api/v1/registry/confirm"))["nodes"] == [*ids(own), "shop-1"]
        await lost_on_all(gateways)
        for gateway in gateways:
            assert await gateway.nodes() == {}
