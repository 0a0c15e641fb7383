"""Entries on their way to the backend, and which reads may run on the event loop."""

from __future__ import annotations

import asyncio
import itertools
import math
import os
import sqlite3
import threading
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from nodegate.errors import Unavailable
from nodegate.relay.cache import sqlite, writer
from nodegate.relay.cache.backend import Origin, Selection
from nodegate.relay.cache.compression import Compressed
from nodegate.relay.cache.sqlite import FILE_NAME, SqliteBackend
from nodegate.relay.cache.writer import MAX_INLINE_BYTES, Writer, mark_deletion
from support import until

INCOMPRESSIBLE = Random(1).randbytes(2**20)


class GatedBackend(SqliteBackend):
    """Writes wait for the `gate`. `groups` has the keys of each one that has begun."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, 2**30)
        self.gate = threading.Event()
        self.groups: list[list[str]] = []
        self.writer = Writer(self, directory)

    def put(self, entries: Sequence[tuple[str, Origin, bytes]]) -> None:
        self.groups.append([key for key, _, _ in entries])
        self.gate.wait()
        if "failing" in self.groups[-1]:
            raise Unavailable("the disk is full")
        super().put(entries)

    def queue(self, key: str, value: bytes = b"value") -> None:
        self.writer.put([(key, origin(), value)])

    async def stored_keys(self) -> list[str]:
        """Once all that is pending has been written."""
        self.gate.set()
        await self.writer.flush(list(self.writer.pending_keys))
        return self.keys_between("", "~", 1000)


def origin() -> Origin:
    return Origin(pool="main", identity="a", method="m", request="[]", node="one", stored_at=time.time())


@pytest.fixture
async def backend(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[GatedBackend]:
    monkeypatch.setattr(writer, "WRITE_INTERVAL", 3600)
    monkeypatch.setattr(writer, "WRITE_WAIT", 3600)
    monkeypatch.setattr(sqlite, "size_limit", lambda max_bytes, *_: max_bytes)
    with closing(GatedBackend(tmp_path)) as backend:
        yield backend
        backend.gate.set()
        await backend.writer.close()


async def test_entries_that_wait_are_written_together_as_soon_as_one_is_needed(backend: GatedBackend) -> None:
    values = {"large": os.urandom(MAX_INLINE_BYTES + 1), "small": b"value"}
    backend.queue("first")
    await until(lambda: backend.groups)
    for key, value in values.items():
        backend.queue(key, value)
    backend.gate.set()
    await backend.writer.flush(["small"])
    assert backend.groups == [["first"], ["large", "small"]]
    for key, value in values.items():
        (stored,) = backend.get([key], 2**20)
        assert stored is not None
        assert Compressed(key, stored.value or b"").decompress() == value


async def test_a_stalled_backend_costs_entries_and_not_memory(backend: GatedBackend) -> None:
    for number in range(50):
        backend.queue(f"{number:02}", INCOMPRESSIBLE)
    assert len(await backend.stored_keys()) == writer.MAX_PENDING_BYTES // 2**20
    backend.queue("later")
    assert "later" in await backend.stored_keys()


async def test_entries_that_the_thread_cannot_compress_in_time_are_not_dropped(backend: GatedBackend) -> None:
    keys = [f"{number:02}" for number in range(50)]
    for key in keys:
        backend.queue(key, bytes(2**20))
    assert await backend.stored_keys() == keys


async def test_entries_that_wait_for_room_are_not_dropped(backend: GatedBackend) -> None:
    async def queue(key: str) -> None:
        await backend.writer.wait_for_room()
        backend.queue(key, INCOMPRESSIBLE)

    keys = [f"{number:02}" for number in range(50)]
    queuing = asyncio.gather(*map(queue, keys))
    await until(lambda: backend.groups)
    assert len(backend.writer.pending_keys) == writer.MAX_PENDING_BYTES // 2**20
    backend.gate.set()
    await queuing
    assert await backend.stored_keys() == keys


async def test_entries_that_are_queued_together_are_all_kept_when_they_fill_the_queue(
    backend: GatedBackend,
) -> None:
    keys = [f"{number:02}" for number in range(writer.MAX_PENDING_BYTES // 2**20 + 2)]
    backend.writer.put([(key, origin(), INCOMPRESSIBLE) for key in keys])
    assert await backend.stored_keys() == keys


async def test_a_failed_write_does_not_stop_the_queue(backend: GatedBackend) -> None:
    backend.queue("failing")
    assert await backend.stored_keys() == []
    backend.queue("later")
    assert await backend.stored_keys() == ["later"]


async def test_a_deletion_covers_the_entries_that_wait_or_are_being_written(
    backend: GatedBackend, tmp_path: Path
) -> None:
    backend.queue("being written")
    await until(lambda: backend.groups)
    backend.queue("waiting")
    await asyncio.sleep(0.001)  # for distinct timestamps
    mark_deletion(tmp_path)
    assert backend.delete(Selection()) == 0
    await asyncio.sleep(0.001)
    backend.queue("later")
    assert await backend.stored_keys() == ["later"]


async def test_closing_writes_what_is_pending(backend: GatedBackend) -> None:
    backend.gate.set()
    for number in range(5):
        backend.queue(str(number), bytes(writer.MAX_GROUP_BYTES // 2))
    await backend.writer.close()
    assert len(backend.keys_between("", "~", 1000)) == 5


def test_reads_leave_the_event_loop_while_the_disk_is_slow_or_the_file_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite, "SLOW_READ", math.inf)
    monkeypatch.setattr(sqlite, "STALLED_READ", math.inf)
    with closing(SqliteBackend(tmp_path, 2**30)) as backend:
        backend.put([("a", origin(), b"value")])
        assert backend.get_nowait(["a"], 1000) is None  # connecting may take long
        found = backend.get(["a", "b"], 1000)
        assert backend.get_nowait(["a", "b"], 1000) == found

        with closing(sqlite3.connect(tmp_path / FILE_NAME)) as other:
            other.execute("BEGIN IMMEDIATE")
            assert backend.get_nowait(["a", "b"], 1000) == found  # a writer blocks no reader

        (tmp_path / FILE_NAME).unlink()
        assert backend.get_nowait(["a"], 1000) is None
        assert backend.get(["a"], 1000) == [None]
        assert backend.get_nowait(["a"], 1000) == [None]

        with monkeypatch.context() as slow:
            slow.setattr(sqlite, "SLOW_READ", -1.0)
            slow.setattr(sqlite, "_blocks_read", itertools.count().__next__)
            slow.setattr(sqlite, "SLOW_DISK_MEMORY", math.inf)
            assert backend.get_nowait([str(number) for number in range(90)], 1000) is None  # cut short
        assert backend.get_nowait(["a"], 1000) is None
