"""The gateway's settings, state and account. A purge deletes only what is known to be the gateway's."""

from __future__ import annotations

import os
import pwd
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from nodegate.daemon.state import OWN_ENTRIES, SERVICE_STATE
from nodegate.host import certificate
from nodegate.host.commands import run
from nodegate.host.copies import copies_of
from nodegate.host.provision.downloads import CACHE
from nodegate.host.provision.gateway_config import CERTIFICATE_FILE
from nodegate.host.services import CONFIG
from nodegate.host.setup import answers
from nodegate.host.setup.machine import DOWNLOADS, FLEET
from nodegate.host.setup.plan import HEADING
from nodegate.host.survey import (
    ADOPTED,
    FIRST_LOGIN_UID,
    STATE_FILES,
    USER,
    is_gateway_state,
    service_account,
    text_of,
)
from nodegate.host.undo.steps import Step, delete, delete_if_empty, listed


def steps(*, purge: bool, keeps_fleet: bool) -> Iterator[Step]:
    if purge:
        yield from _purge_steps(keeps_fleet=keeps_fleet)
    elif folders := [path for path in (CONFIG.parent, SERVICE_STATE, DOWNLOADS) if os.path.lexists(path)]:
        yield Step(
            f"The gateway's settings and state stay: {listed(folders)}, and the user {USER}. --purge deletes them."
        )


def _purge_steps(*, keeps_fleet: bool) -> Iterator[Step]:
    settings, state = _own_settings(keeps_fleet=keeps_fleet), _own_state()
    if settings:
        yield Step(f"Delete {listed(settings)}.", partial(_delete, settings, CONFIG.parent))
    if state:
        yield Step(f"Delete the gateway's state in {SERVICE_STATE}.", _delete_state)
    others = [path for path in _entries(CONFIG.parent, SERVICE_STATE) if path not in {*settings, *state}]
    if copies := copies_of(SERVICE_STATE):
        if _is_freed(state):
            yield Step(f"Rename your {copies[-1]} to {SERVICE_STATE}.", partial(_bring_back, copies.pop()))
        others += copies
    if others:
        yield Step(f"These stay, because they may be yours: {listed(others)}.")
    # Delete only a system account. A login account belongs to a person, even if the services ran under it.
    if (account := service_account()) and account.pw_uid < FIRST_LOGIN_UID:
        yield _account_step(account, others)


def _account_step(account: pwd.struct_passwd, remaining: list[Path]) -> Step:
    """The step that deletes the service account, unless it owns any of the `remaining` files.

    The next new system user would get the same uid, and with it those files."""
    if any(path.lstat().st_uid == account.pw_uid for path in remaining):
        return Step(f"The user {USER} stays, as their owner.")
    return Step(f"Delete the user {USER}.", partial(run, "userdel", "--force", USER))


def _own_settings(*, keeps_fleet: bool) -> list[Path]:
    paths = [CONFIG, answers.FILE, *certificate.installed_files(CONFIG.with_name(CERTIFICATE_FILE))]
    if not keeps_fleet and text_of(FLEET).startswith(HEADING):
        paths.append(FLEET)
    if (link := FLEET.with_name(CACHE)).is_symlink() and link.readlink() == DOWNLOADS:
        paths.append(link)
    return [path for path in (*paths, DOWNLOADS) if os.path.lexists(path)]


def _own_state() -> list[Path]:
    """The gateway's own entries in the state directory, in the order of deletion.

    The files that identify a state directory come last, so that an interrupted purge can be resumed."""
    if not is_gateway_state(SERVICE_STATE):
        return []
    adopted = {ADOPTED, *text_of(SERVICE_STATE / ADOPTED).split("\0")}
    known = (path for path in _entries(SERVICE_STATE) if OWN_ENTRIES.fullmatch(path.name))
    own = (path for path in known if path.name not in adopted and not path.is_mount())
    return sorted(own, key=lambda path: path.name in STATE_FILES)


def _is_freed(deleted: list[Path]) -> bool:
    """True if deleting these entries empties the state directory, so that its path becomes free."""
    if SERVICE_STATE.is_symlink() or SERVICE_STATE.is_mount() or SERVICE_STATE.is_file():
        return False
    return set(SERVICE_STATE.glob("*")) <= set(deleted)


def _entries(*folders: Path) -> list[Path]:
    return sorted(path for folder in folders for path in folder.glob("*") if path.name != "lost+found")


def _delete(paths: list[Path], folder: Path) -> None:
    for path in paths:
        delete(path)
    delete_if_empty(folder)


def _delete_state() -> None:
    """Delete the gateway's state. Its entries are listed again, as the gateway may have added some since the plan."""
    _delete(_own_state(), SERVICE_STATE)


def _bring_back(copy: Path) -> None:
    delete_if_empty(SERVICE_STATE)
    copy.rename(SERVICE_STATE)
