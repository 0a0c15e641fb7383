"""Failover: kill two of five nodes under 50 connections, then freeze one; measure failures and time to ejection.

Each node is a separate process, killed by SIGKILL or frozen by SIGSTOP with requests in flight.
"""

from __future__ import annotations

import asyncio
import csv
import os
import signal
import time
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

from bench.harness.clients import Clients
from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome
from bench.harness.rig import TRUSTING_POLICY, Daemon, until
from nodegate.haproxy.config.backend.servers import parse_traits
from nodegate.haproxy.protocol.wire import check_reply
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.lab.process import LabProcess

NODES = 5
KILLED = 2
CONNECTIONS = 50
BEFORE_SECONDS = 4.0
AFTER_SECONDS = 8.0
POLL_INTERVAL = 0.02
MAX_EJECTION_SECONDS = 1.0
MAX_FROZEN_SECONDS = 3.0
SHOW_SERVERS = "show stat pool_main 4 -1"
READY = {"UP", "no check"}
REFUSED = ("econ", "wretr", "wredis")
"""HAProxy's counters of failed connection attempts: errors, retries and redispatches."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """One server's HAProxy counters at a monotonic time: refused connections, aborted responses, times chosen, and
    whether it is in rotation."""

    at: float
    refused: int
    cut: int
    chosen: int
    ready: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Death:
    """One killed node. Times are seconds since the kill: the `first` refused connection (the poll before it showed),
    `out` of rotation, and `last` chosen (the poll that showed it). `refused` counts failed connection attempts, `cut`
    responses lost with the node; other nodes served all of those requests."""

    first: float
    out: float
    last: float
    refused: int
    cut: int

    @property
    def seconds(self) -> float:
        """Upper bound on the time from the first refused connection until traffic stopped."""
        return max(self.out, self.last) - self.first


@dataclass(slots=True)
class Watch:
    """Polls HAProxy's server statistics."""

    runtime: RuntimeSocket
    snapshots: dict[str, list[Snapshot]] = field(default_factory=dict)

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            await self.poll()
            await asyncio.sleep(POLL_INTERVAL)

    async def poll(self) -> Mapping[str, Snapshot]:
        """Poll all servers once, and record the result in `snapshots`."""
        began = time.monotonic()
        (reply,) = await self.runtime.send([SHOW_SERVERS])
        lines = check_reply(reply).removeprefix("# ").splitlines()
        now = {
            parse_traits(row["cookie"]).node_id or row["svname"]: Snapshot(
                at=began,
                refused=sum(int(row[column]) for column in REFUSED),
                cut=int(row["eresp"]),
                chosen=int(row["lbtot"]),
                ready=row["status"].partition(" ")[0] in READY,
            )
            for row in csv.DictReader(lines)
        }
        for name, seen in now.items():
            self.snapshots.setdefault(name, []).append(seen)
        return now


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """Client reports `before` and `after` the signal, and the timeline of each affected node."""

    before: dict[str, Any]
    after: dict[str, Any]
    deaths: tuple[Death, ...]


async def run() -> Outcome:
    """Raises NodegateError when gateway or nodes do not start."""
    return _outcome(
        killed=await _run_scenario(KILLED, signal.SIGKILL), frozen=await _run_scenario(1, signal.SIGSTOP)
    )


