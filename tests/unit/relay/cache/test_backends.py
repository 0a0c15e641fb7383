"""The contract of the cache's backends, and how each survives damage, crashes and a lack of space."""

from __future__ import annotations

import os
import random
import shutil
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import pytest
import redis

from nodegate.errors import Unavailable
from nodegate.relay.cache import sqlite, valkey
from nodegate.relay.cache.backend import Backend, Counts, Origin, Selection, Stored
from nodegate.relay.cache.compression import Compressed, compress
from nodegate.relay.cache.sqlite import FILE_NAME, SqliteBackend, size_limit
from nodegate.relay.cache.state import Location
from nodegate.relay.cache.store import open_backend
from support import free_port, until_sync
from support.daemon.forked import Forked
from support.dataplane.valkey import cache_server

MIB = 2**20

Opener = Callable[..., Backend]


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(valkey, "TIMEOUT", 30.0)


@pytest.fixture(params=["embedded", pytest.param("server", marks=pytest.mark.extended)])
def opened(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Opener]:
    """Opens the same storage as often as it is called."""
    with ExitStack() as stack:
        url = stack.enter_context(cache_server())[0] if request.param == "server" else None

        def open_(max_bytes: int = 100 * MIB) -> Backend:
            location = Location(url=url, max_bytes=max_bytes)
            return stack.enter_context(closing(open_backend(tmp_path / "cache", location)))

        yield open_


def entry(key: str, value: bytes = b"value", **fields: object) -> tuple[str, Origin, bytes]:
    origin = {
        "pool": "main",
        "identity": "a",
        "method": "m",
        "request": "[]",
        "node": "one",
        "stored_at": 1.0,
        "anchor": "7:0xab",
    }
    return key, Origin(**(origin | fields)), value


def keys(backend: Backend) -> list[str]:
    return backend.keys_between("", "~", 10**6)


def test_entries_and_counts_are_shared_and_outlive_their_writer(opened: Opener) -> None:
    first = opened()
    first.put([entry("b", b"old"), entry("a", b"\0\xff"), entry("c", method="n", node="two")])
    first.put([entry("b", b"new")])
    for _ in range(2):
        first.record({"main": Counts(2, 1)}, ["a", "gone"], 5.0)
    first.close()
    second = opened()
    assert second.get(["b", "x", "a"], 100) == [
        Stored("one", "7:0xab", b"new"),
        None,
        Stored("one", "7:0xab", b"\0\xff"),
    ]
    assert second.get(["b", "c"], 1) == [Stored("one", "7:0xab", b"new"), Stored("two", "7:0xab", None)]
    assert (second.keys_between("b", "c", 9), second.keys_between("a", "z", 2)) == (["b"], ["a", "b"])
    usage = second.usage()
    assert {name: size.entries for name, size in usage.sizes.items()} == {("main", "m"): 2, ("main", "n"): 1}
    assert usage.counts == {"main": (4, 2)}
    second.remove(["a", "x"])
    assert keys(second) == ["b", "c"]


@pytest.mark.parametrize(
    ("selection", "deleted"),
    [
        (Selection(), "abcde"),
        (Selection(pool="other"), "b"),
        (Selection(pool="main", identity="a"), "ade"),
        (Selection(nodes=frozenset({"two"})), "de"),
        (Selection(nodes=frozenset({"two@bb", "absent"})), "e"),
        (Selection(method="n"), "c"),
        (Selection(text="0xAB"), "de"),  # the request of e was too long to record
    ],
)
def test_a_selection_deletes_exactly_its_entries(opened: Opener, selection: Selection, deleted: str) -> None:
    backend = opened()
    backend.put(
        [
            entry("a"),
            entry("b", pool="other"),
            entry("c", identity="b", method="n"),
            entry("d", node="two", request='["0xab"]'),
            entry("e", node="one@aa two@bb", request=""),
        ]
    )
    assert backend.delete(selection) == len(deleted)
    assert keys(backend) == sorted(set("abcde") - set(deleted))
    assert sum(size.entries for size in backend.usage().sizes.values()) == 5 - len(deleted)


