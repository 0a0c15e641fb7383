"""Streams in the workers that reloads have replaced. The tests pass the time to the supervisor."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from itertools import count, islice

import pytest

from nodegate.errors import Unavailable
from nodegate.haproxy.runtime import retention
from nodegate.haproxy.runtime.alive import alive
from nodegate.haproxy.runtime.old_workers import GRACE_SECONDS, LIST_INTERVAL, OldWorkers
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import ChangeKind
from support import until
from support.dataplane.dataplane_support import IRI, WEBSOCKET, Client, Rig, drained, resting, server
from support.dataplane.haproxies import VERSIONS, haproxy

pytestmark = pytest.mark.scenario


class Reloads:
    """A gateway whose pools `main` and `other` each have a node of that name."""

    def __init__(self, rig: Rig, stack: AsyncExitStack) -> None:
        self.rig = rig
        self._stack = stack

    async def websocket(self, path: str = "/") -> Client:
        client = await self._stack.enter_async_context(self.rig.client())
        assert (await client.send(path=path, headers=WEBSOCKET)).status == 101
        return client

    async def reload(self) -> int:
        """Returns the replaced worker, once it no longer listens."""
        old = (await self.rig.driver.running()).pid
        assert await self.rig.reload() == ()
        master = RuntimeSocket(self.rig.driver.paths.master_socket)

        async def is_stopping() -> bool:
            return not alive(old) or "Stopping: 1" in await master.ask(f"@!{old} show info")

        await until(is_stopping)
        return old

    async def check(self, *times: float) -> None:
        await self.rig.driver.running()
        for now in times:
            await self.rig.driver.old_workers.check(now)


@pytest.fixture(params=VERSIONS)
async def gateway(request: pytest.FixtureRequest) -> AsyncIterator[Reloads]:
    settings = {"gateway": {"haproxy": haproxy(request.param)}}
    async with Rig(settings, main=IRI, other=IRI) as rig, AsyncExitStack() as stack:
        for name in rig.traffic:
            await rig.add(server(await rig.node(name), name))
        yield Reloads(rig, stack)


async def is_open(client: Client) -> bool:
    with suppress(ConnectionError):
        client.writer.write(b"x")
        return await client.reader.read(1) == b"x"
    return False


async def until_closed(client: Client) -> None:
    async def is_closed() -> bool:
        return not await is_open(client)

    await until(is_closed)


async def test_a_websocket_outlives_reloads_and_ends_with_its_node(gateway: Reloads) -> None:
    rig = gateway.rig
    main, other = await gateway.websocket(), await gateway.websocket("/other")
    first = await gateway.reload()
    for _ in range(3):
        await gateway.reload()
    await gateway.check(0, 10_000)
    assert await is_open(main)

    await rig.do(ChangeKind.SET_STATE, resting(server(rig.nodes[0])), drained(server(rig.nodes[1], "other")))
    await gateway.check(10_001)
    await until_closed(main)
    assert await is_open(other)
    await gateway.check(10_001 + rig.settings.pool("other").drain_timeout)
    await until_closed(other)
    await until(lambda: not alive(first))


async def test_a_retired_worker_takes_no_request_and_closes_what_its_pool_now_refuses(
    gateway: Reloads,
) -> None:
    rig = gateway.rig
    main, other = await gateway.websocket(), await gateway.websocket("/other")
    async with rig.client() as idle:
        assert (await idle.send()).status == 200
        await gateway.check()
        previous = rig.driver
        closed = rig.settings.pool("other").model_copy(update={"websocket": False})
        rig.settings = rig.settings.model_copy(update={"pools": {"other": closed}})
        rig.restarted().old_workers.inherit(previous.old_workers)
        await gateway.reload()
        await gateway.check(0, GRACE_SECONDS)
        with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
            await idle.send()
    await until_closed(other)
    assert await is_open(main)


async def test_on_a_small_machine_a_worker_is_stopped_once_it_has_only_streams(gateway: Reloads) -> None:
    many = [await gateway.websocket() for _ in range(5)]
    await gateway.reload()
    lone = await gateway.websocket()
    supervisor = gateway.rig.driver.old_workers
    seconds = count()
    async with gateway.rig.client() as uploading:
        assert (await uploading.send()).status == 200
        await gateway.reload()
        await gateway.check()
        supervisor.granted_bytes = retention.BASE_BYTES
        for part in (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{", b"}"):  # idle, then busy
            for now in islice(seconds, 5):
                await supervisor.check(now)
            assert await is_open(lone)
            uploading.writer.write(part)
        assert (await uploading.reader.read()).startswith(b"HTTP/1.1")
    for now in islice(seconds, 10):
        await supervisor.check(now)
    await until_closed(lone)
    assert await is_open(many[0])


async def test_a_worker_is_stopped_if_it_exceeds_the_memory_limit_or_hangs(
    gateway: Reloads, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "MAX_RETIRED_BYTES", 2**20)
    many = [await gateway.websocket() for _ in range(5)]
    busiest = await gateway.reload()
    lone = await gateway.websocket()
    await gateway.reload()
    await gateway.check(0, LIST_INTERVAL)
    assert await is_open(lone)
    await gateway.check(GRACE_SECONDS)
    await until_closed(lone)
    assert await is_open(many[0])

    os.kill(busiest, signal.SIGSTOP)
    impatient = OldWorkers(RuntimeSocket(gateway.rig.driver.paths.master_socket, timeout=0.3))

    async def is_killed() -> bool:
        with suppress(Unavailable):
            await impatient.check(0)
        return not alive(busiest)

    await until(is_killed)
    assert await is_open(await gateway.websocket())
