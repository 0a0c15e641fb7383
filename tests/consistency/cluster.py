"""Three gateways as one target. Each request and each WebSocket goes to a random one."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from random import Random

from aiohttp import ClientHandlerType, ClientRequest, ClientResponse
from yarl import URL

from consistency.history import Ejection
from consistency.schedule import Fault
from consistency.targets import Nodegate, Target
from consistency.workload import MIDDLEWARES, Pool, Run
from support import free_port, until
from support.cluster.haproxy_peers import reachable_homes, show_peers, until_learned

GATEWAYS = 3


class _Member(Nodegate):
    """Has the settings of the guide, but with the registry that needs no server. `exchanges` are those of all members."""

    def __init__(self, run: Run, number: int, exchanges: Sequence[str]) -> None:
        super().__init__(run)
        self._tables = f"""
[registry]
url = {json.dumps([f"gateways://{each}" for each in exchanges])}
[cluster]
name = "gateway-{number}"
exchange = "{exchanges[number]}"
peers = "127.0.0.1:{free_port()}"
secret_file = "secret"
"""

    def _write_settings(self) -> None:
        super()._write_settings()
        (self._home / "secret").write_text("the secret of this cluster\n")
        with (self._home / "nodegate.toml").open("a") as file:
            file.write(self._tables)

    async def until_joined(self) -> None:
        socket = self._home / "s" / "haproxy" / "haproxy.sock"

        async def reaches_all() -> bool:
            replicating = (await show_peers(socket)).count("last_status=ESTA")
            return min(replicating, await reachable_homes(socket)) == GATEWAYS - 1

        await until(reaches_all, what="the gateway reaches the others", every=0.2)
        await until_learned(socket)


class Cluster(Target):
    def __init__(self, run: Run) -> None:
        super().__init__(run)
        exchanges = [f"127.0.0.1:{free_port()}" for _ in range(GATEWAYS)]
        self._members = [_Member(run, number, exchanges) for number in range(GATEWAYS)]

    @asynccontextmanager
    async def serve(self, pool: Pool) -> AsyncIterator[str]:
        random = self.run.random("gateways")

        async def spread(request: ClientRequest, send: ClientHandlerType) -> ClientResponse:
            request.url = request.url.with_port(URL(random.choice(urls)).port)
            return await send(request)

        async with AsyncExitStack() as stack:
            # None is ready before all have started.
            urls = await asyncio.gather(
                *(stack.enter_async_context(each.serve(pool)) for each in self._members)
            )
            for member in self._members:
                await member.until_joined()
            stack.callback(MIDDLEWARES.reset, MIDDLEWARES.set((spread,)))
            yield urls[0]

    def faults(self) -> Sequence[Fault]:
        """Each episode hits one gateway."""
        by_name = zip(*(member.faults() for member in self._members), strict=True)
        return [replace(each[0], inject=partial(_inject_one, each)) for each in by_name]

    async def ejections(self) -> Sequence[Ejection]:
        return [ejection for member in self._members for ejection in await member.ejections()]


def _inject_one(faults: Sequence[Fault], random: Random) -> AbstractAsyncContextManager[None]:
    return random.choice(faults).inject(random)
