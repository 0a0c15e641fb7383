"""What all SQLite files of nodegate have in common."""

from __future__ import annotations

import asyncio
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.base.files.sqlite import (
    DatabaseSpec,
    NewerSchema,
    SqliteFile,
    SqliteStore,
    open_database,
)
from nodegate.errors import Unavailable
from support.disks import reading

FORM = DatabaseSpec(
    name="notes", application=0x74657374, schema=2, tables="CREATE TABLE notes (text TEXT);", busy=0.05
)


@pytest.fixture
def file(tmp_path: Path) -> Iterator[SqliteFile]:
    file = SqliteFile(tmp_path / "notes.db", FORM)
    yield file
    file.close()


def note(file: SqliteFile, text: str) -> None:
    file.transact(lambda db: db.execute("INSERT INTO notes VALUES (?)", (text,)))


def notes(file: SqliteFile) -> list[str]:
    rows = file.transact(lambda db: db.execute("SELECT text FROM notes").fetchall(), write=False)
    return [row[0] for row in rows]


def test_the_database_is_private_and_persistent(file: SqliteFile, tmp_path: Path) -> None:
    note(file, "a")
    file.close()
    assert notes(file) == ["a"]
    assert (tmp_path / "notes.db").stat().st_mode & 0o777 == 0o600
    with sqlite3.connect(tmp_path / "notes.db") as db:
        assert db.execute("PRAGMA application_id").fetchone() == (FORM.application,)
        assert db.execute("PRAGMA user_version").fetchone() == (2,)
    db.close()


def test_a_failed_transaction_is_rolled_back_and_its_error_propagates(file: SqliteFile) -> None:
    def fail(db: sqlite3.Connection) -> None:
        db.execute("INSERT INTO notes VALUES ('half')")
        raise LookupError("no more")

    with pytest.raises(LookupError, match="no more"):
        file.transact(fail)
    assert notes(file) == []


def test_a_write_to_a_file_locked_by_another_program_waits_and_then_fails(
    file: SqliteFile, tmp_path: Path
) -> None:
    note(file, "a")
    other = sqlite3.connect(tmp_path / "notes.db", isolation_level=None)
    other.execute("BEGIN IMMEDIATE")
    with pytest.raises(Unavailable, match=r"notes .*notes\.db: database is locked"):
        note(file, "b")
    assert notes(file) == ["a"]  # reading goes on
    other.execute("ROLLBACK")
    other.close()
    note(file, "b")
    assert notes(file) == ["a", "b"]


@pytest.mark.parametrize(
    ("script", "said"),
    [
        ("PRAGMA application_id = 1; CREATE TABLE x (y);", "another application's database"),
        ("CREATE TABLE x (y);", "another application's database"),
        ("PRAGMA application_id = 1;", "another application's database"),
        ("PRAGMA application_id = 0x74657374; PRAGMA user_version = 1;", "schema 1 is unknown"),
        ("PRAGMA application_id = 0x74657374; PRAGMA user_version = 3;", "schema 3, this one knows 2"),
    ],
)
def test_a_file_that_is_not_ours_is_refused_and_left_as_it_is(
    file: SqliteFile, tmp_path: Path, script: str, said: str
) -> None:
    strange = sqlite3.connect(tmp_path / "notes.db")
    strange.executescript(script)
    strange.close()
    before = (tmp_path / "notes.db").read_bytes()
    with pytest.raises(Unavailable, match=said):
        notes(file)
    assert (tmp_path / "notes.db").read_bytes() == before


def test_an_empty_file_is_initialised_only_on_request(tmp_path: Path) -> None:
    (tmp_path / "empty.db").touch()
    with pytest.raises(sqlite3.DatabaseError, match="another application"):
        open_database(str(tmp_path / "empty.db"), FORM, make=False)
    open_database(str(tmp_path / "empty.db"), FORM).close()
    open_database(str(tmp_path / "empty.db"), FORM, make=False).close()


def test_a_newer_schema_raises_its_own_error(tmp_path: Path) -> None:
    open_database(
        str(tmp_path / "new.db"),
        DatabaseSpec(name="n", application=1, schema=9, tables="CREATE TABLE t (x);"),
    ).close()
    with pytest.raises(NewerSchema):
        open_database(
            str(tmp_path / "new.db"),
            DatabaseSpec(name="n", application=1, schema=8, tables="CREATE TABLE t (x);"),
        )


def test_a_damaged_file_is_an_error_and_works_again_once_restored(file: SqliteFile, tmp_path: Path) -> None:
    note(file, "a")
    file.close()
    whole = (tmp_path / "notes.db").read_bytes()
    (tmp_path / "notes.db").write_bytes(whole[:100] + b"x" * (len(whole) - 100))
    with pytest.raises(Unavailable, match="notes"):
        notes(file)
    (tmp_path / "notes.db").write_bytes(whole)
    assert notes(file) == ["a"]


