"""The interface of a kind: its nodes, its clients and its faults."""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from random import Random

import aiohttp

from consistency.checks import Limits
from consistency.history import Operation, Violation
from consistency.schedule import Fault
from consistency.truth import Condition, NodeFault, Truth

CALL_TIMEOUT = 15.0
"""Seconds after which a client gives up on a call."""

CLIENT_AGENT = "client/"
"""A client's User-Agent is this and its address, which a gateway hides from the nodes of a pool with volunteers."""

MIDDLEWARES: ContextVar[Sequence[aiohttp.ClientMiddlewareType]] = ContextVar("middlewares", default=())
"""For all clients' requests. A target sets them while it serves."""


@dataclass(frozen=True, slots=True)
class Pool:
    """What a target needs to know about the nodes."""

    kind: str
    nodes: Mapping[str, str]
    """URLs by node id."""
    policy: str = ""
    """A policy document over the kind's default, for what is opt-in."""
    settings: str = ""
    """Lines for the pool's table in nodegate.toml, for what is opt-in."""


class Run:
    """The clock, the truth and the pace of one seed's run."""

    def __init__(
        self,
        seed: int,
        operations: int,
        duration: float,
        clock: Callable[[], float] = time.monotonic,
        *,
        is_http_only: bool = False,
    ) -> None:
        self.seed = seed
        self.is_http_only = is_http_only
        self.truth = Truth()
        self.operations = 0
        """How many the clients have begun."""
        self.clients_running = asyncio.Event()
        self.clients_by_address: dict[str, str] = {}
        """Their names. A workload that leaves them out gets no excuse for a gateway's death."""
        self.drained: Callable[[str], AbstractAsyncContextManager[object]] = nullcontext
        """The target keeps clients off a node inside this context, if it can."""
        self._goal = operations
        self._duration = duration
        self._clock = clock
        self._origin = clock()
        self._clients_started = 0.0

    def now(self) -> float:
        """Seconds since the run began."""
        return self._clock() - self._origin

    def random(self, purpose: str) -> Random:
        """A generator that depends only on the seed and the purpose."""
        return Random(f"{purpose} {self.seed}")

    def start_clients(self) -> None:
        self._clients_started = self.now()
        self.clients_running.set()

    @property
    def is_finished(self) -> bool:
        return self.operations >= self._goal and self.now() >= self._clients_started + self._duration

    async def pace(self, operations: int = 1) -> None:
        """Count operations, and wait so that all clients' operations are spread over the run's duration."""
        due = self._clients_started + self._duration * self.operations / self._goal
        self.operations += operations
        await asyncio.sleep(max(0.0, due - self.now()))

    @contextmanager
    def node_fault(self, node: str, name: str, condition: Condition) -> Iterator[None]:
        """Record that a node is faulty inside this context."""
        fault = NodeFault(node, name, condition, self.now())
        self.truth.faults.append(fault)
        try:
            yield
        finally:
            fault.end = self.now()


class Workload(ABC):
    """The runner starts the nodes, the permanent faults and the target, then runs the clients under the other faults."""

    fork: Callable[[Run], Workload] | None = None
    """Creates the same workload on a fork of the chain, which has the same id and the same first blocks."""

    def __init__(self, run: Run) -> None:
        self.run = run

    @abstractmethod
    def nodes(self) -> AbstractAsyncContextManager[Pool]:
        """The nodes serve, and the chain advances, inside this context."""

    @abstractmethod
    def faults(self) -> Sequence[Fault]:
        """All faults of the nodes and the chain. Called before `nodes`."""

    @abstractmethod
    def clients(self, url: str) -> Iterable[Coroutine[object, object, None]]:
        """Each client calls `url`, from its own address, until the run is finished. It uses `Run.pace`."""

    @abstractmethod
    def history(self) -> Sequence[Operation]:
        """What the clients observed. Called once, after the run; the truth must be complete when it returns."""

    def check(self, limits: Limits) -> Iterable[Violation]:
        """The kind's own checks, such as those of subscriptions."""
        return ()


def client_address(number: int) -> str:
    return f"127.0.{1 + number // 250}.{1 + number % 250}"


def client_session(number: int) -> aiohttp.ClientSession:
    """The HTTP session of a client, counted from 0. It has its own loopback address, by which gateways tell clients apart.

    Every second client accepts gzip."""
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(local_addr=(client_address(number), 0)),
        timeout=aiohttp.ClientTimeout(total=CALL_TIMEOUT),
        headers={
            "Accept-Encoding": "identity" if number % 2 else "gzip",
            "User-Agent": CLIENT_AGENT + client_address(number),
        },
        cookie_jar=aiohttp.DummyCookieJar(),
        middlewares=MIDDLEWARES.get(),
    )
