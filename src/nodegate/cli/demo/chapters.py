"""The chapters of the demo's stories: what happens to the nodes, and how the gateway reacts."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

from nodegate.cli.demo.environment import CONNECTIONS, PROVIDER, Stage, T, scaled_by_the_lab
from nodegate.cli.demo.public_pool import attack_of_2018, lying_volunteer
from nodegate.errors import Unavailable
from nodegate.lab.faults import FaultName
from nodegate.model import Intent, Status
from nodegate.planner.quotas import MAX_RESERVED_CALLS
from nodegate.views.models import NodeRow

Chapter = Callable[[Stage], Awaitable[None]]
"""One step of a demo story. It raises Unavailable with an explanation if the gateway does not behave as promised."""


async def _opening(stage: Stage) -> None:
    await stage.wait_for_responses(50)
    stage.report("five nodes serve", f"clients send their requests to {stage.gateway.url}")


def _fault(index: int, fault: FaultName, chapter: str, **parameters: float) -> Chapter:
    """Build a demo step that injects `fault` into the node at `index` and waits until the node is out of service. The
    step then heals the node, and waits until it serves again. `chapter` is the step's title."""
    return lambda stage: _broken(stage, stage.names[index], fault, chapter, **parameters)


async def _broken(stage: Stage, name: str, fault: FaultName, chapter: str, **parameters: float) -> None:
    await stage.lab.remote.fault(name, fault, **parameters)
    out, took = await timed(_out(stage, name))
    stage.report(chapter, f"{name} is out: {'; '.join(out.reasons)}", took)
    await stage.lab.remote.heal(name)
    _, took = await timed(_recovered(stage, name))
    stage.report("it recovers", f"{name} serves again", took)


async def _wrong_data(stage: Stage) -> None:
    """Make two EVM nodes return wrong data at the right height, and wait until the gateway takes them out. Both faults
    are injected at once to save time, because the gateway needs some seconds to confirm each."""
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
        out = await _out(stage, name)
        stage.report(chapter, f"{name} is out: {'; '.join(out.reasons)}", time.monotonic() - began)
        await stage.lab.remote.heal(name)
    _, took = await timed(asyncio.gather(*(_recovered(stage, name) for name in faults)))
    stage.report("both recover", f"{' and '.join(faults)} serve again", took)


async def _public_pool(stage: Stage) -> None:
    if stage.mailbox is not None:
        await lying_volunteer(stage)
        await attack_of_2018(stage)


async def _out(stage: Stage, name: str) -> NodeRow:
    return await stage.node(
        name, lambda row: row.status is Status.DOWN and not row.serving, "to be taken out"
    )


async def _recovered(stage: Stage, name: str) -> NodeRow:
    return await stage.node(name, serves, "to serve again")


async def _growth(stage: Stage) -> None:
    node = await stage.lab.remote.add(stage.lab.nodes[0].kind)
    began = time.monotonic()
    await stage.gateway.add(node)
    await stage.wait_for_responses(0, node.id)
    stage.report(
        "a node is added", f"{node.id} passed its health checks and serves", time.monotonic() - began
    )


async def _drain(stage: Stage) -> None:
    began = time.monotonic()
    await stage.gateway.call_api(lambda client: client.revise(stage.names[0], {"intent": "drain"}))
    await stage.node(stage.names[0], lambda row: not row.serving and not row.sessions, "to drain")
    took = time.monotonic() - began
    # Let more responses arrive before counting starts. The drained node's last responses may still be unread in the
    # clients' sockets, and would look like new requests.
    await stage.wait_for_responses(stage.load.report().ok + CONNECTIONS)
    before = stage.load.report()
    await stage.wait_for_responses(before.ok + 100)
    late = stage.load.report().by_node.get(stage.names[0], 0) - before.by_node.get(stage.names[0], 0)
    if late:
        raise Unavailable(f"{stage.names[0]} got {late} requests after it was drained")
    stage.report("a node is drained", f"{stage.names[0]} finished its requests and gets no new ones", took)


async def _crash(stage: Stage) -> None:
    pid = (await stage.gateway.status()).haproxy.pid
    await stage.gateway.kill()
    before = stage.load.report().ok
    await stage.wait_for_responses(before + 150)
    stage.report(
        "nodegate is killed",
        f"{stage.load.report().ok - before} more requests succeeded without it",
    )
    began = time.monotonic()
    await stage.gateway.start()
    status = await stage.gateway.status()
    if status.haproxy.pid != pid:
        raise Unavailable(
            f"HAProxy was not taken over: its process ID changed from {pid} to {status.haproxy.pid}"
        )
    await stage.node(
        stage.names[0], lambda row: row.serving is False and row.intent is Intent.DRAIN, "to stay drained"
    )
    stage.report(
        "nodegate is back",
        f"it took over the running HAProxy, and {stage.names[0]} is still drained",
        time.monotonic() - began,
    )


