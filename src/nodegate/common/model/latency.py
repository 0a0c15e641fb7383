"""What real traffic shows of a node's latency."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple


class ClientVotes(NamedTuple):
    """Of a node's recent `clients`, how many got `slow` responses, compared with the same methods in the whole pool."""

    slow: int
    clients: int

    @classmethod
    def sum_of(cls, votes: Iterable[ClientVotes]) -> ClientVotes:
        return cls(*map(sum, zip((0, 0), *votes, strict=True)))
