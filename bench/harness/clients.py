"""A load generator in a child process, isolated from the measuring code. Each line on the child's stdin ends a
phase, and the child responds with that phase's report."""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from typing import Any, Self

import uvloop

from bench.harness.child import Child
from nodegate.lab.load import Load, LoadOptions
from nodegate.model import Seconds

MAX_DURATION = Seconds(600.0)
"""An orphaned child exits after this long."""


class Clients:
    """The parent's side. Use it as an async context manager; requests flow inside."""

    def __init__(self, url: str, *, connections: int, rate: float | None = None) -> None:
        arguments = [url, "--connections", str(connections)]
        arguments += [] if rate is None else ["--rate", str(rate)]
        self._child = Child("bench.harness.clients", *arguments)

    async def __aenter__(self) -> Self:
        await self._child.start()
        await self.phase()  # the response confirms that it is running
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._child.kill()

    async def phase(self) -> dict[str, Any]:
        """The report since the last call, as in `nodegate lab load --json`. Raises Unavailable if the child exited."""
        document: dict[str, Any] = json.loads(await self._child.request())
        return document

    async def during(self, seconds: float) -> dict[str, Any]:
        """The report of the next `seconds`."""
        await self.phase()
        await asyncio.sleep(seconds)
        return await self.phase()

    async def settle(self) -> dict[str, Any]:
        """Stop sending, wait for in-flight requests, and return the last phase's report."""
        document: dict[str, Any] = json.loads(await self._child.finish())
        return document


async def _serve(options: LoadOptions) -> None:
    """The child's side."""
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin.buffer
    )
    load = Load(options)
    await load.start()
    while await reader.readline():
        print(json.dumps(load.restart_counts().document()), flush=True)
    report = await load.stop()
    print(json.dumps(report.document()), flush=True)


def main() -> None:
    """The child process."""
    parser = argparse.ArgumentParser()
    parser.add_argument("url")
    parser.add_argument("--connections", type=int, required=True)
    parser.add_argument("--rate", type=float)
    given = parser.parse_args()
    uvloop.run(
        _serve(
            LoadOptions(url=given.url, connections=given.connections, rate=given.rate, duration=MAX_DURATION)
        )
    )


if __name__ == "__main__":
    main()
