from __future__ import annotations

from importlib import import_module
from pathlib import Path

import pytest

from nodegate.errors import Unavailable
from nodegate.openstack.hostsfile import CloudServer
from support.daemon.daemon_double import Command, Done

OWN = "192.0.2.1 own\n"


@pytest.fixture
def servers(monkeypatch: pytest.MonkeyPatch) -> list[CloudServer]:
    """The servers of the cloud that the command asks."""
    found = [CloudServer(name="overcloud-novacompute-0", addresses=("192.0.2.7",))]
    module = import_module("nodegate.cli.openstack.hosts")
    monkeypatch.setattr(module, "connect", lambda cloud: cloud)
    monkeypatch.setattr(module, "servers_on", lambda connection, network: found)
    return found


@pytest.fixture
def file(tmp_path: Path) -> Path:
    file = tmp_path / "hosts"
    file.write_text(OWN)
    return file


def test_the_block_is_written_once_and_its_lines_are_the_clouds(
    servers: list[CloudServer], file: Path, command: Command
):
    hosts = ("openstack", "hosts", "--file", str(file), "--no-sudo")
    shown = command(*hosts, "--diff")
    assert (shown.code, "+192.0.2.7 compute0 overcloud-novacompute-0" in shown.out) == (1, True)
    checked = command(*hosts, "--check")
    assert (checked.code, checked.out, checked.err) == (1, "", f"{file} is out of date\n")
    assert file.read_text() == OWN
    assert command(*hosts).code == 0
    assert "192.0.2.7 compute0" in file.read_text()
    for options in ((), ("--check",), ("--diff",)):
        assert command(*hosts, *options) == Done(0, "", f"{file} is up to date (1 line)\n")
    servers.append(CloudServer(name="lost", addresses=()))
    assert command(*hosts).code == 7
    assert command(*hosts, "--remove").code == 0
    assert file.read_text() == OWN


def test_a_cloud_without_servers_changes_nothing(servers: list[CloudServer], file: Path, command: Command):
    servers.clear()
    done = command("openstack", "hosts", "--file", str(file))
    assert (done.code, "the cloud has no server: nothing was changed" in done.err) == (9, True)


def test_the_block_alone_is_printed_with_the_name_that_it_has(servers: list[CloudServer], command: Command):
    blocks = [
        command("openstack", "hosts", "--file", "-", *more).out.splitlines()[0].split()[-1]
        for more in ((), ("--cloud", "lab"), ("--cloud", "lab", "--block", "mine"))
    ]
    assert blocks == ["undercloud", "lab", "mine"]


def test_watch_prints_changes_and_each_error_once(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    module = import_module("nodegate.cli.openstack.hosts")
    updates = iter(
        [
            module.Update(summary="written", changed=True),
            module.Update(summary="up to date"),
            Unavailable("no cloud"),
            Unavailable("no cloud"),
            module.Update(summary="up to date"),
            KeyboardInterrupt(),
        ]
    )

    def update() -> object:
        if isinstance(found := next(updates), BaseException):
            raise found
        return found

    monkeypatch.setattr(module.time, "sleep", lambda seconds: None)
    with pytest.raises(KeyboardInterrupt):
        module._watch(update, 1.0)
    assert capsys.readouterr().err.splitlines() == ["written", "no cloud", "all problems are resolved"]


@pytest.mark.parametrize("option", ["--check", "--diff", "--remove"])
def test_only_writing_is_repeated(option: str, servers: list[CloudServer], file: Path, command: Command):
    done = command("openstack", "hosts", "--file", str(file), "--watch", "5", option)
    assert (done.code, "cannot be combined with" in done.err) == (3, True)