async def _run_scenario(count: int, hit: signal.Signals) -> Scenario:
    """Five nodes serve, and `count` of them get the signal."""
    async with AsyncExitStack() as stack:
        labs = await asyncio.gather(*(LabProcess.start(1) for _ in range(NODES)))
        for lab in labs:
            await stack.enter_async_context(lab)
        directory = stack.enter_context(scratch())
        daemon = await stack.enter_async_context(Daemon(directory, _settings(directory, labs)))
        watch = Watch(daemon.runtime)
        await until(lambda: _all_ready(watch), what="all nodes are in rotation")
        clients = await stack.enter_async_context(Clients(daemon.url, connections=CONNECTIONS))
        before = await clients.during(BEFORE_SECONDS)
        watching = asyncio.create_task(watch.run())
        hit_at = time.monotonic()
        for lab in labs[:count]:
            os.kill(lab.pid, hit)
        await asyncio.sleep(AFTER_SECONDS)
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
        after = await clients.settle()
        if hit is signal.SIGSTOP:
            for lab in labs[:count]:
                os.kill(lab.pid, signal.SIGCONT)  # it could not end otherwise
    deaths = tuple(_death(watch.snapshots[f"n{index}"], hit_at) for index in range(count))
    return Scenario(before=before, after=after, deaths=deaths)


def _settings(directory: Path, labs: Sequence[LabProcess]) -> str:
    policy = directory / "policy.toml"
    policy.write_text(TRUSTING_POLICY, encoding="utf-8")
    return f'[pools.main]\npolicy = "{policy}"\n' + "".join(
        f'[[nodes]]\nid = "n{index}"\nkind = "iri"\nurl = "{lab.nodes[0].url}"\n'
        for index, lab in enumerate(labs)
    )


async def _all_ready(watch: Watch) -> bool:
    seen = await watch.poll()
    return len(seen) == NODES and all(snapshot.ready for snapshot in seen.values())


def _death(snapshots: Sequence[Snapshot], killed_at: float) -> Death:
    """Derive a killed node's timeline from its snapshots."""
    before = max(
        (snapshot for snapshot in snapshots if snapshot.at <= killed_at), key=lambda snapshot: snapshot.at
    )
    since = [before, *(snapshot for snapshot in snapshots if snapshot.at > killed_at)]
    first = last = since[0]
    out: Snapshot | None = None
    for old, new in pairwise(since):
        if first is since[0] and new.refused > old.refused:
            first = old
        if new.chosen > old.chosen:
            last = new
        if out is None and not new.ready:
            out = new
    if out is None:
        raise RuntimeError(f"a killed node is still in rotation {AFTER_SECONDS:g} s later")
    return Death(
        first=max(0.0, first.at - killed_at),
        out=out.at - killed_at,
        last=last.at - killed_at,
        refused=since[-1].refused - before.refused,
        cut=since[-1].cut - before.cut,
    )


def _outcome(*, killed: Scenario, frozen: Scenario) -> Outcome:
    deaths = killed.deaths
    return Outcome(
        figures=(
            _failures("2 of 5 nodes killed", killed),
            Figure(
                what="first refused connection to out of rotation, the slower one",
                value=max(death.seconds for death in deaths),
                unit="s",
                at_most=MAX_EJECTION_SECONDS,
                note=f"at most; polled every {POLL_INTERVAL * 1000:g} ms",
            ),
            Figure(
                what="requests that failed over from the dead nodes",
                value=sum(death.refused + death.cut for death in deaths),
                note=f"{sum(death.refused for death in deaths)} refused, {sum(death.cut for death in deaths)} cut off",
            ),
            _slowest(killed),
            _failures("1 of 5 nodes frozen", frozen),
            Figure(
                what="frozen to out of rotation",
                value=frozen.deaths[0].out,
                unit="s",
                at_most=MAX_FROZEN_SECONDS,
            ),
            _slowest(frozen, at_most=MAX_FROZEN_SECONDS * 1000),
        ),
        details={"killed": asdict(killed), "frozen": asdict(frozen)},
    )


def _failures(what: str, story: Scenario) -> Figure:
    total = story.after["ok"] + story.after["failed"]
    return Figure(
        what=f"{what}: failed requests", value=story.after["failed"], at_most=0, note=f"of {total:,}"
    )


def _slowest(story: Scenario, at_most: float | None = None) -> Figure:
    note = f"before: {story.before['latency_ms']['max']:.0f} ms"
    return Figure(
        what="slowest request", value=story.after["latency_ms"]["max"], unit="ms", at_most=at_most, note=note
    )
