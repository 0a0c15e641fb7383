"""Builds the real chain, passes it on to the pool's nodes, and injects faults."""

from __future__ import annotations

import asyncio
import json
import tempfile
import time
from collections import deque
from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any, ClassVar

import aiohttp

from consistency.checks import Limits
from consistency.evm.chain import Json, View, state_key
from consistency.evm.clients import (
    QUORUM_POLICY,
    Backend,
    BlockPoller,
    Client,
    Indexer,
    Poller,
    Subscriber,
    Wallet,
)
from consistency.evm.interpret import Interpreter
from consistency.evm.node import FINALITY_DEPTH
from consistency.history import Operation, Violation
from consistency.real.chain import RecordedBlock, RecordedChain, genesis, sign_transactions, state_reads
from consistency.real.nodes import AnvilNode, GethNode, RealNode
from consistency.schedule import Fault
from consistency.truth import Condition
from consistency.workload import Pool, Run, Workload
from support import until

NODES = 3
BLOCK_TIME = 1.0
"""Seconds."""
START_HEIGHT = 2 * FINALITY_DEPTH + 8
"""What an indexer reads behind the head."""


class HeadIndexer(Indexer):
    """The real chain is too short for a backfill."""

    async def _step(self) -> None:
        await self._follow()


class RealWorkload(Workload):
    node_type: ClassVar[type[RealNode]]

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self._chain = RecordedChain(run.seed)
        self._builder: RealNode
        self._nodes: list[RealNode] = []
        self._delays: dict[str, float] = {}  # seconds until a node gets a block
        self._versions: dict[str, int] = {}
        self._reorg_depth = 0
        self._branch = 0
        self._position = 0  # of the next block in its branch
        self._timestamp = int(time.time()) - START_HEIGHT
        sightings: deque[Json] = deque(maxlen=8)
        follower = BlockPoller if run.is_http_only else Subscriber
        roles = (Wallet,) * 8 + (Backend, HeadIndexer, follower) * 3 + (Poller,) * 2
        self._clients: list[Client] = [role(run, number, sightings) for number, role in enumerate(roles)]

    @asynccontextmanager
    async def nodes(self) -> AsyncIterator[Pool]:
        async with AsyncExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ngc-")))
            (home / "genesis.json").write_text(json.dumps(genesis(self._timestamp)))
            # A node may close an idle connection at the moment when it is reused.
            connector = aiohttp.TCPConnector(force_close=True)
            session = await stack.enter_async_context(aiohttp.ClientSession(connector=connector))
            self._builder = await stack.enter_async_context(self.node_type("builder", home, session))
            first = await self._record(None, None)
            self._publish(View([first], first))
            for _ in range(START_HEIGHT):
                self._publish(await self._build(self._chain.views[-1], self._timestamp + 1))
            random = self.run.random("delays")
            for number in range(1, NODES + 1):
                node = await stack.enter_async_context(self.node_type(f"node-{number}", home, session))
                self._nodes.append(node)
                self._delays[node.id] = random.uniform(0.0, 0.5) * BLOCK_TIME
                self._versions[node.id] = 0
            tasks = await stack.enter_async_context(asyncio.TaskGroup())
            for node in self._nodes:
                stack.callback(tasks.create_task(self._follow(node)).cancel)
            await until(lambda: min(self._versions.values()) == START_HEIGHT, what="the nodes have synced")
            stack.callback(tasks.create_task(self._produce()).cancel)
            yield Pool("evm", {node.id: node.url for node in self._nodes}, QUORUM_POLICY)

    # The chain

    async def _produce(self) -> None:
        while True:
            await asyncio.sleep(BLOCK_TIME)
            view = self._chain.views[-1]
            goal = view.head.number + 1
            if self._reorg_depth:
                view = await self._rewind(view)
            while view.head.number < goal:
                view = await self._build(view, max(self._timestamp + 1, int(time.time())))
                self._publish(view)

    async def _rewind(self, view: View) -> View:
        number = view.head.number - self._reorg_depth
        self._reorg_depth = 0
        self._branch += 1
        self._position = 0
        await self._builder.rewind(view, number)
        view = view.truncated(number)
        if self.node_type.rolls_back:
            self._publish(view)
        return view

    async def _build(self, view: View, timestamp: int) -> View:
        transactions = sign_transactions(self._branch, self._position)
        self._position += 1
        self._timestamp = timestamp
        payload = await self._builder.build(view.head.hash, timestamp, transactions)
        block = await self._record(view.head, payload)
        view.branch.append(block)
        return View(view.branch, block)

    async def _record(self, parent: RecordedBlock | None, payload: Any) -> RecordedBlock:
        """Record what the builder returns about its head."""
        summary = await self._builder.call("eth_getBlockByNumber", "latest", False)
        full, receipts, logs = await self._builder.batch(
            [
                ("eth_getBlockByHash", summary["hash"], True),
                ("eth_getBlockReceipts", summary["number"]),
                ("eth_getLogs", {"blockHash": summary["hash"]}),
            ]
        )
        reads = state_reads("latest")
        values = {
            state_key(method, params): f"0x{int(value, 16):064x}"
            for (method, *params), value in zip(reads, await self._builder.batch(reads), strict=True)
        }
        block = RecordedBlock(
            parent=parent,
            summary=summary,
            full_transactions=full["transactions"],
            receipts=receipts,
            logs=logs,
            values=values,
            payload=payload,
        )
        self._chain.record(block)
        self.run.truth.add_block(block.hash, block.number, parent and parent.hash)
        return block

    def _publish(self, view: View) -> None:
        self._chain.views.append(view)
        self.run.truth.announce(view.head.hash, self.run.now())

    async def _follow(self, node: RealNode) -> None:
        """Take a node through all versions of the chain, each after the node's delay."""
        truth = self.run.truth
        views = self._chain.views
        while True:
            version = self._versions[node.id] + 1
            if version == len(views) or self.run.now() < truth.announced[version] + self._delays[node.id]:
                await asyncio.sleep(0.02)
                continue
            await node.adopt(views[version - 1], views[version])
            self._versions[node.id] = version
            truth.move_node(node.id, version, self.run.now())

    # Faults

    def faults(self) -> Sequence[Fault]:
        return (
            Fault("lag", self._lag, seconds=(3.0, 8.0), episodes=3),
            Fault("reorg", self._reorg, seconds=(0.0, 0.0), episodes=4),
            Fault("hanging-node", self._hanging_node, seconds=(2.0, 6.0)),
        )

    @asynccontextmanager
    async def _lag(self, random: Random) -> AsyncIterator[None]:
        node = random.choice(self._nodes)
        usual = self._delays[node.id]
        self._delays[node.id] = random.uniform(1.0, 3.0) * BLOCK_TIME
        yield
        self._delays[node.id] = usual

    @asynccontextmanager
    async def _reorg(self, random: Random) -> AsyncIterator[None]:
        self._reorg_depth = random.randint(1, 2)
        yield

    @asynccontextmanager
    async def _hanging_node(self, random: Random) -> AsyncIterator[None]:
        node = random.choice(self._nodes)
        with self.run.node_fault(node.id, "hanging-node", Condition.UNAVAILABLE):
            node.freeze()
            yield
            node.thaw()

    # Clients

    def clients(self, url: str) -> Iterable[Coroutine[object, object, None]]:
        return [client.work(url) for client in self._clients]

    def history(self) -> Sequence[Operation]:
        interpreter = Interpreter(self._chain, self.run.truth)
        return [each for client in self._clients for each in interpreter.operations(client.exchanges)]

    def check(self, limits: Limits) -> Iterator[Violation]:
        if self.node_type.rolls_back and self._branch > 0:
            return
        for client in self._clients:
            yield from client.check_streams(self._chain, limits)


class GethWorkload(RealWorkload):
    node_type = GethNode


class AnvilWorkload(RealWorkload):
    node_type = AnvilNode
