"""Finds the files, directories and account that `nodegate install` would take over, but did not make. Changes nothing.

nodegate's own files are recognised by lines that every release has written, also through `provision` and
`render systemd`.
"""

from __future__ import annotations

import os
import pwd
import re
import stat
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from nodegate.base.files.private import owner_name
from nodegate.daemon.state import SERVICE_STATE
from nodegate.errors import ORIGIN_FILE
from nodegate.host.provision.variables import GATEWAY
from nodegate.host.takeover import Obstacle
from nodegate.render.systemd import CONTROL, UNITS

USER = "nodegate"
FIRST_LOGIN_UID = 1000
REPAIR_PROGRAM = "/usr/local/sbin/nodegate-repair"
PROVISIONED = ".provisioned"
"""Marks an environment that `provision` has made."""
STATE_FILES = ("registry.db", "metrics-token", "api-keys.db", "passwords", "restored-config")
"""A gateway's state directory has at least one of these."""
ADOPTED = ".adopted"
"""A file in the state directory that lists the entries which predate the installation, separated by NUL."""
LAUNCHER = "from nodegate.cli import main\n\nmain()\n"
"""The script `bin/nodegate`, without its shebang line, that `nodegate install` writes into /opt/nodegate."""

_LOWER_PREFIXES = ("/run", "/usr/local/lib", "/usr/lib", "/lib")
"""systemd ignores a file below these if /etc has one of the same name."""
_OWN_LINE = re.compile(
    r"""^(
        Description=nodegate,\ health-aware\ gateway\ for\ full\ nodes$
      | Description=HAProxy\ of\ nodegate$
      | \#\ nodegate:\ (probes\ nodes|names\ the\ command|open\ files\ for)
      | \#\ HAProxy,\ which\ carries\ every\ byte
      | \#\ The\ distribution's\ HAProxy\ compiles
      | u\ \S+\ -\ "nodegate"\ /var/lib/\S+\ /usr/sbin/nologin$
      | "{3}`nodegate-repair\ ENVIRONMENT`
    )""",
    re.MULTILINE | re.VERBOSE,
)
_OTHER_PROGRAM = re.compile(r"^\s*ExecStart\s*=(?!.*nodegate)[ \t]*\S", re.MULTILINE)
_PREPARED_ENTRIES = {"token", "metrics-token", "passwords", "policies", "keys", "lost+found"}
"""The entries that an operator's script may put into the state directory before the first start."""
_ENVIRONMENT_ENTRIES = {
    "bin",
    "include",
    "lib",
    "lib64",
    "pyvenv.cfg",
    ".gitignore",
    ORIGIN_FILE,
    PROVISIONED,
}
_MOVE = "move it to another path"
_RENAMED = "it is renamed to *.kept-N"


