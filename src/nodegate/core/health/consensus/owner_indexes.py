"""Schedules and records the tests of whether IOTA Rebased nodes can list old objects by owner.

A node that was restored from a snapshot has all objects, but its lists of an account's objects may omit those that have
not changed since the snapshot. A test gets old objects from other nodes, and looks for them in the tested node's lists.
A node that omits them is not faulty, and stays up.
"""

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
"""Seconds until a node's ability to list old objects by owner is tested again, after a first or changed result. The
delay doubles with each unchanged result."""
MAX_DELAY = Seconds(600.0)
"""The most seconds to which backoff extends the delay between two tests of whether a node lists old objects by
owner."""

MAX_TESTS = 4
"""The most nodes of a pool whose listing of objects by owner is tested at once. All tests fetch their expected objects
from the same few nodes, which must not be overloaded."""

ROUNDS_PER_TEST = 2
"""The approximate cost to a provider's quota of one test of listing objects by owner, as a multiple of the cost of one
routine comparison of the nodes' blocks."""

MAX_METERED_INTERVAL = Seconds(3600.0)
"""A provider with a small quota takes no part in the tests of listing objects by owner. A quota counts as small if it
allows less than one comparison with other nodes in this many seconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerIndex:
    """The test results for one node's index of objects by owner."""

    passes: bool | None = None
    """Whether the node's lists of an owner's objects include old objects, last changed before the node began indexing;
    None until a test is conclusive."""
    first_indexed: int | None = None
    """The checkpoint at which the node's indexes began when it was tested."""
    repeats: int = 0
    """The number of tests since the result last changed. Each doubles the delay until the next test."""
    misses: int = 0
    """The number of this node's tests that were inconclusive. Other nodes supply the objects that a test expects, and
    this count rotates their choice, so that one unresponsive node cannot block all tests."""
    due_at: float = -inf

    def holds_for(self, reading: Reading) -> bool:
        """Whether the result of a node's index test is still valid after the health probe `reading`. It is invalid if
        the node's indexes now begin at another checkpoint, because they have been rebuilt.

        If the probe cannot determine where they begin, as happens once the node prunes that checkpoint, the result
        stays valid.
        """
        return reading.first_indexed in {None, self.first_indexed}


class IndexTest(NamedTuple):
    """A planned test of whether one node lists old objects by owner."""

    member: Candidate
    """The node under test."""
    witnesses: Sequence[Candidate]
    """The reference nodes, which name old objects that the tested node should list."""
    misses: int
    """The number of the node's earlier tests that were inconclusive."""
    min_delay: float
    """The minimum seconds until this node's next test, so that neither it nor the nodes that it is compared with exceed
    a provider's quota."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerIndexes:
    """The results of the owner index tests of a pool's nodes, by node id."""

    nodes: Mapping[str, OwnerIndex] = field(default_factory=dict)

    @property
    def results(self) -> dict[str, bool]:
        """Whether each node's lists of an owner's objects include those last changed before it began indexing, by node
        id. Nodes without a conclusive test are absent."""
        return {name: each.passes for name, each in self.nodes.items() if each.passes is not None}

    def without(self, node_ids: Collection[str]) -> OwnerIndexes:
        return OwnerIndexes(nodes={name: each for name, each in self.nodes.items() if name not in node_ids})

    def current(self, candidates: Sequence[Candidate]) -> OwnerIndexes:
        """Drop the test results of nodes whose indexes have been rebuilt since their test."""
        if not self.nodes:
            return self
        return self.without(
            {each.node.id for each in candidates if not self._of(each).holds_for(each.reading)}
        )

    def due(self, candidates: Sequence[Candidate], trust: Trust, now: Instant) -> Iterator[IndexTest]:
        """Yield the owner index tests to run now. The caller must leave ejected nodes out of `candidates`."""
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
        """Record the result of a node's owner index test, and schedule its next one.

        - `listed`: for each old object, whether the node has listed it among its owner's objects.
        """
        old = self._of(test.member)
        has_proof = any(each.is_proof and is_listed for each, is_listed in listed.items())
        has_gap = not all(listed.values())
        is_conclusive = has_proof != has_gap
        passes = has_proof if is_conclusive else old.passes
        # The delay between a node's tests normally doubles while the result is unchanged. It stays short if there is no
        # result yet and probes are still finding out how much history the reference nodes have: older objects from them
        # may soon make the test conclusive.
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
        """The sort key for choosing the nodes that supply old objects to test others with. Nodes whose indexes reach
        furthest back come first, then those with the oldest blocks."""
        first_block = member.reading.first_block or 0
        first_indexed = 0 if self._is_complete(member) else member.reading.first_indexed or first_block
        return first_indexed, first_block


_UNTESTED = OwnerIndex()


def confirmed(named: Mapping[str, Collection[OldObject]], trust: Trust) -> set[OldObject]:
    """Return the objects that a trusted node, or the nodes of enough independent owners, have reported.

    - `named`: the old objects that each reference node has reported, by node id.
    """
    return {
        each
        for objects in named.values()
        for each in objects
        if trust.confirms([name for name in named if each in named[name]])
    }


def _witnesses_for(
    member: Candidate, ranked: Sequence[Candidate], misses: int, trust: Trust
) -> list[Candidate]:
    """Choose the reference nodes for testing whether the node `member` lists old objects by owner. They supply the
    expected objects, and are either one trusted node or several independent third parties.

    The choice rotates with `misses`, the number of inconclusive tests, so that an unresponsive node cannot block all
    tests.
    """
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
