"""Which data each node of a pool keeps. This decides whether a node's empty, short or "not found" result can be
believed, or another node may have more. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import NamedTuple

LAST_RANK = 3
"""The worst rank when a pool's nodes are ranked by how much data they keep. All nodes beyond the best three ranks share
it, so that their ongoing pruning does not keep changing the ranks."""


class Data(StrEnum):
    """Data that some nodes of a pool may lack. Each value names a field of `Holdings`."""

    INDEXES = auto()  # old entries in the indexes of transactions and events
    BLOCKS = auto()  # old blocks, with their transactions and events
    OBJECTS = auto()  # old versions of objects
    STATE = auto()  # old entries in the indexes of current state, such as an owner's untouched coins
    OLD_STATE = auto()  # the state of old blocks
    BLOBS = auto()


class Claim(StrEnum):
    """How far a node is believed about which data it keeps. This decides which clients' requests may be routed to it
    for that data."""

    TRUSTED = auto()
    """A trusted node. Its data counts for all clients, even while the node is down."""
    CONFIRMED = auto()
    """A third party that is up, and either has a vote or has data that the operator has declared. Its data counts for
    all clients."""
    UNCONFIRMED = auto()
    """Any other third party. Its data counts only for the clients that the node serves anyway."""


class Availability(Enum):
    """Whether a node has the data that a call needs."""

    HAS = auto()
    LACKS = auto()
    UNKNOWN = auto()


class Need(NamedTuple):
    """The types of data that a node must have for its result of a call to be complete."""

    data: tuple[Data, ...] = ()
    listed_from: Data | None = None
    """For a call that returns a list, the type of index that the list is read from. A retry skips nodes that keep less
    of this index, because they would return a shorter list."""


HISTORY = Need((Data.INDEXES, Data.BLOCKS, Data.OBJECTS))
STATE_INDEX = Need((Data.STATE,))

NO_STATE_INDEX = "no node here has a complete index of coins and objects, so the result would be wrong"
"""The error while every node omits state. A pool's probe gets it from a volunteer's gateway."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Holdings:
    """How much of each type of data a node keeps, as a rank among the nodes of its pool. The defaults describe an
    unknown node.

    A lower rank means more data. The best trusted node has rank 0, so a negative rank marks a third party that keeps
    even more."""

    indexes: int = LAST_RANK
    blocks: int = LAST_RANK
    objects: int = LAST_RANK
    state: int = LAST_RANK
    old_state: int = LAST_RANK
    blobs: int = LAST_RANK
    omits_state: bool = False
    """True if the node's indexes of current state are known to be incomplete, so that their results never count."""
    claim: Claim = Claim.TRUSTED
    features: frozenset[str] = frozenset()
    """The node's optional capabilities, except for those that say how much old data it keeps."""

    def rank(self, data: Data) -> int:
        return int(getattr(self, data))

    @property
    def ranks(self) -> tuple[int, int, int]:
        """A sort key that puts the node with the most old data first. Indexes are compared first, because a result does
        not reveal that index entries were missing."""
        return self.indexes, self.blocks, self.objects


@dataclass(frozen=True, slots=True, kw_only=True)
class Shortfall:
    """The data that a pool cannot serve."""

    down: tuple[str, ...] = ()
    """The ids of the trusted nodes that are down and keep data that no other node has. Calls that may need that data
    are refused."""
    lacks: tuple[str, ...] = ()
    """Descriptions of the old data that no node has."""
    lacks_state: bool = False
    """True if the policy allows a method that reads an account from the indexes of current state, such as an owner's
    coins, but no node has these indexes complete."""


def availability(need: Need, asked: Collection[str], pool: Mapping[str, Holdings]) -> Availability:
    """Whether the `asked` nodes together have the data that a call needs. Only then can their empty, short or "not
    found" result be returned without trying other nodes.

    Old data counts as lacking only if another node in `pool` has it. `pool` maps node ids to the data that they keep,
    and includes trusted nodes that are down. It is empty while all nodes keep the same data, and none omits state."""
    if Data.STATE in need.data and asked and all(node in pool and pool[node].omits_state for node in asked):
        return Availability.LACKS
    if not nodes_with_more(need, asked, pool):
        return Availability.HAS
    if any(node in pool for node in asked):
        return Availability.LACKS
    return Availability.UNKNOWN


def nodes_with_more(need: Need, asked: Collection[str], pool: Mapping[str, Holdings]) -> list[str]:
    """The ids of the nodes in `pool` that keep more of the data in `need` than any of the `asked` nodes is known to
    keep."""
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