def test_the_size_is_bounded_and_the_least_recently_used_entries_go(opened: Opener, tmp_path: Path) -> None:
    backend = opened(2 * MIB)
    for number in range(400):
        backend.put([entry(f"{number:03}", os.urandom(50_000), stored_at=float(number))])
        backend.record({}, ["000"], number + 0.5)
    backend.put([entry("huge", os.urandom(3 * MIB))])
    kept = keys(backend)
    assert kept == ["000", *map(str, range(401 - len(kept), 400))]
    assert 1.8 * MIB < backend.usage().sizes["main", "m"].bytes <= 2 * MIB
    assert sum(file.stat().st_size for file in tmp_path.glob("cache/*")) < 2.1 * MIB
    smaller = opened(MIB)
    smaller.shrink()
    assert 0.8 * MIB < smaller.usage().sizes["main", "m"].bytes <= MIB


@pytest.mark.parametrize(("random_bytes", "max_frame_bytes"), [(32, 69), (3000, 3600)])
def test_a_value_that_is_damaged_or_belongs_to_another_key_is_not_served(
    random_bytes: int, max_frame_bytes: int
) -> None:
    value = random.Random(1).randbytes(random_bytes).hex().encode()
    frame = compress("key", value)
    assert len(frame) <= max_frame_bytes
    assert Compressed("key", frame).decompress() == value
    assert Compressed("yek", frame).decompress() is None
    for offset in range(len(frame)):
        flipped = frame[:offset] + bytes([frame[offset] ^ 0x10]) + frame[offset + 1 :]
        assert Compressed("key", flipped).decompress() in (None, value)
        assert Compressed("key", frame[:offset]).decompress() is None


# ---- The embedded backend


def test_the_cache_leaves_a_reserve_on_the_disk() -> None:
    assert size_limit(1000 * MIB, 0, free=10**12, total=10**12) == 1000 * MIB
    assert size_limit(1000 * MIB, 100 * MIB, free=300 * MIB, total=1000 * MIB) == 144 * MIB
    assert size_limit(1000 * MIB, 500 * MIB, free=0, total=10_000 * MIB) == 0


