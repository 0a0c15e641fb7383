"""A stalled or closed reader costs lines, and nothing else."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from nodegate.base.process.error_output import MAX_QUEUED_BYTES, QueuedOutput

LINE = "x" * 1023 + "\n"
CAPACITY = MAX_QUEUED_BYTES // len(LINE)


@pytest.mark.parametrize("is_blocking", [True, False])
def test_each_line_is_either_delivered_late_or_counted(is_blocking: bool) -> None:
    reader, writer = os.pipe()
    os.set_blocking(writer, is_blocking)
    with open(reader, encoding="utf-8") as lines, open(writer, "wb"):
        output = QueuedOutput(writer)
        for _ in range(3 * CAPACITY):
            output.write(LINE)
        assert CAPACITY <= output.dropped <= 2 * CAPACITY
        assert {lines.readline() for _ in range(3 * CAPACITY - output.dropped)} == {LINE}
        assert output.drain(60)
        output.write("next\n")
        assert lines.readline() == "next\n"


def test_lines_for_a_closed_reader_are_counted() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb"):
        output = QueuedOutput(writer)
        output.write(2 * LINE)
        assert output.drain(60)
        assert output.dropped == 2


def test_a_process_ends_although_nobody_reads_its_last_lines() -> None:
    program = (
        "from nodegate.base.process import error_output\n"
        "error_output.EXIT_TIMEOUT = 0.01\n"
        "error_output.queue_stderr()\n"
        "raise ValueError('x' * 500_000)\n"
    )
    with subprocess.Popen([sys.executable, "-c", program], stderr=subprocess.PIPE) as process:
        assert process.wait(60) == 1
