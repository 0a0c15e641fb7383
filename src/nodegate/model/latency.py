"""Node latency, as measured on clients' requests."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class ClientVotes(NamedTuple):
    """The latency that recent clients have seen from one node, for one class of calls."""

    clients: int
    """The number of clients that the node has recently served."""
    delays: tuple[float, ...] = ()
    """One entry for each client that gets slow responses: the seconds by which its last response was slower than usual
    for that method in the pool."""


Votes = Mapping[str, Mapping[str, ClientVotes]]
"""The latency that clients have seen, by node id and class of calls. Calls that were routed outside their class's usual
lane have the key `CLASS/LANE`, because reading old data takes longer."""
