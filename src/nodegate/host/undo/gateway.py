"""Reverts what `install` has done, and removes the gateway's certificates."""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from nodegate.daemon.state import SERVICE_STATE
from nodegate.haproxy.contract.paths import Paths
from nodegate.host import certificate
from nodegate.host.commands import run, try_run, unit_property
from nodegate.host.copies import copies_of
from nodegate.host.packages import HAPROXY_UNIT
from nodegate.host.provision.gateway_config import CERTIFICATE_FILE
from nodegate.host.provision.role.roles.nodehost.files import record
from nodegate.host.provision.variables import COMMAND, COMMAND_TEXT, GATEWAY
from nodegate.host.services import CONFIG
from nodegate.host.setup.machine import ACCOUNT_FILE
from nodegate.host.survey import REPAIR_PROGRAM, is_disposable, is_own, text_of
from nodegate.host.undo.steps import Step, delete, delete_if_empty, listed, put_back
from nodegate.render.systemd import UNITS

UNIT_FOLDER = Path(record.UNITS)


def service_steps() -> Iterator[Step]:
    if units := [unit for unit in UNITS if is_own(UNIT_FOLDER / unit)]:
        yield Step(f"Stop the gateway, and remove {listed(units)}.", partial(_remove_units, units))
        for path in map(UNIT_FOLDER.joinpath, units):
            if _original_of(path):
                yield Step(f"Your former {path} comes back, but is not started.")
    if lineages := certificate.own_lineages(CONFIG):
        yield Step(
            f"Delete the certificates of {listed(lineages)}, unless other programs name them.",
            partial(_retire, lineages),
        )
    if is_own(ACCOUNT_FILE) and unit_property(HAPROXY_UNIT, "UnitFileState") == "masked":
        yield Step(f"Unmask {HAPROXY_UNIT}. It stays disabled.", _unmask_haproxy)


def program_steps() -> Iterator[Step]:
    """Yield the step that removes nodegate's programs. It must come last: this command may be running from them."""
    paths = [
        path for path in (ACCOUNT_FILE, Path(REPAIR_PROGRAM), Path(COMMAND), Path(GATEWAY)) if _is_ours(path)
    ]
    if paths:
        yield Step(f"Remove {listed(paths)}, and put back what they have replaced.", partial(_restore, paths))


def _remove_units(units: list[str]) -> None:
    run("systemctl", "disable", "--now", "--quiet", *units)
    for unit in units:
        # Kill what is left of the unit. Stopping it spares the relay process, which is meant to survive restarts.
        try_run("systemctl", "kill", "--signal=KILL", unit)  # fails if the unit has no processes left
        folder = UNIT_FOLDER / f"{unit}.d"
        drop_ins = {path.with_name(path.name.partition(".kept-")[0]) for path in folder.glob("*.conf*")}
        _restore(
            [*(path for path in drop_ins if _is_ours(path) or not os.path.lexists(path)), UNIT_FOLDER / unit]
        )
        delete_if_empty(folder)
    run("systemctl", "daemon-reload")
    try_run("systemctl", "reset-failed", *units)  # fails for units that are not in the failed state


def _retire(lineages: list[str]) -> None:
    file = CONFIG.with_name(CERTIFICATE_FILE)
    if certificate.installed_files(file):
        # Delete HAProxy's copy of the certificate too. Otherwise a new installation would serve it without renewing it.
        delete(Paths(directory=SERVICE_STATE / "haproxy").certificate)
    certificate.remove(file)
    for lineage in lineages:
        certificate.retire(lineage)


def _unmask_haproxy() -> None:
    run("systemctl", "unmask", HAPROXY_UNIT)
    try_run("systemctl", "disable", "--quiet", HAPROXY_UNIT)  # the package may be missing


def _is_ours(path: Path) -> bool:
    if path.is_dir():
        return path.name.startswith(Path(GATEWAY).name) and is_disposable(path) and any(path.iterdir())
    return is_own(path) or COMMAND_TEXT.splitlines()[1] in text_of(path)


def _original_of(path: Path) -> Path | None:
    """The newest backup of `path` that holds the owner's own file rather than nodegate's; None if there is none."""
    return next((copy for copy in reversed(copies_of(path)) if not _is_ours(copy)), None)


def _restore(paths: list[Path]) -> None:
    for path in paths:
        for copy in filter(_is_ours, copies_of(path)):
            delete(copy)
        put_back(_original_of(path), path)
