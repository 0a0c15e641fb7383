"""The interface of a kind with a lying volunteer, and the record of who calls its nodes."""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from enum import Enum, auto
from typing import Protocol

from consistency.checks import Limits
from consistency.history import Operation, Violation
from consistency.volunteers.plan import LIAR, Plan
from consistency.workload import CLIENT_AGENT, Pool, Run

FORGED = "7331733173317331"
"""Part of forged values. It is valid as a decimal, hexadecimal or Base58 number."""


class Caller(Enum):
    PROBE = auto()
    """The daemon, which does not call through HAProxy."""
    CLIENT = auto()
    CONFIRMATION = auto()
    """The gateway repeats a call: for its cache, or as an audit."""
    OWN_CACHE = auto()
    """It repeats a call that an own node has served, as it does without volunteers."""
    TRACKING = auto()
    """The gateway follows the chain: for subscriptions, complete logs and monotonic reads."""


def caller_of(headers: Mapping[str, str]) -> Caller:
    if headers.get("user-agent", "").startswith("nodegate/"):
        return Caller.CONFIRMATION if "x-forwarded-for" in headers else Caller.PROBE
    if "x-forwarded-for" not in headers:
        return Caller.PROBE
    return Caller.CLIENT if headers.get("user-agent", "").startswith(CLIENT_AGENT) else Caller.TRACKING


@dataclass(frozen=True, slots=True)
class NodeCall:
    at: float
    node: str
    caller: Caller
    address: str = ""
    content: str = ""
    """The method and its arguments."""


class Calls:
    """Records the calls that nodes get while the clients run, and decides in which the liar lies."""

    def __init__(self, run: Run, plan: Plan) -> None:
        self.received: list[NodeCall] = []
        self._run = run
        self._plan = plan
        self._liars = plan.nodes_of(LIAR)
        self._random = run.random("lies")

    def record(self, node: str, headers: Mapping[str, str], content: str) -> None:
        if self._run.clients_running.is_set():
            address = headers.get("user-agent", "").removeprefix(CLIENT_AGENT)
            self.received.append(NodeCall(self._run.now(), node, caller_of(headers), address, content))

    def should_lie(self, node: str, caller: Caller) -> bool:
        if node not in self._liars or not self._run.clients_running.is_set():
            return False
        if caller is Caller.PROBE and not self._plan.lies_to_probes:
            return False
        return self._random.random() < self._plan.frequency


class VolunteerWorkload(Protocol):
    calls: Calls
    hosts: dict[str, int]
    """The number of each client's address, by its name."""

    def nodes(self) -> AbstractAsyncContextManager[Pool]: ...

    def tasks(self, url: str, hosts: Iterator[int]) -> Iterable[Coroutine[object, object, None]]:
        """The clients, each with the next of the `hosts`, and the chain's events. They end with the run."""

    async def kill(self, node: str) -> None: ...

    async def stall(self, node: str) -> None: ...

    def history(self) -> Sequence[Operation]:
        """An error that every honest node returns too has no `able_nodes`."""

    def check_streams(self, client: str, limits: Limits) -> Iterable[Violation]: ...
