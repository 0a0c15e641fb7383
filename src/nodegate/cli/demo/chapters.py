"""The chapters of the demo's stories: what happens to the nodes, and how the gateway reacts."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

from nodegate.cli.demo.environment import PROVIDER, Stage, T, scaled_by_the_lab, until
from nodegate.common.errors import Unavailable
from nodegate.common.model import Status
from nodegate.core.views.models import NodeRow
from nodegate.tools.lab.faults import FaultName

Chapter = Callable[[Stage], Awaitable[None]]
"""Raises Unavailable with an explanation if the gateway does not behave as promised."""


async def _opening(stage: Stage) -> None:
    await stage.wait_for_responses(50)
    stage.report("five nodes serve", f"clients call {stage.gateway.url}, and every node serves its share")


def _fault(index: int, fault: FaultName, chapter: str, **parameters: float) -> Chapter:
    """Inject a fault and wait until the node is out, then heal it and wait until it serves."""
    return lambda stage: _broken(stage, stage.names[index], fault, chapter, **parameters)


async def _broken(stage: Stage, name: str, fault: FaultName, chapter: str, **parameters: float) -> None:
    await stage.lab.remote.fault(name, fault, **parameters)
    out, took = await timed(stage.node(name, _is_out))
    stage.report(chapter, f"{name} is out: {'; '.join(out.reasons)}", took)
    await stage.lab.remote.heal(name)
    _, took = await timed(stage.node(name, serves))
    stage.report("it is mended", f"{name} serves again", took)


async def _wrong_data(stage: Stage) -> None:
    """Two EVM nodes at the right height return wrong data. They fail together, since each takes some seconds to confirm."""
    if stage.lab.nodes[0].kind != "evm":
        return
    faults = {
        stage.names[1]: (FaultName.FORK, "a node is on a fork"),
        stage.names[2]: (FaultName.NO_LOGS, "a node has lost its logs"),
    }
    began = time.monotonic()
    for name, (fault, _) in faults.items():
        await stage.lab.remote.fault(name, fault)
    for name, (_, chapter) in faults.items():
        out = await stage.node(name, _is_out)
        stage.report(chapter, f"{name} is out: {'; '.join(out.reasons)}", time.monotonic() - began)
        await stage.lab.remote.heal(name)
    _, took = await timed(asyncio.gather(*(stage.node(name, serves) for name in faults)))
    stage.report("both are mended", f"{' and '.join(faults)} serve again", took)


def _is_out(row: NodeRow) -> bool:
    return row.status is Status.DOWN and not row.serving


async def _growth(stage: Stage) -> None:
    node = await stage.lab.remote.add(stage.lab.nodes[0].kind)
    began = time.monotonic()
    await stage.gateway.add(node)
    await stage.wait_for_responses(0, node.id)
    stage.report(
        "a node is added", f"{node.id} was probed, proven healthy, and serves", time.monotonic() - began
    )


async def _drain(stage: Stage) -> None:
    began = time.monotonic()
    await stage.gateway.call_api(lambda client: client.revise(stage.names[0], {"intent": "drain"}))
    await stage.node(stage.names[0], lambda row: not row.serving and not row.sessions)
    took, before = time.monotonic() - began, stage.load.report()
    await stage.wait_for_responses(before.ok + 100)
    late = stage.load.report().by_node.get(stage.names[0], 0) - before.by_node.get(stage.names[0], 0)
    if late:
        raise Unavailable(f"{stage.names[0]} got {late} requests after it was drained")
    stage.report("a node is drained", f"{stage.names[0]} finished its requests and gets no new ones", took)


async def _crash(stage: Stage) -> None:
    pid = (await stage.gateway.status()).haproxy.pid
    await stage.gateway.kill()
    answered = stage.load.report().ok
    await stage.wait_for_responses(answered + 150)
    stage.report(
        "nodegate is killed (-9)",
        f"{stage.load.report().ok - answered} more requests were answered without it",
    )
    began = time.monotonic()
    await stage.gateway.start()
    status = await stage.gateway.status()
    if status.haproxy.pid != pid:
        raise Unavailable(f"HAProxy was process {pid} and is {status.haproxy.pid}: it was not adopted")
    drained = await stage.node(stage.names[0], lambda row: row.serving is False)
    stage.report(
        "nodegate is back",
        f"it took over the running HAProxy (process {pid}); {stage.names[0]} still has the intent {drained.intent}",
        time.monotonic() - began,
    )  # fmt: skip


async def _scaling(stage: Stage) -> None:
    """Enable scaling at the pool's current size, then remove one node permanently."""
    serving = await _serving(stage)
    began = time.monotonic()
    await stage.gateway.restart_with(scaled_by_the_lab(len(serving), stage.lab.remote.control))
    await until(lambda: _serving(stage), lambda rows: rows.keys() >= serving.keys())
    stage.report(
        "the pool is given a size",
        f"{len(serving)} healthy nodes; nodegate was restarted, HAProxy kept serving",
        time.monotonic() - began,
    )  # fmt: skip
    began = time.monotonic()
    await stage.lab.remote.remove(stage.names[4])
    rows = await until(
        lambda: _serving(stage), lambda rows: len(rows.keys() - {stage.names[4]}) >= len(serving)
    )
    name = min(rows.keys() - serving.keys())
    await stage.wait_for_responses(0, name)
    stage.report(
        "a node dies for good",
        f"{name} was started instead of {stage.names[4]}, proven healthy, and serves", time.monotonic() - began,
    )  # fmt: skip


