"""Proxy comparison: sends the same calls to several proxies in front of one node, interleaved to even out noise."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path

import aiohttp

from bench.harness.comparison import Calls, Comparison, Running, Sample, Target
from bench.harness.hammer import hammer
from bench.harness.node import Node, address
from bench.harness.proxies import PLAIN, Peer, Proxy
from bench.harness.rig import Daemon, Usage, until
from nodegate.errors import NodegateError, Unavailable

SECONDS = 1.0
IDLE_SECONDS = 3.0
HEADERS = {"Content-Type": "application/json", "X-IOTA-API-Version": "1"}
UNCACHED = {"Cache-Control": "no-cache"}
MAX_UNCACHED_CPU_RATIO = 1.5
"""Target for the CPU of an uncached request, as a multiple of plain HAProxy's."""
GENEROUS_POLICY = """
[client]
max_connections = 100000
max_concurrent = 100000
[budget]
per_10s = 1000000000
per_1m = 1000000000
[classes.read]
concurrency = 1000
[classes.heavy]
concurrency = 1000
"""
"""The shipped policy with limits too high for one client to reach. Trusting the client would skip some checks."""


async def compare(
    node: Node, targets: Sequence[Target], columns: Sequence[Calls], *, rounds: int, workdir: Path
) -> Comparison:
    """Send each set of calls to each proxy in each round. A proxy that fails is skipped and the reason recorded; raises
    Unavailable if plain HAProxy fails."""
    found = Comparison(PLAIN.name)
    idle = await _idle({each.pid for target in targets for each in target.running.values()})
    for turn in range(rounds):
        for calls in columns:
            for target in targets:
                if (calls.name, target.name) in found.errors:
                    continue
                try:
                    if not turn:
                        await _smoke_test(calls, target)
                    found.add(calls.name, target.name, await _sample(node, calls, target, workdir, idle))
                except NodegateError as error:
                    if target.name == found.base:
                        raise
                    found.errors[calls.name, target.name] = str(error)
    return found


async def _idle(pids: Iterable[int]) -> dict[int, float]:
    """Idle CPU of each process tree, in cores. It is subtracted, or it would inflate the cost per request when a busy
    machine lowers the throughput."""
    before = {pid: Usage.of_family(pid) for pid in pids}
    await asyncio.sleep(IDLE_SECONDS)
    return {pid: Usage.of_family(pid).cores_since(usage) for pid, usage in before.items()}


async def _sample(
    node: Node, calls: Calls, target: Target, workdir: Path, idle: Mapping[int, float]
) -> Sample:
    running = target.of(calls.kind)
    headers = HEADERS | dict(target.headers)
    await node.restart(delay=calls.delay)
    before = Usage.of_family(running.pid)
    done = await hammer(
        running.url,
        calls.bodies,
        connections=calls.connections,
        seconds=SECONDS,
        workdir=workdir,
        headers=headers,
    )
    after = Usage.of_family(running.pid)
    return Sample(
        cpu=(after.cores_since(before) - idle[running.pid]) * (after.at - before.at) / done.requests,
        per_second=done.requests / done.seconds,
        p50=done.p50,
        # Each connection still has one request in flight when the time is up.
        node_calls=await node.restart(delay=0) / (done.requests + calls.connections),
    )


async def _smoke_test(calls: Calls, target: Target) -> None:
    """Raise Unavailable if the first call fails: errors are cheaper, and would distort the measurement."""
    headers = HEADERS | dict(target.headers)
    try:
        async with (
            aiohttp.ClientSession(headers=headers) as session,
            session.post(target.of(calls.kind).url, data=calls.bodies[0]) as response,
        ):
            body = json.loads(await response.read())
    except (aiohttp.ClientError, ValueError) as error:
        raise Unavailable(f"no response: {error}") from error
    results = body if isinstance(body, list) else [body]
    if response.status != 200 or any("error" in each for each in results):
        raise Unavailable(f"status {response.status}: {json.dumps(body)[:80]}")


async def proxy(stack: AsyncExitStack, peer: Peer, node: Node, workdir: Path) -> Target:
    """Start a peer. Raises NotFound if it is not installed, Unavailable if it does not start."""
    started = await stack.enter_async_context(Proxy(peer, node.port, workdir))
    return Target(name=peer.name, running={"": Running(url=started.url, pid=started.pid)})


async def gateway(
    stack: AsyncExitStack, node: Node, kind: str, workdir: Path, *, guarded: bool = True
) -> Running:
    """Start nodegate, with or without the shipped policy. Raises Unavailable if it does not start."""
    started = await daemon(stack, node, kind, workdir, guarded=guarded)
    return Running(url=started.url, pid=started.pid)


async def daemon(
    stack: AsyncExitStack,
    node: Node,
    kind: str,
    workdir: Path,
    *,
    guarded: bool = True,
    haproxy: Path | None = None,
    size: int = 0,
) -> Daemon:
    """Like `gateway`, but returns the Daemon. `haproxy` overrides the HAProxy binary. With a `size`, the pool has
    that many of the node's further addresses instead."""
    settings = _settings(kind, workdir if guarded else None, haproxy) + _node_tables(node, kind, size)
    started = await stack.enter_async_context(Daemon(workdir, settings))

    async def serves() -> bool:
        return any(pool["up"] for pool in (await started.status())["pools"])

    await until(serves, what=f"the gateway for {kind} serves")
    return started


def _settings(kind: str, policy_dir: Path | None, haproxy: Path | None) -> str:
    """Settings with the shipped policy, written to `policy_dir`; without a policy if that is None."""
    policy = "off"
    if policy_dir is not None:
        policy_dir.mkdir(exist_ok=True)
        file = policy_dir / "generous.toml"
        file.write_text(f'kind = "{kind}"\n{GENEROUS_POLICY}')
        policy = str(file)
    program = "" if haproxy is None else f'haproxy = "{haproxy}"\n'
    return f'[gateway]\nmaxconn = 2000\n{program}[pools.main]\nkind = "{kind}"\npolicy = "{policy}"\n'


def _node_tables(node: Node, kind: str, size: int) -> str:
    if size:
        urls = {f"node{each}": f"http://{address(each)}:{node.port}" for each in range(size)}
    else:
        urls = {"node": node.url}
    return "".join(
        f'[[nodes]]\nid = "{name}"\nkind = "{kind}"\nurl = "{url}"\n' for name, url in urls.items()
    )
