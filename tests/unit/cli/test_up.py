from __future__ import annotations

import socket
import time
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest

from nodegate.cli.shared.options import DaemonOptions
from nodegate.cli.up import _second_gateway_options, free_address
from nodegate.daemon import wiring
from nodegate.errors import Conflict
from nodegate.model import Change, ChangeKind, Plan
from nodegate.settings.sections import Settings
from support import free_port
from support.daemon.daemon_double import Command, DaemonDouble, Done
from support.daemon.planning import a_server

up = import_module("nodegate.cli.up")


def test_a_gateway_beside_another_one_is_offered_free_ports(tmp_path: Path) -> None:
    ports = [free_port(), free_port()]
    admin, listen = (f"127.0.0.1:{port}" for port in ports)
    settings = Settings.model_validate({"gateway": {"admin": admin, "listen": [listen]}})
    assert _second_gateway_options(settings, tmp_path) == ""
    with socket.create_server(("127.0.0.1", ports[1])):
        words = _second_gateway_options(settings, tmp_path).split()
        assert (words[0], len(words)) == ("--listen", 2)
        host, _, port = words[1].rpartition(":")
        assert (host, ports[1] < int(port) < ports[1] + 20) == ("127.0.0.1", True)
        assert int(port) not in ports


def test_a_suggested_address_is_not_suggested_twice() -> None:
    taken: set[int] = set()
    port = free_port()
    with socket.create_server(("127.0.0.1", port)):
        first, second = (free_address(f"127.0.0.1:{port}", taken) for _ in range(2))
    assert len({first, second, f"127.0.0.1:{port}"}) == 3
    assert free_address(first, set()) == first


def test_an_installed_gateway_is_waited_for_until_haproxy_has_every_change(
    daemon: DaemonDouble, state: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    naps = 0

    def sleep(_: float) -> None:
        nonlocal naps
        naps += 1
        if naps == 2:
            daemon.plan = Plan()
            daemon.refresh()

    monkeypatch.setattr(up, "time", SimpleNamespace(monotonic=time.monotonic, sleep=sleep))
    change = Change(kind=ChangeKind.SET_WEIGHT, why="", server=a_server("a", weight=10))
    daemon.plan = Plan(changes=(change,))
    daemon.refresh()
    assert up.wait_until_healthy(DaemonOptions(state=state))
    assert naps == 2
    assert up.wait_until_healthy(DaemonOptions(state=state))
    assert naps == 2
    monkeypatch.setattr(up, "READY_TIMEOUT", 0.0)
    assert not up.wait_until_healthy(DaemonOptions(state=state / "none"))


def test_a_running_gateway_is_reported_with_the_options_for_a_second_one(
    command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run(*_: object, **__: object) -> None:
        raise Conflict("one runs here")

    monkeypatch.setattr(wiring, "run", run)
    monkeypatch.setattr(up, "configure_logging", lambda **_: None)
    place = f"127.0.0.1:{free_port()}"
    arguments = ("up", "--state", str(tmp_path), "--admin", place, "--listen", f"127.0.0.1:{free_port()}")
    assert command(*arguments) == Done(7, "", "nodegate: one runs here\n")
    host, port = place.split(":")
    with socket.create_server((host, int(port))):
        done = command(*arguments, "--node", "evm=http://192.0.2.1/v3/5150a3c0e75150a3c0e75150a3c0e751")
    assert "to run a second gateway, add: --admin 127.0.0.1:" in done.err
    assert "visible in the list of processes" in done.err
