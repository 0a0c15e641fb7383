"""IOTA Rebased's indexers, alone and beside full nodes."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import ClassVar

from consistency.lab.client import Client
from consistency.lab.rebased import CHANGES, KEPT_CHECKPOINTS, RebasedWorkload, pruned
from consistency.lab.workload import Action
from nodegate.lab.rebased.calls import State
from nodegate.lab.server import NodeServer
from nodegate.model import Instant


def pruned_indexer(state_at: Callable[[Instant], State], now: Instant) -> State:
    state = state_at(now)
    lowest = state.height - KEPT_CHECKPOINTS
    return replace(state, lowest=lowest, first_object=lowest, first_indexed=lowest)


class IndexerWorkload(RebasedWorkload):
    """The first node has everything, and the others are pruned."""

    habits: ClassVar[Sequence[str]] = ("indexer",) * 4

    async def start_nodes(self) -> Sequence[NodeServer]:
        nodes = [await self.lab.add(self.kind, habit=habit) for habit in self.habits]
        for node, habit in zip(nodes[1:], self.habits[1:], strict=True):
            node.simulated.state = partial(pruned_indexer if habit else pruned, node.simulated.state)
        self._archives = frozenset({nodes[0].id})
        return nodes

    def roles(self) -> Mapping[str, Sequence[Action]]:
        roles = dict(super().roles())
        return roles | {"backend": (*roles["backend"], self._several_transactions)}

    async def _several_transactions(self, client: Client) -> None:
        """An indexer leaves out those that it lacks."""
        recent = self.recent_height(client)
        old = self.old_height(client)
        if recent not in self._clock_transactions:
            return
        wanted = {self._clock_transactions[recent]: recent, self.ledger.system_digest(old): old}
        with self._reading(client, old, KEPT_CHECKPOINTS // 2):
            response = await self._call(client, "iota_multiGetTransactionBlocks", list(wanted), CHANGES)
        found = {each["digest"] for each in response.document or () if "balanceChanges" in each}
        lacking = [checkpoint for digest, checkpoint in wanted.items() if digest not in found]
        if lacking:
            self._lacks(response, min(lacking) if response.document is not None else max(lacking))


class MixedWorkload(IndexerWorkload):
    habits = ("indexer", "", "indexer", "")
