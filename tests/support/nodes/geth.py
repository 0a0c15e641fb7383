"""geth, the node that most EVM chains run, on a chain of its own; and its console, a client with go-ethereum's library."""

from __future__ import annotations

import asyncio
import json
import tempfile
from collections.abc import Sequence
from typing import Any, Self

import pytest

from support import TEST_TIMEOUT
from support.nodes.anvil import Anvil
from support.packages import installed

BINARY = installed("geth")

needs_geth = pytest.mark.skipif(BINARY is None, reason="geth is not installed: run scripts/setup system")


class Geth(Anvil):
    """A geth that makes a block for each transaction. Its first account is rich, and it signs for it."""

    async def __aenter__(self) -> Self:
        self._data = tempfile.TemporaryDirectory(prefix="nodegate-geth-")
        return await super().__aenter__()

    async def __aexit__(self, *error: object) -> None:
        await super().__aexit__(*error)
        self._data.cleanup()

    def command(self) -> Sequence[str]:
        assert BINARY is not None
        return (
            BINARY,
            "--dev",
            "--datadir",
            self._data.name,
            "--ipcdisable",
            "--port",
            "0",
            "--authrpc.port",
            "0",
            "--http",
            "--http.port",
            str(self.port),
            "--http.api",
            "eth,net,web3,debug,txpool",
        )


async def console(url: str, expression: str) -> Any:
    """The value of a JavaScript expression in geth's console, which asks the node at `url`."""
    assert BINARY is not None
    process = await asyncio.create_subprocess_exec(
        BINARY, "attach", "--exec", f"JSON.stringify({expression})", url, stdout=asyncio.subprocess.PIPE
    )
    out, _ = await asyncio.wait_for(process.communicate(), TEST_TIMEOUT)
    return json.loads(json.loads(out))
