"""The disk with the state directory fills up under traffic."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import aiohttp
import pytest

from support import until
from support.gateway import QUICK, TRUSTING, Gateway, flowing, quick_lab, unharmed

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small disk"),
]


@contextmanager
def small_disk(place: Path) -> Iterator[None]:
    """16 MB at `place`, which are gone with all that they hold."""
    place.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m,mode=700", "none", place], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", place], check=True)


def fill(file: Path) -> None:
    """Use up all remaining space."""
    with suppress(OSError), file.open("ab", buffering=0) as stuffing:
        while True:
            stuffing.write(b"\0" * 4096)


async def metric(gateway: Gateway, name: str) -> float:
    """The value of a metric without labels."""
    headers = {"Authorization": f"Bearer {(gateway.state / 'token').read_text().strip()}"}
    async with (
        aiohttp.ClientSession(headers=headers) as session,
        session.get(f"http://{gateway.admin}/metrics") as response,
    ):
        text = await response.text()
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
