"""Consul loses its data: gateways write it back and serve on, and one operator decides for all of them."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Iterator
from contextlib import AsyncExitStack

import pytest

from nodegate.lab.load import IRI_HEADERS, Load
from support import until
from support.cluster.consul import ConsulAgent, consul_binary
from support.cluster.consulservers import ConsulServers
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
        "shop",
        "shop-1",
        Address="127.0.0.1",
        Port=port,
        Tags=["urlprefix-shop.example.org/"],
        Check={"CheckID": "shop", "TTL": "600s", "Status": "passing"},
    )


async def lost_on_all(gateways: list[Gateway], *names: str) -> None:
    for gateway in gateways:
        await gateway.until_status(
            lambda status: status["registry"]["ok"] and status["registry"]["lost"] == sorted(names),
            f"{names} are lost, and nothing else",
        )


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


async def test_an_operator_accepts_a_snapshot_that_was_restored_on_purpose() -> None:
    async with quick_lab() as lab, AsyncExitStack() as stack:
        await lab.start(1)
        (node,) = lab.nodes
        agent = stack.enter_context(ConsulAgent(durable=True))
        gateway = await stack.enter_async_context(Gateway(toml=TOML.format(url=agent.url)))
        await gateway.api("POST", "/api/v1/nodes", {"id": node.id, "url": node.url, "kind": "iri"})
        await gateway.api("POST", "/api/v1/keys", {"name": "leaked"})
        assert (await gateway.cli("registry", "rollback")).code != 0
        snapshot = agent.snapshot()
        policy = 'kind = "iri"\n[client]\nkey_required = true\n'
        await gateway.api("PUT", "/api/v1/policies/iri", {"toml": policy})
        await gateway.api("PATCH", f"/api/v1/nodes/{node.id}", {"intent": "drain"})
        await gateway.api("DELETE", "/api/v1/keys/leaked")

        async def state() -> tuple[str, bool]:
            active = await gateway.api("GET", "/api/v1/policies/iri")
            return (await gateway.nodes())[node.id]["intent"], active["toml"] == policy

        async def has_event(kind: str) -> bool:
            return bool((await gateway.api("GET", f"/api/v1/events?kind={kind}"))["events"])

        async def is_older() -> bool:
            return await state() == ("serve", False)

        agent.restore(snapshot)
        await until(lambda: has_event("data-lost"))
        assert await state() == ("drain", True)
        assert "nodegate registry rollback" in (await gateway.cli("status")).out

        done = await gateway.cli("registry", "rollback", "--json")
        assert json.loads(done.out) == {"reverted": [f"node {node.id}", "the policy of iri"]}
        await until(is_older)
        await until(lambda: has_event("data-settled"))
        assert (await gateway.api("GET", "/api/v1/keys/leaked"))["revoked_at"] is not None
