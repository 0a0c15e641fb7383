"""The disk with the state directory fills up under traffic."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from pathlib import Path

import pytest

from nodegate.base.files import reserve
from support import until
from support.disks import (
    Furnished,
    fill,
    furnished,
    kept_full,
    needs_root,
    reading,
    small_disk,
    use_up_inodes,
)
from support.gateway import QUICK, TRUSTING, Gateway, flowing, quick_lab, unharmed

pytestmark = [pytest.mark.scenario, needs_root]


async def metric(gateway: Gateway, name: str) -> float:
    """The value of a metric without labels."""
    text = await gateway.metrics()
    return next(float(line.split()[1]) for line in text.splitlines() if line.startswith(f"{name} "))


@pytest.mark.parametrize("restart", [False, True])
async def test_a_full_disk_loses_only_whole_log_lines_causes_no_restart_and_is_reported(
    tmp_path: Path, *, restart: bool
) -> None:
    alert_log = tmp_path / "alerts"
    channel = f'[alerts]\ngroup = 0\n[alerts.channels.ops]\nkind = "command"\ncommand = ["tee", "-a", "{alert_log}"]\n'

    def alerted(words: str) -> bool:
        return alert_log.exists() and words in alert_log.read_text()

    async with quick_lab() as lab:
        await lab.start(1)
        async with Gateway(
            lab.nodes, start=False, toml=f"{QUICK}\n{channel}", policy=TRUSTING.format(kind="iri")
        ) as gateway:
            with small_disk(gateway.state):
                log = gateway.state / "access.log"
                stuffing = gateway.state / "stuffing"
                await gateway.start()
                await gateway.until_serving("iri-1")
                async with gateway.load() as stream:
                    await flowing(stream)
                    assert await metric(gateway, "nodegate_access_log_lost_total") == 0
                    fill(stuffing)
                    await gateway.until_fault("access.log are lost")
                    assert await metric(gateway, "nodegate_access_log_lost_total") > 0
                    await until(lambda: alerted("access.log are lost"), what="an alert reports it")
                    if restart:
                        await gateway.restart()
                    assert [*await gateway.nodes()] == ["iri-1"]
                    await gateway.until_fault("no events are stored")
                    await until(lambda: alerted("no events are stored"), what="an alert reports it, too")
                    stuffing.unlink()
                    size = log.stat().st_size
                    await until(lambda: log.stat().st_size > size + 10_000, what="lines are written again")
                unharmed(stream.report())
                whole, _, _ = log.read_text().rpartition("\n")  # the last line may be on its way
                for line in whole.splitlines():
                    assert json.loads(line)["verdict"] == "served"

                async def happened() -> bool:
                    events = (await gateway.api("GET", "/api/v1/events"))["events"]
                    return any(event["kind"] == "storage-fault" for event in events)

                await until(happened, what="an event reports it")


@pytest.mark.parametrize(
    ("disk", "lacking", "as_service"),
    [
        # Each pair of values occurs once.
        ("tmpfs", "space", True),
        ("tmpfs", "inodes", False),
        ("ext4", "space", False),
        ("ext4", "inodes", True),
    ],
)
async def test_on_a_full_disk_a_gateway_restarts_and_keeps_revocations_drains_and_bans(
    disk: str, lacking: str, *, as_service: bool
) -> None:
    async with furnished(disk=disk, as_service=as_service, nodes=5, keys=4) as rig:
        gateway = rig.gateway
        node = gateway.state / "node"
        node.mkdir()

        def take_inodes() -> None:
            if lacking == "inodes":
                use_up_inodes(node)

        with kept_full(node / "chain") if lacking == "space" else nullcontext():
            for number, end in ((2, rig.crash), (3, rig.stop), (4, rig.crash)):
                take_inodes()
                await gateway.api("DELETE", f"/api/v1/keys/key-{number}")
                await gateway.intend(f"evm-{number}", "drain")
                await gateway.api("POST", "/api/v1/bans", {"client": f"192.0.2.{number}", "seconds": 3600})
                assert await rig.outcome(rig.urls[f"key-{number}"]) == "key-revoked"
                await end()
                take_inodes()
                await rig.start()

                await rig.until_served("key-1")
                await gateway.until_fault("is full", f"out of {lacking}")
                changed = range(2, number + 1)
                nodes = await gateway.nodes()
                assert {await rig.outcome(rig.urls[f"key-{each}"]) for each in changed} == {"key-revoked"}
                assert {nodes[f"evm-{each}"]["intent"] for each in changed} == {"drain"}
                assert await rig.banned() == {rig.BANNED, *(f"192.0.2.{each}" for each in changed)}
            await gateway.api("DELETE", "/api/v1/nodes/evm-2")
            await gateway.until_removed("evm-2")
            await gateway.restart()
            assert "evm-2" not in await gateway.nodes()

        shutil.rmtree(node)
        spares = gateway.state / reserve.FOLDER / "inodes"
        await until(
            lambda: len(os.listdir(spares)) == reserve.SPARE_INODES, what="the reserve is restored", every=0.2
        )
        await gateway.until_status(lambda status: "is full" not in str(status["faults"]), "has room again")


@pytest.mark.parametrize("is_full", [False, True])
async def test_a_key_is_revoked_and_a_node_drained_while_another_program_reads_all_databases(
    *, is_full: bool
) -> None:
    async with furnished(disk="tmpfs") as rig:
        gateway = rig.gateway
        with (
            kept_full(gateway.state / "chain") if is_full else nullcontext(),
            reading(*gateway.state.glob("*.db")),
        ):
            await gateway.api("DELETE", "/api/v1/keys/key-2")
            await gateway.intend("evm-2", "drain")
            await rig.crash()
            await rig.start()
            await rig.until_served("key-1")
            assert await rig.outcome(rig.urls["key-2"]) == "key-revoked"
            assert (await gateway.nodes())["evm-2"]["intent"] == "drain"
            await gateway.api("DELETE", "/api/v1/keys/key-1")
            assert await rig.outcome(rig.urls["key-1"]) == "key-revoked"


@pytest.mark.parametrize("end", [Furnished.crash, Furnished.stop])
async def test_a_gateway_whose_reserve_is_used_up_starts_with_its_previous_files(
    end: Callable[[Furnished], Awaitable[None]],
) -> None:
    async with furnished(disk="tmpfs") as rig:
        await end(rig)
        shutil.rmtree(rig.gateway.state / reserve.FOLDER)
        with kept_full(rig.gateway.state / "chain"):
            await rig.start()
            await rig.until_served("key-1")
            await rig.gateway.until_fault("is full")
