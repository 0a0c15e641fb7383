"""Commands and advice on a host whose gateway is a service."""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path

import pytest

from nodegate.cli import run
from nodegate.errors import ORIGIN_FILE, install_command
from nodegate.host.addresses import taken_addresses
from nodegate.host.services import copy_environment
from nodegate.settings.sections import Settings
from support import free_port


@pytest.mark.parametrize("command", [["status"], ["reload"], ["token"], ["down"], ["password", "list"]])
def test_a_command_without_sudo_points_to_the_service(
    command: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("nodegate.daemon.state.SERVICE_STATE", tmp_path)
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.delenv("NODEGATE_STATE", raising=False)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "home"))
    run(command)
    output = "".join(capsys.readouterr())
    assert "run this command with sudo" in output
    assert "nodegate up" not in output
    assert not (tmp_path / "home").exists()


def test_a_package_for_the_services_copy_is_added_to_its_original(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    packages = tmp_path / "packages"
    copy = tmp_path / "copy"
    packages.mkdir()
    monkeypatch.setattr("nodegate.host.services.installer_command", lambda: "pipx inject nodegate")
    monkeypatch.setattr("nodegate.host.services.own_program", lambda: Path("/home/a b/nodegate"))
    copy_environment(packages, copy)
    assert (copy / ORIGIN_FILE).exists()
    monkeypatch.setattr(sys, "prefix", str(copy))
    assert install_command("apprise") == "pipx inject nodegate 'apprise' && sudo '/home/a b/nodegate' install"


@pytest.mark.parametrize("key", ["listen", "admin", "health"])
def test_install_refuses_an_address_in_use_unless_its_own_haproxy_has_it(
    key: str, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nodegate.haproxy.runtime.listeners.BIND_TIMEOUT", 0.0)
    state = tmp_path_factory.mktemp("s")
    with socket.create_server(("127.0.0.1", 0)) as other, socket.socket(socket.AF_UNIX) as haproxy:
        taken = f"127.0.0.1:{other.getsockname()[1]}"
        gateway = {name: f"127.0.0.1:{free_port()}" for name in ("listen", "admin")} | {key: taken}
        settings = Settings.model_validate({"gateway": {**gateway, "listen": [gateway["listen"]]}})
        (state / "haproxy").mkdir()
        (state / "haproxy/haproxy.cfg").write_text(f"frontend clients\n    bind {taken}\n")
        (obstacle,) = taken_addresses(settings, state)
        assert obstacle.name == f"gateway.{key}"
        assert obstacle.problem.startswith(f"{taken} is in use")
        assert f"(process {os.getpid()}" in obstacle.remove
        assert obstacle.is_conflict
        haproxy.bind(str(state / "haproxy/haproxy.sock"))
        haproxy.listen()
        assert list(taken_addresses(settings, state)) == []
