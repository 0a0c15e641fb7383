"""The relay starts with its first client, outlives the daemon that started it, and is replaced when it dies."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import aiohttp
import pytest

from nodegate import __version__
from nodegate.daemon.relay_control import process
from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.errors import Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.alive import alive
from nodegate.relay import REVISION
from support import freeze, remove_folder, running, until


async def met(paths: Paths) -> int:
    """Be a client; returns the process that answers, 0 when there is none."""
    connector = aiohttp.UnixConnector(str(paths.subscriptions_socket))
    with suppress(aiohttp.ClientError):
        async with aiohttp.ClientSession(connector=connector) as client, client.get("http://x/") as response:
            return int((await response.json())["pid"])
    return 0


async def test_it_starts_with_its_first_client_and_again_as_soon_as_it_is_killed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(process, "CHECK_INTERVAL", 3600)
    paths = Paths(directory=Path(tempfile.mkdtemp(prefix="ng-")))
    service = RelayProcess(paths, lambda: False)
    try:
        restarts: list[str] = []
        async with running(service.run(restarts.append)):
            await until(paths.subscriptions_socket.exists)
            assert await service.state() is None, "nobody needs it yet"
            first = await met(paths)
            state = await until(service.state)
            assert (state["pid"], state["version"]) == (first, __version__)
            os.kill(first, signal.SIGKILL)
            second = await until(lambda: met(paths), what="there is another one")
            assert second != first
            assert restarts == ["the relay died; restarting it"]
        other = RelayProcess(paths, lambda: False)
        async with running(other.run()):
            assert (await until(other.state))["pid"] == second, "a new nodegate takes it over"
            await other.stop()
            assert not alive(second)
    finally:
        await service.stop()
        await remove_folder(paths.directory)


OLD_RELAY = """
import os, sys
from aiohttp import web

async def state(request):
    return web.json_response({"version": sys.argv[3], "revision": 1, "pid": os.getpid(), "pools": {}})

app = web.Application()
app.router.add_get("/", state)
web.run_app(app, path=sys.argv[4])
"""


@pytest.mark.parametrize("module", process.KNOWN_MODULES)
async def test_a_relay_that_is_too_old_for_a_handover_is_stopped(module: str) -> None:
    paths = Paths(directory=Path(tempfile.mkdtemp(prefix="ng-")))
    relay = RelayProcess(paths, lambda: False)
    arguments = (module, paths.directory, "0.3.0", paths.subscriptions_socket)
    old = await asyncio.create_subprocess_exec(sys.executable, "-c", OLD_RELAY, *arguments)
    try:
        await until(relay.state)
        await relay.upgrade()
        assert (alive(old.pid), await relay.state()) == (False, None)
    finally:
        await relay.stop()
        await old.wait()
        await remove_folder(paths.directory)


async def test_a_relay_of_the_same_version_but_an_earlier_revision_is_replaced() -> None:
    paths = Paths(directory=Path(tempfile.mkdtemp(prefix="ng-")))
    relay = RelayProcess(paths, lambda: False)
    arguments = (process.MODULE, paths.directory, __version__, paths.subscriptions_socket)
    old = await asyncio.create_subprocess_exec(sys.executable, "-c", OLD_RELAY, *arguments)
    try:
        assert (await until(relay.state))["pid"] == old.pid
        await relay.upgrade()
        state = await relay.state()
        assert (state["revision"], state["pid"] == old.pid) == (REVISION, False)
        assert paths.requests_socket.is_socket()
        await relay.upgrade()
        assert (await relay.state())["pid"] == state["pid"]
        await relay.stop()
        assert not alive(state["pid"])
        await until(lambda: old.returncode is not None, what="the old relay has ended")
    finally:
        await relay.stop()
        await old.wait()
        await remove_folder(paths.directory)


async def test_a_relay_that_froze_while_nodegate_was_away_is_replaced_or_stopped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(process, "CHECK_INTERVAL", 0.05)
    monkeypatch.setattr(process, "STOP_TIMEOUT", 0.5)
    paths = Paths(directory=Path(tempfile.mkdtemp(prefix="ng-")))
    service = RelayProcess(paths, lambda: False)
    try:
        async with running(service.run()):
            first = await until(lambda: met(paths))
        freeze(first)
        restarts: list[str] = []
        async with running(service.run(restarts.append)):
            second = await until(lambda: met(paths), what="there is another one")
        assert restarts == ["the relay hangs: it does not respond and is frozen; it is replaced"]
        assert not alive(first)
        freeze(second)
        await service.stop()
        await until(lambda: not alive(second))
    finally:
        await service.stop()
        await remove_folder(paths.directory)


async def test_querying_an_unresponsive_relay_fails_and_querying_an_absent_one_returns_none(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    paths = Paths(directory=tmp_path)
    service = RelayProcess(paths, lambda: False)
    assert await service.query() is None
    monkeypatch.setattr(process, "QUERY_TIMEOUT", 0.05)
    with socket.socket(socket.AF_UNIX) as deaf:
        deaf.bind(str(paths.subscriptions_socket))
        deaf.listen(1)
        with pytest.raises(Unavailable, match="does not respond"):
            await service.query()
        assert await service.state() is None
