"""The nodes, faults and client roles that the lab's kinds share."""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from random import Random
from typing import ClassVar
from unittest.mock import patch

from consistency.history import Defect, Guarantee, Operation
from consistency.lab.client import CallError, Client, Response, block_id
from consistency.schedule import Fault
from consistency.truth import Condition
from consistency.workload import Pool, Run, Workload, client_session
from nodegate.lab.chain import Chain
from nodegate.lab.lab import Kind, Lab, LabOptions
from nodegate.lab.server import NodeServer
from nodegate.model import Instant, Seconds
from support import running

NODES = 4
CLIENTS_PER_ROLE = 6
MAX_CATCH_UP_SECONDS = 3.0
SAMPLE_SECONDS = 0.05
"""How often the nodes' heads are recorded."""

Action = Callable[[Client], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Write:
    """An acknowledged transaction or block."""

    id: str
    client: str


class LabWorkload(Workload):
    kind: ClassVar[Kind]
    block_time: ClassVar[float]
    """Seconds; much shorter than on the real network, so that a run has many blocks."""
    max_lateness: ClassVar[float]
    """Seconds by which a healthy node may receive blocks and transactions late."""
    history_blocks: ClassVar[int] = 90
    """How many blocks from before the run the clients read."""
    pruning: ClassVar[str | None] = "pruned"
    """The lab's fault for a node that lacks old blocks."""
    pool_settings: ClassVar[str] = ""

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        # The workload makes the blocks itself, so the lab's interval is longer than any run.
        options = LabOptions(
            seed=str(run.seed), interval=Seconds(3600.0), spread=Seconds(self.max_lateness / 3)
        )
        self.lab = Lab(options)
        self.first_height = 0
        """The height when the run began."""
        self.writes: deque[Write] = deque(maxlen=4)
        """The newest ones."""
        self._clients: list[Client] = []
        self._versions: dict[int, int] = {}  # by height
        self._faulty: set[str] = set()
        self._forked: dict[str, int] = {}  # heights by hash

    @abstractmethod
    def roles(self) -> Mapping[str, Sequence[Action]]:
        """The actions among which each role's clients choose."""

    # The chain

    @property
    def chain(self) -> Chain:
        return self.lab.nodes[0].simulated.chain

    @property
    def height(self) -> int:
        """The network's height."""
        return self.chain.height(self.lab.now())

    @asynccontextmanager
    async def nodes(self) -> AsyncIterator[Pool]:
        async with self.lab:
            nodes = await self.start_nodes()
            self.first_height = self.height
            parent = None
            for height in range(self.first_height - self.history_blocks, self.first_height + 1):
                self.announce(height, parent)
                parent = height
            for node in nodes:
                # The newest block has only just been made.
                self.run.truth.move_node(node.id, self._versions[self.first_height - 1], self.run.now())
            async with running(self._produce_blocks(), self._record_heads()):
                # Or a late node would still be at an earlier block, which the lab dates an hour back.
                await asyncio.sleep(2 * self.max_lateness)
                yield Pool(self.kind, {node.id: node.url for node in nodes}, settings=self.pool_settings)

    async def start_nodes(self) -> Sequence[NodeServer]:
        return await self.lab.start(NODES, self.kind)

    def extend(self) -> None:
        """Make the next block."""
        parent = self.height
        self.announce(parent + 1, parent)
        self.chain.extend(self.lab.now())

    def announce(self, height: int, parent: int | None) -> None:
        truth = self.run.truth
        truth.add_block(block_id(height), height, None if parent is None else block_id(parent))
        self._versions[height] = truth.announce(block_id(height), self.run.now())

    async def _produce_blocks(self) -> None:
        while True:
            await asyncio.sleep(self.block_time)
            self.extend()

    async def _record_heads(self) -> None:
        while True:
            for node in self.lab.nodes:
                # At an empty slot, a node keeps its previous version.
                version = self._versions.get(node.simulated.height(self.lab.now()))
                if version is not None:
                    self.run.truth.move_node(node.id, version, self.run.now())
            await asyncio.sleep(SAMPLE_SECONDS)

    # Faults

    def faults(self) -> Sequence[Fault]:
        faults = [
            Fault("late-node", self._late_node, seconds=None),
            Fault("lag", self._lag, seconds=(1.0, 5.0), episodes=3),
            Fault("dying-node", self._dying_node, episodes=3),
            # Only a running daemon compares the nodes.
            Fault("fork", self._fork, seconds=(12.0, 15.0), wrong_data=True, excludes=("kill-daemon",)),
        ]
        if self.pruning is not None:
            faults.append(Fault("pruning", self._pruned_node, seconds=None))
        return faults

    @asynccontextmanager
    async def _inject(
        self, random: Random, name: str, condition: Condition | None, **parameters: float
    ) -> AsyncIterator[NodeServer | None]:
        """Give a node one of the lab's faults. Without a `condition` the node counts as healthy. One node always stays
        without a fault, so this may do nothing."""
        free = [node for node in self.lab.nodes if node.id not in self._faulty]
        if len(free) == 1:
            yield None
            return
        node = random.choice(free)
        self._faulty.add(node.id)
        with self._record_fault(node, name, condition):
            await self.lab.fault(node.id, name, **parameters)
            yield node
            await self.lab.heal(node.id)
        self._faulty.remove(node.id)

    @contextmanager
    def _record_fault(self, node: NodeServer, name: str, condition: Condition | None) -> Iterator[None]:
        if condition is None:
            yield
            return
        with self.run.node_fault(node.id, name, condition):
            yield

    @asynccontextmanager
    async def _late_node(self, random: Random) -> AsyncIterator[None]:
        async with self._inject(random, "late", None, seconds=random.uniform(0.5, 1.0) * self.max_lateness):
            yield

    @asynccontextmanager
    async def _lag(self, random: Random) -> AsyncIterator[None]:
        async with self._inject(random, "frozen", Condition.UNAVAILABLE):
            yield

    @asynccontextmanager
    async def _dying_node(self, random: Random) -> AsyncIterator[None]:
        """The node returns at the height at which it died, and takes a moment to catch up."""
        async with self._inject(random, "refuse", Condition.UNAVAILABLE) as node:
            died = self.lab.now()
            yield
            if node is not None:
                await self.lab.fault(node.id, "frozen", seconds=self.lab.now() - died)
                await asyncio.sleep(random.uniform(0.0, MAX_CATCH_UP_SECONDS))

    @asynccontextmanager
    async def _pruned_node(self, random: Random) -> AsyncIterator[None]:
        assert self.pruning is not None
        async with self._inject(random, self.pruning, None, milestones=self.history_blocks // 2):
            yield

    @asynccontextmanager
    async def _fork(self, random: Random) -> AsyncIterator[None]:
        async with self._inject(random, "fork", Condition.WRONG) as node:
            if node is None:
                yield
                return
            own_hash = node.simulated.hash_of

            def recorded_hash(height: int, now: Instant) -> str:
                found = own_hash(height, now)
                if found != self.chain.hash_of(height):
                    self._forked[self.spelled(found, height)] = height
                    self.run.truth.record_wrong_response(node.id, block_id(height), self.run.now())
                return found

            with patch.object(node.simulated, "hash_of", recorded_hash):
                yield

    # Clients

    def clients(self, url: str) -> Iterator[Coroutine[object, object, None]]:
        roles = list(self.roles().items()) * CLIENTS_PER_ROLE
        for number, (role, actions) in enumerate(roles):
            yield self._run_client(f"{role}-{number}", number, url, actions)

    async def _run_client(self, name: str, number: int, url: str, actions: Sequence[Action]) -> None:
        async with client_session(number) as session:
            client = Client(name, url, session, self.run)
            self._clients.append(client)
            while not self.run.is_finished:
                with suppress(CallError):
                    await client.random.choice(actions)(client)

    def history(self) -> Sequence[Operation]:
        return [operation for client in self._clients for operation in client.operations]

    def recent_height(self, client: Client) -> int:
        """A height at which nodes differ: the newest that this client or any has seen, or one just before or after."""
        newest = max(self.first_height, *(each.height for each in self._clients))
        own = max(self.first_height, client.height)
        return client.random.choice((own, newest, newest, newest - 1, newest + 1))

    def old_height(self, client: Client) -> int:
        return client.random.randint(self.first_height - self.history_blocks + 1, self.height)

    def acknowledge(self, client: Client, response: Response, id: str, node: str) -> Write:
        """Record that `node` has accepted the client's write."""
        self.run.truth.writes[id] = (node, response.operation.invoked)
        write = Write(id, client.name)
        self.writes.append(write)
        return write

    def miss(self, response: Response, write: Write) -> None:
        """Record that the response lacks a write that was acknowledged before the call."""
        response.operation.missing_write = write.id
        response.operation.writer = write.client

    def expect(self, response: Response, found: object, expected: object) -> None:
        if found != expected:
            response.operation.defect = Defect(Guarantee.VALID, f"{found!s:.80} instead of {expected!s:.80}")

    def expect_hash(self, response: Response, found: str, height: int) -> None:
        """Record a defect unless `found` is the hash of the block at this height."""
        if found in self._forked:
            block = block_id(self._forked[found])
            response.operation.defect = Defect(Guarantee.VALID, f"{block} of a fork", block)
        else:
            self.expect(response, found, self.spelled(self.chain.hash_of(height), height))

    def spelled(self, block_hash: str, height: int) -> str:
        """A hash of the lab's chain, as this kind's nodes write it."""
        return block_hash
