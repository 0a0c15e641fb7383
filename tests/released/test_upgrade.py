"""A gateway under load is upgraded from the last release to this checkout, and rolled back, while its HAProxy keeps running.

It runs alone, because a relay's drain timeout would fail it on an overloaded machine.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Callable
from itertools import count
from typing import Any, Self

import aiohttp
import pytest

from nodegate import __version__
from nodegate.errors import Unsafe
from nodegate.haproxy.config.releases import PRECEDING_RELEASE
from nodegate.haproxy.guard import library
from nodegate.haproxy.runtime.store import layout_of
from nodegate.lab.lab import Lab
from released.sources import last_release, sources_of
from support import until
from support.clients.keys import outcome
from support.dataplane.cache_rig import TOKEN, get_logs, rpc
from support.gateway import Gateway, ids

pytestmark = pytest.mark.scenario

POLICY = """
kind = "evm"
[client]
trusted_proxies = ["127.0.0.0/8"]
[methods.eth_sendRawTransaction]
nodes = 2
[methods.eth_getTransactionCount]
quorum = 2
[methods.eth_gasPrice]
rate = "1/1m"
"""

IDLE_SECONDS = 5.0
"""Between the requests of slow clients, whose connections keep an old worker running."""

Bodies = Callable[[int], Any]
"""The body of a workload's request with this number."""


def workloads(final: int) -> dict[str, Bodies]:
    """One for each of the relay's routes. `final` is a finalized block."""

    def balance(number: int, block: str = "") -> dict[str, Any]:
        return rpc("eth_getBalance", f"0x{number:040x}", block or hex(final), id=number)

    return {
        "plain call": lambda _: rpc("eth_blockNumber"),
        "finalized miss": balance,
        "finalized hit": lambda _: rpc("eth_getBlockByNumber", hex(final), False),
        "finalized batch": lambda number: [balance(200 * number + each) for each in range(150)],
        "large batch": lambda _: [balance(each, "latest") for each in range(150)],
        "large body": lambda _: rpc("eth_call", {"to": TOKEN, "data": "0x" + "12" * 20_000}, "latest"),
        "split batch": lambda _: [balance(1, "latest"), get_logs(final, final, address=TOKEN) | {"id": 2}],
        "log range": lambda _: get_logs(max(1, final - 1500), final, address=TOKEN),
        "broadcast": lambda number: rpc("eth_sendRawTransaction", f"0x{number:0200x}"),
        "quorum": lambda _: rpc("eth_getTransactionCount", TOKEN, hex(final)),
        "finality": lambda _: rpc("eth_getBlockByNumber", "finalized", False),
        "filter": lambda _: rpc("eth_uninstallFilter", "0x1"),
    }


class Clients:
    """A busy and a slow client for each workload, and a subscriber. `final` is a finalized block."""

    def __init__(self, url: str, final: int) -> None:
        self._url = url
        self._final = final
        self._addresses = (f"192.0.2.{number}" for number in count(1))
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._served: Counter[str] = Counter()
        self._failures: list[str] = []

    async def __aenter__(self) -> Self:
        for workload, bodies in workloads(self._final).items():
            for name, pause in ((workload, 0.1), (f"slow {workload}", IDLE_SECONDS)):
                self._tasks[name] = asyncio.create_task(self._post(name, bodies, pause))
        self._tasks["subscription"] = asyncio.create_task(self._subscribe())
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks.values():
            task.cancel()
        await asyncio.wait(self._tasks.values())

    async def until_all_are_served(self) -> None:
        """Twice, so that one request of each client has begun after this call. No request may have failed so far."""
        self._served.clear()

        def is_done() -> bool:
            assert not self._failures, "\n".join(self._failures[:10])
            assert [task.exception() for task in self._tasks.values() if task.done()] == []
            return all(self._served[name] >= 2 for name in self._tasks)

        await until(is_done, what="every client is served")

    async def _post(self, name: str, bodies: Bodies, pause: float) -> None:
        async with self._session() as session:
            for number in count():
                body = bodies(number)
                try:
                    async with session.post(self._url, json=body) as response:
                        text = await response.text()
                    self._record(name, text, ok=response.status == 200 and _has_results(text, body))
                except (aiohttp.ClientError, TimeoutError) as error:
                    self._record(name, repr(error), ok=False)
                await asyncio.sleep(pause)

    async def _subscribe(self) -> None:
        """Reconnects whenever the relay asks for that."""
        async with self._session() as session:
            while True:
                async with session.ws_connect(self._url) as socket:
                    await socket.send_json(rpc("eth_subscribe", "newHeads"))
                    async for message in socket:
                        self._record("subscription", message.data, ok='"result"' in message.data)
                is_restart = socket.close_code == aiohttp.WSCloseCode.SERVICE_RESTART
                self._record("reconnect", f"close code {socket.close_code}", ok=is_restart)

    def _session(self) -> aiohttp.ClientSession:
        headers = {"X-Forwarded-For": next(self._addresses)}
        return aiohttp.ClientSession(headers=headers, timeout=aiohttp.ClientTimeout(sock_read=20))

    def _record(self, name: str, text: str, *, ok: bool) -> None:
        if ok:
            self._served[name] += 1
        else:
            self._failures.append(f"{name}: {text[:200]}")