@dataclass(frozen=True, slots=True)
class Survey:
    """Finds existing files and accounts that are in the way of `nodegate install`, in the file system at `root`."""

    root: Path = Path("/")

    def services(self) -> Iterator[Obstacle]:
        """Yield what is in the way of nodegate's systemd units, service account and state directory."""
        return (each for each in self._findings() if not each.is_prepared)

    def prepared(self) -> Iterator[Obstacle]:
        """Yield the existing systemd drop-ins and state directory that the operator seems to have made for nodegate."""
        return (each for each in self._findings() if each.is_prepared)

    def _findings(self) -> Iterator[Obstacle]:
        for unit in UNITS:
            yield from self._unit(unit)
        yield from _foreign_file(self._at(REPAIR_PROGRAM))
        if not self._has_service():
            yield from self._definitions("sysusers.d/nodegate.conf")
            yield from self._account()
            yield from self._state()

    def environment(self) -> Iterator[Obstacle]:
        """Yield a conflict if /opt/nodegate, to which nodegate copies itself, is occupied by something else."""
        path = self._at(GATEWAY)
        is_in_use = self._has_service() and f"ExecStart={GATEWAY}/bin/" in text_of(self._unit_file(CONTROL))
        if _is_vacant(path) or _is_own_environment(path) or is_in_use:
            return
        yield Obstacle(
            name=str(path),
            problem="not a nodegate installation that this command made, and would be replaced",
            keep=_MOVE,
            give_up=_RENAMED,
            is_conflict=not (path / "pyvenv.cfg").exists(),
        )

    def configuration(self, files: Mapping[Path, Path], *, replace: bool) -> Iterator[Obstacle]:
        """Yield a conflict for each config file whose copying would overwrite or take over an existing file.

        `files` maps each target path to its source. With `replace`, overwriting is not a conflict."""
        for target, origin in files.items():
            if differ(target, origin):
                if not replace:
                    yield Obstacle(
                        name=str(target),
                        problem="there already, with other content",
                        keep="edit that, and leave FILE out",
                        give_up="a copy is kept; for all such files, add --force",
                        is_conflict=True,
                    )
            elif self._takes_linked_file(target, origin):
                yield Obstacle(
                    name=str(target),
                    problem=f"leads to {target.resolve()}, which the user {USER} may not read",
                    keep="replace the link with a copy",
                    adopt=f"the user {USER} becomes that file's owner",
                )

    def has_unit(self, unit: str) -> bool:
        """Whether a file defines the unit. A mask does not count."""
        return any(text_of(path) for path in self._search(f"systemd/system/{unit}"))

    def _takes_linked_file(self, target: Path, origin: Path) -> bool:
        if self._has_service() or not target.exists() or target.resolve() != origin.resolve():
            return False
        is_outside = not target.resolve().is_relative_to(self._at("/etc/nodegate").resolve())
        return is_outside and not is_readable(target)

    def _unit(self, unit: str) -> Iterator[Obstacle]:
        path = self._unit_file(unit)
        if is_own(path):
            yield from _other_state(path)
            return
        definitions = list(self._definitions(f"systemd/system/{unit}", unit=unit))
        yield from definitions
        if self._at(f"/run/systemd/transient/{unit}").exists():
            yield Obstacle(
                name=unit,
                problem="a transient unit, which would hide nodegate's",
                keep="run it under another name",
                remove=f"sudo systemctl stop {unit}",
            )
        if definitions or not self._was_installed():
            yield from self._drop_ins(unit, has_foreign_unit=bool(definitions))

    def _definitions(self, name: str, unit: str = "") -> Iterator[Obstacle]:
        """Yield a conflict for each file not made by nodegate that writing `/etc/<name>` would replace or override."""
        target = self._at(f"/etc/{name}")
        if is_own(target):
            return
        yield from _foreign_file(target, unit)
        for path in self._search(name):
            if path != target and not is_own(path):
                yield Obstacle(
                    name=str(path),
                    problem=f"not made by nodegate, and would be hidden by {target}",
                    keep="install it under another name",
                    give_up="its service is stopped, and the file stays" if unit else "the file stays",
                    unit=unit,
                )

    def _drop_ins(self, unit: str, *, has_foreign_unit: bool) -> Iterator[Obstacle]:
        """Yield a conflict for each drop-in of the systemd `unit` that nodegate did not write.

        A drop-in is marked as meant for nodegate, unless it starts another program or the existing unit is not
        nodegate's."""
        for folder in self._search(f"systemd/system/{unit}.d"):
            for path in sorted(folder.glob("*.conf")):
                if path.name == "jit.conf":
                    yield from _foreign_file(path)
                elif not is_own(path):
                    yield Obstacle(
                        name=str(path),
                        problem=f"not made by nodegate, and would change its {unit}",
                        keep=_MOVE,
                        adopt="it applies to nodegate's unit",
                        give_up=_RENAMED,
                        moves=True,
                        is_prepared=not has_foreign_unit and not _OTHER_PROGRAM.search(text_of(path)),
                    )

    def _account(self) -> Iterator[Obstacle]:
        account = service_account()
        if account is None or account.pw_uid < FIRST_LOGIN_UID or self._was_installed():
            return
        if not account.pw_shell.endswith(("/nologin", "/false")):
            yield Obstacle(
                name=f"user:{USER}",
                problem="a login account, which the services would run as",
                keep="rename it, or use `nodegate render systemd --user` instead",
                adopt="it can read the gateway's secrets",
            )

    def _state(self) -> Iterator[Obstacle]:
        path = self._at(str(SERVICE_STATE))
        if _is_vacant(path) or is_gateway_state(path, self.root):
            return
        owner = owner_name(path)
        yield Obstacle(
            name=str(path),
            problem=f"has data of the user {owner}, and would become the gateway's state directory",
            keep=_MOVE,
            adopt=f"the user {USER} becomes the owner of all of it" if path.is_dir() else "",
            give_up="" if path.is_mount() else _RENAMED,
            moves=True,
            is_prepared=path.is_dir() and (owner == USER or not owners_entries(path)),
        )

    def _has_service(self) -> bool:
        return any(is_own(self._unit_file(unit)) for unit in UNITS)

    def _was_installed(self) -> bool:
        """True if nodegate is or was installed here. Its sysusers file remains when only the units are removed."""
        return self._has_service() or is_own(self._at("/etc/sysusers.d/nodegate.conf"))

    def _search(self, name: str) -> list[Path]:
        """The existing files of this name in systemd's search path. /lib is usually a link to /usr/lib."""
        found: dict[Path, Path] = {}
        for prefix in ("/etc", *_LOWER_PREFIXES):
            path = self._at(f"{prefix}/{name}")
            if os.path.lexists(path):
                found.setdefault(path.parent.resolve(), path)
        return list(found.values())

    def _unit_file(self, unit: str) -> Path:
        return self._at(f"/etc/systemd/system/{unit}")

    def _at(self, path: str) -> Path:
        return self.root / path.lstrip("/")


