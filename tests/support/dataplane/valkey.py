"""A real Valkey or Redis server. `make setup` installs Debian's."""

from __future__ import annotations

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from support import free_port, until_sync

BINARY = shutil.which("valkey-server") or shutil.which("redis-server")


@contextmanager
def cache_server(*options: str) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    """The URL and the process of a server with a password and without persistence. Skips the test if none is installed."""
    if BINARY is None:
        pytest.skip("neither valkey-server nor redis-server is installed")
    port = free_port()
    command = [
        BINARY,
        "--port",
        str(port),
        "--bind",
        "127.0.0.1",
        "--save",
        "",
        "--requirepass",
        "secret",
        *options,
    ]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            until_sync(lambda: _listens(port), what="the cache server listens")
            yield f"redis://:secret@127.0.0.1:{port}/0", process
        finally:
            process.kill()


def _listens(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0
