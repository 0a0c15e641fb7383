"""What real traffic shows of a node's latency."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class ClientVotes(NamedTuple):
    """What a node's recent `clients` experience with one class of calls.

    `delays` has an entry for each client that gets slow responses: the seconds by which its last one exceeded that
    method's usual time in the pool."""

    clients: int
    delays: tuple[float, ...] = ()


Votes = Mapping[str, Mapping[str, ClientVotes]]
"""By node id and class. A class outside its usual lane counts separately, as `CLASS/LANE`: old data takes longer."""
