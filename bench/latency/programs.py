"""Bursts from client libraries with default settings: their duration directly against a node and through the gateway,
and their effect on wallets."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from typing import Any

import aiohttp

from bench.harness.environment import TESTS, clean_environment, scratch, use_tests
from bench.harness.figures import Figure, Grid, Outcome, format_number, ratio
from bench.harness.node import Node
from bench.harness.rig import Daemon, until

CALLS = 500
"""Per program."""
DELAY = 0.02
"""A node's response time in seconds."""
NODE_MAXCONN = 16
"""Concurrent requests per node."""
NODES = 2
WALLETS = 50
WALLET_INTERVAL = 1.0
"""Seconds between a wallet's calls."""
SECONDS = 6.0
MAX_SLOWDOWN = 1.3
ROUNDS = 5
"""Runs per program, alternating between node and gateway; the median counts."""
LOW_PRIORITY = ("nice", "-n", "19")
"""While wallets are measured, programs yield the CPU to the gateway and nodes, as if they ran on other machines."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """How long a program's first round of calls took, and how many calls were answered and failed in all rounds."""

    seconds: float
    answered: int
    failed: int
    error: str


async def run() -> Outcome:
    """Raises NodegateError when the gateway does not start."""
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        nodes = [await stack.enter_async_context(Node("evm")) for _ in range(NODES)]
        for node in nodes:
            await node.restart(delay=DELAY)
        declared = "".join(
            f'[[nodes]]\nid = "n{number}"\nkind = "evm"\nurl = "{node.url}"\nmaxconn = {NODE_MAXCONN}\n'
            for number, node in enumerate(nodes)
        )
        gateway = await stack.enter_async_context(
            Daemon(workdir / "g", f'[pools.main]\nkind = "evm"\n{declared}')
        )
        await until(lambda: _all_up(gateway), what="all nodes are up")
        programs = _programs()
        timed = {
            name: await _alternate(command, nodes[0].url, gateway.url) for name, command in programs.items()
        }
        alone = await _wallets(gateway.url, SECONDS)
        busy = asyncio.gather(
            *(_run((*LOW_PRIORITY, *command), gateway.url, 2 * SECONDS) for command in programs.values())
        )
        await asyncio.sleep(SECONDS / 2)  # they have started
        beside = await _wallets(gateway.url, SECONDS)
        together = await busy
    return _outcome(timed, alone, beside, together)


def _programs() -> Mapping[str, tuple[str, ...]]:
    use_tests()
    from support.clients.programs import NODE

    busy = str(TESTS / "js" / "busy.mjs")
    return {
        "ethers": (str(NODE), busy, "ethers", "URL", str(CALLS)),
        "viem": (str(NODE), busy, "viem", "URL", str(CALLS)),
        "web3.py": (sys.executable, str(TESTS / "python" / "busy_web3.py"), "URL", str(CALLS)),
    }


async def _alternate(command: tuple[str, ...], *urls: str) -> tuple[Run, ...]:
    """For each address the median run, with the failed calls of all."""
    rounds = [[await _run(command, url) for url in urls] for _ in range(ROUNDS)]
    return tuple(
        replace(
            sorted(runs, key=lambda run: run.seconds)[ROUNDS // 2],
            failed=sum(run.failed for run in runs),
            error=next((run.error for run in runs if run.error), ""),
        )
        for runs in zip(*rounds, strict=True)
    )


async def _run(command: tuple[str, ...], url: str, seconds: float = 0.0) -> Run:
    """Run one round of calls, or with `seconds` as many rounds as fit."""
    process = await asyncio.create_subprocess_exec(
        *(url if word == "URL" else word for word in command),
        str(seconds),
        stdout=asyncio.subprocess.PIPE,
        env=clean_environment(),
    )
    out, _ = await process.communicate()
    result: dict[str, Any] = json.loads(out)
    return Run(
        seconds=result["seconds"], answered=result["answered"], failed=result["failed"], error=result["error"]
    )


async def _wallets(url: str, seconds: float) -> tuple[float, int]:
    """The p99 of the wallets' calls in ms, and how many failed. Each has an address of its own."""
    latencies: list[float] = []
    failed = 0
    end = time.monotonic() + seconds

    async def wallet(number: int) -> None:
        nonlocal failed
        connector = aiohttp.TCPConnector(local_addr=(f"127.0.2.{number + 1}", 0))
        async with aiohttp.ClientSession(connector=connector) as session:
            await asyncio.sleep(WALLET_INTERVAL * number / WALLETS)
            while time.monotonic() < end:
                call = {
                    "jsonrpc": "2.0",
                    "id": 1,
                    "method": "eth_getBalance",
                    "params": [f"0x{number:040x}", "latest"],
                }
                began = time.monotonic()
                async with session.post(url, json=call) as response:
                    failed += "result" not in await response.json()
                latencies.append(time.monotonic() - began)
                await asyncio.sleep(WALLET_INTERVAL)

    await asyncio.gather(*(wallet(number) for number in range(WALLETS)))
    return sorted(latencies)[int(len(latencies) * 0.99)] * 1000, failed


async def _all_up(daemon: Daemon) -> bool:
    return [pool["up"] for pool in (await daemon.status())["pools"]] == [NODES]


def _outcome(
    timed: Mapping[str, tuple[Run, ...]],
    alone: tuple[float, int],
    beside: tuple[float, int],
    together: list[Run],
) -> Outcome:
    rows = tuple(
        (
            name,
            format_number(direct.seconds, "s"),
            format_number(run.seconds, "s"),
            str(run.failed),
            run.error,
        )
        for name, (direct, run) in timed.items()
    )
    return Outcome(
        figures=(
            *(
                Figure(
                    what=f"{name}, {CALLS:,} calls at once",
                    value=run.seconds,
                    unit="s",
                    at_most=MAX_SLOWDOWN * direct.seconds,
                    ratio=ratio(run.seconds, direct.seconds),
                    peer="at the node",
                )
                for name, (direct, run) in timed.items()
            ),
            Figure(
                what="their failed calls",
                value=sum(run.failed for _, run in timed.values()) + sum(run.failed for run in together),
                at_most=0,
            ),
            Figure(
                what=f"p99 of {WALLETS} wallets beside them",
                value=beside[0],
                unit="ms",
                at_most=2 * alone[0],
                ratio=ratio(beside[0], alone[0]),
                peer="alone",
            ),
            Figure(what="failed calls of the wallets", value=alone[1] + beside[1], at_most=0),
        ),
        tables=(
            Grid(
                title="Programs",
                columns=("program", "at the node", "through the gateway", "failed", "error"),
                rows=rows,
            ),
        ),
    )
