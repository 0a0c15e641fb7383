"""Backups: a consistent snapshot of a state directory in one file, and its restoration.

The file is a tar.gz archive. `manifest.json` comes last and lists the SHA-256 of every other member, so that a
truncated or altered archive is detected before anything is restored. `state/` has the state directory's files,
`config/` nodegate.toml with the files beside it, and `consul.json` a cluster's keys in Consul or Kubernetes.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import sqlite3
import tarfile
import tempfile
import zlib
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from gzip import BadGzipFile
from pathlib import Path, PurePosixPath
from typing import IO

from pydantic import BaseModel, ValidationError

from nodegate import __version__
from nodegate.base.files.private import owner_for
from nodegate.daemon.state import StateDir
from nodegate.errors import BadDocument, Conflict, NotFound, Unavailable
from nodegate.haproxy.config.releases import release_numbers
from nodegate.haproxy.contract.paths import Paths

FORMAT = 1
MANIFEST = "manifest.json"
STATE = "state"
CONFIG = "config"
SHARED_KEYS = "consul.json"

RESTORED_CONFIG = "restored-config"
"""The folder in the state directory into which a restore puts the backup's configuration files, so that they do not
overwrite the host's current ones."""

LOCK_TIMEOUT = 10.0
"""Seconds to wait for a database's write lock."""
MAX_MANIFEST_BYTES = 16 * 2**20

_NOT_STATE = re.compile(
    rf"(?:cache|haproxy|{RESTORED_CONFIG})/.*|access\.log.*|lock|admin|config|(?:.*/)?\..*"
)
"""Matches the files that are not state: caches, logs, files of running processes, and temporary files. Everything else
is state, so new files are never forgotten."""
_DERIVED = re.compile(r".*\.db-(?:wal|shm|journal)|(?:backup|shared)-registry\.db|.*\.damaged-[0-9]+")
"""Matches the state files that a backup leaves out: SQLite's journals, local copies of the registry, and damaged files
that were set aside."""
_ALIAS_KEY = Paths(directory=Path("haproxy")).alias_key.as_posix()


class Manifest(BaseModel):
    """A backup's table of contents. `version` is the nodegate release that wrote it, and `files` maps each archive
    member's name to its SHA-256."""

    format: int
    version: str
    created: str
    files: dict[str, str]


def _state_files(directory: Path) -> list[str]:
    """The names of the regular state files, relative to `directory`. Raises OSError."""

    def fail(error: OSError) -> None:
        raise error

    paths = (Path(folder, name) for folder, _, names in os.walk(directory, onerror=fail) for name in names)
    names = (
        path.relative_to(directory).as_posix() for path in paths if path.is_file() and not path.is_symlink()
    )
    return sorted(name for name in names if name == _ALIAS_KEY or not _NOT_STATE.fullmatch(name))


def create(state: StateDir, file: Path, extra: Mapping[str, bytes], *, created: str) -> Manifest:
    """Write a backup of the state directory and the `extra` archive members to `file` (mode 0600), atomically. The
    gateway may keep running.

    Raises NotFound if the directory has no state, Refused if it belongs to another user, and Unavailable on an I/O
    error."""
    state.check_access()
    try:
        if not state.path.is_dir() or not _state_files(state.path):
            raise NotFound(f"{state.path} has no state: {state.service_advice() or 'name it with --state'}")
        with tempfile.TemporaryDirectory(prefix=".nodegate-backup-", dir=file.parent) as folder:
            root = Path(folder, "members")
            draft = Path(folder, "draft")
            _snapshot(state.path, root / STATE)
            for name, content in extra.items():
                _created(root / name).write_bytes(content)
            files = {path.relative_to(root).as_posix(): _sha256(path) for path in _files_below(root)}
            manifest = Manifest(format=FORMAT, version=__version__, created=created, files=files)
            _created(root / MANIFEST).write_text(manifest.model_dump_json(indent=1))
            with _created(draft).open("wb") as output:
                with tarfile.open(file.name, "w:gz", output, compresslevel=6) as archive:
                    for name in (*files, MANIFEST):
                        archive.add(root / name, name)
                output.flush()
                os.fsync(output.fileno())
            draft.replace(file)
    except (OSError, sqlite3.Error) as error:
        raise Unavailable(f"no backup was written to {file}: {error}") from error
    return manifest


def _snapshot(directory: Path, target: Path) -> None:
    """Copy the state files from `directory` to `target`, all as of the same instant.

    All writers are blocked until a read transaction is open on each database. A database without a write-ahead log
    stays blocked until it has been copied, so the small databases are copied first."""
    names = [name for name in _state_files(directory) if not _DERIVED.fullmatch(name)]
    databases = [name for name in names if name.endswith(".db")]
    with ExitStack() as transactions:
        with ExitStack() as write_locks:
            for name in databases:
                write_locks.enter_context(_transaction(directory / name, "BEGIN IMMEDIATE"))
            readers = {
                name: transactions.enter_context(_transaction(directory / name, "BEGIN"))
                for name in databases
            }
            # Plain files need no lock, because the gateway replaces each of them atomically.
            for name in sorted(set(names) - set(databases)):
                _copy_if_present(directory / name, target / name)
        for name in sorted(databases, key=lambda name: (directory / name).stat().st_size):
            with closing(sqlite3.connect(_created(target / name))) as copy:
                readers[name].backup(copy)
            readers[name].close()


