"""When too many nodes fall ill at once, doubt the probes before emptying the pool."""

from __future__ import annotations

from typing import Any

import pytest

from support.gateway import QUICK, Gateway, flowing, ids, quick_lab, restart_counts, unharmed
from support.nodes.rebased_pool import still_lab

pytestmark = pytest.mark.scenario


async def until_all(gateway: Gateway, status: str, nodes: list[str]) -> dict[str, Any]:
    for node in nodes:
        await gateway.until_node(node, lambda row: row["status"] == status, f"is {status}")
    return await gateway.nodes()


async def test_when_three_of_five_nodes_fail_their_probes_the_minimum_stays_and_the_plan_says_why() -> None:
    async with quick_lab() as lab:
        await lab.start(5)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            ill = ["iri-1", "iri-3", "iri-5"]
            for node in ill:
                await lab.fault(node, "refuse")
            await until_all(gateway, "down", ill)
            await gateway.until_status(lambda status: status["withheld"] == 1, "one change is withheld")
            (withheld,) = (await gateway.plan())["withheld"]
            assert withheld["rule"] == "panic threshold"
            assert "3 of 5 nodes (60%) would be out, the limit is 50%" in withheld["why"]
            assert withheld["change"]["node"] in ill
            assert "panic threshold" in (await gateway.cli("plan")).out
            for node in ill:
                await lab.heal(node)
            await gateway.until_serving(*ids(lab.nodes))
            assert (await gateway.plan())["withheld"] == []


async def test_lagging_nodes_leave_service_however_few_remain() -> None:
    async with quick_lab() as lab:
        await lab.start(4)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            async with gateway.load() as stream:
                for node in ("iri-1", "iri-2", "iri-3"):
                    await lab.fault(node, "lag", milestones=20)
                    await gateway.until_out(node)
                unharmed(await restart_counts(stream))
                await flowing(stream)
            assert set(stream.report().by_node) == {"iri-4"}
            await lab.fault("iri-4", "lag", milestones=20)
            await gateway.until_out("iri-4")
            async with gateway.load(connections=1, requests=1, rate=None) as stream:
                assert (await stream.wait()).failed == {"status 503": 1}
            await lab.heal("iri-1")
            await gateway.until_serving("iri-1")


async def test_a_chain_that_has_halted_before_the_start_is_served() -> None:
    async with still_lab() as lab:
        (node,) = await lab.start(1, "rebased")
        await lab.fault(node.id, "lag", milestones=100)
        async with Gateway([node], toml=QUICK + "max_head_age = 1\n") as gateway:
            await gateway.until_node(
                node.id, lambda row: row["status"] == "down" and row["serving"], "is kept"
            )


async def test_the_operators_drain_of_everything_is_obeyed() -> None:
    async with quick_lab() as lab:
        await lab.start(2)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving("iri-1", "iri-2")
            for node in ids(lab.nodes):
                await gateway.intend(node, "drain")
                await gateway.until_node(node, lambda row: row["serving"] is False, "is drained")
            async with gateway.load(connections=1, requests=1, rate=None) as stream:
                report = await stream.wait()
            assert report.failed == {"status 503": 1}
            assert '"error"' in report.samples[0]
