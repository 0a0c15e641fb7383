"""Provider commands are bounded, and their failures are reported with their own messages."""

from __future__ import annotations

import asyncio
import os
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from nodegate.daemon.scaling import command
from nodegate.errors import Malformed, Unavailable
from support import is_running, until


async def call(
    script: str,
    tmp_path: Path,
    *,
    program: str = sys.executable,
    timeout: float = 30.0,
    stdin: bytes = b"",
    limit: int = 100,
) -> bytes:
    return await command.call(
        [program, "-c", script],
        environ={**os.environ, "WORD": "hello"},
        stdin=stdin,
        timeout=timeout,
        limit=limit,
        directory=tmp_path,
    )


async def test_a_command_gets_input_environment_and_directory_and_gives_its_output(tmp_path: Path) -> None:
    script = "import os,sys; print(os.environ['WORD'], sys.stdin.read(), os.getcwd())"
    assert await call(script, tmp_path, stdin=b"there", limit=10_000) == f"hello there {tmp_path}\n".encode()


async def test_a_failure_is_reported_with_the_last_line_of_stderr(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match=r"ended with exit code 3: no quota left$"):
        await call("import sys; sys.stderr.write('trace\\nno quota left\\n\\n'); sys.exit(3)", tmp_path)


async def test_a_command_that_does_not_exist_is_named(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="/nowhere cannot be started: No such file"):
        await command.call(["/nowhere"], environ={}, stdin=b"", timeout=5, limit=9, directory=tmp_path)


async def test_a_command_may_ignore_its_stdin(tmp_path: Path) -> None:
    assert await call("import os; os.close(0); print(1)", tmp_path, stdin=b"x" * 1_000_000) == b"1\n"


async def test_a_flood_of_output_is_cut(tmp_path: Path) -> None:
    output = await call("print('x' * 3_000_000)", tmp_path, limit=1000)
    assert output == b"x" * 1001


async def test_a_commands_background_process_does_not_block_it(tmp_path: Path) -> None:
    script = "import subprocess as s, sys; p = s.Popen([sys.executable, '-c', 'import time; time.sleep(600)']); print(p.pid)"
    left = int(await call(script, tmp_path))
    try:
        assert psutil.pid_exists(left)
    finally:
        psutil.Process(left).kill()


# For a shell: on a busy machine Python may need longer to start than the command is given.
SLOW = "sleep 600 & touch started; wait"


def living(tmp_path: Path) -> list[int]:
    """The processes of a command that was started there. It may have been ended before it could say which."""
    found = []
    for process in psutil.process_iter():
        with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
            if process.cwd() == str(tmp_path) and is_running(process.pid):
                found.append(process.pid)
    return found


async def test_a_command_that_takes_too_long_is_ended_with_all_that_it_started(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match=r"took longer than 2 s"):
        await call(SLOW, tmp_path, program="/bin/sh", timeout=2.0)
    await until(lambda: not living(tmp_path), what="the command and its child are gone")


async def test_cancellation_kills_the_command(tmp_path: Path) -> None:
    running = asyncio.create_task(call(SLOW, tmp_path, program="/bin/sh"))
    await until((tmp_path / "started").exists)
    assert len(living(tmp_path)) >= 2
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    await until(lambda: not living(tmp_path), what="the command and its child are gone")


@pytest.mark.parametrize(
    ("output", "words"),
    [
        (b"{}", "url is missing, and registers_itself is not true"),
        (b"", "Invalid JSON"),
        (b'{"url": 1}', "url: "),
        (
            b" " * (command.MAX_OUTPUT_BYTES + 1),
            f"more than {command.MAX_OUTPUT_BYTES} bytes",
        ),
    ],
)
def test_output_without_a_valid_node_address_is_rejected_with_an_explanation(
    output: bytes, words: str
) -> None:
    with pytest.raises(Malformed, match=words):
        command.parse_started(output)


def test_a_node_has_a_url_or_registers_itself() -> None:
    assert command.parse_started(b'{"url": "http://192.0.2.1:1"}').url == "http://192.0.2.1:1"
    assert command.parse_started(b'{"registers_itself": true}').registers_itself
    longest = b'{"url": "http://192.0.2.1:1"}'.ljust(command.MAX_OUTPUT_BYTES)
    assert command.parse_started(longest).url
