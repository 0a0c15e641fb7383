"""Released alias of `nodegate.common.model`, for plug-ins."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from nodegate.common.model import *  # noqa: F403


class ClientVotes(NamedTuple):
    """Of a node's recent `clients`, how many got `slow` responses. Only plug-ins use this released form."""

    slow: int
    clients: int

    @classmethod
    def sum_of(cls, votes: Iterable[ClientVotes]) -> ClientVotes:
        counted = list(votes)
        return cls(sum(each.slow for each in counted), sum(each.clients for each in counted))
