"""The journal through which filters survive a restart of the relay: a JSON line for each creation, poll and removal.

It stores the last block that each filter's client has polled. The next relay fetches the changes since then from the
nodes. An outdated file would make clients get logs twice, so it is deleted if a write fails. Writes are not synced to
disk, so a file from before a reboot is ignored."""

from __future__ import annotations

import asyncio
import fcntl
import logging
import os
from collections.abc import Iterable
from contextlib import suppress
from io import FileIO
from pathlib import Path

import msgspec

from nodegate.chains.evm.relay.feed import Position

log = logging.getLogger("nodegate.subscriptions")

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

SLACK_BYTES = 2**20
"""The least growth, in bytes, after which the filter journal is compacted. It must also have doubled
since its last compaction."""

MAX_FILE_BYTES = 256 * 2**20
"""The size of the largest journal that is read. The memory budget for filters keeps the file well below it."""

HANDOVER_TIMEOUT = 5.0
"""Seconds to wait for a replaced relay to release its lock on the journal."""
HANDOVER_CHECK_INTERVAL = 0.02
"""Seconds between attempts to lock the journal."""


class Polled(msgspec.Struct, tag="polled", array_like=True):
    """The journal record of a filter's poll."""

    name: str
    used: float
    """The time of the filter's last use, in seconds of the monotonic clock, which all processes share until a
    reboot."""
    position: Position


class Created(Polled, tag="created"):
    """The journal record of a new filter, with everything needed to restore it."""

    pool: str
    client_id: str
    params: str
    """The filter's topic and criteria as JSON, in the form of eth_subscribe's parameters."""


class Removed(msgspec.Struct, tag="removed", array_like=True):
    name: str


Record = Created | Polled | Removed

_DECODER = msgspec.json.Decoder(Record)


def parse_journal(text: bytes, boot: bytes) -> list[Created]:
    """Return the filters that exist at the end of a journal, or none if it was written before the machine's last
    reboot. Raises ValueError if it is damaged."""
    # An unfinished last line is ignored: its relay died while writing it, and so never responded to the client.
    first, *lines = text.split(b"\n")[:-1]
    if first != boot:
        return []
    filters: dict[str, Created] = {}
    for record in map(_DECODER.decode, lines):
        if isinstance(record, Created):
            filters[record.name] = record
        elif isinstance(record, Removed):
            filters.pop(record.name, None)
        elif (known := filters.get(record.name)) is not None:
            known.used = record.used
            known.position = record.position
    return list(filters.values())


class FilterJournal:
    """The file that records the filters. One relay at a time locks it, from `open` to `close`.

    Failures are logged, and never reach a client."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock: FileIO | None = None
        self._file: FileIO | None = None
        # The file size in bytes above which the journal is compacted.
        self._rewrite_at = 0

    @property
    def is_current(self) -> bool:
        """Whether the file reflects all filters. It is False after a failed write, until the file has been written
        again from scratch."""
        return self._file is not None

    @property
    def is_full(self) -> bool:
        return self._file is not None and self._file.tell() > self._rewrite_at

    async def open(self) -> list[Created]:
        """Wait until the previous relay has closed the journal, and return the filters in it.

        The caller must then call `rewrite`; until it does, appended records are ignored."""
        try:
            await self._acquire()
            with self._path.open("rb") as file:
                if os.fstat(file.fileno()).st_size > MAX_FILE_BYTES:
                    raise ValueError("it is too large")
                return parse_journal(file.read(), _boot())
        except FileNotFoundError:
            return []
        except (OSError, ValueError) as error:
            log.warning("the filters in %s cannot continue: %s", self._path, error)
            return []

    def append(self, record: Record) -> None:
        if self._file is None:
            return
        try:
            _write(self._file, msgspec.json.encode(record) + b"\n")
        except OSError as error:
            self._discard(error)

    def rewrite(self, filters: Iterable[Created]) -> None:
        """Replace the file by one with only these `filters`."""
        if self._lock is None:
            return
        self._close_file()
        draft = self._path.with_suffix(".new")
        try:
            self._file = _create(draft)
            _write(self._file, _boot() + b"\n" + msgspec.json.Encoder().encode_lines(filters))
            draft.replace(self._path)
        except OSError as error:
            with suppress(OSError):
                draft.unlink()
            self._discard(error)
        else:
            size = self._file.tell()
            self._rewrite_at = size + max(size, SLACK_BYTES)

    def close(self) -> None:
        self._close_file()
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    async def _acquire(self) -> None:
        """Lock the journal, waiting for the previous relay to release it. Raises OSError.

        If that relay hangs, this takes the lock by force, but still raises TimeoutError. The caller then starts without
        the old filters, which the hung relay might yet change."""
        path = self._path.with_suffix(".lock")
        self._lock = _create(path)
        for _ in range(round(HANDOVER_TIMEOUT / HANDOVER_CHECK_INTERVAL)):
            with suppress(BlockingIOError):
                fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return
            await asyncio.sleep(HANDOVER_CHECK_INTERVAL)
        # The previous relay process hangs and keeps its lock on the journal. Take the lock by force, by replacing the
        # lock file with a new one.
        self.close()
        path.unlink()
        self._lock = _create(path)
        fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        raise TimeoutError("the previous relay still has them")

    def _discard(self, error: OSError) -> None:
        """Delete the journal after a failed write, so that the next relay restores no outdated positions."""
        log.warning("filters will not outlast the relay: %s cannot be written: %s", self._path, error)
        self._close_file()
        # Deleting fails on a read-only file system. That is safe: the next relay cannot create its lock there, and so
        # does not read the outdated journal.
        with suppress(OSError):
            self._path.unlink()

    def _close_file(self) -> None:
        if self._file is not None:
            with suppress(OSError):
                self._file.close()
            self._file = None


def _boot() -> bytes:
    return BOOT_ID.read_bytes().strip()


def _create(path: Path) -> FileIO:
    return FileIO(path, "w", opener=lambda name, flags: os.open(name, flags, 0o600))


def _write(file: FileIO, data: bytes) -> None:
    """Write all of the data, continuing after partial writes. Raises OSError."""
    rest = memoryview(data)
    while rest:
        rest = rest[file.write(rest) :]
