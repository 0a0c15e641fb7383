"""Restores the SSH settings from before `setup`, without ever closing the port of the owner's current login."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from nodegate.base.files import write
from nodegate.errors import Unavailable
from nodegate.host.commands import run, unit_property
from nodegate.host.provision.role.roles.nodehost.files import refusals, sshd
from nodegate.host.setup.machine import SSHD_FILE
from nodegate.host.setup.plan import DEFAULT_SSH_PORT
from nodegate.host.survey import text_of
from nodegate.host.undo.steps import Step, delete, delete_if_empty, listed

LISTEN_TIMEOUT = 5.0
_FILES = (Path(SSHD_FILE), Path(sshd.SOCKET_FILE))


def ports_afterwards(*, restore: bool) -> set[int]:
    """The ports on which SSH will listen after the uninstallation. `restore` brings back the ports from before `setup`.

    The hosting provider's firewall may block those old ports by now. The current ports therefore stay open too, unless
    the owner is logged in on an old port or at the console."""
    present = sshd.present_ports()
    if not restore or not _FILES[0].exists():
        return present
    former = _former_ports()
    return former if sshd.present_login().port in {0, *former} else former | present


def steps(*, restore: bool, command: str) -> Iterator[Step]:
    """Yield the uninstall steps for SSH. With `restore`, they bring back its settings from before `setup`.

    `command` is the uninstall command line, which a message may ask the owner to run again."""
    if not _FILES[0].exists():
        return
    ports = ports_afterwards(restore=restore)
    if not restore:
        files = listed(path for path in _FILES if path.exists())
        yield Step(
            f"SSH stays as it is, on port {listed(sorted(ports))}, by {files}. --restore-ssh brings the old way back."
        )
        return
    former = _former_ports()
    extra = sorted(ports - former)
    yield Step(
        f"Give SSH its former settings, on port {listed(sorted(former))}.", partial(_restore, ports, former)
    )
    if extra:
        yield Step(
            f"Port {listed(extra)} stays open too, by {listed(_FILES)}. To close it, log in on port {min(former)}, "
            f"and run: {command} --restore-ssh"
        )


def _former_ports() -> set[int]:
    drop_ins = (path for path in Path(refusals.DROP_INS).glob("*.conf") if path != _FILES[0])
    texts = map(text_of, (Path(refusals.SSHD_CONFIG), *drop_ins))
    return {port for text in texts for port in sshd.ports_in(text)} or {DEFAULT_SSH_PORT}


def _restore(ports: set[int], former: set[int]) -> None:
    """Restore SSH's former settings, listening on `ports`. If SSH does not come up, roll back and raise Unavailable."""
    before = {path: text_of(path) for path in _FILES}
    wanted = dict.fromkeys(_FILES, "")
    if ports != former:
        wanted[_FILES[0]] = "".join(f"Port {port}\n" for port in sorted(ports))
        wanted[_FILES[1]] = sshd.socket_file(sorted(ports))["content"]
    try:
        _load(wanted)
        _await_listening(ports)
    except (Unavailable, KeyboardInterrupt):
        _load(before)
        raise


def _load(files: dict[Path, str]) -> None:
    """Write the files, or delete those without text, and restart SSH. Open sessions stay."""
    for path, text in files.items():
        if text:
            path.parent.mkdir(exist_ok=True)
            write(path, text)
        else:
            delete(path)
    delete_if_empty(_FILES[1].parent)
    # `sshd -t` needs the directory /run/sshd, which systemd removes when ssh.service stops.
    Path("/run/sshd").mkdir(exist_ok=True)
    run("sshd", "-t")
    run("systemctl", "daemon-reload")
    if unit_property("ssh.socket", "UnitFileState") == "enabled":
        run("systemctl", "stop", "ssh.service")
        run("systemctl", "restart", "ssh.socket")
    else:
        run("systemctl", "restart", "ssh.service")


def _await_listening(ports: set[int]) -> None:
    deadline = time.monotonic() + LISTEN_TIMEOUT
    while missing := sorted(port for port in ports if not run("ss", "-Hltn", f"sport = {port}")):
        if time.monotonic() > deadline:
            raise Unavailable(
                f"SSH does not listen on port {listed(missing)} with its former settings, so it stays as it was"
            )
        time.sleep(0.2)
