"""The program that appends HAProxy's lines to the access log."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from nodegate.haproxy.runtime import logwriter
from support import TEST_TIMEOUT

LINE = b'{"id":"a"}\n'


def lost_lines(lost: Path) -> int:
    return int(lost.read_text())


def written(log: Path, *chunks: bytes) -> bytes:
    """What stands in the log after these chunks went through the program."""
    process = subprocess.Popen(
        [sys.executable, "-I", "-S", logwriter.__file__, log, log.with_suffix(".lost")], stdin=subprocess.PIPE
    )
    assert process.stdin is not None
    for chunk in chunks:
        process.stdin.write(chunk)
        process.stdin.flush()
    process.stdin.close()
    assert process.wait(TEST_TIMEOUT) == 0
    return log.read_bytes()


def test_lines_are_appended_and_notices_left_out(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    log.write_bytes(b"{}\n")
    assert written(log, LINE + b"Proxy clients started.\n" + LINE) == b"{}\n" + LINE * 2
    assert lost_lines(tmp_path / "access.lost") == 0


def test_a_line_in_two_pieces_is_written_as_one(tmp_path: Path) -> None:
    assert written(tmp_path / "access.log", LINE[:4], LINE[4:] + LINE[:2], LINE[2:]) == LINE * 2


def test_a_line_without_an_end_is_not_written(tmp_path: Path) -> None:
    assert written(tmp_path / "access.log", LINE + b'{"id":"b') == LINE


def test_it_goes_on_in_a_new_file_when_the_log_was_renamed(tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    log = logwriter.Log(str(path), str(tmp_path / "lost"))
    log.append(LINE)
    path.rename(tmp_path / "access.log.1")
    log.append(LINE * 2)
    assert ((tmp_path / "access.log.1").read_bytes(), path.read_bytes()) == (LINE, LINE * 2)


def test_a_disk_that_fills_up_costs_whole_lines_and_they_are_counted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "access.log"
    lost = tmp_path / "lost"
    log = logwriter.Log(str(path), str(lost))
    room = len(LINE) * 2 + 5
    write = os.write

    def narrow(handle: int, data: bytes) -> int:
        nonlocal room
        if room == 0:
            raise OSError(errno.ENOSPC, "No space left on device")
        count = write(handle, data[:room])
        room -= count
        return count

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", narrow)
        log.append(LINE * 5)
        log.append(LINE)
    log.append(LINE)
    assert path.read_bytes() == LINE * 3
    assert lost_lines(lost) == 4
    assert lost_lines(lost) == 4
    logwriter.Log(str(path), str(lost)).append(LINE)
    assert lost_lines(lost) == 4  # the next HAProxy's writer goes on counting
