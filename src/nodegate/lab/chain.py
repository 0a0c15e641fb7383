"""A simulated chain of blocks, milestones or checkpoints, and the base class of simulated nodes. Pure."""

from __future__ import annotations

import hashlib
import json
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections import deque
from collections.abc import Mapping
from typing import Final

from nodegate.lab.faults import Fault, FaultName
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Handover, Reply, Work
from nodegate.model import Instant, Seconds

FIRST_HEIGHT: Final = 19_000_000
RETAINED_BLOCKS: Final = 2_000
_HEADERS: Final = {"Content-Type": "application/json", "Access-Control-Allow-Origin": "*"}


class Chain:
    """The block timestamps shared by all lab nodes of one kind."""

    def __init__(
        self, *, seed: str, now: Instant, step: float = 2.0, history: int = 100, first: int = FIRST_HEIGHT
    ) -> None:
        self.seed = seed
        self.first = first
        self._times = [Instant(now - (history - index) * step) for index in range(1, history + 1)]
        # Each entry is the time of a reorg and the first height that it replaced.
        self._reorgs: deque[tuple[Instant, int]] = deque(maxlen=RETAINED_BLOCKS)

    def extend(self, now: Instant) -> int:
        self._times.append(now)
        surplus = max(0, len(self._times) - RETAINED_BLOCKS)
        self.first += surplus
        del self._times[:surplus]
        return self.first + len(self._times) - 1

    def height(self, now: Instant) -> int:
        """The newest block made at `now` or before."""
        return self.first + max(0, bisect_right(self._times, now) - 1)

    def time_of(self, height: int) -> int:
        """A block's Unix timestamp; extrapolated before the retained range, clamped after it."""
        index = min(max(0, height - self.first), len(self._times) - 1)
        return max(0, int(self._times[index]) - max(0, self.first - height) * 2)

    def hash_of(self, height: int) -> str:
        """The block's hash before any reorg, deterministic for a given seed."""
        return _hash(f"{self.seed}/block/{height}")

    def reorg(self, depth: int, now: Instant) -> None:
        """Replace the latest `depth` blocks with others."""
        self._reorgs.append((now, self.height(now) - depth + 1))

    def hash_at(self, height: int, seen: Instant) -> str:
        """The block's hash after the reorgs up to the time `seen`."""
        since = next((at for at, first in reversed(self._reorgs) if at <= seen and first <= height), None)
        if since is None:
            return self.hash_of(height)
        return _hash(f"{self.seed}/reorg/{since}/{height}")


def _hash(text: str) -> str:
    return "0x" + hashlib.sha3_256(text.encode()).hexdigest()


class ChainNode(ABC):
    """A simulated node of any kind. It sees each new block after `delay`, and may have a `fault`."""

    kind: str
    login = ""
    """`USER:PASSWORD`, if the node requires Basic authentication."""

    def __init__(self, chain: Chain, *, name: str, delay: Seconds) -> None:
        self.chain = chain
        self.name = name
        self.delay = delay
        self.fault: Fault | None = None
        self._since = Instant(0.0)

    def set_fault(self, fault: Fault | None, now: Instant) -> None:
        """Set the fault (None clears it), effective from `now`."""
        self.fault = fault
        self._since = now

    def has_fault(self, *names: FaultName) -> bool:
        return self.fault is not None and self.fault.name in names

    def fault_blocks(self, name: FaultName) -> int:
        """The block count of the injected fault `name`, such as the size of a lag; 0 if the node lacks this fault."""
        if self.fault is not None and self.has_fault(name):
            return self.fault.milestones
        return 0

    @abstractmethod
    def dispatch(self, request: Request, now: Instant) -> tuple[str, Reply | Work | Handover]:
        """Handle a request. Returns its command name, and an immediate reply, deferred work or a connection hand-over.

        The name labels a request counter, so it must come from a bounded set."""

    def received_until(self, now: Instant) -> Instant:
        """The time up to which the node has received the network's gossip. Blocks take `delay` longer."""
        if self.has_fault(FaultName.FROZEN):
            return min(now, self._since)
        if self.fault is not None and self.has_fault(FaultName.LATE):
            return Instant(now - self.fault.seconds)
        return now

    def latest(self, now: Instant) -> int:
        """The newest block that the node knows of, or claims to."""
        received = Instant(self.received_until(now) - self.delay)
        return self.chain.height(received) + self.fault_blocks(FaultName.LIE)

    def height(self, now: Instant) -> int:
        return max(0, self.latest(now) - self.fault_blocks(FaultName.LAG))

    def hash_of(self, height: int, now: Instant) -> str:
        """A block's hash as this node sees it. Nodes that get the fault `fork` at the same time agree on hashes."""
        usual = self.chain.hash_at(height, Instant(now - self.delay))
        if not self.has_fault(FaultName.FORK) or height < self.chain.height(self._since) - 1:
            return usual
        if usual.startswith("0x"):
            return _hash(f"fork/{usual}")
        return usual[::-1]  # an IRI hash consists of trytes, not hex, so make the fork's hash by reversing it

    def oldest_kept(self, fault: FaultName, now: Instant) -> int:
        """The oldest block that the pruning `fault` leaves intact; 0 if the node lacks this fault."""
        kept = self.fault_blocks(fault)
        if not kept:
            return 0
        return max(0, self.height(now) - kept)

    def first_state(self, now: Instant) -> int:
        """The oldest block whose state the node has."""
        return self.oldest_kept(FaultName.PRUNED_STATE, now)

    def time_of(self, height: int, now: Instant) -> int:
        """A block's Unix timestamp. With the fault `lie`, it is the current time, so the false height looks real."""
        if self.has_fault(FaultName.LIE):
            return int(now)
        return self.chain.time_of(height)

    def encode(self, reply: Reply, duration: Seconds) -> bytes:
        """Encode the response body; `duration` is the processing time."""
        del duration
        if reply.document is None or isinstance(reply.document, bytes):
            return reply.document or b""
        return json.dumps(reply.document, separators=(",", ":")).encode()

    def headers(self) -> Mapping[str, str]:
        return _HEADERS

    def __repr__(self) -> str:
        fault_name = self.fault.name if self.fault else None
        return f"<{type(self).__name__} {self.name} fault={fault_name}>"