def test_a_missing_directory_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="No such file or directory; check its directory"):
        notes(SqliteFile(tmp_path / "nowhere" / "notes.db", FORM))


def test_a_full_disk_refuses_writes_and_allows_reads(file: SqliteFile) -> None:
    note(file, "a")
    file.transact(lambda db: db.execute("PRAGMA max_page_count = 3"))
    with pytest.raises(Unavailable, match="full"):
        note(file, "x" * 100_000)
    assert notes(file) == ["a"]


def test_an_emptied_file_is_set_aside_instead_of_passing_for_a_new_one(
    file: SqliteFile, tmp_path: Path
) -> None:
    note(file, "a")
    file.close()
    (tmp_path / "notes.db").write_bytes(b"")
    assert notes(file) == []
    assert (tmp_path / "notes.db.damaged-1").exists()


class OnFullDisk(SqliteFile):
    """A file on a disk that has no space for another one beside it."""

    def _connect(self) -> sqlite3.Connection:
        error = sqlite3.OperationalError("unable to open database file")
        error.sqlite_errorcode = sqlite3.SQLITE_CANTOPEN
        raise error


def test_on_a_full_disk_a_checkpointed_file_can_be_read_but_not_written(
    file: SqliteFile, tmp_path: Path
) -> None:
    note(file, "a")
    file.close()
    full = OnFullDisk(tmp_path / "notes.db", FORM)
    assert notes(full) == ["a"]
    with pytest.raises(Unavailable, match="unable to open"):
        note(full, "b")


def test_on_a_full_disk_the_commits_that_a_crash_has_left_in_the_wal_are_read(
    file: SqliteFile, tmp_path: Path
) -> None:
    note(file, "a")
    for ending in ("", "-wal"):
        (tmp_path / f"crashed.db{ending}").write_bytes((tmp_path / f"notes.db{ending}").read_bytes())
    assert notes(OnFullDisk(tmp_path / "crashed.db", FORM)) == ["a"]


@pytest.fixture
def reserved(tmp_path: Path) -> Iterator[SqliteFile]:
    file = SqliteFile(tmp_path / "notes.db", replace(FORM, has_reserve=True))
    yield file
    file.close()


def notes_in_main_file(folder: Path) -> list[str]:
    # Another process copies it, because closing the file here would drop SQLite's locks on it.
    subprocess.run(["cp", folder / "notes.db", folder / "copy.db"], check=True)
    with closing(SqliteFile(folder / "copy.db", FORM)) as copy:
        return notes(copy)


def test_the_main_file_has_each_commit_unless_a_reader_delays_that(
    reserved: SqliteFile, tmp_path: Path
) -> None:
    note(reserved, "a")
    assert notes_in_main_file(tmp_path) == ["a"]
    with reading(tmp_path / "notes.db"):
        note(reserved, "b")
        assert notes(reserved) == ["a", "b"]
    assert notes(reserved) == ["a", "b"]
    assert notes_in_main_file(tmp_path) == ["a", "b"]


def test_a_file_with_a_rollback_journal_gets_a_wal_once_its_reader_has_ended(
    reserved: SqliteFile, tmp_path: Path
) -> None:
    note(reserved, "a")
    reserved.close()
    with closing(sqlite3.connect(tmp_path / "notes.db")) as earlier_release:
        earlier_release.execute("PRAGMA journal_mode = PERSIST")
    with reading(tmp_path / "notes.db"):
        assert notes(reserved) == ["a"]
    assert notes(reserved) == ["a"]
    with reading(tmp_path / "notes.db"):
        note(reserved, "b")
    assert notes(reserved) == ["a", "b"]


async def test_a_waiter_sees_a_change_from_any_connection(file: SqliteFile, tmp_path: Path) -> None:
    def count(db: sqlite3.Connection) -> int:
        return int(db.execute("SELECT count(*) FROM notes").fetchone()[0])

    store = SqliteStore(file, "notes")
    assert await store.next_index(count, 7, every=60) == 0
    waits = asyncio.create_task(store.next_index(count, 0, every=60))
    await store.transact(lambda db: db.execute("INSERT INTO notes VALUES ('a')"))
    assert await waits == 1
    waits = asyncio.create_task(store.next_index(count, 1, every=0.01))
    other = SqliteFile(tmp_path / "notes.db", FORM)
    note(other, "b")
    other.close()
    assert await waits == 2
    await store.close()


async def test_a_store_may_be_closed_twice_and_then_raises_unavailable(file: SqliteFile) -> None:
    store = SqliteStore(file, "notes")
    assert await store.transact(lambda _: 5) == 5
    await store.close()
    await store.close()
    with pytest.raises(Unavailable, match="nodegate is stopping"):
        await store.transact(lambda _: 5)
