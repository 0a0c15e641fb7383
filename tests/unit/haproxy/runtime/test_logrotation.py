"""The access log is rotated at its size limit, three older files are kept, and lost lines are reported."""

from __future__ import annotations

import fcntl
import os
import shutil
import signal
from pathlib import Path

import pytest

from nodegate.errors import Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime import logpipe
from nodegate.haproxy.runtime.alive import alive
from nodegate.haproxy.runtime.logpipe import AccessLog, has_writer, rotate
from nodegate.haproxy.runtime.logwriter import Log
from support import freeze, until_sync

LINE = b'{"id":"a"}\n'


def older(log: Path, names: str = "access.log.*") -> list[bytes]:
    """What the older logs hold, the newest first."""
    return [path.read_bytes() for path in sorted(log.parent.glob(names))]


@pytest.mark.parametrize("follows", [True, False], ids=["writer", "writer of an earlier release"])
def test_a_log_is_put_aside_once_it_is_too_large_and_the_oldest_goes(tmp_path: Path, follows: bool) -> None:
    log = tmp_path / "access.log"
    lost = tmp_path / "lost"
    assert not rotate(log, 10, lost)
    with log.open("ab") as plain:
        writer = Log(str(log), str(lost)) if follows else None
        for number in range(5):
            if writer is not None:
                writer.append(b"%d" % number * 20)
            else:
                plain.write(b"%d" % number * 20)
                plain.flush()
            assert rotate(log, 10, lost)
            assert log.stat().st_size == 0
        assert not rotate(log, 10, lost)
    assert older(log) == [b"4" * 20, b"3" * 20, b"2" * 20]


def test_a_disk_without_space_for_a_copy_leaves_all_logs_unchanged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = tmp_path / "access.log"
    log.write_bytes(LINE)
    (tmp_path / "access.log.1").write_bytes(b"older")

    def full(source: Path, target: Path) -> None:
        target.write_bytes(b"half")
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(shutil, "copyfile", full)
    with pytest.raises(Unavailable, match=r"cannot be rotated: No space left"):
        rotate(log, 5, tmp_path / "lost")
    assert (log.read_bytes(), older(log)) == (LINE, [b"older"])


@pytest.fixture
def paths(tmp_path: Path) -> Paths:
    (tmp_path / "haproxy").mkdir()
    return Paths(directory=tmp_path / "haproxy")


@pytest.mark.parametrize("name", ["haproxy.log", "subscriptions.log"])
def test_the_output_of_a_running_process_is_bounded(paths: Paths, name: str) -> None:
    log = paths.directory / name
    with log.open("ab", buffering=0) as output:
        for letter in (b"a", b"b"):
            output.write(letter * (logpipe.MAX_OUTPUT_BYTES + 1))
            AccessLog(paths, 1000).look()
        output.write(b"c")
    assert [(text[:1], len(text)) for text in older(log, f"{name}*")] == [
        (b"c", 1),
        (b"b", logpipe.MAX_OUTPUT_BYTES + 1),
    ]


def test_lost_lines_are_reported_as_a_fault_for_a_limited_time(tmp_path: Path, paths: Paths) -> None:
    log = AccessLog(paths, 1000)
    lost = paths.lost_lines
    log.look()
    assert (log.faults, log.lost_lines()) == ((), 0)
    lost.write_text("00000000000000000007\n")
    log.look()
    assert log.lost_lines() == 7
    (fault,) = log.faults
    assert fault == f"lines of {tmp_path / 'access.log'} are lost: writing to the disk fails"
    os.utime(lost, (0, 0))
    log.look()
    assert log.faults == ()


def test_dropped_lines_count_as_lost_but_only_many_are_a_fault(paths: Paths) -> None:
    log = AccessLog(paths, 1000)
    log.dropped(17, 5)  # before this nodegate came
    log.look()
    assert (log.faults, log.lost_lines()) == ((), 5)
    log.dropped(17, 9)
    log.dropped(18, 0)  # after a reload
    log.look()
    assert (log.faults, log.lost_lines()) == ((), 9)
    assert "dropped 9 lines" in str(log.note())
    log.dropped(18, 5000)
    log.look()
    assert "does not keep up" in log.faults[0]


def test_a_writer_that_was_killed_is_replaced_and_no_line_is_lost(paths: Paths) -> None:
    log = AccessLog(paths, 1_000_000)
    lines, writer = logpipe.start_child_writer(paths)  # `lines` is HAProxy's end
    assert has_writer(paths.lost_lines), "it is known from its first moment on"
    assert not log.look()
    os.kill(writer, signal.SIGKILL)
    until_sync(lambda: not alive(writer), what="the writer is gone")
    os.write(lines, LINE * 3)
    assert log.look()
    until_sync(lambda: older(paths.access_log, "access.log") == [LINE * 3], what="the lines are written")
    assert not log.look()
    os.close(lines)
    until_sync(lambda: not has_writer(paths.lost_lines), what="the new writer ends with HAProxy")
    assert not log.look()


def test_a_frozen_writer_is_replaced_once_lines_wait_for_it(paths: Paths) -> None:
    log = AccessLog(paths, 1_000_000)
    lines, writer = logpipe.start_child_writer(paths)
    freeze(writer)
    assert not any(log.look() for _ in range(20))
    assert alive(writer), "an idle writer looks the same"
    os.write(lines, LINE * 3)
    until_sync(log.look, what="the writer is replaced")
    until_sync(lambda: older(paths.access_log, "access.log") == [LINE * 3], what="the lines are written")
    os.close(lines)
    until_sync(lambda: not alive(writer), what="the frozen one is gone")


def test_a_writer_is_known_by_its_lock(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    lost = tmp_path / "lost"
    Log(str(log), str(lost)).append(LINE)
    with lost.open("rb") as file, pytest.raises(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
