"""The faults of the simulated chain and its nodes. Each is active inside its context."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial
from random import Random
from typing import Any

from consistency.checks import turn_seconds
from consistency.evm.chain import SATURATED_BLOOM
from consistency.evm.network import NODES, START_HEIGHT, Network
from consistency.evm.node import FINALITY_DEPTH, Node
from consistency.schedule import Fault
from consistency.truth import FOREVER, Condition

IN_USE_SECONDS = 3.0

JUDGING_SECONDS = 19.0
"""How long a gateway may take to find that nodes have stalled, or have wrong data."""

LOG_CAP = 30
OLD_BLOCKS = range(400, 1000)
"""What indexers backfill. These blocks are final on every node."""
RETAINED_FROM = 700
"""The oldest block of a node that prunes, with or without saying so."""

_LATE_INDEXES = ("late-index", "partial-index", "slow-index")
"""Their missing logs could not be told from those of a fault with wrong data."""
_NO_MAJORITY = ("dying-node", "stalled-node", "failing-node", "broken-responses", "rewind", "kill-daemon")
"""With one of these, a wrong node cannot be outvoted in time."""


def all_faults(network: Network) -> list[Fault]:
    def fault(name: str, inject: Callable[..., AbstractAsyncContextManager[None]], **fields: Any) -> Fault:
        return Fault(name, partial(inject, network), **fields)

    instant = {"seconds": (0.0, 0.0)}
    permanent = {"seconds": None}
    hidden = {"seconds": None, "wrong_data": True, "excludes": ("pruned-node", *_LATE_INDEXES)}
    turns = turn_seconds(len(network.nodes))
    evident = {
        "seconds": (12.0 + turns, 16.0 + turns),
        "wrong_data": True,
        "excludes": (*_NO_MAJORITY, *_LATE_INDEXES),
    }
    # These cause more errors than all others together, and would hide avoidable ones.
    outage = {"seconds": (JUDGING_SECONDS + 8.0, JUDGING_SECONDS + 10.0), "is_optional": True}
    return [
        fault("lag", _lag, seconds=(3.0, 8.0), episodes=3),
        fault("stalled-node", _stalled_node, seconds=(3.0, 12.0)),
        fault("dying-node", _dying_node, seconds=(1.0, 8.0), episodes=2),
        fault("slow-node", _slow_node, seconds=(4.0, 10.0)),
        fault("failing-node", _failing_node, seconds=(2.0, 5.0)),
        fault("broken-responses", _broken_responses, seconds=(2.0, 5.0)),
        fault("reorg", _reorg, **instant, episodes=5),
        fault("short-fork", _short_fork, **instant, episodes=3),
        fault("rewind", _rewind, **instant, excludes=("finality-jump",)),
        fault("late-index", _late_index, seconds=(4.0, 10.0)),
        fault(
            "partial-index", partial(_late_index, partly=True), seconds=(4.0, 10.0), excludes=_LATE_INDEXES
        ),
        fault("slow-index", _slow_index, seconds=(10.0, 14.0), excludes=_LATE_INDEXES),
        fault("fast-blocks", _fast_blocks, **permanent),
        fault("small-blocks", _small_blocks, **permanent),
        fault("null-rounds", _null_rounds, **permanent),
        fault("preconfirmations", _preconfirmations, **permanent),
        fault("finality-jump", _finality_jump, **permanent),
        fault("pruned-node", _pruned_node, **permanent),
        fault("system-logs", _system_logs, **permanent),
        fault("constant-blooms", _constant_blooms, **permanent),
        fault("long-fork", _long_fork, **evident),
        fault("silent-cap", _silent_cap, **hidden),
        fault("log-gap", _log_gap, **hidden),
        fault("wrong-state", _wrong_state, **evident),
        fault("silent-pruning", _silent_pruning, **hidden),
        fault("ignored-block-parameter", _ignored_block_parameter, **hidden),
        fault("missing-logs", _missing_logs, **evident),
        fault("latest-state-only", _latest_state_only, **hidden),
        fault("last-node-dies", partial(_last_good_node, loss=_dead), **outage),
        fault("last-node-drained", partial(_last_good_node, loss=_drained), **outage),
        fault("last-node-restarts", partial(_last_good_node, loss=_restarted), **outage),
    ]


def _in_use(network: Network) -> list[Node]:
    """Of a large pool, the nodes that have clients. A fault of any other would test little."""
    since = network.run.now() - IN_USE_SECONDS
    visited = [node for node in network.nodes if node.visits and node.visits[-1][0] > since]
    return visited if visited and len(network.nodes) > len(NODES) else network.nodes


def _victim(network: Network, random: Random) -> Node:
    return random.choice(_in_use(network))


def _some(network: Network, random: Random, count: int) -> list[Node]:
    """For a fault that begins before the clients: `count` nodes, or that many tenths of a large pool."""
    return random.sample(network.nodes, count * max(1, len(network.nodes) // 10))


@asynccontextmanager
async def _behaving(nodes: Iterable[Node], **fields: object) -> AsyncIterator[None]:
    """Change fields of the nodes' behaviour, and restore them afterwards."""
    with ExitStack() as stack:
        for node in nodes:
            for name, value in fields.items():
                stack.callback(setattr, node.behaviour, name, getattr(node.behaviour, name))
                setattr(node.behaviour, name, value)
        yield


