"""Migrations of stored state. `tests/released` opens each release's real state with them."""

from __future__ import annotations

import json
import os
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from nodegate.base.files.sqlite import DatabaseSpec, Migration, SqliteFile
from nodegate.errors import Unavailable
from nodegate.keys.usage import database
from nodegate.monitoring.alerting import store
from nodegate.store import migrations
from nodegate.web.portal import queries
from released.records import of_each_release_with, releases_with, unpack
from support.daemon.forked import Forked

FORMS = {"events.db": store._FORM, "key-usage.db": database._FORM, "portal.db": queries._FORM}

KILLED_AT_A_STATEMENT = """
import itertools, os, signal, sqlite3, sys
from nodegate.store import migrations

def interrupted(path, name, stop):
    db = sqlite3.connect(path, isolation_level=None)
    numbers = itertools.count()
    db.set_trace_callback(lambda _: next(numbers) == stop and os.kill(os.getpid(), signal.SIGKILL))
    for migration in getattr(migrations, name):
        migration.apply(db)

path, name = sys.argv[1:]
for stop in itertools.count():
    copy = f"{path}.killed-{stop}"
    with open(path, "rb") as source, open(copy, "wb") as target:
        target.write(source.read())
    if not (child := os.fork()):
        interrupted(copy, name, stop)
        os._exit(0)
    if not os.waitpid(child, 0)[1]:
        break
"""
"""Leaves a copy of the database for each statement, whose migration was killed just before that statement."""


def opened(path: Path, form: DatabaseSpec) -> list[str]:
    """The database as SQL, after nodegate has opened it."""
    with closing(SqliteFile(path, form)) as file:
        return file.transact(lambda db: list(db.iterdump()), write=False)


def schema_of(dump: list[str]) -> set[str]:
    return {"".join(line.split()) for line in dump if line.startswith("CREATE")}


@of_each_release_with("alone.tar.xz")
def test_each_releases_databases_get_the_schema_of_new_ones(release: Path, tmp_path: Path) -> None:
    for archive in ("alone.tar.xz", "customers.tar.xz"):
        if (release / archive).exists():
            unpack(release / archive, tmp_path / archive)
    found = [file for file in tmp_path.glob("*/*.db") if file.name in FORMS]
    assert found
    for file in found:
        form = FORMS[file.name]
        assert schema_of(opened(file, form)) == schema_of(opened(tmp_path / file.name, form))


@pytest.mark.parametrize(
    ("archive", "name", "steps"),
    [
        ("alone.tar.xz", "events.db", "EVENTS"),
        ("alone.tar.xz", "portal.db", "PORTAL"),
        ("customers.tar.xz", "key-usage.db", "KEY_USAGE"),
    ],
)
def test_a_migration_that_is_killed_at_any_statement_loses_nothing(
    archive: str, name: str, steps: str, tmp_path: Path
) -> None:
    unpack(releases_with(archive)[0] / archive, tmp_path)
    file = tmp_path / name
    with closing(sqlite3.connect(file)) as db:
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        before = list(db.iterdump())
    assert Forked(["python", "-c", KILLED_AT_A_STATEMENT, file, steps]).wait() == 0
    copies = [each for each in tmp_path.glob(f"{name}.killed-*") if each.name[-1].isdigit()]
    expected = opened(file, FORMS[name])
    assert expected != before
    assert len(copies) > 5
    assert [opened(copy, FORMS[name]) for copy in copies] == [expected] * len(copies)


def test_a_failed_migration_is_named_and_changes_nothing(tmp_path: Path) -> None:
    def form(*steps: Migration) -> DatabaseSpec:
        return DatabaseSpec(name="a", application=1, schema=1, tables="CREATE TABLE a (b);", migrations=steps)

    before = opened(tmp_path / "a.db", form())
    with pytest.raises(Unavailable, match="migration 7: no such table: c"):
        opened(tmp_path / "a.db", form(Migration(7, "SELECT 1", "DROP TABLE a", "DROP TABLE c")))
    assert opened(tmp_path / "a.db", form()) == before


def test_the_end_of_a_state_is_no_longer_stored_as_a_state(tmp_path: Path) -> None:
    rows = [("ban", "client/a", "banned"), ("ban", "client/b", "unbanned"), ("safety", "pool/a", "released")]
    with closing(store.EventFile(tmp_path / "events.db")) as file:
        file.transact(lambda db: db.executemany("INSERT INTO said VALUES (?, ?, ?)", rows))
        file.close()
        assert file.transact(lambda db: db.execute("SELECT * FROM said").fetchall()) == rows[:1]


def test_the_last_releases_files_need_no_migration(tmp_path: Path) -> None:
    """So an upgrade works on a full disk."""

    def contents() -> dict[Path, bytes]:
        return {file: file.read_bytes() for file in tmp_path.rglob("*") if file.is_file()}

    release = releases_with("commit")[-1]
    unpack(release / "consul.tar.xz", tmp_path)
    unpack(release / "cache.tar.xz", tmp_path / "cache")
    before = contents()
    migrations.migrate_files(tmp_path)
    assert contents() == before


def test_a_loss_in_consul_is_detected_again_and_the_nodes_keep_their_age(tmp_path: Path) -> None:
    file = tmp_path / "inventory.json"
    file.write_text(json.dumps({"store": "new", "after": "old", "lost": ["nodegate/nodes/a"], "index": 5}))
    os.utime(file, (1000, 1000))
    for _ in range(2):
        migrations.migrate_files(tmp_path)
        assert json.loads(file.read_text()) == {"store": "old", "after": "", "index": 5}
    assert file.stat().st_mtime == 1000


@pytest.mark.parametrize("content", [b"", b"\xff\0", b"[]"])
def test_damaged_files_are_left_to_their_readers(content: bytes, tmp_path: Path) -> None:
    (tmp_path / "cache").mkdir()
    files = [tmp_path / "inventory.json", tmp_path / "cache/finalized-1.sqlite"]
    for file in files:
        file.write_bytes(content)
    migrations.migrate_files(tmp_path)
    assert [file.read_bytes() for file in files] == [content] * 2
