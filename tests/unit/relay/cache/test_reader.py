"""Single keys are read in groups."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import closing
from pathlib import Path

import pytest

from nodegate.errors import Unavailable
from nodegate.relay.cache import reader, sqlite
from nodegate.relay.cache.backend import Origin, Stored
from nodegate.relay.cache.reader import Reader
from nodegate.relay.cache.sqlite import SqliteBackend

ORIGIN = Origin(pool="main", identity="a", method="m", request="[]", node="one", stored_at=1.0)
VALUES = {key: key.encode() * 1000 for key in "abc"}


class RecordingBackend(SqliteBackend):
    """`reads` has the keys of each read. One that includes `!` fails."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, 2**30)
        self.reads: list[str] = []
        self.reader = Reader(self)

    def get_nowait(self, keys: Sequence[str], max_bytes: int) -> None:
        return None

    def get(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
        self.reads.append("".join(keys))
        if "!" in keys:
            raise Unavailable("the disk has failed")
        return super().get(keys, max_bytes)

    async def values(self, keys: str) -> list[bytes | None]:
        return [row and row.value for row in await asyncio.gather(*map(self.reader.get_one, keys))]


@pytest.fixture
async def backend(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[RecordingBackend]:
    monkeypatch.setattr(reader, "READ_TIMEOUT", 3600)
    monkeypatch.setattr(sqlite, "size_limit", lambda max_bytes, *_: max_bytes)
    with closing(RecordingBackend(tmp_path)) as backend:
        backend.put([(key, ORIGIN, value) for key, value in VALUES.items()])
        yield backend
        await backend.reader.close()


async def test_simultaneous_keys_share_a_read_even_if_a_client_leaves(backend: RecordingBackend) -> None:
    backend.reader.get_one("c").cancel()
    assert await backend.values("axba") == [VALUES["a"], None, VALUES["b"], VALUES["a"]]
    assert backend.reads == ["caxba"]


async def test_large_values_are_read_in_steps(
    backend: RecordingBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader, "MAX_READ_BYTES", 10)
    assert await backend.values("abc") == list(VALUES.values())
    assert backend.reads == ["abc", "bc", "c"]


async def test_a_failed_read_is_a_miss_for_its_whole_group(backend: RecordingBackend) -> None:
    assert await backend.values("a!") == [None, None]
    assert backend.reader.retry_at > 0
