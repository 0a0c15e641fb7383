"""The habits of real EVM nodes and providers, before a real gateway: none makes a node ill, none hides an illness."""

from __future__ import annotations

import asyncio

import pytest
from typer.testing import CliRunner

from nodegate.cli import application
from nodegate.lab.evm.habits import HABITS
from support import until
from support.gateway import Gateway, declared, quick_lab

pytestmark = pytest.mark.scenario

TOML = "[probe]\ninterval = 1.0\ntimeout = 5.0\n\n[pools.main]\n"


async def test_a_node_is_up_whatever_its_habit_also_alone_in_its_pool() -> None:
    async with quick_lab() as lab:
        nodes = await lab.start(len(HABITS), "evm", habits=tuple(HABITS))
        pools = "".join(f'\n[pools.{node.id}]\nhosts = ["{node.id}.example.org"]\n' for node in nodes)
        toml = TOML + pools + "".join(declared([node], pool=node.id) for node in nodes)
        async with Gateway(toml=toml) as gateway:
            await gateway.until_serving(*(node.id for node in nodes))
            for _ in range(3):
                before = {node.id: node.requests.total() for node in nodes}
                await until(
                    lambda before=before: all(node.requests.total() > before[node.id] for node in nodes),
                    what="each node is probed again",
                )
                passes = (await gateway.status())["passes"]
                await gateway.until_status(
                    lambda status, least=passes: status["passes"] > least, "has evaluated that"
                )
            rows = await gateway.nodes()
            assert {name: row["reasons"] for name, row in rows.items() if row["status"] != "up"} == {}
        refusing = [node for node in nodes if node.id.startswith("batch-") and "reversed" not in node.id]
        assert {node.id: node.requests["batch"] for node in refusing} == {node.id: 1 for node in refusing}


async def test_a_node_that_lags_is_down_whatever_its_habit() -> None:
    mixed = tuple(HABITS)
    async with quick_lab() as lab:
        well = await lab.start(len(mixed) + 1, "evm")
        sick = await lab.start(len(mixed), "evm", habits=mixed)
        for node in sick:
            await lab.fault(node.id, "lag", milestones=50)
        async with Gateway((*well, *sick), toml=TOML) as gateway:
            for node in sick:
                await gateway.until_out(node.id)
            await gateway.until_serving(*(node.id for node in well))


async def test_a_single_check_passes_whatever_the_habit() -> None:
    async with quick_lab() as lab:
        for node in await lab.start(len(HABITS), "evm", habits=tuple(HABITS)):
            command = ["check", node.url, "--kind", "evm", "--timeout", "30", "--max-latency", "30"]
            said = await asyncio.to_thread(CliRunner().invoke, application(), command)
            assert said.exit_code == 0, said.output
            assert "Geth 1.17.12-stable, height 19000" in said.output
