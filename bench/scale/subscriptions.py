"""Subscriptions: 10,000 WebSocket clients for heads and 1,000 for logs on one gateway. Measures cost, notification
latency, and the effect of a node failure."""

from __future__ import annotations

import asyncio
import resource
import statistics
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import AsyncExitStack
from typing import Any

import aiohttp

from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome
from bench.harness.options import Options
from bench.harness.rig import Daemon, Usage, until
from bench.scale.subscribers import Subscribers, log_filter
from nodegate.chains.evm.topics import parse_filter
from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.errors import Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.lab.evm.node import logs_of
from nodegate.lab.lab import Lab, LabOptions
from nodegate.model import Seconds

HEADS = 10_000
LOGS = 1_000
NODES = 3
INTERNAL_CONNECTIONS = 400
"""HAProxy connections that are not clients: calls made over WebSockets loop back through it."""
RESERVED_FILES = 2 * INTERNAL_CONNECTIONS + 400
"""HAProxy's open files other than WebSockets."""
QUIET_SECONDS, AFTER_SECONDS = 30.0, 8.0
"""Measurement windows: steady state, and after a node failure."""
LOSS_TIMEOUT = 5.0
"""A notification counts as lost after this many seconds."""
CALLS = 300
SETTINGS = """\
[gateway]
maxconn = {connections}
[pools.main]
kind = "evm"
"""


async def run(options: Options) -> Outcome:
    """With `quick` a tenth of the clients. Raises NodegateError when the gateway does not start, or refuses a client."""
    heads, logs = _clients(0.1 if options.quick else 1.0)
    async with AsyncExitStack() as stack:
        lab = await stack.enter_async_context(Lab(LabOptions(interval=Seconds(1.0), spread=Seconds(0.0))))
        nodes = await lab.start(NODES, "evm")
        declared = "".join(
            f'[[nodes]]\nid = "{node.id}"\nkind = "evm"\nurl = "{node.url}"\n' for node in nodes
        )
        settings = SETTINGS.format(connections=heads + logs + INTERNAL_CONNECTIONS) + declared
        daemon = await stack.enter_async_context(Daemon(stack.enter_context(scratch()), settings))
        await until(lambda: _all_up(daemon), what="all nodes are up")
        node_calls = await _node_calls(lab, daemon.url)
        crowd = await stack.enter_async_context(
            Subscribers(daemon.url, heads=heads, logs=logs, nodes=[node.url for node in nodes])
        )
        pids = await _pids(daemon)
        await crowd.report()
        before = Usage.of(*pids.values())
        quiet = await crowd.during(QUIET_SECONDS)
        usage = Usage.of(*pids.values())
        parts = {name: Usage.of(pid) for name, pid in pids.items()}
        deaths = {}
        for fault in ("refuse", "hang"):
            source = (await daemon.status())["subscriptions"]["pools"]["main"]["node"]
            await crowd.report()
            await lab.fault(source, fault)
            await asyncio.sleep(AFTER_SECONDS)
            deaths[fault] = await crowd.report()
            await lab.heal(source)
            await until(lambda: _all_up(daemon), what="the node is back")
        end = await crowd.during(LOSS_TIMEOUT)
    return _outcome(heads, logs, usage.cores_since(before), parts, quiet, deaths, end, node_calls)


def _clients(max_share: float) -> tuple[int, int]:
    """How many subscribe to heads and to logs: HAProxy needs two open files for each."""
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    share = min(max_share, (files - RESERVED_FILES) / 2 / (HEADS + LOGS))
    return int(HEADS * share), int(LOGS * share)


async def _all_up(daemon: Daemon) -> bool:
    return [pool["up"] for pool in (await daemon.status())["pools"]] == [NODES]


async def _pids(daemon: Daemon) -> dict[str, int]:
    state = await RelayProcess(Paths(directory=daemon.state / "haproxy"), lambda: True).state()
    assert state is not None
    return {"HAProxy": await daemon.haproxy_pid(), "service": state["pid"]}


