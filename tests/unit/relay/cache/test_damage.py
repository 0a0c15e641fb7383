"""Damage to the embedded cache costs only hits, and the cache recovers by itself."""

from __future__ import annotations

import random
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import msgspec
import pytest

from nodegate.errors import Unavailable
from nodegate.relay.cache import logs
from nodegate.relay.cache.backend import Counts, Origin, Selection
from nodegate.relay.cache.compression import Compressed, compress
from nodegate.relay.cache.sqlite import FILE_NAME, SqliteBackend
from nodegate.store.migrations import migrate_files

MAX_BYTES = 2**20
HEADER_BYTES = 100
KEYS = [f"key-{number}" for number in range(30)]
ORIGIN = Origin(pool="main", identity="a", method="m", request="[]", node="one", stored_at=1.0)


def value_of(key: str) -> bytes:
    return key.encode() * 45  # only the longer ones are compressed


def fill(backend: SqliteBackend) -> None:
    backend.put([(key, ORIGIN, compress(key, value_of(key))) for key in KEYS])
    backend.record({"main": Counts(1, 1)}, KEYS, 2.0)


def count_hits(backend: SqliteBackend) -> int:
    hits = 0
    for key, stored in zip(KEYS, backend.get(KEYS, MAX_BYTES), strict=True):
        if stored is None:
            continue
        assert isinstance(stored.node, str)
        assert isinstance(stored.value, bytes), "the reader would ask for it forever"
        if (value := Compressed(key, stored.value).decompress()) is not None:
            assert bytes(value) == value_of(key)
            hits += 1
    return hits


def maintain(backend: SqliteBackend) -> None:
    backend.shrink()
    backend.delete(Selection(text="absent"))
    usage = backend.usage()
    for numbers in (*usage.sizes.values(), *usage.counts.values()):
        assert all(isinstance(number, int) for number in numbers)


def assert_recovers(backend: SqliteBackend) -> None:
    operations: list[Callable[[SqliteBackend], object]] = [count_hits, maintain, fill]
    for operation in operations * 2:
        with suppress(Unavailable):
            operation(backend)
    fill(backend)
    maintain(backend)
    assert count_hits(backend) == len(KEYS)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    with closing(SqliteBackend(tmp_path, MAX_BYTES)) as backend:
        fill(backend)
    return tmp_path / FILE_NAME


def test_the_cache_recovers_from_a_flipped_bit(file: Path) -> None:
    intact = file.read_bytes()
    chance = random.Random(1)
    used = [offset for offset, byte in enumerate(intact) if byte]
    for offset in (*range(HEADER_BYTES), *chance.sample(used, 300)):
        damaged = bytearray(intact)
        damaged[offset] ^= 1 << chance.randrange(8)
        file.unlink()
        file.write_bytes(damaged)
        with closing(SqliteBackend(file.parent, MAX_BYTES)) as backend:
            assert_recovers(backend)


@pytest.mark.parametrize("garbage", ["NULL", "'text'", "x'ff'", "CAST(x'ff' AS TEXT)", "1e300"])
@pytest.mark.parametrize(
    "column", ["entries.size", "entries.node", "entries.request", "blobs.value", "sizes.bytes", "counts.hits"]
)
def test_the_cache_recovers_from_a_value_of_another_type(file: Path, column: str, garbage: str) -> None:
    table, name = column.split(".")
    with closing(sqlite3.connect(file)) as db, db:
        db.execute(f"UPDATE {table} SET {name} = {garbage}")
    with closing(SqliteBackend(file.parent, MAX_BYTES)) as backend:
        assert_recovers(backend)


def test_a_request_that_cannot_be_stored_is_not_damage(file: Path) -> None:
    origin = msgspec.structs.replace(ORIGIN, request="\ud800")
    with closing(SqliteBackend(file.parent, MAX_BYTES)) as backend:
        with pytest.raises(Unavailable):
            backend.put([("other", origin, b"value")])
        assert count_hits(backend) == len(KEYS)


def test_a_file_in_wal_mode_keeps_its_entries_and_is_no_longer_mapped_into_memory(
    file: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    with closing(sqlite3.connect(file)) as old_relay:
        old_relay.executescript("PRAGMA journal_mode = WAL; UPDATE entries SET used_at = 3;")
    state = tmp_path_factory.mktemp("state")
    (state / "cache").symlink_to(file.parent)
    migrate_files(state)
    with closing(SqliteBackend(file.parent, MAX_BYTES)) as backend:
        assert count_hits(backend) == len(KEYS)
        assert str(file) not in Path("/proc/self/maps").read_text()


def test_a_damaged_key_of_a_log_segment_is_a_gap() -> None:
    query = logs.LogQuery(series="abc", span=logs.Span(1, 5))
    damaged = query.key(query.span)[:-1] + "u"
    assert [step.segment for step in logs.plan(query, [damaged])] == [None]
