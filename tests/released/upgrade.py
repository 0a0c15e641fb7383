"""`python -m released.upgrade PROGRAM`: upgrades a gateway under load from the release whose `nodegate` is PROGRAM to this
checkout. Exits with 1 if a request fails, or if the release does not start again after `nodegate down`.

It is no test, because it needs that release installed, and a relay's drain timeout would fail it on an overloaded machine.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections import Counter
from collections.abc import Callable
from itertools import count
from typing import Any

import aiohttp

from nodegate.tools.lab.lab import Lab
from support import until
from support.dataplane.cache_rig import TOKEN, get_logs, rpc
from support.gateway import Gateway

POLICY = """
kind = "evm"
[client]
trusted_proxies = ["127.0.0.0/8"]
[methods.eth_sendRawTransaction]
nodes = 2
"""

PHASE_SECONDS = 8.0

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
        "finality": lambda _: rpc("eth_getBlockByNumber", "finalized", False),
        "filter": lambda _: rpc("eth_uninstallFilter", "0x1"),
    }


class Clients:
    """Counts `served` and `failed` requests by workload."""

    def __init__(self, url: str) -> None:
        self.served: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        self._url = url
        self._addresses = (f"192.0.2.{number}" for number in count(1))

    async def post(self, name: str, bodies: Bodies, pause: float) -> None:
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

    async def subscribe(self) -> None:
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
            self.served[name] += 1
            return
        self.failed[name] += 1
        if self.failed[name] <= 3:
            print(f"  {name}: {text[:200]}")


def _has_results(text: str, body: Any) -> bool:
    document = json.loads(text)
    calls, responses = (body, document) if isinstance(body, list) else ([body], [document])
    return sorted(each["id"] for each in responses if "result" in each) == [call["id"] for call in calls]


async def _finalized_block(url: str) -> int:
    async with aiohttp.request("POST", url, json=rpc("eth_getBlockByNumber", "finalized", False)) as response:
        return int((await response.json())["result"]["number"], 16)


async def main(program: str) -> int:
    released = (
        "sh",
        "-c",
        'unset PYTHONPATH; shift 3; exec "$0" "$@"',
        program,
    )  # drops `python -m nodegate`
    async with Lab() as lab:
        nodes = await lab.start(3, "evm")
        async with Gateway(nodes, policy=POLICY, start=False) as gateway:
            gateway.prefix = released
            await gateway.start()

            async def all_up() -> bool:
                return all(row["status"] == "up" for row in (await gateway.nodes()).values())

            await until(all_up, what="all nodes are up")
            clients = Clients(gateway.url)
            tasks = [
                asyncio.create_task(clients.post(name, bodies, pause))
                for name, bodies in workloads(await _finalized_block(nodes[0].url) - 20).items()
                for pause in (0.1, IDLE_SECONDS)
            ]
            tasks.append(asyncio.create_task(clients.subscribe()))
            for phase, prefix in (("release", None), ("upgrade", ("env",))):
                if prefix is not None:
                    gateway.prefix = prefix
                    await gateway.restart()
                await asyncio.sleep(PHASE_SECONDS)
                print(f"{phase}: served {dict(clients.served)}, failed {dict(clients.failed)}", flush=True)
                clients.served.clear()
            crashed = [task.exception() for task in tasks if task.done()]
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await gateway.down()
            gateway.prefix = released
            await gateway.start()
            await gateway.until_serving(*(node.id for node in nodes))
            await gateway.down()
    assert not crashed, crashed
    return 1 if clients.failed else 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main(sys.argv[1])))