async def _node_calls(lab: Lab, url: str) -> dict[str, int]:
    """How many calls reach the nodes when a client makes CALLS different ones, by HTTP and by WebSocket."""
    calls = [
        {"jsonrpc": "2.0", "id": 1, "method": "eth_getBalance", "params": [f"0x{number:040x}", "latest"]}
        for number in range(2 * CALLS)
    ]
    found = {}
    async with aiohttp.ClientSession(trust_env=False) as session:
        before = _balances(lab)
        for call in calls[:CALLS]:
            async with session.post(url, json=call) as response:
                assert "result" in await response.json()
        found["HTTP"] = _balances(lab) - before
        async with session.ws_connect(url) as socket:
            for call in calls[CALLS:]:
                await socket.send_json(call)
                assert "result" in await socket.receive_json()
        found["WebSocket"] = _balances(lab) - before - found["HTTP"]
    return found


def _balances(lab: Lab) -> int:
    return sum(node.requests["eth_getBalance"] for node in lab.nodes)


def _expected(blocks: Iterable[int], logs: int) -> int:
    """Notifications of logs that are due for these blocks."""
    filters = [parse_filter(log_filter(number)) for number in range(logs)]
    found = (log for number in blocks for log in logs_of(number, ""))
    return sum(each.matches(log) for log in found for each in filters)


def _outcome(
    heads: int,
    logs: int,
    cores: float,
    parts: Mapping[str, Usage],
    quiet: dict[str, Any],
    deaths: Mapping[str, dict[str, Any]],
    end: dict[str, Any],
    node_calls: Mapping[str, int],
) -> Outcome:
    if not quiet["blocks"]:
        raise Unavailable(f"no client received a block; closed WebSockets: {quiet['closed']}")
    delays = [block["late_ms"] for block in quiet["blocks"].values()]
    memory = {name: usage.memory / 1e6 for name, usage in parts.items()}
    size = f"{heads:,} with newHeads, {logs:,} with logs"
    closed = sum((Counter(report["closed"]) for report in (quiet, *deaths.values(), end)), Counter[str]())
    settled = range(int(min(quiet["blocks"])), int(max(end["blocks"])) - int(LOSS_TIMEOUT))
    logs_received = sum(end["logs"].get(str(number), 0) for number in settled)
    return Outcome(
        figures=(
            Figure(what="CPU of HAProxy and the relay", value=cores, unit="cores", at_most=1, note=size),
            Figure(
                what="memory of both",
                value=sum(memory.values()),
                unit="MB",
                at_most=600,
                note=", ".join(f"{name} {value:.0f}" for name, value in memory.items()),
            ),
            Figure(
                what="from node to client, p99",
                value=statistics.median(late[1] for late in delays),
                unit="ms",
                at_most=100,
                note=f"p50 {statistics.median(late[0] for late in delays):.0f} ms; median of {len(delays)} blocks",
            ),
            Figure(
                what="lost or duplicate heads",
                value=abs(end["sent"] - end["received"]) + end["doubled"],
                at_most=0,
                note=f"{end['sent']:,} sent, {end['received']:,} received",
            ),
            Figure(
                what="lost logs",
                value=_expected(settled, logs) - logs_received,
                at_most=0,
                note=f"{logs_received:,} received",
            ),
            Figure(
                what="WebSockets that were closed",
                value=closed.total(),
                at_most=0,
                note=", ".join(f"{why}: {number}" for why, number in closed.items()),
            ),
            *(
                Figure(
                    what=f"longest head delay when its node {what}",
                    value=max(block["late_ms"][2] for block in deaths[fault]["blocks"].values()) / 1000,
                    unit="s",
                    at_most=2,
                )
                for fault, what in (("refuse", "dies"), ("hang", "hangs"))
            ),
            Figure(
                what=f"node calls for {CALLS} calls by WebSocket",
                value=node_calls["WebSocket"],
                at_most=node_calls["HTTP"],
                note="the target is the cost over HTTP",
            ),
        ),
        details={"quiet": quiet, "deaths": deaths, "end": end, "node_calls": node_calls, "memory_mb": memory},
    )