def _copy_if_present(source: Path, target: Path) -> None:
    """Copy a file, unless the gateway has deleted it since it was listed, as it does with spooled audit entries."""
    try:
        original = source.open("rb")
    except FileNotFoundError:
        return
    with original, _created(target).open("wb") as copy:
        shutil.copyfileobj(original, copy)


@contextmanager
def _transaction(path: Path, begin: str) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(path, isolation_level=None, timeout=LOCK_TIMEOUT)) as db:
        try:
            db.execute(begin)
            # SQLite takes a transaction's snapshot only at its first read, so read something now.
            db.execute("SELECT count(*) FROM sqlite_schema").fetchone()
        except sqlite3.Error as error:
            raise sqlite3.Error(f"{path}: {error}") from error
        yield db


@contextmanager
def extracted(file: Path, state: StateDir) -> Iterator[tuple[Manifest, Path]]:
    """Lock `state`, and unpack and verify the backup in a temporary folder there. Raises Conflict while a gateway
    runs, BadDocument for an unusable backup, and Unavailable."""
    state.prepare()
    if (pid := state.owner()) is not None:
        raise Conflict(
            f"a nodegate (process {pid}) runs on {state.path}, so nothing was restored: stop it, or choose another --state"
        )
    try:
        with state.locked(), tempfile.TemporaryDirectory(prefix=".restore-", dir=state.path) as folder:
            _give_away(state.lock, state)
            with file.open("rb") as source:
                manifest = _unpack(source, Path(folder), str(file))
            yield manifest, Path(folder)
    except OSError as error:
        raise Unavailable(f"{file} was not restored: {error}") from error


def _unpack(source: IO[bytes], root: Path, label: str) -> Manifest:
    try:
        with tarfile.open(fileobj=source, mode="r:gz") as archive:
            for member in archive:
                parts = PurePosixPath(member.name).parts
                content = archive.extractfile(member) if member.isreg() and not member.issparse() else None
                if content is None or not parts or member.name.startswith("/") or ".." in parts:
                    raise tarfile.TarError(f"unexpected member {member.name!r}")
                if member.size > shutil.disk_usage(root).free:
                    raise Unavailable(f"{label} was not restored: not enough disk space for {member.name!r}")
                with _created(root / member.name).open("wb") as output:
                    shutil.copyfileobj(content, output)
        with (root / MANIFEST).open("rb") as text:
            document = json.loads(text.read(MAX_MANIFEST_BYTES))
        _check_version(document, label)
        manifest = Manifest.model_validate(document)
    except (tarfile.TarError, EOFError, zlib.error, BadGzipFile, FileNotFoundError, ValueError) as error:
        reason = str(error)
        if isinstance(error, FileNotFoundError | ValidationError):
            reason = "it has no valid manifest"
        raise BadDocument.at(label, f"is truncated, damaged or not a backup of nodegate: {reason}") from error
    found = {
        path.relative_to(root).as_posix(): _sha256(path)
        for path in _files_below(root)
        if path != root / MANIFEST
    }
    if damaged := sorted(name for name, _ in found.items() ^ manifest.files.items()):
        raise BadDocument.at(label, f"is damaged: {damaged[0]!r} does not match its checksum")
    return manifest


def _check_version(document: object, label: str) -> None:
    """Refuse a newer release's backup: its state may have formats that this one cannot open."""
    if isinstance(document, dict) and {"format", "version"} <= document.keys():
        version = str(document["version"])[:40]
        if document["format"] != FORMAT or release_numbers(version) > release_numbers(__version__):
            raise BadDocument.at(
                label, f"was written by nodegate {version!r}, and this is {__version__}: upgrade first"
            )


def check_vacant(state: StateDir) -> None:
    """Raise Conflict if the directory has state."""
    if names := _state_files(state.path):
        raise Conflict(
            f"{state.path} has state already, such as {names[0]}, so nothing was restored: "
            "choose an empty directory with --state, or add --replace"
        )


def install(root: Path, state: StateDir, *, aside: Path) -> None:
    """Move an extracted backup into the locked state directory, and its previous state to `aside`. Raises OSError."""
    restored = state.path / RESTORED_CONFIG
    previous = list(_state_files(state.path))
    if restored.exists():
        previous.append(RESTORED_CONFIG)
    for name in previous:
        (aside / name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        (state.path / name).rename(aside / name)
    for source, target in ((root / STATE, state.path), (root / CONFIG, restored)):
        for path in _files_below(source):
            destination = path.replace(_created(target / path.relative_to(source)))
            _give_away(destination, state)


def _give_away(path: Path, state: StateDir) -> None:
    """When run under sudo, change the owner of `path` to the state directory's owner. Its parent folders inside the
    state directory are changed too."""
    if (owner := owner_for(state.lock)) is not None:
        for each in (path, *path.parents[: len(path.relative_to(state.path).parts) - 1]):
            os.chown(each, *owner, follow_symlinks=False)


def _created(path: Path) -> Path:
    """Create an empty file and its folders, accessible to the owner alone."""
    for folder in reversed(path.parents):
        if not folder.exists():
            folder.mkdir(mode=0o700)
    path.touch(mode=0o600)
    return path


def _files_below(root: Path) -> list[Path]:
    return sorted(path for path in root.rglob("*") if path.is_file())


def _sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
