"""When the admin API is loaded."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from dataclasses import replace

import httpx
import pytest
from starlette.types import ASGIApp

from nodegate.daemon.wiring import admin
from nodegate.daemon.wiring.admin import AdminServer
from support import TEST_TIMEOUT, running, until
from support.daemon.daemon_double import DaemonDouble


class Rig:
    """A server whose gateway is not ready. `apps` are the applications that it has built."""

    def __init__(self, listener: socket.socket) -> None:
        context = DaemonDouble().context()
        self.snapshot = replace(context.snapshot(), ready=False)
        self.apps: list[ASGIApp] = []
        self.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        self.server = AdminServer(replace(context, snapshot=lambda: self.snapshot), listener, self._gate)

    def _gate(self, app: ASGIApp) -> ASGIApp:
        self.apps.append(app)
        return app


@pytest.fixture
def rig(monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    monkeypatch.setattr(admin, "MAX_LOAD_DELAY", 3600)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield Rig(listener)


async def test_a_request_does_not_wait_for_the_gateway_to_become_ready(rig: Rig) -> None:
    async with running(rig.server.run()), httpx.AsyncClient(timeout=TEST_TIMEOUT) as client:
        response = await client.get(f"{rig.url}/readyz", headers={"Connection": "close"})
    assert response.status_code == 503
    assert response.json()["text"].startswith("waiting for the first reconciliation")


async def test_it_is_loaded_without_a_request_once_the_gateway_is_ready(rig: Rig) -> None:
    rig.snapshot = replace(rig.snapshot, ready=True)
    async with running(rig.server.run()):
        assert len(await until(lambda: rig.apps, what="it is loaded")) == 1


async def test_it_is_loaded_in_the_end_if_the_gateway_never_becomes_ready(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admin, "MAX_LOAD_DELAY", 0.05)
    async with running(rig.server.run()):
        assert len(await until(lambda: rig.apps, what="it is loaded")) == 1


async def test_only_a_large_fleet_has_it_loaded_before_the_probes_start(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admin, "EARLY_LOAD_MIN_NODES", len(rig.snapshot.nodes) + 1)
    await rig.server.load_early()
    assert not rig.apps

    monkeypatch.setattr(admin, "EARLY_LOAD_MIN_NODES", len(rig.snapshot.nodes))
    await rig.server.load_early()
    assert len(rig.apps) == 1