def text_of(path: Path) -> str:
    """The file's text; empty for anything but a regular file."""
    return path.read_text(encoding="utf-8", errors="replace") if path.is_file() else ""


def is_own(path: Path) -> bool:
    """Whether nodegate has written the file. It may have been edited since."""
    return _OWN_LINE.search(text_of(path)) is not None


def is_disposable(environment: Path) -> bool:
    """Whether the directory is empty, or an environment of nodegate's making with no other entries."""
    if environment.is_symlink() or not environment.is_dir():
        return False
    entries = {entry.name for entry in environment.iterdir()}
    return not entries or (_is_own_environment(environment) and entries <= _ENVIRONMENT_ENTRIES)


def is_gateway_state(path: Path, root: Path = Path("/")) -> bool:
    """True if the directory `path` holds a gateway's state files, and belongs to nodegate's service user or to root."""
    has_state = any((path / name).exists() for name in STATE_FILES)
    return has_state and owner_name(path) in {USER, owner_name(root)}


def owners_entries(state: Path) -> list[str]:
    """The entries of a future state directory that are the owner's own data, and not prepared for a gateway."""
    return sorted({entry.name for entry in state.iterdir()} - _PREPARED_ENTRIES)


def differ(target: Path, origin: Path) -> bool:
    """True if `target` exists and differs from the file `origin`, so that copying would overwrite it."""
    if not target.exists() or not origin.is_file():
        return False
    return not target.is_file() or target.read_bytes() != origin.read_bytes()


def is_readable(path: Path) -> bool:
    """Whether the file's owner and mode let the services read it."""
    facts = path.stat()
    if account := service_account():
        if facts.st_uid == account.pw_uid:
            return True
        if facts.st_gid in os.getgrouplist(USER, account.pw_gid):
            return bool(facts.st_mode & stat.S_IRGRP)
    return bool(facts.st_mode & stat.S_IROTH)


def service_account() -> pwd.struct_passwd | None:
    try:
        return pwd.getpwnam(USER)
    except KeyError:
        return None


def _foreign_file(path: Path, unit: str = "") -> Iterator[Obstacle]:
    if not os.path.lexists(path) or is_own(path):
        return
    is_mask = os.path.realpath(path) == os.devnull
    yield Obstacle(
        name=str(path),
        problem="a mask, which would be lifted" if is_mask else "not made by nodegate, and would be replaced",
        keep="run the gateway with `nodegate up` instead" if is_mask else "give it another name",
        give_up=f"its service is stopped, and {_RENAMED}" if unit else _RENAMED,
        unit=unit,
        moves=True,
    )


def _other_state(unit_file: Path) -> Iterator[Obstacle]:
    """Yield a conflict if the installed unit uses a non-default state directory, which the new unit would abandon."""
    state = re.search(r"^ExecStart=.* --state (\S+)", text_of(unit_file), re.MULTILINE)
    if state and Path(state[1]).resolve() != SERVICE_STATE.resolve():
        yield Obstacle(
            name=str(unit_file),
            problem=f"its gateway has the state in {state[1]}, and would start without it",
            keep="update the units with `nodegate render systemd` instead",
            give_up=f"a copy is kept, and {state[1]} stays unused",
            unit=unit_file.name,
        )


def _is_own_environment(path: Path) -> bool:
    return (path / PROVISIONED).exists() or text_of(path / "bin/nodegate").partition("\n")[2] == LAUNCHER


def _is_vacant(path: Path) -> bool:
    if path.is_dir():
        return all(entry.name == "lost+found" for entry in path.iterdir())
    return not os.path.lexists(path)
