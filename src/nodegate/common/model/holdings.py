"""What each node of a pool keeps, and the rule for whose empty, short or "not found" result counts. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import NamedTuple

LAST_RANK = 3
"""Nodes below the first three ranks are not told apart, so that their pruning changes nothing."""


class Data(StrEnum):
    """Data that some nodes of a pool may lack. Each value names a field of `Holdings`."""

    INDEXES = auto()  # old entries in the indexes of transactions and events
    BLOCKS = auto()  # old blocks, with their transactions and events
    OBJECTS = auto()  # old versions of objects
    STATE = auto()  # old entries in the indexes of current state, such as an owner's untouched coins
    OLD_STATE = auto()  # the state of old blocks
    BLOBS = auto()


class Claim(StrEnum):
    """For whose clients a node's holdings count."""

    TRUSTED = auto()  # for all, even while the node is down
    CONFIRMED = auto()  # for all; it is a third party in service, and its claim is declared or confirmed
    UNCONFIRMED = auto()  # only for its own


class Availability(Enum):
    """Whether a node has the data that a call needs."""

    HAS = auto()
    LACKS = auto()
    UNKNOWN = auto()


class Need(NamedTuple):
    """The data on which it depends whether a result is complete."""

    data: tuple[Data, ...] = ()
    listed_from: Data | None = None
    """The index from which the result comes. A node with less of it is no help, because its list would be shorter."""


HISTORY = Need((Data.INDEXES, Data.BLOCKS, Data.OBJECTS))
STATE_INDEX = Need((Data.STATE,))


@dataclass(frozen=True, slots=True, kw_only=True)
class Holdings:
    """A node's rank in its pool for each kind of `Data`. The default is an unknown node's.

    A lower rank has more. The best trusted node has rank 0, so only a third party can have a negative one."""

    indexes: int = LAST_RANK
    blocks: int = LAST_RANK
    objects: int = LAST_RANK
    state: int = LAST_RANK
    old_state: int = LAST_RANK
    blobs: int = LAST_RANK
    claim: Claim = Claim.TRUSTED
    features: frozenset[str] = frozenset()
    """Those of the node's features that say nothing about its history."""

    def rank(self, data: Data) -> int:
        return int(getattr(self, data))

    @property
    def ranks(self) -> tuple[int, int, int]:
        """Orders nodes by their history, best first. Indexes count most, because their gaps cannot be seen."""
        return self.indexes, self.blocks, self.objects


@dataclass(frozen=True, slots=True, kw_only=True)
class Shortfall:
    """What a pool cannot serve."""

    down: tuple[str, ...] = ()
    """The trusted nodes that are down, and alone have some data. Calls that may need it are refused."""
    lacks: tuple[str, ...] = ()
    """The old data that no node has, in words."""
    lacks_state: bool = False
    """No node's indexes of current state are complete, and the policy allows a method that needs them."""


def availability(need: Need, asked: Collection[str], pool: Mapping[str, Holdings]) -> Availability:
    """Whether the `asked` nodes together have what a call needs. An empty, short or "not found" result counts only then.

    Nodes are measured against their `pool`: what none of its nodes has, none of them lacks. The pool includes the
    trusted nodes that are down, and is empty while all nodes have the same."""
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
    """The nodes whose results count. The rule is applied once for each distinct value, because a pool may be large."""
    examples = {own: node for node, own in pool.items()}
    distinct = {node: own for own, node in examples.items()}
    having = {
        own for own, node in examples.items() if availability(need, [node], distinct) is Availability.HAS
    }
    return {node for node, own in pool.items() if own in having}
