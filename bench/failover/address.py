"""Virtual IP failover: the outage that clients see when a gateway dies.

Two gateways run keepalived in network namespaces, configured by `nodegate render keepalived`. A client sends a
request on a new connection every 20 ms.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome
from bench.harness.testbed import (
    CLIENTS,
    HostGateway,
    HostLab,
    Keepalived,
    Missing,
    Net,
    Watching,
    flows,
    holder,
    network,
    skip_as_missing,
    watching,
)

MAX_OUTAGE_SECONDS = 2.0


async def run() -> Outcome:
    """The figures, or the reason why they cannot be measured here."""
    try:
        with skip_as_missing():
            return await _measure()
    except Missing as error:
        return Outcome(figures=(Figure(what="shared address", value=None, note=str(error)),))


async def _measure() -> Outcome:
    figures: list[Figure] = []
    details: dict[str, Any] = {}
    with network(2, needs=("keepalived",)) as net:
        async with AsyncExitStack() as stack:
            folder = Path(stack.enter_context(scratch()))
            gateways = [await _machine(stack, net, index, folder) for index in range(2)]
            parts = [
                stack.enter_context(Keepalived(net, host, priority=150 - 10 * index))
                for index, host in enumerate(net.hosts)
            ]
            await holder(parts)
            url = f"http://{net.shared}:{CLIENTS}"
            for what, die, recover in _FAILURES:
                holding = await holder(parts)
                gateway = gateways[parts.index(holding)]
                async with watching(url) as seen:
                    await flows(seen, 50)
                    seen.longest = 0.0
                    await die(holding, gateway)
                    await holder([part for part in parts if part is not holding])
                    await flows(seen, 50)
                    figures += _figures(what, seen)
                    details[what] = {"longest_s": round(seen.longest, 3), "failed": seen.kinds()}
                await recover(holding, gateway)
    return Outcome(figures=tuple(figures), details=details)


def _figures(what: str, seen: Watching) -> tuple[Figure, ...]:
    return (
        Figure(what=f"{what}: outage", value=seen.longest, unit="s", at_most=MAX_OUTAGE_SECONDS),
        Figure(what=f"{what}: failed requests at 50/s", value=float(len(seen.failed))),
    )


async def _machine(stack: AsyncExitStack, net: Net, index: int, folder: Path) -> HostGateway:
    host = net.hosts[index]
    lab = HostLab(host, 2, folder)
    await lab.ready()
    gateway = await stack.enter_async_context(HostGateway(host, net.address))
    await gateway.start()
    for number, node in enumerate(lab.urls, start=1):
        await gateway.api("POST", "/api/v1/nodes", {"id": f"n{number}", "url": node, "kind": "iri"})
    await gateway.until_serving("n1", "n2", within=60)
    return gateway


async def _cut(holding: Keepalived, gateway: HostGateway) -> None:
    holding.host.cut()


async def _heal(holding: Keepalived, gateway: HostGateway) -> None:
    holding.host.heal()


async def _kill(holding: Keepalived, gateway: HostGateway) -> None:
    await gateway.kill()
    gateway.kill_haproxy()


async def _start(holding: Keepalived, gateway: HostGateway) -> None:
    await gateway.start()
    await gateway.until_serving("n1", "n2", within=60)


Step = Callable[[Keepalived, HostGateway], Awaitable[None]]
_FAILURES: tuple[tuple[str, Step, Step], ...] = (
    ("the host's cable is pulled", _cut, _heal),
    ("nodegate and HAProxy are killed", _kill, _start),
)