@asynccontextmanager
async def _misbehaving(
    network: Network, nodes: list[Node], condition: Condition, **fields: object
) -> AsyncIterator[None]:
    """Like `_behaving`, for a fault that justifies an ejection."""
    with ExitStack() as stack:
        for node in nodes:
            stack.enter_context(network.run.node_fault(node.name, ", ".join(fields), condition))
        async with _behaving(nodes, **fields):
            yield


@asynccontextmanager
async def _lag(network: Network, random: Random) -> AsyncIterator[None]:
    """A node is a few blocks late, but within the gateway's lag limit."""
    node = _victim(network, random)
    usual = network.lag[node]
    network.lag[node] = random.uniform(0.5, 3.0)
    yield
    network.lag[node] = usual


def _stalled_node(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    return _stalled(network, _victim(network, random))


@asynccontextmanager
async def _stalled(network: Network, node: Node) -> AsyncIterator[None]:
    with network.run.node_fault(node.name, "stalled", Condition.UNAVAILABLE):
        network.stalled.add(node)
        yield
        network.stalled.remove(node)
        network.catch_up(node)


def _dying_node(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    return _dead(network, _victim(network, random))


@asynccontextmanager
async def _dead(network: Network, node: Node) -> AsyncIterator[None]:
    with network.run.node_fault(node.name, "dead", Condition.UNAVAILABLE):
        await network.servers[node].kill()
        yield
        await network.servers[node].start()


@asynccontextmanager
async def _drained(network: Network, node: Node) -> AsyncIterator[None]:
    with network.run.node_fault(node.name, "drained", Condition.UNAVAILABLE):
        async with network.run.drained(node.name):
            yield


@asynccontextmanager
async def _restarted(network: Network, node: Node) -> AsyncIterator[None]:
    async with _dead(network, node):
        await asyncio.sleep(4.0)
    yield


@asynccontextmanager
async def _last_good_node(
    network: Network, random: Random, *, loss: Callable[[Network, Node], AbstractAsyncContextManager[None]]
) -> AsyncIterator[None]:
    """All nodes but one stall, or one has wrong data. Once a gateway can know that, the good nodes suffer the `loss`."""
    odd, *others = random.sample(network.nodes, len(network.nodes))
    wrong = random.choice((None, None, {"has_wrong_state": True}, {"missing_logs": range(FOREVER)}))
    good = others if wrong else [odd]
    faults = [_stalled(network, node) for node in others]
    if wrong:
        faults = [_misbehaving(network, [odd], Condition.WRONG, **wrong)]
    async with AsyncExitStack() as stack:
        for fault in faults:
            await stack.enter_async_context(fault)

        async def lose() -> None:
            await asyncio.sleep(JUDGING_SECONDS)
            await asyncio.gather(*(stack.enter_async_context(loss(network, node)) for node in good))

        losing = asyncio.create_task(lose())
        yield
        await losing


def _slow_node(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    return _behaving([_victim(network, random)], is_slow=True)


def _failing_node(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    return _misbehaving(network, [_victim(network, random)], Condition.UNAVAILABLE, failing_share=0.1)


def _broken_responses(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    return _misbehaving(network, [_victim(network, random)], Condition.UNAVAILABLE, broken_share=0.1)


@asynccontextmanager
async def _reorg(network: Network, random: Random) -> AsyncIterator[None]:
    network.reorg(depth=random.choice((1, 1, 1, 2, 2, 4)), growth=random.choice((0, 1)))
    yield


@asynccontextmanager
async def _short_fork(network: Network, random: Random) -> AsyncIterator[None]:
    """One node has a block that loses against another of the same height."""
    network.mine([_victim(network, random)])
    await asyncio.sleep(network.block_time * random.uniform(0.3, 0.9))
    network.reorg(depth=1, growth=0)
    yield


@asynccontextmanager
async def _rewind(network: Network, random: Random) -> AsyncIterator[None]:
    """Half of the rewinds drop finalized blocks."""
    network.rewind(random.randint(2, 2 * FINALITY_DEPTH))
    yield


def _late_index(
    network: Network, random: Random, *, partly: bool = False
) -> AbstractAsyncContextManager[None]:
    nodes = random.sample(_in_use(network), random.choice((1, len(_in_use(network)))))
    return _behaving(nodes, index_delay=random.uniform(0.2, 1.2), indexes_partly=partly)


def _slow_index(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    return _behaving([_victim(network, random)], index_delay=random.uniform(4.0, 7.0))


@asynccontextmanager
async def _fast_blocks(network: Network, _: Random) -> AsyncIterator[None]:
    network.block_time = 0.25
    yield


@asynccontextmanager
async def _small_blocks(network: Network, _: Random) -> AsyncIterator[None]:
    network.chain.has_small_blocks = True
    yield


@asynccontextmanager
async def _null_rounds(network: Network, _: Random) -> AsyncIterator[None]:
    network.null_round_share = 0.15
    yield


def _preconfirmations(network: Network, _: Random) -> AbstractAsyncContextManager[None]:
    return _behaving(network.nodes, preconfirms=True)


@asynccontextmanager
async def _finality_jump(network: Network, random: Random) -> AsyncIterator[None]:
    """A rollup posts a batch, which its nodes see many seconds apart."""
    before = START_HEIGHT - 1900
    network.run.truth.finalized_height = before

    async def jump() -> None:
        await network.run.clients_running.wait()
        for node in random.sample(network.nodes, len(network.nodes)):
            await asyncio.sleep(random.uniform(4.0, 10.0) * len(NODES) / len(network.nodes))
            node.behaviour.finalized = START_HEIGHT - 300

    async with _behaving(network.nodes, finalized=before):
        jumping = asyncio.create_task(jump())
        try:
            yield
        finally:
            jumping.cancel()


@asynccontextmanager
async def _pruned_node(network: Network, random: Random) -> AsyncIterator[None]:
    """One node lacks old blocks. Another has them, but does not find their transactions by hash."""
    without_blocks = _some(network, random, 1)
    others = [node for node in network.nodes if node not in without_blocks]
    without_index = random.sample(others, len(without_blocks))
    async with (
        _behaving(without_blocks, first_block=RETAINED_FROM),
        _behaving(without_index, first_indexed=OLD_BLOCKS.stop),
    ):
        yield


def _system_logs(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    return _behaving(_some(network, random, 1), has_system_logs=True)


@asynccontextmanager
async def _constant_blooms(network: Network, random: Random) -> AsyncIterator[None]:
    network.chain.constant_bloom = random.choice((0, SATURATED_BLOOM))
    yield


@asynccontextmanager
async def _long_fork(network: Network, random: Random) -> AsyncIterator[None]:
    node = _victim(network, random)
    fork = node.view.truncated(node.view.head.number - 1)
    async with _misbehaving(network, [node], Condition.WRONG, fork=fork):
        network.catch_up(node)
        yield
    network.catch_up(node)


def _wrong_state(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    return _misbehaving(network, [_victim(network, random)], Condition.WRONG, has_wrong_state=True)


def _missing_logs(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    """A node's log index is lost."""
    return _misbehaving(network, [_victim(network, random)], Condition.WRONG, missing_logs=range(FOREVER))


def _silent_cap(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    """The cap of all nodes is a habit of the chain, for which none may be ejected."""
    if random.random() < 0.5:
        return _behaving(network.nodes, max_logs=LOG_CAP)
    return _misbehaving(network, _some(network, random, 2), Condition.SUSPECT, max_logs=LOG_CAP)


def _log_gap(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    first = random.choice(OLD_BLOCKS[:-150])
    gap = range(first, first + random.randint(20, 150))
    return _misbehaving(network, _some(network, random, 1), Condition.SUSPECT, missing_logs=gap)


def _silent_pruning(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    nodes = _some(network, random, 2)
    return _misbehaving(network, nodes, Condition.SUSPECT, missing_logs=range(RETAINED_FROM))


def _ignored_block_parameter(network: Network, random: Random) -> AbstractAsyncContextManager[None]:
    return _misbehaving(network, _some(network, random, 1), Condition.SUSPECT, ignores_block_parameter=True)


def _latest_state_only(network: Network, _: Random) -> AbstractAsyncContextManager[None]:
    return _behaving(network.nodes, ignores_block_parameter=True)
