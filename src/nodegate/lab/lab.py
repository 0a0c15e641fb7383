"""The in-process lab: any number of simulated nodes on the loopback that share one network."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count, cycle
from typing import Final, Literal, Self, TypeVar, cast, get_args

from nodegate.base.text.formats import abridged
from nodegate.errors import Conflict, NotFound, Refused
from nodegate.lab import faults
from nodegate.lab.beacon.node import EVENTS_PATH, BeaconChain, BeaconNode
from nodegate.lab.bitcoin import BitcoinChain, BitcoinNode
from nodegate.lab.chain import Chain, ChainNode
from nodegate.lab.cometbft.node import CometChain, CometNode
from nodegate.lab.connection import Connection, Listener
from nodegate.lab.evm.habits import HABITS, NONE
from nodegate.lab.evm.node import EvmNode
from nodegate.lab.faults import Fault, FaultName
from nodegate.lab.hornet.node import Stardust, StardustNode
from nodegate.lab.iri import node as iri
from nodegate.lab.iri.commands import COMMANDS
from nodegate.lab.iri.node import RELEASES, IriNode, IriProfile
from nodegate.lab.iri.tangle import Tangle
from nodegate.lab.loopback import LOOPBACK
from nodegate.lab.rebased import indexer
from nodegate.lab.rebased.grpc import RebasedGrpcNode
from nodegate.lab.rebased.grpc_connection import GrpcConnection
from nodegate.lab.rebased.ledger import Ledger
from nodegate.lab.rebased.node import RebasedNode
from nodegate.lab.server import WORKERS, NodeServer
from nodegate.model import Instant, Seconds

__all__ = ["KINDS", "LOOPBACK", "Kind", "Lab", "LabOptions", "remote_limited"]

_ADDRESSES_PER_SUBNET: Final = 250  # addresses used in each 127.x.y.0/24
_MAX_ADDRESSES: Final = 200 * _ADDRESSES_PER_SUBNET * _ADDRESSES_PER_SUBNET
Kind = Literal["iri", "evm", "beacon", "hornet", "rebased", "rebased-grpc", "bitcoin", "cometbft"]
KINDS: Final[tuple[Kind, ...]] = get_args(Kind)
_INTERVAL: Final = Seconds(2.0)
_SPREAD: Final = Seconds(0.2)


@dataclass(frozen=True, slots=True, kw_only=True)
class LabOptions:
    """Options shared by all nodes of a lab. Times are in seconds.

    - `interval`: the time between blocks or milestones. It is far below IOTA's real minute, so that demos move.
    - `spread`: the maximum delay before a node sees a new block.
    - `pow`: opens IRI's attachToTangle to all clients, and enables remote proof of work on HORNET nodes.
    - `trust_loopback`: lets local clients call IRI's restricted commands, as on real nodes. All lab clients are local.
    - `release`: the IRI version to imitate, one of `nodegate.lab.iri.node.RELEASES`.
    - `plugins`: maps routes to the URLs to which nodes forward them: `mqtt/v1` on HORNET, say, or a beacon's events.
    """

    seed: str = "nodegate"
    interval: Seconds = _INTERVAL
    spread: Seconds = _SPREAD
    release: str = iri.DEFAULT_RELEASE
    pow: bool = False
    trust_loopback: bool = False
    neighbors: int = 3
    stall: Seconds = iri.STALL_SECONDS
    walk: Seconds = iri.WALK_SECONDS
    work: Seconds = iri.POW_SECONDS
    workers: int = WORKERS
    plugins: Mapping[str, str] = field(default_factory=dict)


Network = TypeVar("Network", bound=Chain)


class Lab:
    """Simulated nodes, their network, and fault injection.

    `start` may be called again to add nodes of another kind; `add` adds one. All nodes of one kind share one
    growing chain of milestones or blocks. Use it as an async context manager, or call `stop`.
    """

    def __init__(self, options: LabOptions | None = None) -> None:
        """Raises Refused for an invalid release or interval."""
        self.options = options or LabOptions()
        if self.options.release not in RELEASES:
            raise Refused(f"unknown release {self.options.release!r}: choose one of {', '.join(RELEASES)}")
        if self.options.interval < 0.05:
            raise Refused("the interval between milestones must be at least 0.05 s: making one costs 4 ms")
        self._networks: dict[type, Chain] = {}
        self._nodes: dict[str, NodeServer] = {}
        self._listeners: dict[str, Listener] = {}  # by node id
        self._addresses = map(_address, count())
        self._common_port = 0
        """The port shared by all nodes that have their own address."""
        self._ticker: asyncio.Task[None] | None = None
        self._epoch = time.time() - time.monotonic()

    def now(self) -> Instant:
        """The lab's clock: Unix time, but monotonic."""
        return Instant(self._epoch + time.monotonic())

    @property
    def tangle(self) -> Tangle | None:
        """The ledger shared by the IRI nodes; None until one is started."""
        return cast(Tangle | None, self._networks.get(Tangle))

    @property
    def nodes(self) -> tuple[NodeServer, ...]:
        """All nodes in the order in which they were started."""
        return tuple(self._nodes.values())

    def node(self, name: str) -> NodeServer:
        """One node. Raises NotFound."""
        try:
            return self._nodes[name]
        except KeyError:
            names = abridged(list(self._nodes), 5) or "none"
            raise NotFound(f"this lab has no node {name!r}: it has {names}") from None

    async def start(
        self,
        count: int = 5,
        kind: Kind = "iri",
        *,
        base_port: int = 0,
        addresses: bool = False,
        habits: Sequence[str] = (),
    ) -> tuple[NodeServer, ...]:
        """Start `count` nodes and return them.

        Ports count up from `base_port`, or are chosen by the system if it is 0. With `addresses` each node has its
        own loopback address 127.x.y.z and all share one port. `habits` are assigned round robin. Raises the same
        errors as `add`, after removing the nodes that this call started.
        """
        started: list[NodeServer] = []
        try:
            for index, habit in zip(range(count), cycle(habits or [""])):
                port = base_port
                if base_port and not addresses:
                    port = base_port + index
                started.append(await self.add(kind, port=port, addresses=addresses, habit=habit))
        except BaseException:
            for node in started:
                await self.remove(node.id)
            raise
        return tuple(started)

    async def add(
        self,
        kind: Kind = "iri",
        *,
        name: str = "",
        port: int = 0,
        addresses: bool = False,
        habit: str = "",
    ) -> NodeServer:
        """Start one more node. A node with a habit (see `nodegate.lab.evm.habits`) is named after it by default.

        Raises Conflict if the name is taken, Unavailable if the port is in use, and Refused for an invalid habit.
        """
        if habit and habit not in {"evm": HABITS, "rebased": (indexer.HABIT,)}.get(kind, ()):
            raise Refused(
                f"no {kind} node has the habit {habit!r}: EVM nodes have {', '.join(HABITS)}, and rebased has {indexer.HABIT}"
            )
        name = name or self._free_name(habit or kind)
        if name in self._nodes:
            raise Conflict(f"this lab already has a node {name!r}")
        simulated = self._create_node(kind, name, habit)
        host = LOOPBACK
        if addresses:
            host = next(self._addresses)
            port = self._common_port or port
        node = NodeServer(host=host, simulated=simulated, now=self.now, workers=self.options.workers)
        node.path = HABITS.get(habit, NONE).path
        factory = GrpcConnection if kind == "rebased-grpc" else Connection
        listener = Listener(lambda: factory(node), host=host)
        await listener.start(port)
        node.port = listener.port
        if addresses:
            self._common_port = node.port
        self._nodes[name] = node
        self._listeners[name] = listener
        if self._ticker is None:
            self._ticker = asyncio.create_task(self._tick(), name="lab milestones")
        return node

    async def remove(self, name: str) -> None:
        """Stop a node permanently, resetting its connections and releasing its port. Raises NotFound."""
        node = self.node(name)
        await self._listeners.pop(name).close()
        del self._nodes[name]
        await _shut_down(node)

    async def fault(self, name: str, fault: Fault | FaultName | str, **parameters: float | int | str) -> None:
        """Inject a fault, replacing the current one: `fault("iri-2", "lag", milestones=20)`.

        Returns once it is active. Raises NotFound, or BadDocument for an invalid fault.
        """
        await self._set_fault(name, fault if isinstance(fault, Fault) else faults.fault(fault, **parameters))

    async def heal(self, name: str) -> None:
        """Clear the node's fault; after `refuse` it listens again on the same port. Raises NotFound."""
        await self._set_fault(name, None)

    async def _set_fault(self, name: str, fault: Fault | None) -> None:
        node = self.node(name)
        node.set_fault(fault)
        if fault is not None and fault.name is FaultName.REFUSE:
            await self._listeners[name].pause()
            node.reset_all()
        else:
            await self._listeners[name].resume()

    async def stop(self) -> None:
        """Stop everything. Idempotent."""
        if self._ticker is not None:
            self._ticker.cancel()
            with suppress(asyncio.CancelledError):
                await self._ticker
            self._ticker = None
        for name in list(self._nodes):
            await self.remove(name)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def _tick(self) -> None:
        """Grow the networks, one milestone or block in each interval."""
        while True:
            await asyncio.sleep(self.options.interval)
            for network in self._networks.values():
                network.extend(self.now())

    def _network(self, kind: type[Network]) -> Network:
        """The chain shared by all nodes of one kind, created on first use."""
        if kind not in self._networks:
            options = self.options
            self._networks[kind] = kind(seed=options.seed, now=self.now(), step=options.interval)
        return cast(Network, self._networks[kind])

    def _create_node(self, kind: Kind, name: str, habit: str) -> ChainNode:
        options = self.options
        rng = random.Random(f"{options.seed}/{name}")
        delay = Seconds(rng.uniform(0, options.spread))
        if kind == "beacon":
            events = options.plugins.get(EVENTS_PATH)
            return BeaconNode(self._network(BeaconChain), name=name, delay=delay, events=events)
        if kind == "bitcoin":
            return BitcoinNode(self._network(BitcoinChain), name=name, delay=delay)
        if kind == "cometbft":
            return CometNode(self._network(CometChain), name=name, delay=delay)
        if kind == "evm":
            peers = 5 + rng.randrange(20)
            return EvmNode(
                self._network(Chain), name=name, delay=delay, peers=peers, habit=HABITS.get(habit, NONE)
            )
        if kind == "hornet":
            network = self._network(Stardust)
            return StardustNode(network, name=name, delay=delay, pow=options.pow, programs=options.plugins)
        if habit == indexer.HABIT:
            return indexer.RebasedIndexer(
                self._network(Ledger), name=name, delay=Seconds(delay + indexer.LAG)
            )
        if kind in {"rebased", "rebased-grpc"}:
            factory = RebasedGrpcNode if kind == "rebased-grpc" else RebasedNode
            return factory(self._network(Ledger), name=name, delay=delay)
        profile = IriProfile(
            id=name,
            release=RELEASES[options.release],
            remote_limited=remote_limited(options),
            neighbors=tuple(f"tcp://192.0.2.{1 + index}:15600" for index in range(options.neighbors)),
            delay=delay,
            solidify=Seconds(rng.uniform(0, options.spread / 2)),
            stall=options.stall,
            walk=options.walk,
            work=options.work,
        )
        return IriNode(profile, self._network(Tangle), COMMANDS)

    def _free_name(self, prefix: str) -> str:
        index = len(self._nodes) + 1
        while f"{prefix}-{index}" in self._nodes:
            index += 1
        return f"{prefix}-{index}"

    def __repr__(self) -> str:
        return f"<Lab nodes={len(self._nodes)} release={self.options.release} tangle={self.tangle}>"


def remote_limited(options: LabOptions) -> frozenset[str]:
    """The commands that a lab's IRI nodes refuse as if all clients were remote; none if `trust_loopback` is set."""
    if options.trust_loopback:
        return frozenset()
    limited = RELEASES[options.release].remote_limited
    if options.pow:
        return limited - iri.POW_COMMANDS
    return limited


def _address(index: int) -> str:
    if index >= _MAX_ADDRESSES:
        raise Refused(f"at most {_MAX_ADDRESSES} nodes can have an address of their own")
    block, last = divmod(index, _ADDRESSES_PER_SUBNET)
    return f"127.{1 + block // _ADDRESSES_PER_SUBNET}.{block % _ADDRESSES_PER_SUBNET}.{1 + last}"


async def _shut_down(node: NodeServer) -> None:
    node.reset_all()
    tasks = list(node.tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
