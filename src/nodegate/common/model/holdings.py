"""The data that each node of a pool keeps, and the rule for when an empty, short or "not found" result is final.
Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import NamedTuple

LAST_RANK = 3
"""The worst rank in `Holdings`. All nodes below the first three ranks share it, so that their pruning causes no
updates."""


class Data(StrEnum):
    """Data that some nodes of a pool may lack. Each value names a field of `Holdings`."""

    INDEXES = auto()  # old entries in the indexes of transactions and events
    BLOCKS = auto()  # old blocks, with their transactions and events
    OBJECTS = auto()  # old versions of objects
    STATE = auto()  # old entries in the indexes of current state, such as an owner's untouched coins
    OLD_STATE = auto()  # the state of old blocks
    BLOBS = auto()


class Claim(StrEnum):
    """How far a node's claim to have data is believed, which decides whose requests are routed by it."""

    TRUSTED = auto()  # applies to all clients, even while the node is down
    CONFIRMED = auto()  # applies to all: a serving third party whose claim is declared or confirmed
    UNCONFIRMED = auto()  # applies only to the clients that the node serves anyway


class Availability(Enum):
    """Whether a node has the data that a call needs."""

    HAS = auto()
    LACKS = auto()
    UNKNOWN = auto()


class Need(NamedTuple):
    """The types of data that a node must have for its result of a call to be complete."""

    data: tuple[Data, ...] = ()
    listed_from: Data | None = None
    """The index from which the result is listed. A node with a shorter index is no help, because its list would be
    shorter too."""


HISTORY = Need((Data.INDEXES, Data.BLOCKS, Data.OBJECTS))
STATE_INDEX = Need((Data.STATE,))


@dataclass(frozen=True, slots=True, kw_only=True)
class Holdings:
    """A node's rank in its pool for each type of `Data`. The defaults describe an unknown node.

    A lower rank means more data. The best trusted node has rank 0, so only a third party can have a negative one."""

    indexes: int = LAST_RANK
    blocks: int = LAST_RANK
    objects: int = LAST_RANK
    state: int = LAST_RANK
    old_state: int = LAST_RANK
    blobs: int = LAST_RANK
    claim: Claim = Claim.TRUSTED
    features: frozenset[str] = frozenset()
    """The node's features, except those that describe its history."""

    def rank(self, data: Data) -> int:
        return int(getattr(self, data))

    @property
    def ranks(self) -> tuple[int, int, int]:
        """A sort key that puts the node with the most history first. Indexes count most, because a gap in them is not
        visible in a result."""
        return self.indexes, self.blocks, self.objects


@dataclass(frozen=True, slots=True, kw_only=True)
class Shortfall:
    """The data that a pool cannot serve."""

    down: tuple[str, ...] = ()
    """The trusted nodes that are down and are the only ones with some data. Calls that may need that data are
    refused."""
    lacks: tuple[str, ...] = ()
    """Descriptions of the old data that no node has."""
    lacks_state: bool = False
    """No node's indexes of current state are complete, and the policy allows a method that needs them."""


def availability(need: Need, asked: Collection[str], pool: Mapping[str, Holdings]) -> Availability:
    """Whether the `asked` nodes together have the data that a call needs. Only then is an empty, short or "not found"
    result final.

    Nodes are measured against their `pool`: data that no node of the pool has does not count as lacking. `pool`
    includes the trusted nodes that are down, and is empty while all nodes have the same data."""
    if not nodes_with_more(need, asked, pool):
        return Availability.HAS
    if any(node in pool for node in asked):
        return Availability.LACKS
    return Availability.UNKNOWN


def nodes_with_more(need: Need, asked: Collection[str], pool: Mapping[str, Holdings]) -> list[str]:
    """The nodes that have some of the needed data which none of the `asked` ones is known to have."""
    if not need.data or not pool:
        return []
    known = [pool[node] for node in asked if node in pool] or [Holdings()]
    best = {data: min(each.rank(data) for each in known) for data in Data}
    return [
        node
        for node, own in pool.items()
        if own.claim is not Claim.UNCONFIRMED and any(own.rank(data) < best[data] for data in need.data)
        if need.listed_from is None or own.rank(need.listed_from) <= best[need.listed_from]
    ]


def nodes_that_have(need: Need, pool: Mapping[str, Holdings]) -> set[str]:
    """The nodes that have the needed data, so that their results are final. Nodes with equal holdings are evaluated
    only once, because a pool may be large."""
    examples = {own: node for node, own in pool.items()}
    distinct = {node: own for own, node in examples.items()}
    having = {
        own for own, node in examples.items() if availability(need, [node], distinct) is Availability.HAS
    }
    return {node for node, own in pool.items() if own in having}
