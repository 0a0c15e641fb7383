from __future__ import annotations

from collections.abc import Iterator
from copy import copy
from pathlib import Path

import pytest

from nodegate import cli
from nodegate.cli.shared.client import AdminClient
from support import TEST_TIMEOUT
from support.daemon.daemon_double import TOKEN, Command, DaemonDouble, Done, served

VARIABLES = ("NODEGATE_STATE", "NODEGATE_ADMIN", "NODEGATE_TOKEN", "XDG_STATE_HOME")

_ROOT_PARSER = cli.get_command(cli.application())


def _new_root_parser(_: object) -> object:
    """A copy costs less than Typer's work. A run replaces the entry of its command."""
    parser = copy(_ROOT_PARSER)
    parser.commands = dict(parser.commands)
    return parser


@pytest.fixture(autouse=True)
def _own_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)
    # The timeout for interactive use is too short for a busy machine.
    monkeypatch.setitem(AdminClient.__init__.__kwdefaults__, "timeout", TEST_TIMEOUT)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(cli, "get_command", _new_root_parser)


@pytest.fixture
def command(capfd: pytest.CaptureFixture[str]) -> Command:
    """Runs `nodegate ARGUMENTS…` in this process."""

    def call(*arguments: str) -> Done:
        capfd.readouterr()
        code = cli.run(arguments)
        out, err = capfd.readouterr()
        return Done(code, out, err)

    return call


@pytest.fixture
def daemon() -> DaemonDouble:
    return DaemonDouble()


@pytest.fixture
def state(daemon: DaemonDouble, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A state directory of a daemon whose API is up; commands find it by NODEGATE_STATE."""
    directory = tmp_path / "state"
    directory.mkdir()
    daemon.directory = directory
    with served(daemon) as url:
        (directory / "admin").write_text(url + "\n")
        (directory / "token").write_text(TOKEN + "\n")
        monkeypatch.setenv("NODEGATE_STATE", str(directory))
        yield directory
