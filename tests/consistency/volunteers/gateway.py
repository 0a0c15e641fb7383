"""A gateway with default settings, whose nodes are registered through the admin API."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import psutil

from consistency.history import Ejection
from consistency.targets import START_TIMEOUT, Nodegate
from consistency.volunteers.balancing import Balancing, Ring, parse_ring
from consistency.volunteers.plan import OPERATOR, Member
from consistency.workload import Run
from nodegate.errors import NodegateError
from nodegate.haproxy.runtime.socket import RuntimeSocket
from support import until

SAMPLE_SECONDS = 0.1


class VolunteerGateway(Nodegate):
    _ready_path = "/api/v1/nodes"  # until it has nodes

    def __init__(self, run: Run, executable: str | None = None) -> None:
        super().__init__(run, executable)
        self.balancing = Balancing()

    def _write_settings(self) -> None:
        (self._home / "nodegate.toml").write_text(f'[pools.main]\nkind = "{self._pool.kind}"\n')

    async def register(self, members: Sequence[Member]) -> Ring:
        """Returns once all have their clients."""
        for member in members:
            await self._request("POST", "/api/v1/nodes", self._record(member))

        async def all_serve() -> bool:
            # The sample covers only the main lane. A node is reported as up once the other lanes have it too.
            if any(row["status"] != "up" for row in await self.nodes()):
                return False
            ring = await self.sample()
            return ring is not None and all(ring.weights.get(each.name, 0) > 1 for each in members)

        try:
            await until(all_serve, what="all nodes serve", within=START_TIMEOUT, every=0.25)
        except AssertionError as error:
            error.add_note(str({row["id"]: row["reasons"] for row in await self.nodes() if row["reasons"]}))
            raise
        self._ready_path = "/readyz"
        await until(self._is_ready, what="the gateway is ready", within=START_TIMEOUT, every=0.25)
        return self.balancing.rings[-1]

    def _record(self, member: Member) -> dict[str, Any]:
        url = self._pool.nodes[member.name]
        record = {
            "id": member.name,
            "kind": self._pool.kind,
            "pool": "main",
            "url": url,
            "weight": member.weight,
        }
        if member.owner == OPERATOR:
            return record
        labels = {"volunteer": member.owner}
        if not member.is_on_probation:
            labels["probation"] = "passed"
        return {**record, "address": "127.0.0.1", "labels": labels}

    async def sample(self) -> Ring | None:
        """Record the weights. None while HAProxy starts or reloads."""
        requested = self.run.now()
        try:
            state = await RuntimeSocket(self._home / "s/haproxy/haproxy.sock").ask(
                "show servers state pool_main"
            )
        except NodegateError:
            return None
        if "srv_id" not in state:
            return None
        names = {url.rpartition(":")[2]: name for name, url in self._pool.nodes.items()}
        self.balancing.record(parse_ring(state, names), requested, self.run.now())
        return self.balancing.rings[-1]

    async def keep_sampling(self) -> None:
        while True:
            await self.sample()
            await asyncio.sleep(SAMPLE_SECONDS)

    async def nodes(self) -> list[dict[str, Any]]:
        return (await self._get("/api/v1/nodes"))["nodes"]

    async def evidence(self, node: str) -> object:
        return (await self._get(f"/api/v1/nodes/{node}"))["suspension"]

    async def audits(self) -> dict[str, int]:
        """By outcome."""
        found = re.findall(
            r'nodegate_audits_total\{outcome="(\w+)".* (\S+)', (await self._get("/metrics")).decode()
        )
        return {outcome: int(float(count)) for outcome, count in found}

    async def doubts(self) -> list[str]:
        """The texts of the alerts about nodes that differ from the others."""
        events = (await self._get("/api/v1/events?limit=1000"))["events"]
        return [each["text"] for each in events if "pool-doubt" in each["text"]]

    async def ejections(self) -> Sequence[Ejection]:
        """Includes suspensions."""
        suspended = [
            Ejection(row["id"], self.run.now(), f"suspended: {row.get('suspended')}", for_wrong_data=True)
            for row in await self.nodes()
            if row["intent"] != "serve"
        ]
        return [*await super().ejections(), *suspended]

    def cpu_seconds(self) -> float:
        assert self._daemon is not None
        total = 0.0
        for process in {psutil.Process(self._daemon.pid), *self._processes()}:
            with suppress(psutil.NoSuchProcess):
                total += sum(process.cpu_times()[:4])
        return total
