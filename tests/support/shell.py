"""Runs the command lines of a manual page beside a test's gateway or on a Debian host."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import chdir
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import aiohttp

from support import TEST_TIMEOUT, until
from support.daemon.starting import forked_nodegate
from support.gateway import Gateway, Said, run
from support.hosts import hostlab

GATEWAY_URL = "http://127.0.0.1:14267"
"""The default address, which commands use in the manual. It is replaced by the gateway's."""


class Shell(ABC):
    """The shell of a reader of the manual. Subclasses decide where the commands run."""

    @abstractmethod
    async def _execute(self, command: str) -> Said: ...

    def _succeeded(self, result: Said) -> bool:
        return result.code == 0

    async def attempt(self, command: str) -> Said:
        """Run a command that may fail, and print it with its output."""
        result = await self._execute(command)
        print(f"$ {command}\n{result.out}{result.err}")
        return result

    async def run(self, *commands: str) -> str:
        """Run commands, which must succeed. Returns the standard output of the last one."""
        out = ""
        for command in commands:
            result = await self.attempt(command)
            assert self._succeeded(result), f"{command}: {result.out}{result.err}"
            out = result.out
        return out

    async def until_output(
        self, command: str, expected: str | re.Pattern[str], *, may_fail: bool = False
    ) -> None:
        """Repeat a command until it prints a string or a pattern. Each run must succeed, unless `may_fail` is set."""
        pattern = re.escape(expected) if isinstance(expected, str) else expected

        async def is_printed() -> bool:
            out = (await self.attempt(command)).out if may_fail else await self.run(command)
            return re.search(pattern, out) is not None

        await until(is_printed, what=f"{command} prints {expected}", every=0.3)

    async def until_success(self, *commands: str) -> str:
        """Repeat the commands until they all succeed. Returns the standard output of the last one, which must have some."""

        async def output() -> str:
            try:
                return await self.run(*commands)
            except AssertionError:
                return ""

        out: str = await until(output, what=f"{commands} succeed", every=0.3)
        return out


@dataclass(frozen=True)
class HostShell(Shell):
    """A login shell of the ordinary user on a Debian host."""

    host: hostlab.Debian
    stdin: str | None = None
    """What the user types at each command's prompts."""

    async def _execute(self, command: str) -> Said:
        done = await asyncio.to_thread(self.host.as_user, command, self.stdin)
        return Said(done.returncode, done.stdout, done.stderr)


@dataclass(frozen=True)
class Operator(Shell):
    """A shell in the directory of a running gateway's nodegate.toml."""

    gateway: Gateway
    environ: Mapping[str, str] = field(default_factory=dict)
    """More environment variables for the commands."""

    async def _execute(self, command: str) -> Said:
        command = command.replace(GATEWAY_URL, self.gateway.url)
        environ = {
            "NODEGATE_STATE": str(self.gateway.state),
            "PATH": f"{forked_nodegate().parent}:{Path(sys.executable).parent}:{os.environ['PATH']}",
            "no_proxy": "*",
            **self.environ,
        }
        with chdir(self.gateway.home):
            if command.startswith("nodegate ") and not re.search("[|<>&;]", command):  # faster than a shell
                return await run(*shlex.split(command, comments=True)[1:], environ=environ)
            shell = await asyncio.create_subprocess_exec(
                *("bash", "-o", "pipefail", "-c", command),
                env=os.environ | environ,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
            )
        out, err = await asyncio.wait_for(shell.communicate(), TEST_TIMEOUT)
        return Said(await shell.wait(), out.decode(), err.decode())

    def write(self, name: str, text: str) -> None:
        (self.gateway.home / name).write_text(text)

    def configure(self, toml: str) -> None:
        """Add tables to nodegate.toml."""
        self.gateway.config.write_text(f"{self.gateway.config.read_text()}\n{toml}")

    async def call(self, method: str, *params: object, path: str = "/", **headers: str) -> tuple[int, Any]:
        """The status and body of a JSON-RPC call through the gateway."""
        call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        async with (
            aiohttp.ClientSession() as session,
            session.post(self.gateway.url + path, json=call, headers=headers) as response,
        ):
            return response.status, await response.json(content_type=None)