async def _scaling(stage: Stage) -> None:
    """Enable scaling at the pool's current size, then remove one node permanently."""
    # The pool still has its initial size, because earlier steps added one node and drained one.
    count = len(stage.names)
    serving = await stage.until(
        lambda: _serving(stage), lambda rows: len(rows) == count, f"{count} nodes to serve"
    )
    began = time.monotonic()
    await stage.gateway.restart_with(scaled_by_the_lab(count, stage.lab.remote.control))
    await stage.until(
        lambda: _serving(stage), lambda rows: rows.keys() >= serving.keys(), f"{count} nodes to serve"
    )
    stage.report(
        "autoscaling is enabled",
        f"the pool is kept at {count} healthy nodes",
        time.monotonic() - began,
    )
    began = time.monotonic()
    await stage.lab.remote.remove(stage.names[4])
    rows = await stage.until(
        lambda: _serving(stage), lambda rows: bool(rows.keys() - serving.keys()), "a replacement node"
    )
    name = min(rows.keys() - serving.keys())
    await stage.wait_for_responses(0, name)
    stage.report(
        "a node is lost",
        f"{name} was started to replace {stage.names[4]}, and serves",
        time.monotonic() - began,
    )


async def _subscribers(stage: Stage) -> None:
    """Check that the WebSocket subscribers, which connected before the first node failed, got every block exactly
    once."""
    if (subscribers := stage.subscribers) is None:
        return
    height = (await stage.gateway.status()).pools[0].height or 0
    await stage.until(
        subscribers.newest, lambda newest: newest >= height, f"subscribers to receive block {height}"
    )
    found = subscribers.document()
    if found["sent"] != found["received"] or any(found["twice"]):
        raise Unavailable(f"subscribers missed blocks or received one twice: {found}")
    counts = ", ".join(f"{received} of {received}" for received in found["received"])
    stage.report("subscribers received every block", f"{counts}, none twice")


CHAPTERS: tuple[Chapter, ...] = (
    _opening,
    _fault(1, FaultName.REFUSE, "a node crashes"),
    _fault(2, FaultName.LAG, "a node falls behind", milestones=100),
    _fault(3, FaultName.LIE, "a node reports a false height"),
    _wrong_data, _public_pool, _growth, _drain, _crash, _scaling, _subscribers,
)  # fmt: skip


async def _serving(stage: Stage) -> dict[str, NodeRow]:
    return {name: row for name, row in (await stage.gateway.nodes()).items() if serves(row)}


def serves(row: NodeRow) -> bool:
    return row.status is Status.UP and bool(row.serving)


async def timed(waiting: Awaitable[T]) -> tuple[T, float]:
    began = asyncio.get_running_loop().time()
    row = await waiting
    return row, asyncio.get_running_loop().time() - began


ACCOUNT = {"requests_per_month": 3_000_000, "price": "50", "currency": "EUR"}
"""The provider's quota, and the price of 1,000,000 calls."""

REMAINING_CALLS = 200
"""The number of calls that the demo leaves in the provider's quota when it makes the provider a primary (tier 1)
node."""


async def _standby(stage: Stage) -> None:
    await stage.wait_for_responses(50)
    stage.report("self-hosted nodes serve", "they get all requests, and the provider is on standby")


async def _deaths(stage: Stage) -> None:
    *first, last = stage.names[:-1]
    for name in first:
        await stage.lab.remote.fault(name, FaultName.REFUSE)
        _, took = await timed(_out(stage, name))
        stage.report("a node crashes", f"{name} is out", took)
    await stage.lab.remote.fault(last, FaultName.REFUSE)
    _, took = await timed(stage.wait_for_responses(0, PROVIDER))
    stage.report("the last node crashes", "traffic fails over to the provider", took)
    await stage.wait_for_responses(100, PROVIDER)


async def _return(stage: Stage) -> None:
    name = stage.names[0]
    await stage.lab.remote.heal(name)
    await _recovered(stage, name)
    _, took = await timed(stage.node(PROVIDER, lambda row: row.standby, "to return to standby"))
    stage.report("a node recovers", f"{name} serves, and the provider is on standby again", took)


async def _quota(stage: Stage) -> None:
    """Make the paid provider a primary node with a small quota, and check that it gets no calls beyond that quota."""
    assert stage.provider is not None
    quota = stage.provider.calls.total() + REMAINING_CALLS
    changes = {"tier": 1, "provider": {**ACCOUNT, "requests_per_month": quota}}
    await stage.gateway.call_api(lambda client: client.revise(PROVIDER, changes))
    await stage.node(PROVIDER, _is_exhausted, "to exhaust its quota")
    calls = stage.provider.calls.total()
    if calls > quota:
        raise Unavailable(f"the provider got {calls:,} calls, with a quota of {quota:,}")
    text = f"the provider got {calls:,} calls, and gets no more this month; {stage.names[0]} keeps serving"
    stage.report(f"a quota of {quota:,} calls runs out", text)


def _is_exhausted(row: NodeRow) -> bool:
    spent = row.usage is not None and row.usage.quotas[0].left <= MAX_RESERVED_CALLS
    return spent and not row.serving and not row.sessions


async def _recovery(stage: Stage) -> None:
    others = stage.names[1:-1]
    for name in others:
        await stage.lab.remote.heal(name)
    for name in others:
        await _recovered(stage, name)
    stage.report("all nodes recover", "the provider is no longer needed")


WITH_PROVIDER: tuple[Chapter, ...] = (_standby, _deaths, _return, _quota, _recovery)
