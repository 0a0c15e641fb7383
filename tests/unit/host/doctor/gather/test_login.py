"""The facts about SSH: its effective configuration, its listeners, and the authorised keys."""

from __future__ import annotations

import os
import pwd
from pathlib import Path
from types import SimpleNamespace

import pytest

from nodegate.host.doctor.gather import login
from nodegate.host.doctor.gather.base import Unknown
from support.hosts.fakehost import FakeHost

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, as what it tests does")


def test_an_option_has_all_of_its_values(fake_host: FakeHost) -> None:
    fake_host.prints("sshd", "port 22\nport 2222\nPermitRootLogin no\nauthorizedkeysfile .ssh/a .ssh/b")
    assert login.ssh_config({}) == {
        "port": ["22", "2222"],
        "permitrootlogin": ["no"],
        "authorizedkeysfile": [".ssh/a .ssh/b"],
    }
    fake_host.prints("sshd", "permitrootlogin no")
    with pytest.raises(Unknown, match="names no port"):
        login.ssh_config({})


def test_systemd_listens_for_ssh_on_the_ports_of_its_sockets_alone(
    fake_host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_host.unit("ssh.socket", Listen="0.0.0.0:2222 (Stream)")
    rows = [("sshd", 22), ("systemd", 2222), ("systemd", 111), ("sshd-session", 6010), ("nginx", 443)]
    found = [{"address": "::", "port": port, "pid": 1, "program": program} for program, port in rows]
    monkeypatch.setattr(login, "listeners", lambda: found)
    assert [item["port"] for item in login.ssh_listeners({})] == [22, 2222, 6010]


def test_keys_are_counted_for_users_with_a_shell_and_paths_writable_by_others_are_reported(
    fake_host: FakeHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_host.prints("sshd", "port 22\nauthorizedkeysfile .ssh/authorized_keys %h/keys-of-%u")
    entries = []
    for name, shell in (("ops", "/bin/bash"), ("daemon", "/usr/sbin/nologin")):
        home = tmp_path / name
        (home / ".ssh").mkdir(parents=True, mode=0o700)
        (home / ".ssh/authorized_keys").write_text("# mine\n\nssh-ed25519 A\nssh-ed25519 B\n")
        entries.append(SimpleNamespace(pw_name=name, pw_dir=str(home), pw_shell=shell))
    (tmp_path / "ops/keys-of-ops").write_text("ssh-ed25519 C\n")
    (tmp_path / "ops/.ssh").chmod(0o770)
    tmp_path.chmod(0o777)  # above the home, and none of the user's business
    monkeypatch.setattr(pwd, "getpwall", lambda: entries)
    assert login.ssh_keys({}) == [
        {"user": "ops", "keys": 2, "loose": [str(tmp_path / "ops/.ssh")]},
        {"user": "ops", "keys": 1, "loose": []},
    ]
