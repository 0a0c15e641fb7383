"""The files through which the daemon and the guard exchange stored API keys and their usage (`guard/keys/`).

`api-keys` has tab-separated fields, and lists are separated by spaces. Its first line has a digest of the rest, the
format's version (1), today and the first day of the next month (in days since the epoch), and the number of keys. Each
further line has one key's permissions and limits, and its usage on other gateways and earlier days.

`key-usage-DAY.v1` has that day's counters: a random id, the number of records, and the records. `Record` in
`guard/keys/counters.zig` describes them."""

from __future__ import annotations

import asyncio
import re
import struct
from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import suppress
from datetime import date, timedelta
from functools import lru_cache
from hashlib import sha256
from pathlib import Path

from nodegate.base.files.kept import keep
from nodegate.base.files.private import set_aside
from nodegate.base.files.reserve import Purpose
from nodegate.errors import Unavailable
from nodegate.haproxy.config.firewall.counters import TUNNELS
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.streams import SHOW_STREAMS, names_of, shut_down
from nodegate.haproxy.runtime.socket import RuntimeSocket, WorkerSocket
from nodegate.haproxy.runtime.store import make_private
from nodegate.haproxy.runtime.tables import read_counter
from nodegate.haproxy.runtime.workers import all_workers
from nodegate.model.api_keys import (
    LAST_COLUMNS,
    NOTIFICATIONS,
    POOL_SEPARATOR,
    CallTotals,
    EnforcedKey,
    UsageCount,
    UsagePart,
    next_month,
)

PART_RECORDS = 5000
"""The number of API key usage counters per chunk. The daemon reads, stores and shares usage in such chunks. Compressed,
one usually takes 60 KiB, and under 400 KiB even with random names of the greatest length."""

MAX_RECORDS = 1_000_000
"""The most records in a file of usage counters. A file whose header claims more is treated as corrupt."""

_EPOCH = date(1970, 1, 1)
_HEADER = struct.Struct("=QQ")
_RECORD = struct.Struct("=QQII64s64s")
_NOTIFICATIONS_MARK = "~"
_NO_CALLS = CallTotals()
_COUNTER_FILE = re.compile(r"key-usage-([0-9]{1,6})\.v1")


