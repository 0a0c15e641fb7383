"""Re-exports `nodegate.common.model` under the import path of earlier releases, which plug-ins use."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from nodegate.common.model import *  # noqa: F403


class ClientVotes(NamedTuple):
    """The number of a node's recent `clients`, and how many of them got `slow` responses. This class is kept only for
    plug-ins written against earlier releases."""

    slow: int
    clients: int

    @classmethod
    def sum_of(cls, votes: Iterable[ClientVotes]) -> ClientVotes:
        counted = list(votes)
        return cls(sum(each.slow for each in counted), sum(each.clients for each in counted))
