"""Reverts the system settings that `setup` made through the provisioning role, except SSH and the firewall."""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from nodegate.host.commands import run, try_run
from nodegate.host.provision.role.roles.nodehost.files import record
from nodegate.host.undo.steps import Step, delete, delete_if_empty, listed

FOLDER = Path(record.RECORD).parent
REPLACED = FOLDER / "replaced"
"""The role's backups of the files that it has replaced, each under its original path."""

RECOVERY_UNIT = "nodehost-recover.service"
_READERS = ("systemd-journald.service", "systemd-timesyncd.service")
"""The services that read the role's settings only when they start."""


def copy_of(path: str) -> Path:
    return REPLACED / path.lstrip("/")


def steps() -> Iterator[Step]:
    made = record.read()
    # Select the system settings, which have `nodehost` in their file names. A node's files do not, and must stay.
    own = [
        Path(each)
        for each in made["files"]
        if "nodehost" in Path(each).name and not each.startswith(record.SUDO)
    ]
    if files := [path for path in own if os.path.lexists(path)]:
        text = "Remove the settings for upgrades, time, logs and the kernel, whose values last until the next boot"
        yield Step(f"{text}: {listed(files)}.", partial(_remove, files))
    for name in made["administrators"]:
        if Path(record.SUDO + name).exists():
            yield Step(f"The user {name} stays, with {record.SUDO}{name}, because you may need that login.")
    if made["units"]:
        yield Step(f"The node stays, with its data: {listed(made['units'])} keeps running.")
    if FOLDER.exists():
        yield Step("Installed packages stay, such as haproxy, certbot, ansible-core and unattended-upgrades.")


def record_steps() -> Iterator[Step]:
    """Yield the uninstall steps that delete provisioning's record of what it created on this host.

    They must come after all steps that read the record. If a node is installed, the record stays for a later `setup`.
    """
    if not FOLDER.exists():
        return
    if copies := sorted(
        f"/{path.relative_to(REPLACED)}" for path in REPLACED.rglob("*") if not path.is_dir()
    ):
        yield Step(f"{REPLACED} stays, with earlier versions of {listed(copies)}.")
    kept = {REPLACED, *([Path(record.RECORD)] if record.read()["units"] else [])}
    if set(FOLDER.iterdir()) - kept:
        yield Step(f"Remove the record of the hardening in {FOLDER}.", partial(_forget, kept))


def _remove(files: list[Path]) -> None:
    # An interrupted run may have removed the unit already.
    try_run("systemctl", "disable", "--quiet", RECOVERY_UNIT)
    for path in files:
        delete(path)
        if path.parent.name.endswith(".conf.d") and path.is_relative_to("/etc/systemd"):
            delete_if_empty(path.parent)
    run("systemctl", "daemon-reload")
    for unit in _READERS:
        try_run("systemctl", "try-restart", unit)  # the host may use another time service


def _forget(kept: set[Path]) -> None:
    for path in set(FOLDER.iterdir()) - kept:
        delete(path)
    delete_if_empty(FOLDER)
