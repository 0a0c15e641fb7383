"""Three gateways on one Consul agent as one target. Each request and each WebSocket goes to a random one of those that
are ready."""

from __future__ import annotations

import asyncio
import re
import signal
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
from consistency.truth import GatewayDeath
from consistency.workload import MIDDLEWARES, Pool, Run
from nodegate.haproxy.config.firewall.sharing import HOMES, gateway_number
from nodegate.haproxy.runtime.socket import RuntimeSocket
from released.sources import last_release, program_of
from support import free_port, until
from support.cluster.consul import ConsulAgent, Ports
from support.cluster.haproxy_peers import reachable_homes, show_peers, until_learned
from support.gateway import run as run_command

GATEWAYS = 3


class _Member(Nodegate):
    """Has the settings of the guide. `consul` is the address of the registry."""

    def __init__(self, run: Run, number: int, consul: str, executable: str | None) -> None:
        super().__init__(run, executable)
        self.is_ready = True
        self._name = f"gateway-{number}"
        self._tables = f"""
[registry]
url = "consul://{consul}"
[cluster]
name = "{self._name}"
exchange = "127.0.0.1:{free_port()}"
peers = "127.0.0.1:{free_port()}"
"""

    def _write_settings(self) -> None:
        super()._write_settings()
        with (self._home / "nodegate.toml").open("a") as file:
            file.write(self._tables)

    def faults(self) -> Sequence[Fault]:
        return [*super().faults(), Fault("kill-gateway", self._kill_gateway, seconds=(2.0, 8.0))]

    @asynccontextmanager
    async def _kill_gateway(self, _: Random) -> AsyncIterator[None]:
        """All its processes die at once, as in a power failure."""
        async with self._daemon_lock:
            self.is_ready = False
            self.run.truth.gateway_deaths.append(GatewayDeath(self.run.now(), await self._own_clients()))
            await self._kill_all()
            yield
            await self._start_daemon()
            self.is_ready = True

    async def upgrade(self) -> None:
        """Restart the daemon with this checkout, as the guide says. HAProxy keeps serving."""
        async with self._daemon_lock:
            assert self._daemon is not None
            self._daemon.send_signal(signal.SIGTERM)
            await self._daemon.wait()
            self._executable = None
            await self._start_daemon()

    async def _own_clients(self) -> frozenset[str]:
        (table,) = await RuntimeSocket(self._socket).send([f"show table {HOMES}"])
        addresses = re.findall(rf"key=(\S+)\|main .* gpt0={gateway_number(self._name)} ", table)
        names = self.run.clients_by_address
        return frozenset(names[each] for each in addresses if each in names)

    async def until_joined(self) -> None:
        socket = self._socket

        async def reaches_all() -> bool:
            replicating = (await show_peers(socket)).count("last_status=ESTA")
            return min(replicating, await reachable_homes(socket)) == GATEWAYS - 1

        await until(reaches_all, what="the gateway reaches the others", every=0.2)
        await until_learned(socket)


class Cluster(Target):
    def __init__(self, run: Run, executable: str | None = None) -> None:
        super().__init__(run)
        self._ports = Ports.free()
        consul = f"127.0.0.1:{self._ports.http}"
        self._members = [_Member(run, number, consul, executable) for number in range(GATEWAYS)]

    @asynccontextmanager
    async def serve(self, pool: Pool) -> AsyncIterator[str]:
        random = self.run.random("gateways")

        async def spread(request: ClientRequest, send: ClientHandlerType) -> ClientResponse:
            ready = [url for url, member in zip(urls, self._members, strict=True) if member.is_ready]
            request.url = request.url.with_port(URL(random.choice(ready)).port)
            return await send(request)

        async with AsyncExitStack() as stack:
            consul = ConsulAgent(ports=self._ports)
            stack.callback(consul.stop)
            await asyncio.to_thread(consul.start)
            # Together, because each of the first gateways of a cluster waits for `cluster.join_wait`.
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

    async def delayed_ejections(self) -> Sequence[tuple[str, float]]:
        return [each for member in self._members for each in await member.delayed_ejections()]


def _inject_one(faults: Sequence[Fault], random: Random) -> AbstractAsyncContextManager[None]:
    return random.choice(faults).inject(random)


class RollingUpgrade(Cluster):
    """Begins with the last release, or with the program `executable`. The gateways are upgraded to this checkout one by
    one while the clients run, and have no other fault."""

    def __init__(self, run: Run, executable: str | None = None) -> None:
        super().__init__(run, executable or str(program_of(last_release())))
        self._outdated = list(self._members)
        self._lock = asyncio.Lock()

    @asynccontextmanager
    async def serve(self, pool: Pool) -> AsyncIterator[str]:
        # The first start of this checkout imports all its modules. Under load, that could outlast the grace period for
        # a daemon's restart.
        await run_command("--version")
        async with super().serve(pool) as url:
            yield url

    def faults(self) -> Sequence[Fault]:
        return [Fault("upgrade", self._upgrade_next, seconds=(0.0, 0.0), episodes=GATEWAYS, is_certain=True)]

    @asynccontextmanager
    async def _upgrade_next(self, _: Random) -> AsyncIterator[None]:
        async with self._lock:
            if self._outdated:
                await self._outdated.pop().upgrade()
        yield
