"""Whether a node has indexed a block's logs, as the part of the relay that follows the chain reports it. Pure."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple


class IndexState(StrEnum):
    """Whether a node's eth_getLogs returns the logs of a block."""

    INDEXED = "indexed"
    LATE = "late"
    """The node has the block, but has not indexed all of its logs."""
    ABSENT = "absent"
    """The node lacks the block."""
    SLOW = "slow"
    """The node has not responded in time, or has failed."""
    EMPTY = "empty"
    """The block has no logs."""
    UNKNOWN = "unknown"
    """The logs cannot be checked: the block has neither receipts nor a bloom, or the node refuses the call."""


class NodeIndex(NamedTuple):
    """Whether a node has indexed all logs of a block, with that block's height and hash if they are known."""

    state: IndexState
    height: int = 0
    hash: str = "-"
