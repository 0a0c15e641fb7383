"""Runs the steps of the checks of IOTA Rebased's state and owner indexes, each of which involves several nodes."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol, TypeVar

from nodegate.common.model import Node
from nodegate.common.model.objects import OldObject
from nodegate.common.model.trust import Trust
from nodegate.core.health.consensus import object_state, owner_indexes, votes
from nodegate.core.health.consensus.disputes import Disputes
from nodegate.core.health.consensus.object_state import Sampling
from nodegate.core.health.consensus.owner_indexes import IndexTest
from nodegate.core.health.consensus.pool import Round
from nodegate.core.health.consensus.schedule import Candidate, witnesses
from nodegate.nodes.kinds.adapter import Conversation
from nodegate.nodes.kinds.rebased import check_reads as rebased_reads
from nodegate.nodes.kinds.rebased import owner_checks as rebased_owners
from nodegate.nodes.kinds.rebased import state_checks as rebased_state

KIND = "rebased"

Result = TypeVar("Result")


class Ask(Protocol):
    async def __call__(
        self,
        members: Sequence[Candidate],
        conversation: Callable[[Candidate, Node], Conversation[Result | None]],
        /,
    ) -> dict[str, Result]:
        """The result of a conversation with each of the nodes that has one, by id."""


async def check_state(
    ask: Ask, planned: Round, sampling: Sampling, disputes: Disputes, max_lag: int
) -> tuple[Sampling, list[votes.Result]]:
    """Take a new sample if one is due, and compare the round's nodes by it."""
    if len(planned.members) <= 1:
        return sampling, []
    trust = planned.view.trust
    ejected = disputes.ejected
    if (height := sampling.next_height(planned.low, max_lag, disputes, planned.at)) is not None:
        oldest = max(0, height - rebased_reads.WINDOW_CHECKPOINTS)
        able = [each for each in planned.members if (each.reading.first_block or 0) <= oldest]
        # The nodes take turns, which spreads the load and gets past those that return no sample.
        turn = height % max(1, len(able))
        chosen = witnesses(sorted(able[turn:] + able[:turn], key=lambda each: each.node.id in ejected), trust)
        samples = await ask(chosen, lambda *_: rebased_state.sample(height))
        sampling = sampling.after(samples, [each.node.id for each in chosen], trust, planned.at)
    if (sample := sampling.sample) is None:
        return sampling, []
    members = [each for each in planned.members if each.height >= sample.height]
    reports = await ask(members, lambda each, _: rebased_state.report(each.reading, sample))
    electorate = votes.Electorate([each.node.id for each in members], ejected, trust)
    return sampling, list(object_state.compare(sample, reports, electorate))


async def check_owner_index(ask: Ask, test: IndexTest, trust: Trust) -> Mapping[OldObject, bool]:
    """The old objects that the witnesses name, each with whether the tested node lists it."""
    name = test.member.node.id
    firsts = await ask([test.member], lambda *_: rebased_reads.first_indexed())
    if (first := firsts.get(name)) is None:
        return {}
    leader = test.witnesses[0]
    found = await ask([leader], lambda *_: rebased_owners.old_owners(leader.reading, first, test.misses))
    owners = found.get(leader.node.id, [])
    named = await ask(test.witnesses, lambda each, _: rebased_owners.old_objects(each.reading, first, owners))
    objects = owner_indexes.confirmed(named, trust)
    listed = await ask([test.member], lambda *_: rebased_owners.listed(objects))
    return listed.get(name, {})
