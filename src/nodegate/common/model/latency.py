"""Node latency, as measured on clients' requests."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class ClientVotes(NamedTuple):
    """The latency that a node's recent clients see for one class of calls. `clients` is their number.

    `delays` has an entry for each client that gets slow responses: the seconds by which its last one exceeded that
    method's usual time in the pool."""

    clients: int
    delays: tuple[float, ...] = ()


Votes = Mapping[str, Mapping[str, ClientVotes]]
"""`ClientVotes` by node id and class of calls. Calls outside their class's usual lane count separately, as
`CLASS/LANE`, because old data takes longer."""
