"""Produces blocks, and propagates them and transactions to the nodes."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import cached_property

from consistency.evm.chain import FORK_HEIGHT, Block, Chain, View
from consistency.evm.node import FINALITY_DEPTH, Node
from consistency.evm.server import NodeServer
from consistency.evm.transactions import Transaction
from consistency.workload import Run
from support import free_port

START_HEIGHT = 3000
GENESIS_TIME = 1_700_000_000
NODES = ("node-1", "node-2", "node-3")
GOSSIP_SECONDS = (0.05, 0.5)
"""How long a transaction takes to reach another node."""


class Network:
    def __init__(
        self,
        run: Run,
        *,
        is_fork: bool = False,
        names: Iterable[str] = NODES,
        block_type: type[Block] = Block,
    ) -> None:
        self.run = run
        self.block_time = 1.0
        self.null_round_share = 0.0
        """Whether the fault `pruned-node` also shortens a node's index of transactions."""
        self.chain = Chain(run.seed, is_fork=is_fork, block_type=block_type)
        self._random = run.random("network")
        self._receivers: dict[str, set[str]] = {}
        self._sent: dict[str, Transaction] = {}
        self._timers: list[asyncio.TimerHandle] = []
        self.chain.views.append(self._old_blocks())
        self.nodes = [Node(name, self.chain, run.now, self._broadcast) for name in names]
        self.servers: dict[Node, NodeServer] = {}
        self.lag = {node: 0.4 * self._random.random() for node in self.nodes}
        """How late each node gets blocks, in block times."""
        self.stalled: set[Node] = set()
        self._received = dict.fromkeys(self.nodes, 0)

        run.truth.finalized_height = START_HEIGHT - FINALITY_DEPTH
        self._record(self.view.blocks(0, START_HEIGHT))
        run.truth.announce(self.view.head.hash, run.now())
        for node in self.nodes:
            run.truth.move_node(node.name, 0, run.now())

    def _old_blocks(self) -> View:
        start = int(time.time()) - START_HEIGHT
        view = self.chain.genesis(GENESIS_TIME)
        for number in range(1, START_HEIGHT + 1):
            # A fork must have the same first blocks.
            view = self.chain.extend(view, number + (GENESIS_TIME if number < FORK_HEIGHT else start))
        return view

    @property
    def view(self) -> View:
        return self.chain.views[-1]

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """The nodes serve, and blocks are produced, inside this context."""
        async with AsyncExitStack() as stack:
            for node in self.nodes:
                server = self.servers[node] = self._create_server(node)
                stack.push_async_callback(server.kill)
                await server.start()
            producer = asyncio.create_task(self.produce())
            try:
                yield
            finally:
                producer.cancel()
                for timer in self._timers:
                    timer.cancel()

    def _create_server(self, node: Node) -> NodeServer:
        if len(self.nodes) <= len(NODES):
            return NodeServer(node, self.run.random(node.name))
        # A process has too few ports for a large pool, so each node gets its own address.
        high, low = divmod(len(self.servers), 250)
        return NodeServer(node, self.run.random(node.name), (f"127.2.{high}.{low + 1}", self._shared_port))

    @cached_property
    def _shared_port(self) -> int:
        return free_port()

    async def produce(self) -> None:
        while True:
            await asyncio.sleep(self.block_time)
            self.mine()

    def mine(self, recipients: Iterable[Node] | None = None) -> None:
        """Add a block. The nodes that are not among the `recipients` learn of it only with a descendant."""
        skip = int(self._random.random() < self.null_round_share)
        self._publish(self._extend(self.view, skip), recipients or self.nodes)

    def reorg(self, depth: int, growth: int) -> None:
        """Replace the last `depth` heights by a branch that is `growth` blocks longer."""
        height = self.view.head.number
        view = self.view.truncated(height - depth)
        while view.head.number < height:
            view = self._extend(view)
        self._publish(view, self.nodes)
        for _ in range(growth):
            self.mine()

    def rewind(self, depth: int) -> None:
        """Revert a development chain to a snapshot, on all nodes at once. One that kept the old blocks would be on a
        fork, which is another fault."""
        self._publish(self.view.truncated(self.view.head.number - depth), ())
        for node in self.nodes:
            self._received[node] = len(self.chain.views) - 1
            self.catch_up(node)

    def _extend(self, view: View, skip: int = 0) -> View:
        pending = [
            transaction
            for name, transaction in self._sent.items()
            if not any(map(view.contains, self.chain.inclusions.get(name, ())))
        ]
        extended = self.chain.extend(view, int(time.time()), pending, skip)
        self._record([extended.head])
        return extended

    def _record(self, blocks: Iterable[Block]) -> None:
        for block in blocks:
            self.run.truth.add_block(block.hash, block.number, block.parent and block.parent.hash)

    def _publish(self, view: View, recipients: Iterable[Node]) -> None:
        self.chain.views.append(view)
        version = self.run.truth.announce(view.head.hash, self.run.now())
        for node in recipients:
            delay = self.block_time * (self.lag[node] + 0.1 * self._random.random())
            self._call_later(delay, self._deliver, node, version)

    def _deliver(self, node: Node, version: int) -> None:
        if version > self._received[node]:
            self._received[node] = version
            if node not in self.stalled:
                self.catch_up(node)

    def catch_up(self, node: Node) -> None:
        """Let a node adopt the newest version that has reached it."""
        view = self.chain.views[self._received[node]]
        self.run.truth.move_node(node.name, self._received[node], self.run.now())
        if node.behaviour.fork is not None:
            view = node.behaviour.fork = self._grow_fork(node.behaviour.fork, view.head.number)
        node.adopt(view)

    def _grow_fork(self, fork: View, height: int) -> View:
        while fork.head.number < height:
            fork = self.chain.extend(fork, int(time.time()))
            fork.head.is_rogue = True
            self._record([fork.head])
        return fork

    def _broadcast(self, origin: Node, transaction: Transaction) -> None:
        self.run.truth.writes.setdefault(transaction.hash, (origin.name, self.run.now()))
        self._sent[transaction.hash] = transaction
        for node in self.nodes:
            self._call_later(self._random.uniform(*GOSSIP_SECONDS), self._gossip, node, transaction)

    def _gossip(self, node: Node, transaction: Transaction) -> None:
        node.receive(transaction)
        receivers = self._receivers.setdefault(transaction.hash, set())
        receivers.add(node.name)
        if len(receivers) == len(self.nodes):
            self.run.truth.spread.setdefault(transaction.hash, self.run.now())

    def _call_later(self, delay: float, function: Callable[..., object], *arguments: object) -> None:
        """Call a function after `delay` seconds, unless the network has stopped by then."""
        self._timers.append(asyncio.get_running_loop().call_later(delay, function, *arguments))
