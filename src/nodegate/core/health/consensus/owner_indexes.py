"""Whether IOTA Rebased nodes list objects that are older than their indexes: when to test which node, and the results.

A node that was restored from a snapshot has all objects, but may find by owner only those that have changed since. Other
nodes, the witnesses, name old objects for it to list. A node that fails is not faulty, and stays up."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from nodegate.common.model import INDEXES_FEATURE, Instant, Reading, Seconds
from nodegate.common.model.objects import OldObject
from nodegate.common.model.trust import Trust
from nodegate.core.health.consensus.schedule import Candidate, metered_interval, witnesses

FIRST_DELAY = Seconds(2.0)
MAX_DELAY = Seconds(600.0)
"""Seconds until a node is tested again. The delay doubles for as long as the result stays the same."""

MAX_TESTS = 4
"""Nodes of a pool that are tested at once, because they share their witnesses."""

ROUNDS_PER_TEST = 2
"""A test sends a witness about as many calls as this many rounds."""

MAX_METERED_INTERVAL = Seconds(3600.0)
"""A provider whose quota pays for fewer rounds takes no part."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerIndex:
    """Whether one node `passes`; None until a test is conclusive. Its indexes then began at `first_indexed`. `repeats` counts
    the tests since the result has changed, and `misses` all that were inconclusive."""

    passes: bool | None = None
    first_indexed: int | None = None
    repeats: int = 0
    misses: int = 0
    due_at: float = -inf

    def holds_for(self, reading: Reading) -> bool:
        """False if the node has new indexes. Their start becomes unknown when the node prunes that checkpoint."""
        return reading.first_indexed in {None, self.first_indexed}


class IndexTest(NamedTuple):
    """A planned test of `member`. Providers' quotas allow the next one after `min_delay` seconds."""

    member: Candidate
    witnesses: Sequence[Candidate]
    misses: int
    min_delay: float


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerIndexes:
    """What is known of a pool's `nodes`, by id."""

    nodes: Mapping[str, OwnerIndex] = field(default_factory=dict)

    @property
    def results(self) -> dict[str, bool]:
        """`Consensus.state_indexes`."""
        return {name: each.passes for name, each in self.nodes.items() if each.passes is not None}

    def without(self, node_ids: Collection[str]) -> OwnerIndexes:
        return OwnerIndexes(nodes={name: each for name, each in self.nodes.items() if name not in node_ids})

    def current(self, candidates: Sequence[Candidate]) -> OwnerIndexes:
        """Without the results of the nodes that have new indexes."""
        if not self.nodes:
            return self
        return self.without(
            {each.node.id for each in candidates if not self._of(each).holds_for(each.reading)}
        )

    def due(self, candidates: Sequence[Candidate], trust: Trust, now: Instant) -> Iterator[IndexTest]:
        """The tests to run now among these nodes, none of which may be ejected."""
        able = list(filter(_takes_part, candidates))
        tested = [each for each in able if not _begins_at_genesis(each.reading)]
        waiting = sorted(
            (each for each in tested if self._of(each).due_at <= now), key=lambda each: self._of(each).due_at
        )
        if not waiting or not witnesses(able, trust):
            return
        able.sort(key=self._rank)
        complete = [each for each in able if self._is_complete(each)]
        planned = 0
        for member in waiting:
            misses = self._of(member).misses
            chosen = _witnesses_for(member, complete, misses, trust)
            chosen = chosen or _witnesses_for(member, able, misses, trust)
            if not chosen:
                continue
            shared = len(tested) * max(metered_interval(each.node) or 0.0 for each in chosen)
            yield IndexTest(
                member, chosen, misses, ROUNDS_PER_TEST * max(shared, metered_interval(member.node) or 0.0)
            )
            if (planned := planned + 1) == MAX_TESTS:
                return

    def after(self, test: IndexTest, listed: Mapping[OldObject, bool], now: Instant) -> OwnerIndexes:
        """The state after a test in which the node has `listed` these objects, or omitted them."""
        old = self._of(test.member)
        has_proof = any(each.is_proof and is_listed for each, is_listed in listed.items())
        has_gap = not all(listed.values())
        is_conclusive = has_proof != has_gap
        passes = has_proof if is_conclusive else old.passes
        # The test may become conclusive once the probes have found where a witness's history begins.
        is_early = passes is None and any(each.reading.may_have_more for each in test.witnesses)
        repeats = old.repeats + 1 if passes == old.passes and old.due_at > -inf and not is_early else 0
        new = OwnerIndex(
            passes=passes,
            first_indexed=test.member.reading.first_indexed or old.first_indexed,
            repeats=repeats,
            misses=old.misses + (not is_conclusive),
            due_at=now + max(test.min_delay, min(MAX_DELAY, FIRST_DELAY * 2 ** min(repeats, 10))),
        )
        return OwnerIndexes(nodes={**self.nodes, test.member.node.id: new})

    def _of(self, member: Candidate) -> OwnerIndex:
        return self.nodes.get(member.node.id, _UNTESTED)

    def _is_complete(self, member: Candidate) -> bool:
        return _begins_at_genesis(member.reading) or bool(self._of(member).passes)

    def _rank(self, member: Candidate) -> tuple[int, int]:
        """Sort key of witnesses: the longest indexes, then the longest history."""
        first_block = member.reading.first_block or 0
        first_indexed = 0 if self._is_complete(member) else member.reading.first_indexed or first_block
        return first_indexed, first_block


_UNTESTED = OwnerIndex()


def confirmed(named: Mapping[str, Collection[OldObject]], trust: Trust) -> set[OldObject]:
    """The objects that a trusted witness or enough owners have `named`."""
    return {
        each
        for objects in named.values()
        for each in objects
        if trust.confirms([name for name in named if each in named[name]])
    }


def _witnesses_for(
    member: Candidate, ranked: Sequence[Candidate], misses: int, trust: Trust
) -> list[Candidate]:
    """One trusted node, or those of several owners. They take turns to lead, so that a silent one blocks no test."""
    chosen = witnesses([each for each in ranked if each is not member], trust)
    if not chosen:
        return []
    turn = misses % len(chosen)
    return [chosen[turn]] if trust.is_trusted(chosen[turn].node.id) else chosen[turn:] + chosen[:turn]


def _takes_part(member: Candidate) -> bool:
    reading = member.reading
    return (
        INDEXES_FEATURE in (reading.features or ())
        and reading.first_block is not None
        and (metered_interval(member.node) or 0.0) <= MAX_METERED_INTERVAL
    )


def _begins_at_genesis(reading: Reading) -> bool:
    return reading.first_indexed is not None and reading.first_indexed <= 1