def test_the_cache_gives_space_back_when_others_fill_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / FILE_NAME
    real = shutil.disk_usage(tmp_path)
    room = sqlite.MIN_RESERVE_BYTES + 20 * MIB
    monkeypatch.setattr(
        shutil, "disk_usage", lambda _: real._replace(total=1000 * MIB, free=room - file.stat().st_size)
    )
    with closing(SqliteBackend(tmp_path, 1000 * MIB)) as backend:
        for number in range(60):
            backend.put([entry(str(number), os.urandom(MIB // 2))])
        assert 30 < len(keys(backend)) <= 40
        room -= 18 * MIB
        backend.shrink()
        assert MIB < file.stat().st_size < 2.1 * MIB
    assert (tmp_path / "CACHEDIR.TAG").read_text().startswith("Signature: 8a477f597d28d172789f06886806bc55")


@pytest.mark.parametrize("damage", ["garbage", "half", "pages", "deleted", "directory"])
def test_a_damaged_file_is_replaced(tmp_path: Path, damage: str) -> None:
    directory = tmp_path / "cache"
    file = directory / FILE_NAME
    names = [str(number) for number in range(200)]
    with closing(SqliteBackend(directory, 100 * MIB)) as backend:
        backend.put([entry(name, os.urandom(2000)) for name in names])
        if damage in {"deleted", "directory"}:
            file.unlink() if damage == "deleted" else shutil.rmtree(directory)
        else:
            backend.close()
            content = file.read_bytes()
            kept = {"garbage": b"", "half": content[: len(content) // 2], "pages": content[:8192]}[damage]
            file.write_bytes(kept if damage == "half" else kept + os.urandom(len(content) - len(kept)))
        with suppress(Unavailable):
            assert not any(backend.get(names, 10**9))
        backend.put([entry("new")])
        assert keys(backend) == ["new"]


WRITER = """
import os, resource, sys, itertools, random, signal
from pathlib import Path
from nodegate.errors import Unavailable
from nodegate.relay.cache.backend import Origin
from nodegate.relay.cache.sqlite import SqliteBackend
from nodegate.relay.cache.compression import compress

backend = SqliteBackend(Path(sys.argv[1]), int(sys.argv[2]))
origin = Origin(pool="main", identity="a", method="m", request="[]", node="one", stored_at=1.0)
def put(key, size):
    backend.put([(key, origin, compress(key, random.Random(key).randbytes(size)))])
"""


def writer(directory: Path, max_bytes: int, program: str) -> Forked:
    command = ["python", "-c", WRITER + program, str(directory), str(max_bytes)]
    return Forked(command, stdout=subprocess.PIPE, text=True)


def assert_intact(directory: Path, size: int) -> int:
    """Every entry has the value that `WRITER` gave it, and the totals are right. Returns the number of entries."""
    with closing(SqliteBackend(directory, 10**10)) as backend:
        names = keys(backend)
        for name in names:
            (stored,) = backend.get([name], 1)
            assert stored is not None
            assert Compressed(name, stored.value or b"").decompress() == random.Random(name).randbytes(size)
        assert backend.usage().sizes["main", "m"].entries == len(names)
    return len(names)


def test_writers_that_are_killed_leave_only_whole_entries(tmp_path: Path) -> None:
    program = """
for number in itertools.count():
    try:
        put(f"{os.getpid()}-{number}", 200_000)
    except Unavailable:  # the other writer had the lock for too long
        continue
    print(flush=True)
"""
    for written in (5, 40, 75):
        with writer(tmp_path, 8 * MIB, program) as first, writer(tmp_path, 8 * MIB, program) as second:
            for process in (first, second):
                assert process.stdout is not None
                assert all(process.stdout.readline() for _ in range(written))
                process.kill()
        assert assert_intact(tmp_path, 200_000) >= 10


def test_a_write_that_fails_for_lack_of_space_loses_only_itself(tmp_path: Path) -> None:
    program = """
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
resource.setrlimit(resource.RLIMIT_FSIZE, (1_000_000, resource.RLIM_INFINITY))
try:
    for number in range(100):
        put(str(number), 100_000)
except Unavailable:
    print(number)
resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY,) * 2)
put("later", 100_000)
"""
    with writer(tmp_path, 100 * MIB, program) as process:
        written = int(process.communicate()[0])
    assert assert_intact(tmp_path, 100_000) == written + 1 > 1


def test_a_cache_ten_times_larger_than_memory_works(tmp_path: Path) -> None:
    """The process may map 24 MiB more than it needs to start."""
    program = """
put("0", 500_000)
mapped = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_AS, (mapped + 24 * 2**20,) * 2)
for number in range(520):
    put(str(number), 500_000)
print(sum(len(backend.get([str(number)], 1)[0].value) for number in range(520)))
"""
    with writer(tmp_path, 1000 * MIB, program) as process:
        assert int(process.communicate()[0]) > 240 * MIB
    (tmp_path / FILE_NAME).unlink()  # pytest keeps temporary directories


# ---- The shared backend


@pytest.mark.extended
def test_a_server_that_hangs_or_dies_is_reported_without_its_password(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(valkey, "TIMEOUT", 0.2)
    with cache_server() as (url, server), closing(valkey.ValkeyBackend(url, MIB, "")) as backend:
        for number in (signal.SIGSTOP, signal.SIGKILL):
            server.send_signal(number)

            def fails() -> bool:
                try:
                    backend.get(["a"], 1)
                except Unavailable as error:
                    return "secret" not in str(error)
                return False

            until_sync(fails, what="a read fails")


@pytest.mark.extended
def test_the_cache_takes_half_of_a_servers_memory_and_survives_the_loss_of_any_key() -> None:
    with (
        cache_server("--maxmemory", "8mb") as (url, _),
        closing(valkey.ValkeyBackend(url.replace("redis", "valkey"), 100 * MIB, "")) as backend,
        redis.Redis.from_url(url) as client,
    ):
        for lost in ("origins", "used", "keys", "sizes", "value:sizes-99"):
            for number in range(100):
                backend.put([entry(f"{lost}-{number}", os.urandom(100_000))])
            assert backend.get([f"{lost}-99"], 1)[0] is not None
            assert backend.usage().limit == 4 * MIB
            assert len(client.keys(f"{valkey.PREFIX}value:*")) <= 42
            client.delete(valkey.PREFIX + lost)
        client.flushall()
        client.script_flush()
        backend.put([entry("new")])
        assert keys(backend) == ["new"]


RESTRICTED_USERS = {
    "without dangerous commands": ("--user", "app", "on", ">pass", "~nodegate:*", "+@all", "-@dangerous"),
    "with INFO renamed": (
        "--user",
        "app",
        "on",
        ">pass",
        "~*",
        "+@all",
        "--rename-command",
        "INFO",
        "HIDDEN",
    ),
}


@pytest.mark.extended
@pytest.mark.parametrize("options", RESTRICTED_USERS.values(), ids=RESTRICTED_USERS.keys())
def test_every_operation_works_for_a_user_who_cannot_run_info(options: tuple[str, ...]) -> None:
    with (
        cache_server(*options) as (url, _),
        closing(valkey.ValkeyBackend(url.replace(":secret@", "app:pass@"), MIB, "")) as backend,
    ):
        backend.put([entry("a"), entry("b"), entry("c", node="two")])
        backend.record({"main": Counts(2, 1)}, ["a"], 5.0)
        backend.remove(["b"])
        backend.shrink()
        assert backend.delete(Selection(nodes=frozenset({"two"}))) == 1
        assert keys(backend) == ["a"]
        assert backend.get(["a"], 1) == [Stored("one", "7:0xab", b"value")]
        assert backend.usage().limit == MIB


@pytest.mark.extended
def test_the_cache_stays_within_a_maxmemory_that_it_cannot_read_and_keeps_storing() -> None:
    options = ("--maxmemory", "8mb", *RESTRICTED_USERS["without dangerous commands"])
    with (
        cache_server(*options) as (url, _),
        closing(valkey.ValkeyBackend(url.replace(":secret@", "app:pass@"), 100 * MIB, "")) as backend,
    ):
        for number in range(200):
            backend.put([entry(f"{number:03}", os.urandom(100_000), stored_at=float(number))])
            backend.record({"main": Counts(0, 1)}, [], float(number))
        kept = keys(backend)
        assert kept == [f"{number:03}" for number in range(200 - len(kept), 200)]
        assert 3 * MIB < backend.usage().sizes["main", "m"].bytes < 8 * MIB


@pytest.mark.extended
@pytest.mark.parametrize("serves_stale_data", ["yes", "no"])
def test_after_a_failover_behind_one_address_the_next_operation_reaches_the_new_primary(
    serves_stale_data: str,
) -> None:
    """The address moves when both servers change their ports, which leaves open connections as they are."""
    with (
        cache_server("--replica-serve-stale-data", serves_stale_data) as (url, _),
        cache_server() as (second_url, _),
        redis.Redis.from_url(url) as former,
        redis.Redis.from_url(second_url) as promoted,
        closing(valkey.ValkeyBackend(url, MIB, "")) as relay,
        closing(valkey.ValkeyBackend(url, MIB, "")) as daemon,
        closing(valkey.ValkeyBackend(url, MIB, "")) as reader,
    ):
        for backend in (relay, daemon, reader):
            backend.put([entry("old")])
        former.config_set("port", free_port())
        promoted.config_set("port", urlsplit(url).port)
        former.replicaof("127.0.0.1", free_port())

        relay.put([entry("new")])
        daemon.shrink()
        reader.record({"main": Counts(1, 0)}, ["old"], 5.0)
        assert [keys(backend) for backend in (relay, daemon, reader)] == [["new"]] * 3


def test_closing_the_embedded_cache_lets_another_thread_finish_its_query(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = SqliteBackend(tmp_path / "cache", MIB)
    backend.put([entry("a")])
    has_begun = threading.Event()
    is_closed = threading.Event()
    typed_rows = sqlite._typed_rows

    def paused(*arguments):
        has_begun.set()
        is_closed.wait()
        return typed_rows(*arguments)

    monkeypatch.setattr(sqlite, "_typed_rows", paused)
    with ThreadPoolExecutor() as pool:
        found = pool.submit(keys, backend)
        has_begun.wait()
        backend.close()
        is_closed.set()
        assert found.result() == ["a"]
    assert not [each for each in psutil.Process().open_files() if Path(each.path).is_relative_to(tmp_path)]