def _has_results(text: str, body: Any) -> bool:
    document = json.loads(text)
    calls, responses = (body, document) if isinstance(body, list) else ([body], [document])
    return sorted(each["id"] for each in responses if "result" in each) == [call["id"] for call in calls]


async def _finalized_block(url: str) -> int:
    async with aiohttp.request("POST", url, json=rpc("eth_getBlockByNumber", "finalized", False)) as response:
        return int((await response.json())["result"]["number"], 16)


async def _limited_call(url: str, address: str) -> str:
    """Call the method that the policy limits. Returns the rule that refuses the call; empty if it is served."""
    async with aiohttp.ClientSession(headers={"X-Forwarded-For": address}) as session:
        return await outcome(session, url, rpc("eth_gasPrice"))


def test_a_live_upgrade_is_allowed_from_the_last_release_only() -> None:
    assert last_release().name == PRECEDING_RELEASE


def test_this_guard_can_take_over_the_shared_memory_of_the_last_release() -> None:
    """Otherwise clients' reads go back during an upgrade. `docs/contract.md` says how to add state."""
    (released,) = sources_of(last_release()).rglob(library.FILE.name)
    assert layout_of(released.read_bytes()) == layout_of(library.content())


async def test_a_gateway_of_an_older_release_must_be_stopped_first() -> None:
    """Today's code stands in for that release, whose guard would take minutes to build."""
    async with Lab() as lab:
        nodes = await lab.start(1, "evm")
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            await gateway.terminate()
            config = gateway.state / "haproxy/haproxy.cfg"
            config.write_text(config.read_text().replace(f"RELEASE {__version__}", "RELEASE 0.1.0"))
            before = {path: path.read_bytes() for path in gateway.state.iterdir() if path.is_file()}
            await gateway.start(ready=False)
            assert await gateway.ended() == Unsafe.exit_code
            assert f"nodegate down --state {gateway.state}" in gateway.log
            assert {path: path.read_bytes() for path in before} == before
            assert await _limited_call(gateway.url, "192.0.2.1") == ""
            await gateway.down()
            assert gateway.haproxy_pids == []
            await gateway.start()
            await gateway.until_serving(*ids(nodes))


async def test_no_request_fails_during_an_upgrade_and_a_rollback() -> None:
    release = last_release()
    released = ("env", f"PYTHONPATH={sources_of(release)}")
    async with Lab() as lab:
        nodes = await lab.start(3, "evm")
        async with Gateway(nodes, policy=POLICY, start=False) as gateway:
            gateway.prefix = released
            await gateway.start()
            await gateway.until_serving(*ids(nodes))
            master = gateway.haproxy_pids[0]
            async with Clients(gateway.url, await _finalized_block(nodes[0].url) - 20) as clients:
                await clients.until_all_are_served()
                for prefix, version, address in (
                    (("env",), __version__, "198.51.100.1"),
                    (released, release.name, "198.51.100.2"),
                ):
                    assert await _limited_call(gateway.url, address) == ""
                    gateway.prefix = prefix
                    await gateway.restart()
                    assert (await gateway.status())["version"] == version
                    await clients.until_all_are_served()
                    # The first call is still counted only if HAProxy's stick tables were handed over.
                    assert await _limited_call(gateway.url, address) == "rate"
                    await gateway.until_serving(*ids(nodes))
                    await gateway.until_status(lambda status: status["state"] == "ok", "is ok")
            assert gateway.haproxy_pids[0] == master
