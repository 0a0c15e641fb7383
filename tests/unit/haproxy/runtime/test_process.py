from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.errors import Conflict, Refused, Unavailable, Unsafe
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime import process
from nodegate.haproxy.runtime.alive import alive
from nodegate.haproxy.runtime.binary import find_haproxy
from nodegate.haproxy.runtime.process import HaproxyProcess, summarize_errors
from support import free_port

OUTPUT = """[NOTICE]   (1) : haproxy version is 2.8.25
[NOTICE]   (1) : path to executable is /x
[ALERT]    (1) : config : parsing [h.cfg:3] : unknown keyword 'x' in 'backend' section
[ALERT]    (1) : config : Error(s) found in configuration file : h.cfg
[ALERT]    (1) : config : Fatal errors found in configuration.
"""

MASTER = b"""\
#<PID>          <type>          <reloads>       <uptime>        <version>
11              master          0               0d00h00m01s     2.8.25
# workers
12              worker          0               0d00h00m01s     2.8.25
# old workers
# programs

"""


def test_only_the_faults_of_haproxys_output_are_repeated() -> None:
    assert summarize_errors(OUTPUT) == "config : parsing [h.cfg:3] : unknown keyword 'x' in 'backend' section"
    assert summarize_errors("free\ntext") == "free text"
    assert summarize_errors("") == "no output"


async def test_a_state_directory_that_is_too_deep_for_sockets_is_refused(tmp_path: Path) -> None:
    paths = Paths(directory=tmp_path / ("d" * 100))
    with pytest.raises(Unsafe, match="choose a shorter --state directory"):
        await HaproxyProcess(find_haproxy(), paths).start([])


async def test_a_bad_configuration_is_refused_with_haproxys_words(tmp_path: Path) -> None:
    file = tmp_path / "haproxy.cfg"
    file.write_text("global\n    nonsense here\n")
    with pytest.raises(Unsafe, match=r"haproxy\.cfg:2.*nonsense"):
        await HaproxyProcess(find_haproxy(), Paths(directory=tmp_path)).validate(file)


async def test_a_start_with_a_bad_configuration_is_refused_with_haproxys_words(tmp_path: Path) -> None:
    haproxy = HaproxyProcess(find_haproxy(), Paths(directory=tmp_path))
    haproxy.paths.config.write_text("global\n    nonsense here\n")
    with pytest.raises(Unsafe, match=r"haproxy\.cfg:2.*nonsense"):
        await haproxy.start([])
    assert await haproxy.processes() is None


async def test_a_startup_failure_is_reported_with_haproxys_message_and_a_hint(tmp_path: Path) -> None:
    paths = Paths(directory=tmp_path)
    installed = find_haproxy()
    paths.config.write_text(
        f"global\n    maxconn 4000\n    stats socket {paths.runtime_socket} level admin\n"
    )
    limited = tmp_path / "haproxy"
    limited.write_text(f'#!/bin/sh\nulimit -n 100\nexec {installed.path} "$@"\n')
    limited.chmod(0o755)
    with pytest.raises(Unavailable, match=r"Cannot raise FD limit.*lower gateway\.maxconn"):
        await HaproxyProcess(replace(installed, path=limited), paths).start([])


async def test_a_haproxy_is_started_reloaded_and_stopped_with_all_its_processes(tmp_path: Path) -> None:
    paths = Paths(directory=tmp_path)
    port = free_port()

    def configure(more: str = "") -> None:
        socket = f"stats socket {paths.runtime_socket} level admin expose-fd listeners"
        front = f"frontend x\n    mode http\n    timeout client 1s\n    bind 127.0.0.1:{port}\n"
        paths.config.write_text(f"global\n    {socket}\n{front}{more}")

    haproxy = HaproxyProcess(find_haproxy(), paths)
    configure()
    master = await haproxy.start([f"127.0.0.1:{port}"])
    try:
        before = await haproxy.processes()
        assert before is not None
        assert (before.master, len(before.workers)) == (master, 1)
        assert await haproxy.responds()
        configure("    odd\n")
        with pytest.raises(Refused, match=r"unknown keyword 'odd'"):
            await haproxy.reload()
        assert await haproxy.responds()
        configure()
        await haproxy.reload()
        after = await haproxy.processes()
        assert after is not None
        assert after.workers != before.workers
    finally:
        assert await haproxy.stop(grace=20)
    assert not any(map(alive, (master, *before.workers, *after.workers)))
    assert not await haproxy.responds()


async def test_an_address_that_is_taken_at_the_last_moment_is_named_in_the_error(tmp_path: Path) -> None:
    haproxy = HaproxyProcess(find_haproxy(), Paths(directory=tmp_path))
    haproxy.paths.log.write_text(
        "[ALERT] old: Fatal\n[ALERT] : Binding (Address already in use) for [127.0.0.1:80]\n"
    )
    fault = haproxy._failure(0)
    assert isinstance(fault, Conflict)
    assert str(fault).startswith("127.0.0.1:80 is in use")
    other = haproxy._failure(haproxy.paths.log.stat().st_size)
    assert isinstance(other, Unavailable)
    assert str(other).endswith(f"see {haproxy.paths.log}")


async def test_without_a_master_there_are_no_processes(tmp_path: Path) -> None:
    haproxy = HaproxyProcess(find_haproxy(), Paths(directory=tmp_path))
    assert await haproxy.processes() is None
    assert not await haproxy.responds()
    assert await haproxy.stop(grace=0) is False


async def test_a_query_that_a_busy_master_disconnects_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HAProxy closes them when it re-executes itself, however long it took to get there."""
    monkeypatch.setattr(process, "REEXEC_TIMEOUT", 0.5)
    asked = 0

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal asked
        asked += 1
        await reader.readline()
        if asked == 1:
            await asyncio.sleep(2 * process.REEXEC_TIMEOUT)
            writer.transport.abort()
        else:
            writer.write(MASTER)
            writer.close()

    paths = Paths(directory=tmp_path)
    async with await asyncio.start_unix_server(answer, paths.master_socket):
        found = await HaproxyProcess(find_haproxy(), paths).processes()
    assert found is not None
    assert (found.master, found.workers) == (11, (12,))
