"""What the processes of a default gateway load, and when. Imports are most of their memory and of their start-up time."""

from __future__ import annotations

import asyncio
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import httpx

from nodegate.daemon.wiring import shut_down
from support import TEST_TIMEOUT, free_port, remove_folder, until

ADMIN_API = {"fastapi", "jinja2", "starlette", "uvicorn"}
OPTIONAL = {
    "aiosmtplib",
    "apprise",
    "cryptography",
    "dns",
    "h2",
    "httpx",
    "nicegui",
    "nodegate.daemon.cluster",
    "nodegate.host",
    "nodegate.lab",
    "nodegate.store.consul.client",
    "nodegate.store.kubernetes.api",
    "nodegate.web.portal",
    "openstack",
    "redis",
    "rich",
    "textual",
}
"""What only some settings or commands use."""
BANNER = ": started HAProxy"


def imported(log: str) -> set[str]:
    """The modules in the output of `-X importtime`."""
    return set(re.findall(r"^import time:.*\| +(\S+)$", log, re.MULTILINE))


async def test_the_daemon_starts_haproxy_first_then_loads_the_admin_api_unasked_and_nothing_optional() -> (
    None
):
    folder = Path(tempfile.mkdtemp(prefix="ng-"))
    log = folder / "log"
    client, admin, node = (f"127.0.0.1:{free_port()}" for _ in range(3))
    command = [sys.executable, "-X", "importtime", "-m", "nodegate", "up", "--state", str(folder / "s")]
    options = ["--listen", client, "--admin", admin, "--node", f"evm=http://{node}"]
    with log.open("wb") as output:
        daemon = await asyncio.create_subprocess_exec(*command, *options, stderr=output)
    try:
        await until(lambda: imported(log.read_text()) >= ADMIN_API, what="the admin API is loaded")
        async with httpx.AsyncClient(timeout=TEST_TIMEOUT) as api:
            assert (await api.get(f"http://{admin}/healthz")).status_code == 200
        daemon.send_signal(signal.SIGINT)
        assert await daemon.wait() == 0
        text = log.read_text()
    finally:
        await shut_down(folder / "s")
        await daemon.wait()
        await remove_folder(folder)

    before_haproxy, _ = text.split(BANNER)
    assert "nodegate.daemon.reconciler" in imported(before_haproxy)
    assert imported(before_haproxy) & ADMIN_API == set()
    assert imported(text) & OPTIONAL == set()


def test_the_relay_loads_neither_the_settings_nor_the_daemons_libraries() -> None:
    command = [sys.executable, "-X", "importtime", "-c", "import nodegate.relay.__main__"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TEST_TIMEOUT, check=True)

    unneeded = {"nodegate.settings", "prometheus_client", "pydantic", "typer", "yaml"}
    assert "nodegate.relay.server" in imported(done.stderr)
    assert imported(done.stderr) & (unneeded | ADMIN_API | OPTIONAL) == set()
