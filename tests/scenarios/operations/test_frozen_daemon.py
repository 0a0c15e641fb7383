"""A daemon that is stopped or hangs recovers without a service manager, and HAProxy serves meanwhile."""

from __future__ import annotations

import signal
from pathlib import Path

import aiohttp
import pytest

from support import free_port, until
from support.gateway import Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario

HANGS = {
    "event loop": "ctypes.PyDLL(None).sleep(3600)",  # holds the interpreter's lock
    "reconciliation": "await asyncio.sleep(3600)",
}

HOOK = """
import sys

if "up" in sys.orig_argv:
    import asyncio, ctypes, os
    from nodegate.daemon.reconciler import Reconciler

    async def reconcile(self, original=Reconciler.reconcile):
        if os.path.exists("{trigger}"):
            os.unlink("{trigger}")
            while True:
                {hang}
        await original(self)

    Reconciler.reconcile = reconcile
"""
"""A `sitecustomize` module that makes the daemon hang once, when a file appears."""


@pytest.mark.parametrize("fault", ["SIGSTOP", *HANGS])
async def test_a_frozen_daemon_recovers_alerts_and_removes_a_bad_node(fault: str, tmp_path: Path) -> None:
    trigger = tmp_path / "hang"
    if fault in HANGS:
        (tmp_path / "sitecustomize.py").write_text(HOOK.format(trigger=trigger, hang=HANGS[fault]))
    health = f"127.0.0.1:{free_port()}"
    # The dashboard's imports could exceed this short timeout on a busy machine.
    toml = f'[gateway]\nhealth = "{health}"\nwatchdog_timeout = 10\n[dashboard]\nenabled = false\n'
    async with quick_lab() as lab:
        await lab.start(3, kind="evm")
        async with Gateway(lab.nodes, toml=toml, start=False) as gateway:
            if fault in HANGS:
                gateway.prefix = ("env", f"PYTHONPATH={tmp_path}")
            await gateway.start()
            await gateway.until_serving(*ids(lab.nodes))
            master = gateway.haproxy_pids[0]
            assert gateway.process is not None
            if fault in HANGS:
                trigger.touch()
                message = "the daemon hung, and was restarted"
            else:
                gateway.process.send_signal(signal.SIGSTOP)
                message = "the daemon was stopped or blocked"
            bad = lab.nodes[0]
            await lab.fault(bad.id, "lag", milestones=50)

            async def has_recovered() -> bool:
                async with aiohttp.request("GET", f"http://{health}/") as response:
                    assert response.status == 200
                return message in gateway.log

            async def is_alerted() -> bool:
                return "daemon-hung" in (await gateway.cli("alerts", "list")).out

            await until(has_recovered, what="the daemon runs again", every=0.2)
            await until(is_alerted, what="an alert fires")
            await gateway.until_out(bad.id)
            assert gateway.haproxy_pids[0] == master
            assert await gateway.interrupt() == 0
            assert not gateway.haproxies()
