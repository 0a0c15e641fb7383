"""The events of a gateway's year, in quick succession, and what the gateway uses meanwhile."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Self

import aiohttp
import psutil

from nodegate.lab.process import LabNode
from support.gateway import Gateway
from support.nodes.rebased_pool import rpc

CLIENTS = 100_000
CONCURRENT_CLIENTS = 20
LATER_SUBSCRIBERS = 15
FIRST_CLIENT = IPv4Address("10.0.0.0")
OLD_WORKERS = "old workers"

SETTINGS = """
[gateway]
trusted_proxies = ["127.0.0.1"]
client_timeout = 30
[probe]
timeout = 10.0
"""
"""The shipped ones. But the test poses as a proxy in front of the clients, and a busy machine fails no probe."""


class Activity:
    """Clients and an operator. The `spare` nodes join and leave under ever new ids. `counts` has their actions."""

    def __init__(self, gateway: Gateway, session: aiohttp.ClientSession, spare: Sequence[LabNode]) -> None:
        self.counts: Counter[str] = Counter()
        self.failures: Counter[str] = Counter()
        """The responses to failed calls."""
        self._gateway = gateway
        self._session = session
        self._spare = spare
        self._settings = gateway.config.read_text()
        self._clients = itertools.cycle(range(CLIENTS))
        self._joined: list[str] = []
        self._subscribers: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._end_subscribers(kept=0)

    async def reload(self) -> None:
        """Change a setting that needs a new worker."""
        self.counts["reloads"] += 1
        changed = f"client_timeout = {30 + self.counts['reloads']}"
        self._gateway.config.write_text(self._settings.replace("client_timeout = 30", changed))
        await self._gateway.api("POST", "/api/v1/reload", {})

    async def replace_nodes(self) -> None:
        while self._joined:
            await self._gateway.api("DELETE", f"/api/v1/nodes/{self._joined.pop()}?now=true")
            self.counts["node changes"] += 1
        for node in self._spare:
            name = f"joined-{self.counts['node changes']}"
            await self._gateway.api("POST", "/api/v1/nodes", {"id": name, "url": node.url, "kind": node.kind})
            self._joined.append(name)
            self.counts["node changes"] += 1

    async def visit(self, clients: int) -> None:
        """One call from each of the next clients."""
        numbers = itertools.islice(self._clients, clients)

        async def work() -> None:
            for number in numbers:
                call = rpc("eth_getBalance", f"0x{number:040x}", "latest")
                async with self._session.post(
                    self._gateway.url, json=call, headers=_from(number)
                ) as response:
                    body = await response.read()
                self.counts["calls"] += 1
                if b'"result"' not in body:
                    self.failures[f"{response.status} {body[:200]!r}"] += 1

        await asyncio.gather(*(work() for _ in range(CONCURRENT_CLIENTS)))

    async def scrape(self) -> None:
        token = (self._gateway.state / "token").read_text().strip()
        for path in ("/metrics", "/metrics/haproxy"):
            url = f"http://{self._gateway.admin}{path}"
            async with self._session.get(url, headers={"Authorization": f"Bearer {token}"}) as response:
                assert b"# TYPE" in await response.read()
        self.counts["scrapes"] += 1

    async def replace_subscriber(self) -> None:
        self._subscribers.append(asyncio.create_task(self.subscribe("later")))
        await self._end_subscribers(kept=LATER_SUBSCRIBERS)

    async def _end_subscribers(self, kept: int) -> None:
        while len(self._subscribers) > kept:
            oldest = self._subscribers.pop(0)
            oldest.cancel()
            with suppress(asyncio.CancelledError):
                await oldest

    async def subscribe(self, name: str) -> None:
        """Follow the heads until cancelled. Like a client library, it reconnects."""
        headers = _from(next(self._clients))
        while True:
            async with self._session.ws_connect(self._gateway.url, headers=headers) as socket:
                await socket.send_json(rpc("eth_subscribe", "newHeads"))
                async for _ in socket:
                    self.counts[f"messages to {name}"] += 1
            self.counts[f"reconnects of {name}"] += 1


def _from(client: int) -> dict[str, str]:
    return {"X-Forwarded-For": str(FIRST_CLIENT + client)}


@dataclass
class Usage:
    """What processes use. Memory is in bytes, and a page that several processes share is divided among them."""

    memory: int = 0
    allocated: int = 0
    """The part of `memory` that is not a program's code. The code's share depends on what else the machine runs."""
    descriptors: int = 0

    def __str__(self) -> str:
        return f"{self.allocated / 10**6:5.1f} of {self.memory / 10**6:5.1f} MB, {self.descriptors:3} descriptors"


def usage_by_role(pids: Sequence[int]) -> dict[str, Usage]:
    """Of a gateway's processes. Old workers count together."""
    measured = []
    for pid in pids:
        with suppress(psutil.NoSuchProcess, ProcessLookupError, FileNotFoundError):
            process = psutil.Process(pid)
            usage = _usage(process)
            measured.append((process.create_time(), _role(process), usage))
    roles: dict[str, Usage] = {}
    for _, role, usage in sorted(measured, key=lambda each: -each[0]):
        is_replaced = role == "worker" and role in roles
        total = roles.setdefault(OLD_WORKERS if is_replaced else role, Usage())
        total.memory += usage.memory
        total.allocated += usage.allocated
        total.descriptors += usage.descriptors
    return roles


def _usage(process: psutil.Process) -> Usage:
    lines = Path(f"/proc/{process.pid}/smaps_rollup").read_text().splitlines()[1:]
    sizes = {name: int(kibibytes) * 1024 for name, kibibytes, _ in map(str.split, lines)}
    return Usage(sizes["Pss:"], sizes["Pss_Anon:"] + sizes["Pss_Shmem:"], process.num_fds())


def _role(process: psutil.Process) -> str:
    command = " ".join(process.cmdline())
    if " -W " in command:
        return "worker" if psutil.Process(process.ppid()).name() == process.name() else "master"
    markers = {" up ": "daemon", "nodegate.relay": "relay", "logwriter": "log writer"}
    return next((role for marker, role in markers.items() if marker in command), "others")
