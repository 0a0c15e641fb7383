"""The state directory: its files and its lock."""

from __future__ import annotations

import fcntl
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from nodegate.base.files import kept
from nodegate.base.files.private import owner_name
from nodegate.base.files.reserve import NO_SPACE
from nodegate.errors import Conflict, Refused, Unavailable

SERVICE_STATE = Path("/var/lib/nodegate")
"""The state directory of the gateway that `nodegate install` or `provision` sets up."""

_OWN_NAME = r"""(
    (api-keys|events|gateways|key-usage|policy-history|portal|(backup-|shared-)?registry|suspensions|validators)
        \.db(-wal|-shm|-journal)?
  | (audit-.*\.v1|bans|chains|cluster(-sync)?|consensus|histories|pending-bans|provider-usage|scaling)\.json
  | (kubernetes-)?inventory\.json | access\.log(\.[0-9]{1,2})? | cluster\.secret | portal\.key | (metrics-)?token
  | admin | config | lock | passwords | cache | haproxy | keys | policies | reserve | restored-config | sources
  | copied-from
)"""

OWN_ENTRIES = re.compile(
    rf"""{_OWN_NAME}(\.damaged-[0-9]+)? | \.{_OWN_NAME}[.-][a-z0-9_]{{8}} | \.admin | \.(replaced|restore)-.*""",
    re.VERBOSE,
)
"""Matches the names that a gateway writes into its state directory, with their temporary and damaged forms."""


def default_state_dir(environ: Mapping[str, str]) -> Path:
    """`NODEGATE_STATE`, else `nodegate` under the XDG state directory."""
    if named := environ.get("NODEGATE_STATE"):
        return Path(named)
    base = environ.get("XDG_STATE_HOME") or str(Path(environ.get("HOME", "/root")) / ".local/state")
    return Path(base) / "nodegate"


PID_DIGITS = 10
"""The fixed width of the process id in the lock file. It fits any id, so that overwriting the previous one needs no new
disk space."""


def _own_pid() -> bytes:
    return f"{os.getpid():<{PID_DIGITS}}\n".encode()


class StateDir:
    """The paths and the lock of one gateway's state directory. Only the directory's owner can read its files."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self.registry = self.path / "registry.db"
        self.token = self.path / "token"
        self.metrics_token = self.path / "metrics-token"
        self.admin = self.path / "admin"
        self._former_admin = self.path / ".admin"
        self.lock = self.path / "lock"
        self.policies = self.path / "policies"
        self.config = self.path / "config"
        self.keys = self.path / "keys"
        self.sources = self.path / "sources"

    def prepare(self) -> None:
        """Create the directory (mode 0700). Raises Unavailable on failure."""
        try:
            self.path.mkdir(parents=True, exist_ok=True, mode=0o700)
        except OSError as error:
            raise Unavailable(
                f"state directory {self.path}: {error.strerror}; choose another with --state"
            ) from error
        if os.statvfs(self.path).f_flag & os.ST_RDONLY:
            raise Unavailable(
                f"state directory {self.path} is on a read-only file system: "
                "mount it writable, or choose another with --state"
            )
        if not os.access(self.path, os.R_OK | os.W_OK | os.X_OK):
            raise Unavailable(
                f"state directory {self.path} belongs to the user {owner_name(self.path)}: start nodegate as that user, "
                "or choose another with --state"
            )

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the directory's lock. Raises Conflict if another nodegate runs here, Unavailable on a disk error or
        another user's lock file."""
        try:
            handle = os.open(self.lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise self._lock_error(error) from error
        try:
            try:
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
                # Overwrite in place, which works on a full disk.
                os.pwrite(handle, _own_pid(), 0)
            except BlockingIOError as error:
                owner = os.read(handle, 32).decode("ascii", "replace").strip() or "unknown"
                raise Conflict(
                    f"a nodegate (process {owner}) already runs on {self.path}; "
                    "stop it with `nodegate down`, or give this one its own --state"
                ) from error
            except OSError as error:
                # On a full disk, go on without writing the process id: the lock works without it.
                if error.errno not in NO_SPACE:
                    raise self._lock_error(error) from error
            yield
        finally:
            os.close(handle)

    def repair_lock(self) -> None:
        """Rewrite the process id in the lock file, which this process holds, if it is damaged. `nodegate down` needs
        it."""
        with suppress(OSError), self.lock.open("r+b") as file:
            if file.read(2 * PID_DIGITS) != _own_pid():
                file.seek(0)
                file.write(_own_pid())
                file.truncate()

    def _lock_error(self, error: OSError) -> Unavailable:
        advice = "fix that, or choose another directory with --state"
        if isinstance(error, PermissionError):
            advice = f"it belongs to the user {owner_name(self.lock)}: {advice}"
        return Unavailable(f"state directory {self.path}: {self.lock.name}: {error.strerror}; {advice}")

    def publish_admin(self, url: str) -> None:
        """Write the admin API's URL to a file for the CLI. On a full disk, the previous run's file is overwritten in
        place. Raises Unavailable if that fails too."""
        try:
            kept.keep(self.admin, f"{url}\n")
        except Unavailable as error:
            former = self.admin if self.admin.exists() else self._former_admin
            try:
                with former.open("r+", encoding="utf-8") as file:
                    file.write(f"{url}\n")
                    file.truncate()
                former.replace(self.admin)
            except OSError:
                raise error from None

    def withdraw_admin(self) -> None:
        kept.release(self.admin)
        with suppress(FileNotFoundError):
            self.admin.replace(self._former_admin)

    def owner(self) -> int | None:
        """The id of the nodegate process that has locked this directory, or None. Raises Refused if the lock file
        belongs to another user, and Unavailable if it is unreadable."""
        text = self._held_lock_text() or ""
        return int(text) if text.isdigit() else None

    def is_locked(self) -> bool:
        """Whether a nodegate runs here, even one that could not record its id on a full disk. Raises as `owner` does."""
        return self._held_lock_text() is not None

    def check_access(self) -> None:
        """Raise as `owner` does if this user cannot open the lock file."""
        self._held_lock_text()

    def _held_lock_text(self) -> str | None:
        """The content of the lock file, or None if no process holds the lock."""
        try:
            handle = os.open(self.lock, os.O_RDWR | os.O_CLOEXEC)
        except FileNotFoundError:
            return None
        except PermissionError as error:
            raise self.permission_error() from error
        except OSError as error:
            raise self._lock_error(error) from error
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return os.pread(handle, 32, 0).decode("ascii", "replace").strip()
        else:
            return None
        finally:
            os.close(handle)

    def service_advice(self) -> str:
        """A hint for a CLI command that finds no gateway in this directory, if the host's gateway is installed as a
        system service. Otherwise ""."""
        if self.path == SERVICE_STATE:
            return "it is this host's service: see `sudo systemctl status nodegate`"
        if SERVICE_STATE.is_dir() and self.path == default_state_dir(os.environ).absolute():
            how = f"--state {SERVICE_STATE}" if os.geteuid() == 0 else "sudo"
            return f"this host's gateway is a service, with its state in {SERVICE_STATE}: run this command with {how}"
        return ""

    def permission_error(self) -> Refused:
        owner = owner_name(self.path)
        return Refused(f"{self.path} belongs to the user {owner}: run this command as {owner}, or with sudo")
