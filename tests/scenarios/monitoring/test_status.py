"""The output and exit code of `nodegate status` are accurate, and agree with every other view of the same state."""

from __future__ import annotations

import json

import aiohttp
import pytest

from nodegate.lab.lab import Lab
from support.gateway import QUICK, Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario


async def readyz(gateway: Gateway) -> tuple[int, str]:
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"http://{gateway.admin}/readyz") as response,
    ):
        return response.status, (await response.json())["text"]


async def events(gateway: Gateway) -> list[str]:
    return [event["kind"] for event in (await gateway.cli("events", "--json")).json["events"]]


async def test_two_dead_nodes_of_five_are_not_well_and_a_healed_fleet_is() -> None:
    async with quick_lab() as lab:
        nodes = await lab.start(5)
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            said = await gateway.cli("status")
            assert (said.code, said.out.split()[:2]) == (0, ["nodegate", "ok,"])
            assert await readyz(gateway) == (200, "ready")
            for node in nodes[:2]:
                await lab.fault(node.id, "refuse")
            for node in nodes[:2]:
                await gateway.until_out(node.id, "connection refused")
            said = await gateway.cli("status")
            assert said.code == 1
            assert "impaired" in said.out
            assert "! iri-1 is down: connection refused" in said.out
            assert "! iri-2 is down: connection refused" in said.out
            assert json.loads((await gateway.cli("status", "--json")).out)["state"] == "impaired"
            assert await readyz(gateway) == (200, "ready; 2 of 5 nodes of pool main down")
            metrics = (await gateway.cli("token")).out.strip()
            async with (
                aiohttp.ClientSession(headers={"Authorization": f"Bearer {metrics}"}) as session,
                session.get(f"http://{gateway.admin}/metrics") as response,
            ):
                assert "nodegate_faults 2.0" in await response.text()
            for node in nodes[:2]:
                await lab.heal(node.id)
            await gateway.until_status(lambda status: status["state"] == "ok", "all is well again")


async def test_a_pools_first_node_and_a_drained_one_are_not_faults_but_a_dead_one_is() -> None:
    toml = QUICK + '\n[pools.other]\nhosts = ["other.example.org"]\n'
    async with quick_lab() as lab, Gateway(toml=toml) as gateway:
        assert (await gateway.cli("status")).code == 0
        first = await _added(lab, gateway, "first", "main")
        assert (await gateway.status())["state"] == "ok"
        other = await _added(lab, gateway, "second", "other")
        assert "pool-empty" not in await events(gateway)
        await gateway.intend(first, "drain")
        await gateway.until_node(first, lambda row: not row["serving"], "is drained")
        assert (await gateway.cli("status")).code == 0
        await lab.fault("second", "refuse")
        await gateway.until_node(other, lambda row: row["status"] == "down", "is down")
        said = await gateway.cli("status")
        assert said.code == 1
        assert "! second is down: connection refused" in said.out


async def _added(lab: Lab, gateway: Gateway, name: str, pool: str) -> str:
    node = await lab.add(name=name)
    document = {"id": node.id, "url": node.url, "kind": "iri", "pool": pool}
    await gateway.api("POST", "/api/v1/nodes", document)
    await gateway.until_serving(node.id)
    return node.id
