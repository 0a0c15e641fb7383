"""HAProxy instructions per request, through nodegate and as a plain proxy. Instruction counts barely depend on machine
load, so they reveal costs that timings hide."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import shutil
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from bench.cost.peers import BATCH, CALL, COLUMNS, INFO, NUMBER
from bench.harness import calls
from bench.harness.compare import HEADERS, UNCACHED, daemon, proxy
from bench.harness.comparison import Calls
from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome
from bench.harness.hammer import hammer
from bench.harness.node import Node
from bench.harness.proxies import PLAIN
from bench.harness.rig import START_TIMEOUT, until
from nodegate.errors import NotFound, Unavailable
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime.binary import find_haproxy

SECONDS = 1.0
"""For some 500 requests."""
MAX_WARM_UP_TURNS = 10
TUNED = {"GLIBC_TUNABLES": "glibc.cpu.x86_rep_movsb_threshold=1000000000"}
"""Copies in steps of 32 bytes: callgrind counts the one instruction that copies a whole buffer once for each byte."""

UNCACHED_CALLS = (
    *(each for each in COLUMNS if each.name in {INFO, NUMBER, CALL, BATCH}),
    Calls(name="batch of fifty", kind="evm", bodies=calls.batches(accounts=10)),
)
READS = ("eth_blockNumber", "eth_chainId", "eth_gasPrice", "eth_maxPriorityFeePerGas", "net_version")
CACHED_CALLS = (
    *(replace(each, name=f"cached {INFO}") for each in COLUMNS if each.name == INFO),
    Calls(name=f"cached {NUMBER}", kind="evm", bodies=calls.serialise([(NUMBER,)])),
    Calls(name=f"cached {BATCH}", kind="evm", bodies=(calls.batch((method, []) for method in READS),)),
)
SMALL_POOL = 3
LARGE_POOL = 1000
KEYED_CALLS = (CALL, BATCH, f"cached {NUMBER}")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProfiledProxy:
    """An HAProxy under callgrind, which writes its counts to `workdir`. `pollers` are processes that poll its state."""

    url: str
    pid: int
    workdir: Path
    pollers: Sequence[int] = ()

    async def per_request(self, bodies: Sequence[bytes], headers: Mapping[str, str]) -> float:
        """Instructions for one request. Raises Unavailable when one fails."""
        send = partial(
            hammer, self.url, bodies, connections=1, seconds=SECONDS, workdir=self.workdir, headers=headers
        )
        # The first request may outlast a turn, because callgrind translates the code, or the relay starts.
        for _ in range(MAX_WARM_UP_TURNS):
            with suppress(Unavailable):
                await send()
                break
        with _frozen(self.pollers):
            await self._since_last()
            done = await send()
            return await self._since_last() / done.requests

    async def control(self, option: str) -> None:
        process = await asyncio.create_subprocess_exec(
            "callgrind_control",
            option,
            str(self.pid),
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        await process.wait()

    async def _since_last(self) -> int:
        await self.control("--dump")
        for file in self.workdir.glob(f"{self.pid}.*"):
            found = re.search(r"^summary: (\d+)$", file.read_text(errors="replace"), re.MULTILINE)
            file.unlink()
            if found:
                return int(found[1])
        raise Unavailable(f"callgrind wrote no counts for process {self.pid}")


async def run() -> Outcome:
    """Raises NotFound without valgrind, Unavailable when something does not start."""
    if shutil.which("callgrind_control") is None:
        raise NotFound("not installed: apt install valgrind")
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        haproxy = _program(workdir)
        node = await stack.enter_async_context(Node("evm"))
        peer = replace(PLAIN, command=PLAIN.command.replace("haproxy", str(haproxy), 1))
        running = (await proxy(stack, peer, node, workdir)).of("")
        plain = ProfiledProxy(url=running.url, pid=running.pid, workdir=workdir)
        mine = {}
        secrets = {}
        for kind in ("iri", "evm"):
            each = await daemon(stack, node, kind, workdir / kind, haproxy=haproxy)
            secrets[kind] = (await each.command("keys", "add", "bench", "--per-month", str(10**9))).strip()
            pid = await each.haproxy_pid()
            mine[kind] = ProfiledProxy(url=each.url, pid=pid, workdir=workdir, pollers=(each.pid,))
        figures = []
        for column in (*UNCACHED_CALLS, *CACHED_CALLS):
            headers = HEADERS if column in CACHED_CALLS else HEADERS | UNCACHED
            base, value = [
                await each.per_request(column.bodies, headers) for each in (plain, mine[column.kind])
            ]
            note = f"{PLAIN.name} {base:,.0f}"
            figures.append(
                Figure(what=column.name, value=value, ratio=value / base, peer=PLAIN.name, note=note)
            )
            if column.name in KEYED_CALLS:
                figures += await _with_key(mine[column.kind], column, headers, secrets[column.kind])
    return Outcome(figures=(*figures, await by_pool_size()))


async def by_pool_size() -> Figure:
    """The same call to a large pool and to a small one."""
    (column,) = (each for each in UNCACHED_CALLS if each.name == CALL)
    small, large = [await _in_pool_of(size, column) for size in (SMALL_POOL, LARGE_POOL)]
    what = f"{column.name}, {LARGE_POOL:,} nodes"
    return Figure(what=what, value=large, ratio=large / small, peer=f"{SMALL_POOL} nodes")


async def _in_pool_of(size: int, column: Calls) -> float:
    """Counting starts late, because it would take minutes to add the nodes. HAProxy's checks of the nodes are no part of a
    request, so they are stopped."""
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        node = await stack.enter_async_context(Node("evm", size))
        haproxy = _program(workdir, "--instr-atstart=no")
        gateway = await daemon(stack, node, "evm", workdir / "evm", haproxy=haproxy, size=size)

        async def is_settled() -> bool:
            (pool,) = (await gateway.status())["pools"]
            return pool["up"] == size and await gateway.serves("main:write", size)

        await until(is_settled, what="all nodes serve", timeout=START_TIMEOUT, interval=2.0)
        (table,) = await gateway.runtime.send([wire.SHOW_SERVERS])
        servers = re.findall(r"^\d+ (pool_\S+) \d+ (\S+) ", table, re.MULTILINE)
        await gateway.runtime.send([f"disable health {backend}/{name}" for backend, name in servers])
        pid = await gateway.haproxy_pid()
        profiled = ProfiledProxy(url=gateway.url, pid=pid, workdir=workdir)
        with _frozen((gateway.pid,)):
            await profiled.control("--instr=on")
            return await profiled.per_request(column.bodies, HEADERS | UNCACHED)


async def _with_key(
    gateway: ProfiledProxy, column: Calls, headers: Mapping[str, str], secret: str
) -> list[Figure]:
    """The same calls with an API key that has a quota."""
    in_header = await gateway.per_request(column.bodies, {**headers, "X-Api-Key": secret})
    in_path = await replace(gateway, url=f"{gateway.url}/{secret}").per_request(column.bodies, headers)
    return [
        Figure(what=f"{column.name}, key in a header", value=in_header),
        Figure(what=f"{column.name}, key in the path", value=in_path),
    ]


@contextmanager
def _frozen(pids: Sequence[int]) -> Iterator[None]:
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def _program(workdir: Path, *options: str) -> Path:
    """The HAProxy that nodegate runs, under callgrind."""
    binary = find_haproxy()
    command = [
        "env",
        *(f"{name}={value}" for name, value in (TUNED | dict(binary.environment)).items()),
        "valgrind",
        "--tool=callgrind",
        "--trace-children=yes",
        *options,
        f"--callgrind-out-file={workdir}/%p",
        str(binary.path),
    ]
    program = workdir / "haproxy"
    program.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    program.chmod(0o755)
    return program
