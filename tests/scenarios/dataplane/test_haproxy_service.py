"""HAProxy as a service of its own: nodegate takes it over, and never starts or stops it."""

from __future__ import annotations

import asyncio
import signal
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import aiohttp
import pytest

from nodegate.lab.lab import Lab
from support import TEST_TIMEOUT, free_port, freeze, until
from support.daemon.starting import Started, start
from support.gateway import (
    ONE_REQUEST,
    QUICK,
    Gateway,
    flowing,
    poll,
    quick_lab,
    served_by,
    unharmed,
)

pytestmark = pytest.mark.scenario

SLOW_PROBES = QUICK.replace("interval = 0.25", "interval = 1.0")
"""These tests wait for long, and no node changes meanwhile."""


class Service:
    """`nodegate haproxy`, as a unit with `Restart=always` would run it."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self.process: Started | None = None

    async def start(self) -> None:
        with (self._gateway.home / "haproxy.log").open("ab") as log:
            self.process = await start(
                "haproxy",
                "--config",
                str(self._gateway.config),
                "--state",
                str(self._gateway.state),
                environ={"NODEGATE_GATEWAY__LISTEN": self._gateway.listen},
                stdout=log,
                stderr=log,
            )

    async def stop(self) -> int:
        """As `systemctl stop` does."""
        assert self.process is not None
        with suppress(ProcessLookupError):
            self.process.send_signal(signal.SIGUSR1)
        async with asyncio.timeout(TEST_TIMEOUT):
            return await self.process.wait()

    @property
    def log(self) -> str:
        return (self._gateway.home / "haproxy.log").read_text()


@asynccontextmanager
async def apart(lab: Lab) -> AsyncIterator[tuple[Gateway, Service]]:
    """A gateway that leaves HAProxy to a service; nothing runs yet."""
    toml = "[gateway]\nstart_haproxy = false\n" + SLOW_PROBES
    async with Gateway(lab.nodes, toml=toml, start=False) as gateway:
        service = Service(gateway)
        try:
            yield gateway, service
        finally:
            if service.process is not None and service.process.returncode is None:
                service.process.kill()
                await service.process.wait()


async def ready(gateway: Gateway) -> bool:
    return await gateway.readyz() == 200


async def test_the_gateway_serves_in_either_start_order_and_an_upgrade_of_nodegate_loses_no_request() -> None:
    async with quick_lab() as lab:
        await lab.start(2)
        async with apart(lab) as (gateway, service):
            await gateway.start(ready=False)  # nodegate first: it waits for HAProxy
            await service.start()
            await poll(lambda: ready(gateway), what="the gateway is ready")
            await gateway.until_serving("iri-1", "iri-2")
            assert service.process is not None
            assert service.process.pid in gateway.haproxy_pids
            load = gateway.load()
            await load.start()
            await flowing(load)
            await poll(lambda: len(gateway.haproxy_pids) == 2, what="the worker of the empty gateway is gone")
            before = gateway.haproxy_pids
            await gateway.restart()
            await gateway.kill()
            await gateway.start()
            await gateway.until_serving("iri-1", "iri-2")
            assert gateway.haproxy_pids == before
            await flowing(load)
            unharmed(await load.stop())
            assert '"status":200' in (gateway.state / "access.log").read_text().replace(" ", "")


async def test_a_haproxy_that_died_comes_back_with_its_nodes_and_is_taken_over() -> None:
    async with quick_lab() as lab:
        await lab.start(2)
        async with apart(lab) as (gateway, service):
            await service.start()
            await gateway.start()
            await gateway.until_serving("iri-1", "iri-2")
            gateway.kill_haproxy()
            assert service.process is not None
            await service.process.wait()
            await gateway.until_status(lambda status: not status["haproxy"]["ok"], "misses HAProxy", 60)
            assert gateway.haproxy_pids == []
            await service.start()
            await gateway.until_status(lambda status: status["haproxy"]["ok"], "has taken it over")
            load = gateway.load()
            await load.start()
            await flowing(load)
            unharmed(await load.stop())


async def test_clients_wait_for_a_haproxy_that_its_service_starts_again_and_not_for_one_that_was_stopped() -> (
    None
):
    async with quick_lab() as lab:
        await lab.start(2)
        async with apart(lab) as (gateway, service):
            await service.start()
            await gateway.start()
            await gateway.until_serving("iri-1", "iri-2")
            async with gateway.load(timeout=60.0) as stream:
                await flowing(stream)
                gateway.kill_haproxy()
                assert service.process is not None
                await service.process.wait()
                await asyncio.sleep(3)  # longer than a service manager takes
                assert set(stream.report().failed) <= {"closed", "reset"}  # what HAProxy had in hand
                await service.start()
                await served_by(stream, "iri-1", "iri-2")

            await gateway.until_status(lambda status: status["haproxy"]["ok"], "has taken it over")
            await service.stop()

            async def refused() -> bool:
                async with gateway.load(**ONE_REQUEST) as late:
                    return bool((await late.wait()).failed == {"refused": 1})

            await poll(refused, what="clients are refused")


async def test_haproxy_starts_although_an_address_from_old_settings_cannot_be_bound() -> None:
    async with quick_lab() as lab:
        await lab.start(1)
        async with apart(lab) as (gateway, service):
            await service.start()
            await gateway.start()
            await gateway.until_serving("iri-1")
            await gateway.terminate()
            await service.stop()
            host, port = gateway.listen.split(":")
            gateway.listen = f"{host}:{free_port()}"
            with socket.create_server((host, int(port))):
                await service.start()
                await gateway.start()
                await gateway.until_serving("iri-1")
                async with gateway.load(url=f"http://{gateway.listen}") as load:
                    await flowing(load, 1)


async def test_a_frozen_haproxy_makes_the_gateway_unready_until_its_service_has_replaced_it() -> None:
    async with quick_lab() as lab:
        await lab.start(1)
        async with apart(lab) as (gateway, service):
            await service.start()
            await gateway.start()
            await gateway.until_serving("iri-1")
            await poll(lambda: len(gateway.haproxy_pids) == 2, what="the worker of the empty gateway is gone")
            freeze(gateway.haproxies()[1].pid)

            async def unready() -> bool:
                return await gateway.readyz() == 503

            await poll(unready, what="the gateway is unready")
            assert service.process is not None
            await service.process.wait()
            await service.start()
            await poll(lambda: ready(gateway), what="the gateway is ready again")


async def test_the_end_of_nodegate_is_not_that_of_haproxy_and_a_second_one_is_refused() -> None:
    async with quick_lab() as lab:
        await lab.start(1)
        async with apart(lab) as (gateway, service):
            await service.start()
            await gateway.start()
            assert await gateway.interrupt() == 0
            assert gateway.haproxy_pids
            second = Service(gateway)
            await second.start()
            assert second.process is not None
            assert await second.process.wait() == 7
            assert "HAProxy is already running in" in second.log
            await service.stop()
            assert gateway.haproxy_pids == []


async def test_haproxy_itself_says_whether_it_has_ready_nodes() -> None:
    place = f"127.0.0.1:{free_port()}"
    async with quick_lab() as lab:
        await lab.start(2)
        async with Gateway(lab.nodes, toml=f'[gateway]\nhealth = "{place}"\n{QUICK}') as gateway:
            await gateway.until_serving("iri-1", "iri-2")
            await gateway.kill()

            async def says(path: str, method: str = "GET") -> tuple[int, str]:
                async with (
                    aiohttp.ClientSession() as session,
                    session.request(method, f"http://{place}{path}") as response,
                ):
                    return response.status, await response.text()

            assert await says("/") == (200, "2 ready, 1 wanted")
            assert await says("/main?ready=2") == (200, "2 ready, 2 wanted")
            assert await says("/main?ready=3") == (503, "2 ready, 3 wanted")
            assert await says("/?ready=x") == (200, "2 ready, 1 wanted")
            assert (await says("/other"))[0] == 404
            assert (await says("/", "DELETE"))[0] == 405
            gateway.kill_haproxy()
            with pytest.raises(aiohttp.ClientError):
                await until(lambda: says("/"), within=1)
