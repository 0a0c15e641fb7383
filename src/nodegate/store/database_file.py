"""The SQLite file of a registry or a key-value store. A missing or damaged file is never mistaken for an empty one."""

from __future__ import annotations

import os
import sqlite3
import tempfile
from contextlib import closing, suppress
from pathlib import Path

from nodegate.base.files import reserve
from nodegate.base.files.private import Fingerprint, fingerprint
from nodegate.base.files.sqlite import (
    DatabaseSpec,
    NewerSchema,
    SqliteFile,
    code_of,
    create_schema,
    open_database,
)
from nodegate.base.files.sqlite_journal import has_commits, pragma, wal_of
from nodegate.errors import Unavailable


class DatabaseFile(SqliteFile):
    """A registry's SQLite file at `path`. It counts as damaged if it lacks any of `tables`, a comma-separated list.
    Methods raise Unavailable, with a message that tells the operator what to do."""

    def __init__(self, path: Path, form: DatabaseSpec, tables: str, *, has_backup: bool = False) -> None:
        super().__init__(path, form)
        self._tables = tables
        self._last_fingerprint: Fingerprint | None = None  # the file as we left it
        self._commits = 0  # the last `PRAGMA data_version`, which changes when another connection commits
        self._seen = False
        self._cost_of_new_file = (
            "its nodes are kept until you confirm" if has_backup else "what only it holds is then lost"
        )

    def copy(self, target: Path) -> None:
        """Atomically replace `target` with a complete copy, mode 0600."""
        try:
            db = self._ready()
            with tempfile.TemporaryDirectory(dir=target.parent, prefix=f".{target.name}-") as directory:
                draft = Path(directory) / "draft"
                db.execute("VACUUM INTO ?", (str(draft),))
                draft.chmod(0o600)
                with draft.open("rb") as file:
                    os.fsync(file.fileno())
                draft.replace(target)
        except (sqlite3.Error, UnicodeDecodeError, OSError) as error:
            raise Unavailable(f"registry {self._path} could not be copied to {target}: {error}") from error

    def _ready(self) -> sqlite3.Connection:
        found = fingerprint(self._path)
        unchanged = found is not None and found == self._last_fingerprint
        if self._db is not None and unchanged and pragma(self._db, "data_version") == self._commits:
            return self._db
        self.close()
        if found is None:
            if self._seen:
                raise Unavailable(
                    f"registry {self._path} is gone; put it back{_backup_hint(self._path)}, or restart nodegate to begin "
                    f"with an empty one: {self._cost_of_new_file}"
                )
            self._create()
        self._db = self._connect()
        self._commits = pragma(self._db, "data_version")
        self._seen = True
        self._last_fingerprint = fingerprint(self._path)
        return self._db

    def _create(self) -> None:
        """Create the file atomically, mode 0600; if another process was faster, its file is used."""
        self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with tempfile.TemporaryDirectory(dir=self._path.parent, prefix=f".{self._path.name}-") as directory:
            draft = Path(directory) / "draft"
            draft.touch(0o600)
            with closing(sqlite3.connect(draft, isolation_level=None)) as db:
                create_schema(db, self._form)
            with reserve.directory_lock(self._path.parent), suppress(FileExistsError):
                if not self._path.exists():
                    # Delete any write-ahead log that a removed database has left behind, or SQLite would apply it to
                    # the new file.
                    wal_of(self._path).unlink(missing_ok=True)
                os.link(draft, self._path)
        folder = os.open(self._path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(folder)  # otherwise a power cut may lose the directory entry
        finally:
            os.close(folder)

    def _connect(self) -> sqlite3.Connection:
        """Connect, and check that the file is intact and ours. `mode=rw` stops SQLite from creating one."""
        if not self._path.stat().st_size:
            raise sqlite3.DatabaseError("it is an empty file")
        db = open_database(f"{self._path.as_uri()}?mode=rw", self._form, uri=True, make=False)
        try:
            db.execute(f"SELECT latest FROM {self._tables} LIMIT 0")  # noqa: S608 -- our own table names
        except BaseException:
            db.close()
            raise
        return db

    def _committed(self) -> None:
        self._last_fingerprint = fingerprint(self._path)

    def _error_message(self, error: Exception) -> str:
        path = self._path
        if isinstance(error, OSError):
            return f"registry {path}: {error.strerror}; check its directory"
        # A UnicodeDecodeError means a damaged file: SQLite's error message quotes the corrupt schema, and Python fails
        # to decode that message.
        if isinstance(error, UnicodeDecodeError):
            return self._damage_message("its schema is not text")
        if isinstance(error, NewerSchema):
            return (
                f"registry {path} was written by a newer nodegate ({error}); run that version, or point --state to "
                "another directory"
            )
        if advice := _ADVICE.get(code_of(error)):
            return f"registry {path} {advice.replace('FILE', str(path))} ({error})"
        return self._damage_message(str(error))

    def _damage_message(self, problem: str) -> str:
        path = self._path
        detail = " ".join(problem.removeprefix("*** in database main ***").split())
        return (
            f"registry {path} is damaged ({detail}); nodegate leaves it as it is. Put a backup in its place{_backup_hint(path)}, "
            f"or rescue it with `sqlite3 {path} .recover`; to begin with an empty one, move it away and restart: {self._cost_of_new_file}"
        )


def backup_of(path: Path) -> Path:
    return path.with_name(f"backup-{path.name}")


def _backup_hint(path: Path) -> str:
    """A parenthesised hint on how to restore the backup; empty if there is none."""
    backup = backup_of(path)
    if not backup.exists():
        return ""
    # The suggested command first deletes the write-ahead log, or SQLite would apply it to the restored backup.
    removal = f"rm -f {wal_of(path)} && " if has_commits(path) else ""
    return f" (`{removal}cp {backup} {path}` restores nodegate's own backup)"


_LOCKED = "is locked by another program (`fuser FILE` names it); once that has ended, repeat any change that has failed"
_ADVICE = {
    sqlite3.SQLITE_BUSY: _LOCKED,
    sqlite3.SQLITE_LOCKED: _LOCKED,
    sqlite3.SQLITE_READONLY: "cannot be written; check owner and mode of the file and its directory, and the mount",
    sqlite3.SQLITE_PERM: "cannot be opened; check owner and mode of the file and its directory",
    sqlite3.SQLITE_CANTOPEN: "cannot be opened; check owner and mode of the file and its directory, and the mount",
    sqlite3.SQLITE_FULL: "cannot be written, the disk is full; free some space",
    sqlite3.SQLITE_IOERR: "cannot be read or written; check the disk, its free space and quota",
}
