"""Checks that the IOTA Rebased nodes of a pool return correct data. The module `object_state` compares recently written
objects between nodes. `owner_indexes` tests whether each node can list an account's old objects."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from math import inf

from nodegate.chains.rebased import check_reads, state_checks
from nodegate.chains.rebased.data_checks import object_state
from nodegate.chains.rebased.data_checks.owner_indexes import OwnerIndexTests
from nodegate.chains.rebased.state_checks import StateSample
from nodegate.health.consensus.disputes import INDEX_GRACE
from nodegate.health.consensus.pool import Round
from nodegate.health.consensus.schedule import Candidate, witnesses
from nodegate.health.consensus.votes import Result
from nodegate.kinds.data_checks import CheckedPool, Reports
from nodegate.model import Check, Seconds

MIN_DEPTH = 50
"""The minimum distance, in checkpoints, between the lowest node's head and the checkpoint whose objects are compared.
The pool's `max_lag` is used if it is larger. The margin is needed because a node's URL may lead to several servers,
some of which lag."""

MAX_SAMPLE_AGE = Seconds(2 * INDEX_GRACE)
"""The maximum time for which a node that has returned wrong objects is checked again on the same ones. Newer objects
are chosen afterwards, because old ones cannot reveal that another node's state has stopped updating."""


class RebasedChecks(OwnerIndexTests):
    """All checks of an IOTA Rebased pool's data. This class compares recently written objects between nodes. Its base
    class tests whether each node lists an account's old objects."""

    _sample: StateSample | None = None
    """The recently written objects against which the nodes are checked."""
    _sampled_at = -inf

    def reset(self) -> None:
        super().reset()
        self._sample = None

    async def compare(self, pool: CheckedPool, planned: Round, reports: Reports) -> list[Result]:
        """Take a new sample of recently written objects if one is due, and check the round's nodes against it."""
        responding = [each for each in planned.members if each.node.id in reports]
        if len(responding) <= 1:
            return []
        height = planned.low - max(MIN_DEPTH, pool.criteria.max_lag or 0)
        if height > 0 and not self._keeps_sample(pool, planned, height):
            await self._take_sample(pool, planned, responding, height)
        if (sample := self._sample) is None:
            return []
        members = [each for each in responding if each.height >= sample.height]
        states = await pool.link.ask_all(members, lambda each, _: state_checks.report(each.reading, sample))
        return list(object_state.compare(sample, states, pool.state.electorate(planned, members)))

    def _keeps_sample(self, pool: CheckedPool, planned: Round, height: int) -> bool:
        if self._sample is None:
            return False
        disputed = {
            each.height for (_, check), each in pool.state.disputes.pending.items() if check is Check.STATE
        }
        is_rechecked = self._sample.height in disputed and planned.at - self._sampled_at < MAX_SAMPLE_AGE
        return is_rechecked or height == self._sample.height

    async def _take_sample(
        self, pool: CheckedPool, planned: Round, members: Sequence[Candidate], height: int
    ) -> None:
        """Choose the recently written objects on which the nodes will be compared. A few of the `members` are asked for
        the writes up to the checkpoint `height`. If no majority of them agrees, the current objects are kept."""
        trust = planned.view.trust
        ejected = pool.state.disputes.ejected
        oldest = max(0, height - check_reads.WINDOW_CHECKPOINTS)
        able = [each for each in members if (each.reading.first_block or 0) <= oldest]
        # Rotate which nodes are asked. That spreads the load, and keeps a node that returns nothing from blocking every
        # attempt.
        turn = height % max(1, len(able))
        chosen = witnesses(sorted(able[turn:] + able[:turn], key=lambda each: each.node.id in ejected), trust)
        samples = await pool.link.ask_all(chosen, lambda *_: state_checks.sample(height))
        new = trust.elect(samples, [each.node.id for each in chosen])
        if new is None or 2 * sum(each == new for each in samples.values()) <= len(chosen):
            return
        # Balance checks need a gas coin. If the new sample has none, the previous sample's coin is reused.
        coin = self._sample.coin if self._sample else None
        if new.coin is None and coin is not None and coin.checkpoint <= new.height:
            new = replace(new, coin=coin)
        self._sample = new
        self._sampled_at = planned.at
