"""Which node load balancing gives a client: a model of HAProxy's consistent hashing. Pure.

It uses only the servers' ids and weights. Asking the gateway would not do, because a detour would pass as the client's node.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property

_RING = 1 << 32
_POINTS_PER_WEIGHT = 16
_POINTS_PER_ID = 4096


@dataclass(frozen=True)
class Ring:
    """The nodes in service, by name."""

    ids: Mapping[str, int]
    weights: Mapping[str, int]

    @cached_property
    def _points(self) -> list[tuple[int, str]]:
        return sorted(
            (_avalanche(self.ids[name] * _POINTS_PER_ID + index), name)
            for name, weight in self.weights.items()
            for index in range(weight * _POINTS_PER_WEIGHT)
        )

    def without(self, nodes: Collection[str]) -> Ring:
        return Ring(self.ids, {name: weight for name, weight in self.weights.items() if name not in nodes})

    def node_of(self, address: str, dead: Collection[str] = ()) -> str:
        """The node with the nearest point; empty if none is in service. From a `dead` node, HAProxy moves on to the next."""
        if not self._points:
            return ""
        key = _avalanche(_sdbm(address.encode()))
        index = bisect_left(self._points, (key, ""))
        before, _ = self._points[index - 1]
        after, _ = self._points[index % len(self._points)]
        if (key - before) % _RING <= (after - key) % _RING:
            index -= 1
        names = (self._points[(index + step) % len(self._points)][1] for step in range(len(self._points)))
        return next((name for name in names if name not in dead), "")


@dataclass(slots=True)
class Balancing:
    """Samples of the ring. Each was taken at some time between its request and its response."""

    rings: list[Ring] = field(default_factory=list)
    requested: list[float] = field(default_factory=list)
    received: list[float] = field(default_factory=list)

    def record(self, ring: Ring, requested: float, received: float) -> None:
        if self.rings and ring == self.rings[-1]:
            ring = self.rings[-1]  # which has its points already
        self.rings.append(ring)
        self.requested.append(requested)
        self.received.append(received)

    def during(self, start: float, end: float) -> list[Ring]:
        """From the last sample that is certainly before this period to the first that is certainly after it."""
        first = max(0, bisect_right(self.received, start) - 1)
        rings = self.rings[first : bisect_left(self.requested, end) + 1]
        return list({id(ring): ring for ring in rings}.values())

    def nodes_of(self, address: str, start: float, end: float, dead: Collection[str] = ()) -> set[str]:
        """More than one only if the client has moved in this period, or its node is dead. Each lane takes a dead node
        off its ring at its own first refused connection, which the samples of the main lane do not show."""
        found = set()
        for ring in self.during(start, end):
            node = ring.node_of(address)
            found.add(node)
            if node in dead:
                found |= {ring.node_of(address, dead), ring.without(dead).node_of(address)}
        return found


def parse_ring(state: str, names: Mapping[str, str]) -> Ring:
    """Parse HAProxy's response to `show servers state` for one backend. `names` has the nodes by port."""
    _, heading, *lines = state.strip().splitlines()
    rows = [dict(zip(heading.split()[1:], line.split(), strict=False)) for line in lines]
    serving = {
        names[row["srv_port"]]: row
        for row in rows
        if row["srv_op_state"] == "2" and row["srv_admin_state"] in {"0", "4"} and row["srv_uweight"] != "0"
    }
    return Ring(
        ids={name: int(row["srv_id"]) for name, row in serving.items()},
        weights={name: int(row["srv_uweight"]) for name, row in serving.items()},
    )


def _sdbm(key: bytes) -> int:
    value = 0
    for byte in key:
        value = (value * 65599 + byte) % _RING
    return value


def _avalanche(value: int) -> int:
    """Bob Jenkins' hash of 32 bits, multiplied by HAProxy's prime."""
    value = (value + 0x7ED55D16 + (value << 12)) % _RING
    value = value ^ 0xC761C23C ^ (value >> 19)
    value = (value + 0x165667B1 + (value << 5)) % _RING
    value = ((value + 0xD3A2646C) ^ (value << 9)) % _RING
    value = (value + 0xFD7046C5 + (value << 3)) % _RING
    value = value ^ 0xB55A4F09 ^ (value >> 16)
    return value * 3221225473 % _RING
