"""Runs the command lines of a manual page against a test's gateway."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import sys
from collections.abc import Mapping
from contextlib import chdir
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import aiohttp

from support import TEST_TIMEOUT, until
from support.gateway import Gateway, run

GATEWAY_URL = "http://127.0.0.1:14267"
"""The default address, which commands use in the manual. It is replaced by the gateway's."""


@dataclass(frozen=True)
class Operator:
    """A reader of the manual, with a shell in the directory of a running gateway's nodegate.toml."""

    gateway: Gateway
    environ: Mapping[str, str] = field(default_factory=dict)
    """More environment variables for the commands."""

    async def run(self, *commands: str) -> str:
        """Run commands, which must succeed. Returns the standard output of the last one."""
        out = ""
        for command in commands:
            code, out, err = await self._run(command.replace(GATEWAY_URL, self.gateway.url))
            print(f"$ {command}\n{out}{err}")
            assert code == 0, f"{command}: {out}{err}"
        return out

    async def _run(self, command: str) -> tuple[int | None, str, str]:
        environ = {
            "NODEGATE_STATE": str(self.gateway.state),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "no_proxy": "*",
            **self.environ,
        }
        with chdir(self.gateway.home):
            if command.startswith("nodegate ") and not re.search("[|<>&;]", command):  # faster than a shell
                done = await run(*shlex.split(command, comments=True)[1:], environ=environ)
                return done.code, done.out, done.err
            shell = await asyncio.create_subprocess_shell(
                command,
                env=os.environ | environ,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
            )
        out, err = await asyncio.wait_for(shell.communicate(), TEST_TIMEOUT)
        return shell.returncode, out.decode(), err.decode()

    async def until_output(self, command: str, text: str) -> None:
        """Repeat a command until it prints `text`."""

        async def is_printed() -> bool:
            return text in await self.run(command)

        await until(is_printed, what=f"{command} prints {text}", every=0.3)

    async def until_success(self, *commands: str) -> str:
        """Repeat the commands until they all succeed. Returns the standard output of the last one, which must have some."""

        async def output() -> str:
            try:
                return await self.run(*commands)
            except AssertionError:
                return ""

        out: str = await until(output, what=f"{commands} succeed", every=0.3)
        return out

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
