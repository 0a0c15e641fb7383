"""The gateways of a cluster on the loopback."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from support import free_port
from support.gateway import Gateway


def members(names: str, toml: str) -> list[Gateway]:
    """A gateway for each letter of `names`, not yet started. `toml` has their settings apart from `[cluster]`."""
    gateways = []
    for name in names:
        cluster = f'name = "{name}"\naddress = "127.0.0.1"\nexchange = "127.0.0.1:{free_port()}"\nsecret_file = "secret"\n'
        gateways.append(Gateway(toml=f"{toml}\n[cluster]\n{cluster}", start=False))
        (gateways[-1].home / "secret").write_text("shared by all\n")
    return gateways


@asynccontextmanager
async def running(*gateways: Gateway) -> AsyncIterator[None]:
    """Start gateways that were made with `start=False`, all at once."""
    async with AsyncExitStack() as stack:
        for gateway in gateways:
            await stack.enter_async_context(gateway)
        await asyncio.gather(*(gateway.start() for gateway in gateways))
        yield
