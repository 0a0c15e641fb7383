"""HAProxy starts and serves under a limit of open files that is too low for its connections or its nodes."""

from __future__ import annotations

import asyncio
import os

import pytest

from nodegate.haproxy.config.sizing import files_needed
from nodegate.haproxy.runtime.binary import find_haproxy, needs_second_trip
from support import until
from support.gateway import NODEGATE, ONE_REQUEST, QUICK, Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario


def limited_to(files: int) -> tuple[str, ...]:
    unprivileged = ("setpriv", "--bounding-set=-sys_resource") if os.geteuid() == 0 else ()
    return (*unprivileged, "prlimit", f"--nofile={files}")


@pytest.mark.parametrize("is_lowered", [True, False])
async def test_a_gateway_warns_and_still_reloads_and_restarts(*, is_lowered: bool) -> None:
    trips = 2 if needs_second_trip(find_haproxy().version, http2=False) else 1
    files = 1024 if is_lowered else files_needed(1000, trips=trips)
    accepted = {1: 329, 2: 139}[trips]
    effect = f"accepts only {accepted} connections" if is_lowered else "may fail under full load"
    async with quick_lab() as lab:
        nodes = await lab.start(10)
        async with Gateway(nodes, toml="[gateway]\nmaxconn = 1000\n" + QUICK, start=False) as gateway:
            gateway.prefix = limited_to(files)
            await gateway.start()
            await gateway.until_serving(*ids(nodes))
            await gateway.until_status(lambda status: effect in str(status["notes"]), "it warns")
            assert gateway.log.count(effect) == 1

            gateway.config.write_text(
                gateway.config.read_text().replace("maxconn", "client_timeout = 31\nmaxconn")
            )
            await gateway.api("POST", "/api/v1/reload", {})

            await gateway.kill()
            gateway.kill_haproxy()
            options = ("--config", gateway.config, "--state", gateway.state)
            service = await asyncio.create_subprocess_exec(*gateway.prefix, *NODEGATE, "haproxy", *options)

            async def is_served() -> bool:
                assert service.returncode is None
                async with gateway.load(**ONE_REQUEST) as load:
                    return (await load.wait()).ok == 1

            await until(is_served)
            gateway.kill_haproxy()
            await service.wait()
