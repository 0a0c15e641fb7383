"""User data for cloud-init."""

from __future__ import annotations

import gzip
import json
from base64 import b64decode
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from nodegate.cli.openstack.provider import _encode_user_data
from nodegate.openstack.domains import Machine
from nodegate.openstack.instance import Template
from support.daemon.daemon_double import Command

SCRIPT = "#!/bin/sh\necho ü\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_script_arrives_as_linux_needs_it(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "user-data").write_bytes(SCRIPT.replace("\n", "\r\n").encode(encoding))
    assert b64decode(_encode_user_data(tmp_path / "user-data") or "") == SCRIPT.encode()


def test_an_archive_arrives_as_it_is(tmp_path: Path) -> None:
    packed = gzip.compress(SCRIPT.encode())
    (tmp_path / "user-data").write_bytes(packed)
    assert b64decode(_encode_user_data(tmp_path / "user-data") or "") == packed


def test_a_started_server_is_printed_as_a_node(command: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[Any] = []

    def start(connection: object, node: str, template: Template, *, timeout: float) -> str:
        asked.append((connection, node, template.image, template.metadata, timeout))
        return "fd00::1"

    module = import_module("nodegate.cli.openstack.provider")
    monkeypatch.setattr(module, "connect", lambda cloud: cloud)
    monkeypatch.setattr(module, "start_server", start)
    options = ("openstack", "provider", "start", "--flavor", "m1", "--network", "lab", "--cloud", "own")
    missing = command(*options)
    assert (missing.code, "NODEGATE_NODE: is not set" in missing.err) == (3, True)
    monkeypatch.setenv("NODEGATE_NODE", "main-auto-1")
    monkeypatch.setenv("NODEGATE_POOL", "main")
    done = command(*options, "--path", "/api", "--scheme", "https")
    assert json.loads(done.out) == {"url": "https://[fd00::1]:14265/api", "weight": 100}
    assert asked == [("own", "main-auto-1", None, {"nodegate-pool": "main"}, 240.0)]


def test_without_a_machine_there_are_no_addresses(
    command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    module = import_module("nodegate.cli.openstack.macs")
    one = Machine(
        name="a",
        uuid="u",
        running=True,
        arch="x86_64",
        cpus=1,
        memory_mib=1,
        disk_gib=1,
        macs=("52:54:00:00:00:01",),
    )
    found = [one]
    monkeypatch.setattr(module, "machines_on", lambda *_: found)
    assert command("openstack", "macs").out == "52:54:00:00:00:01\n"
    secret = tmp_path / "password"
    secret.write_text("s3cret\n")
    assert (
        '"s3cret"'
        in command("openstack", "macs", "--format", "ironic", "--pm-password-file", str(secret)).out
    )
    assert command("openstack", "macs", "--pm-password-file", str(tmp_path / "none")).code == 3
    found.clear()
    assert command("openstack", "macs").code == 1