class KeyFiles:
    """Writes the API keys for the guard, and reads its usage counters, in HAProxy's directory. Methods raise
    Unavailable."""

    def __init__(self, paths: Paths) -> None:
        self._paths = paths
        self._runtime = RuntimeSocket(paths.runtime_socket, timeout=2.0)
        self._digests: dict[str, bytes] = {}
        """The hash of each chunk of the counter files when it was last read, so that unchanged chunks are skipped."""

    async def publish(
        self, keys: Collection[EnforcedKey], others: Mapping[str, CallTotals], today: date
    ) -> None:
        """Replace the API keys that the guard enforces. They are active on return if HAProxy responds, and otherwise as
        soon as it can load them.

        - `others`: by key name, the usage that the guard cannot see in its own counters for today, such as that of
          other gateways and earlier days."""
        if await asyncio.to_thread(self._write, keys, others, today):
            with suppress(Unavailable):
                await self._runtime.send(["nodegate keys"])

    def _write(self, keys: Collection[EnforcedKey], others: Mapping[str, CallTotals], today: date) -> bool:
        lines = [f"\t1\t{(today - _EPOCH).days}\t{(next_month(today) - _EPOCH).days}\t{len(keys)}\n"]
        lines += (_line(key, others.get(key.name, _NO_CALLS)) for key in keys)
        text = "".join(lines).encode()
        digest = sha256(text).hexdigest()[:16].encode()
        file = self._paths.api_keys
        if not keys and not file.exists():
            return False
        make_private(file.parent)
        return keep(file, digest + text, reserve=Purpose.CHANGES)

    def counter_files(self) -> dict[date, Path]:
        found = (
            (_COUNTER_FILE.fullmatch(path.name), path) for path in self._paths.directory.glob("key-usage-*")
        )
        return {_EPOCH + timedelta(int(name[1])): path for name, path in found if name}

    def read_counters(self, day: date, file: Path) -> tuple[str, list[UsagePart]]:
        """Read one day's file of API key usage. Return the file's id, and the chunks of counters that have changed
        since the last read. Blocks.

        A corrupt file is moved aside. From a truncated file, the complete records are read."""
        try:
            data = file.read_bytes()
            number, count = _HEADER.unpack_from(data) if len(data) >= _HEADER.size else (0, 0)
            if count > MAX_RECORDS:
                set_aside(file)
                count = 0
        except OSError as error:
            raise Unavailable(f"{file} cannot be read: {error.strerror}") from error
        records = memoryview(data)[_HEADER.size :]
        records = records[: min(count, len(records) // _RECORD.size) * _RECORD.size]
        parts: list[UsagePart] = []
        size = PART_RECORDS * _RECORD.size
        for start in range(0, len(records), size):
            chunk = records[start : start + size]
            source = f"{number:016x}-{start // size}"
            if self._digests.get(source) != (digest := sha256(chunk).digest()):
                self._digests[source] = digest
                parts += _parts(day, source, chunk, records)
        return f"{number:016x}", parts

    async def may_change(self) -> bool:
        """Whether the usage counters may still change, because HAProxy is running."""
        try:
            await self._runtime.send(["show version"])
        except Unavailable:
            return False
        return True

    def forget_reads(self) -> None:
        """Make the next `read_counters` return all usage, including the parts that have not changed."""
        self._digests.clear()

    async def close_tunnels(self, names: Collection[str]) -> None:
        """Close the event streams and WebSockets that clients with the named API keys have open directly to a node.
        WebSockets that end at the relay are closed by the relay itself."""
        async for worker in all_workers(self._runtime, RuntimeSocket(self._paths.master_socket)):
            await _close_tunnels(worker, names)


async def _close_tunnels(worker: RuntimeSocket | WorkerSocket, names: Collection[str]) -> None:
    (table,) = await worker.send([wire.show_table(TUNNELS)])
    tracked = read_counter(table, "conn_cur") if " key=" in table else {}
    entries = (entry.partition("|") for entry, count in tracked.items() if count)
    if numbers := {number for name, _, number in entries if name in names}:
        (streams,) = await worker.send([SHOW_STREAMS])
        await worker.send([shut_down(name) for name in names_of(streams, numbers)])


def _line(key: EnforcedKey, others: CallTotals) -> str:
    """Format one key's line of the file `api-keys`.

    New columns must go last, where workers of the preceding release ignore them. The key's past usage (`others`) is
    written only where a quota needs it, and is otherwise 0. That avoids rewriting the file whenever an unlimited key is
    used."""
    columns = (
        _first_columns(key),
        others.day * bool(key.calls_per_day),
        others.month * bool(key.calls_per_month),
        key.units_per_day,
        key.units_per_month,
        others.day_units * bool(key.units_per_day),
        others.month_units * bool(key.units_per_month),
        key.address_per_10s,
        key.address_per_1m,
        *(_column(getattr(key, name)) for name in LAST_COLUMNS),
    )
    return "\t".join(map(str, columns)) + "\n"


@lru_cache(maxsize=65_536)
def _first_columns(key: EnforcedKey) -> str:
    fields = key[: EnforcedKey._fields.index("origins") + 1]
    return "\t".join(map(_column, fields))


def _column(value: object) -> str:
    return " ".join(value) if isinstance(value, tuple) else str(value)


def _parts(day: date, source: str, chunk: memoryview, records: memoryview) -> list[UsagePart]:
    """Decode a chunk of the API keys' usage file. Each pool gets one `UsagePart` for calls and one for notifications.
    Records with the same key and method are summed, because two processes may each have added one.

    - `source`: the chunk's name, from which each result's unique name is built.
    - `records`: all records of the file, in which the pools' names are looked up."""
    pools = {0: ""}
    sums: defaultdict[str, dict[tuple[str, str], UsageCount]] = defaultdict(dict)
    for calls, units, ready, pool, key, method in _RECORD.iter_unpack(chunk):
        if not ready or not (calls or units):
            continue
        if pool not in pools:
            pools[pool] = _pool_suffix(records, pool)
        part = source + pools[pool]
        count = UsageCount(_name(key), _name(method), calls, units)
        if count.method.startswith(_NOTIFICATIONS_MARK):
            part = NOTIFICATIONS + part
            count = UsageCount(count.key, count.method.removeprefix(_NOTIFICATIONS_MARK), units, 0)
        if twin := sums[part].get(count[:2]):
            count = count._replace(calls=count.calls + twin.calls, units=count.units + twin.units)
        sums[part][count[:2]] = count
    return [UsagePart(day=day, source=part, counts=list(counts.values())) for part, counts in sums.items()]


def _pool_suffix(records: memoryview, number: int) -> str:
    """Return `@POOL`, the suffix that labels a chunk of usage counters with its pool. The pool's name is read from
    entry `number` of the usage file, counted from 1. Return "" if the file is too short."""
    if number * _RECORD.size > len(records):
        return ""
    *_, pool = _RECORD.unpack_from(records, (number - 1) * _RECORD.size)
    return POOL_SEPARATOR + _name(pool)


def _name(padded: bytes) -> str:
    return padded.rstrip(b"\0").decode("ascii", "replace")
