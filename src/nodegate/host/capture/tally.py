"""Capture statistics by command and by client, in bounded memory."""

from __future__ import annotations

import heapq
import math
from collections import Counter
from copy import copy
from dataclasses import dataclass
from itertools import accumulate, count
from typing import NamedTuple

MAX_COMMANDS = 500
"""The most command names to count separately, since a hostile client can invent names. The rest share one row."""
MAX_CLIENTS = 20_000
"""Clients tracked individually."""
MAX_SENDERS = 200_000
"""The most (client, command) pairs to remember, which bounds the memory for counting each command's clients."""
CLOSED_BY_NODE = "the node closed the connection"
OTHERS = "(others)"
STEPS = 32
"""Latency histogram buckets per doubling, which makes percentiles accurate to 1.1 %."""
SMALLEST = 1e-6


class Latencies:
    """A logarithmic histogram of seconds."""

    def __init__(self) -> None:
        self._steps: Counter[int] = Counter()
        self.total = 0
        self.largest = 0.0

    def add(self, seconds: float) -> None:
        self._steps[math.floor(math.log2(max(seconds, SMALLEST)) * STEPS)] += 1
        self.total += 1
        self.largest = max(self.largest, seconds)

    def percentile(self, share: float) -> float | None:
        """The quantile `share` (0 to 1) in seconds; None without samples."""
        if not self.total:
            return None
        steps = sorted(self._steps)
        seen = accumulate(self._steps[step] for step in steps)
        step = next(step for step, count in zip(steps, seen, strict=True) if count >= share * self.total)
        return min(math.exp2((step + 0.5) / STEPS), self.largest)


@dataclass(slots=True, kw_only=True, eq=False)
class Request:
    """A complete request. `mark` is the earliest position in the server's stream at which its response can begin.

    `began` is when the wait for the response began: the time of the request's last byte, in seconds since the epoch.
    """

    began: float
    client: bytes
    commands: tuple[str, ...]
    size: int
    mark: int
    head: bool
    excerpt: bytes
    reference: bool
    status: int = 0


class Ended(NamedTuple):
    """An entry in a ranking of finished requests by duration. `seconds` is the first field, so tuples sort by it."""

    seconds: float
    number: int
    request: Request
    state: str


class Tally:
    """Counters for one command. Each call of a batch counts."""

    def __init__(self) -> None:
        self.calls = self.answered = self.unpaired = self.failed = self.unanswered = self.pending = 0
        self.request_bytes = self.request_bytes_max = self.answer_bytes = self.answer_bytes_max = 0
        self.latencies = Latencies()
        self.clients: set[bytes] = set()
        self.more_clients = False


@dataclass(slots=True, kw_only=True)
class UnansweredGroup:
    """The unanswered requests of one command: their count, and the shortest and longest wait in seconds."""

    command: str
    closed_by_node: int = 0
    reference: bool
    count: int = 0
    shortest: float = math.inf
    longest: float = 0.0

    def add(self, seconds: float) -> None:
        self.count += 1
        self.shortest = min(self.shortest, seconds)
        self.longest = max(self.longest, seconds)


class CaptureStats:
    def __init__(self, keep: int = 100) -> None:
        self.keep = keep
        self.commands: dict[str, Tally] = {}
        self.clients: Counter[bytes] = Counter()
        self.clients_unanswered: Counter[bytes] = Counter()
        self.more_clients = False
        self._senders = 0
        self.requests = self.unpaired = self.unanswered = self.pending = 0
        self.answers_alone = self.forgotten = self.unfinished = 0
        self.slowest: list[Ended] = []
        self.given_up: list[Ended] = []
        self.silent: dict[tuple[str, bool], UnansweredGroup] = {}
        self._numbers = count()

    def copy(self) -> CaptureStats:
        """Copy the statistics, so that an interim report can count pending requests without changing the original."""
        found = copy(self)
        found.commands = {name: copy(tally) for name, tally in self.commands.items()}
        found.silent = {key: copy(silence) for key, silence in self.silent.items()}
        found.clients_unanswered = self.clients_unanswered.copy()
        found.given_up = self.given_up.copy()
        return found

    def tally(self, command: str) -> Tally:
        """The command's tally, or that of OTHERS if there are too many commands."""
        found = self.commands.get(command)
        if found is None:
            if len(self.commands) >= MAX_COMMANDS:
                command = OTHERS
            found = self.commands.setdefault(command, Tally())
        return found

    def record_request(self, request: Request) -> None:
        self.requests += 1
        client = request.client
        size = request.size
        if client in self.clients or len(self.clients) < MAX_CLIENTS:
            self.clients[client] += 1
        else:
            self.more_clients = True
        for tally in map(self.tally, request.commands):
            tally.calls += 1
            tally.request_bytes += size
            tally.request_bytes_max = max(tally.request_bytes_max, size)
            if client not in tally.clients:
                if self._senders < MAX_SENDERS:
                    tally.clients.add(client)
                    self._senders += 1
                else:
                    tally.more_clients = True

    def record_response(self, request: Request, status: int, seconds: float) -> None:
        request.status = status
        for tally in map(self.tally, request.commands):
            tally.answered += 1
            tally.latencies.add(seconds)
            if status >= 400:
                tally.failed += 1
        self._keep(self.slowest, seconds, request, "answered")

    def record_response_end(self, request: Request, size: int) -> None:
        for tally in map(self.tally, request.commands):
            tally.answer_bytes += size
            tally.answer_bytes_max = max(tally.answer_bytes_max, size)

    def record_unpaired(self, request: Request) -> None:
        self.unpaired += 1
        for tally in map(self.tally, request.commands):
            tally.answered += 1
            tally.unpaired += 1

    def record_unanswered(self, request: Request, outcome: str, seconds: float) -> None:
        """Record a request whose connection ended without a response."""
        self.unanswered += 1
        self.clients_unanswered[request.client] += 1
        for tally in map(self.tally, request.commands):
            tally.unanswered += 1
        key = (request.commands[0], request.reference)
        if key not in self.silent and len(self.silent) >= MAX_COMMANDS:
            key = (OTHERS, False)
        group = self.silent.setdefault(key, UnansweredGroup(command=key[0], reference=key[1]))
        group.add(seconds)
        group.closed_by_node += outcome == CLOSED_BY_NODE
        self._keep(self.given_up, seconds, request, outcome)

    def record_pending(self, request: Request, seconds: float, after: float) -> None:
        """Count a request that has waited `seconds` so far: as unanswered from `after` seconds on, else as pending."""
        if seconds >= after:
            self.record_unanswered(request, "it waits", seconds)
            return
        self.pending += 1
        for tally in map(self.tally, request.commands):
            tally.pending += 1

    def _keep(self, heap: list[Ended], seconds: float, request: Request, state: str) -> None:
        item = Ended(seconds, next(self._numbers), request, state)
        if len(heap) < self.keep:
            heapq.heappush(heap, item)
        elif seconds > heap[0].seconds:
            heapq.heapreplace(heap, item)
