"""Sixteen addresses try to fill a gateway with 1 GB of memory, by each of the lab's holds."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import psutil
import pytest

from nodegate.haproxy.config.buffers import HANDSHAKE_BYTES, MIN_HANDSHAKES
from nodegate.lab.attacks.holds import HOLDS
from nodegate.lab.process import LabProcess
from support.certificates import Authority
from support.gateway import Gateway, ids, run
from support.hosts.cgroups import Cgroup, memory_limit

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(900)]

MEMORY = 2**30
MAX_USED = 600 * 10**6
MAX_ADDED_BY_HANDSHAKES = MIN_HANDSHAKES * HANDSHAKE_BYTES
"""This attack exceeds `MAX_USED`. Its handshakes look like those of 2,000 devices that wake at once."""
DEFAULTS = '[pools.main]\nkind = "iri"\n'
TLS = '[gateway]\ntls_certificate = "certificate.pem"\n'


def used_bytes(group: Cgroup) -> int:
    total = 0
    for pid in group.pids():
        with suppress(psutil.NoSuchProcess):
            total += psutil.Process(pid).memory_info().rss
    return total


@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
async def test_no_hold_fails_another_client_or_exhausts_the_memory(*, has_tls: bool) -> None:
    with memory_limit(MEMORY) as group:
        async with (
            await LabProcess.start(3) as lab,
            Gateway(lab.nodes, toml=TLS * has_tls + DEFAULTS, start=False, tls=has_tls) as gateway,
        ):
            (gateway.home / "certificate.pem").write_text(Authority().issue("localhost"))
            gateway.prefix = group.prefix
            await gateway.start()
            await gateway.until_serving(*ids(lab.nodes))
            for hold in HOLDS:
                if hold.needs_tls and not has_tls:
                    continue
                command = ("lab", "attack", gateway.url, "--only", hold.name, "--json")
                limit = used_bytes(group) + MAX_ADDED_BY_HANDSHAKES if hold.needs_tls else MAX_USED
                attack = asyncio.create_task(run(*command, within=120))
                most = 0
                while not attack.done():
                    most = max(most, used_bytes(group))
                    await asyncio.wait([attack], timeout=0.2)
                (report,) = attack.result().json["attacks"]
                print(f"{most / 10**6:.0f} MB", report)  # for the benchmarks' page
                assert report["sent"] > 2000, report
                assert {seen["failed"] for seen in report["honest"].values()} == {0}, report
                assert most < min(limit, MEMORY), hold.name
