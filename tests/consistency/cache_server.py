"""A Valkey or Redis server that can be killed and started again on its port."""

from __future__ import annotations

import subprocess

from support import free_port
from support.dataplane.valkey import BINARY

IS_INSTALLED = BINARY is not None


class CacheServer:
    def __init__(self) -> None:
        self._port = free_port()
        self.url = f"redis://127.0.0.1:{self._port}/0"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        assert BINARY is not None
        command = [BINARY, "--port", str(self._port), "--bind", "127.0.0.1", "--save", ""]
        self._process = subprocess.Popen(command, stdout=subprocess.DEVNULL)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