async def _subscribers(stage: Stage) -> None:
    """Check the blocks received by clients that subscribed before the first node died."""
    if (subscribers := stage.subscribers) is None:
        return
    height = (await stage.gateway.status()).pools[0].height or 0
    await until(subscribers.newest, lambda newest: newest >= height)
    found = subscribers.document()
    if found["sent"] != found["received"] or any(found["twice"]):
        raise Unavailable(f"subscribers missed blocks or received one twice: {found}")
    counts = ", ".join(f"{received} of {received}" for received in found["received"])
    stage.report("subscribers heard of every block", f"{counts}, none twice")


CHAPTERS: tuple[Chapter, ...] = (
    _opening,
    _fault(1, FaultName.REFUSE, "a node dies"),
    _fault(2, FaultName.LAG, "a node lags", milestones=100),
    _fault(3, FaultName.LIE, "a node lies about its height"),
    _wrong_data, _growth, _drain, _crash, _scaling, _subscribers,
)  # fmt: skip


async def _serving(stage: Stage) -> dict[str, NodeRow]:
    return {name: row for name, row in (await stage.gateway.nodes()).items() if serves(row)}


def serves(row: NodeRow) -> bool:
    return row.status is Status.UP and bool(row.serving)


async def timed(waiting: Awaitable[T]) -> tuple[T, float]:
    began = asyncio.get_running_loop().time()
    row = await waiting
    return row, asyncio.get_running_loop().time() - began


ACCOUNT = {"requests_per_day": 100_000, "price": "50", "currency": "EUR"}
"""The provider's quota, and the price of 1,000,000 calls."""

REMAINING_CALLS = 50
"""Calls left in the quota when the provider joins tier 1."""


async def _standby(stage: Stage) -> None:
    await stage.wait_for_responses(50)
    stage.report("own nodes serve", "all requests go to them, and the provider is on standby")


async def _deaths(stage: Stage) -> None:
    *first, last = stage.names[:-1]
    for name in first:
        await stage.lab.remote.fault(name, FaultName.REFUSE)
        _, took = await timed(stage.node(name, _is_out))
        stage.report("an own node dies", f"{name} is out", took)
    await stage.lab.remote.fault(last, FaultName.REFUSE)
    _, took = await timed(stage.wait_for_responses(0, PROVIDER))
    stage.report("the last own node dies", "the provider serves in their place", took)
    await stage.wait_for_responses(100, PROVIDER)


async def _return(stage: Stage) -> None:
    name = stage.names[0]
    await stage.lab.remote.heal(name)
    await stage.node(name, serves)
    _, took = await timed(stage.node(PROVIDER, lambda row: row.standby))
    stage.report("an own node is back", f"{name} serves, and the provider is on standby again", took)


async def _quota(stage: Stage) -> None:
    """Let the provider serve beside the self-hosted node until its quota is exhausted."""
    assert stage.provider is not None
    quota = stage.provider.calls.total() + REMAINING_CALLS
    changes = {"tier": 1, "provider": {**ACCOUNT, "requests_per_day": quota}}
    await stage.gateway.call_api(lambda client: client.revise(PROVIDER, changes))
    await stage.node(PROVIDER, lambda row: row.usage is not None and row.usage.quotas[0].left == 0)
    calls = stage.provider.calls.total()
    if not 0.99 * quota <= calls <= quota:
        raise Unavailable(f"the provider got {calls:,} calls, with a quota of {quota:,}")
    text = (
        f"the provider got {calls:,} calls, and gets no more until tomorrow; {stage.names[0]} keeps serving"
    )
    stage.report(f"its quota of {quota:,} calls ends", text)


async def _recovery(stage: Stage) -> None:
    others = stage.names[1:-1]
    for name in others:
        await stage.lab.remote.heal(name)
    for name in others:
        await stage.node(name, serves)
    stage.report("all own nodes are back", "nothing more is paid for")


WITH_PROVIDER: tuple[Chapter, ...] = (_standby, _deaths, _return, _quota, _recovery)
