"""Schedules and runs the tests of whether IOTA Rebased nodes can list old objects by owner.

A node that was restored from a snapshot has all objects, but its lists of an account's objects may omit those that have
not changed since the snapshot. A test gets old objects from other nodes, and looks for them in the tested node's lists.
A node that omits them is not faulty, and stays up.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import inf

from nodegate.base.doubling import doubled
from nodegate.chains.rebased import check_reads, owner_checks
from nodegate.chains.rebased.owner_checks import OldObject
from nodegate.health.consensus.schedule import Candidate, metered_interval, witnesses
from nodegate.kinds.data_checks import CheckedPool, DataChecks, NodeTest, StoredEntry
from nodegate.model import INDEXES_FEATURE, Consensus, Reading, Seconds
from nodegate.model.trust import Trust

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
"""Estimates how much of a provider's quota one test of its owner index uses: as much as this many routine comparisons
of block hashes."""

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
    """The number of this node's tests that were inconclusive. After each one, a different node is asked first for the
    objects to test with, so that one unresponsive node cannot block all tests."""
    due_at: float = -inf

    def holds_for(self, reading: Reading) -> bool:
        """Whether the result of a node's index test is still valid after the health probe `reading`. It is invalid if
        the node's indexes now begin at another checkpoint, because they have been rebuilt.

        If the probe cannot determine where they begin, as happens once the node prunes that checkpoint, the result
        stays valid.
        """
        return reading.first_indexed in {None, self.first_indexed}


_UNTESTED = OwnerIndex()


class PartialIndex(StoredEntry):
    """The stored finding for a node whose owner index lacks old objects. It is stored because, after a restart of the
    daemon, no other node may be up for repeating the test."""

    first_indexed: int | None


class OwnerIndexTests(DataChecks[OwnerIndex]):
    """Tests whether each IOTA Rebased node of a pool includes old objects when it lists an account's objects."""

    stored = ("partial_indexes", PartialIndex)

    def report(self, pool: CheckedPool, consensus: Consensus) -> Consensus:
        if self.findings:
            self.forget(
                {each.node.id for each in pool.candidates if not self._of(each).holds_for(each.reading)}
            )
        results = {name: each.passes for name, each in self.findings.items() if each.passes is not None}
        return replace(consensus, state_indexes=results)

    def save(self, finding: OwnerIndex) -> Mapping[str, object] | None:
        return {"first_indexed": finding.first_indexed} if finding.passes is False else None

    def restore(self, entry: PartialIndex) -> OwnerIndex:
        return OwnerIndex(passes=False, first_indexed=entry.first_indexed)

    def due_tests(self, pool: CheckedPool, running: Collection[str]) -> Iterator[NodeTest[OwnerIndex]]:
        if not pool.is_probed or any(node.id in running for node in pool.nodes):
            return
        now = pool.link.now()
        trust = pool.view.trust
        ejected = pool.state.disputes.ejected
        able = [each for each in pool.candidates if each.node.id not in ejected and _takes_part(each)]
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
            # Space the tests out so that they fit the provider quotas of the tested node and of the nodes that supply
            # the expected objects. The latter are shared by all tested nodes.
            shared = len(tested) * max(metered_interval(each.node) or 0.0 for each in chosen)
            min_delay = ROUNDS_PER_TEST * max(shared, metered_interval(member.node) or 0.0)
            yield member.node, partial(self._test, pool, member, chosen, min_delay)
            if (planned := planned + 1) == MAX_TESTS:
                return

    async def _test(
        self, pool: CheckedPool, member: Candidate, chosen: Sequence[Candidate], min_delay: float
    ) -> tuple[OwnerIndex, bool]:
        """Test a node's owner index with objects from the `chosen` reference nodes, and schedule its next test."""
        listed = await _listed_objects(pool, member.node.id, chosen, self._of(member).misses)
        old = self._of(member)
        has_proof = any(each.is_proof and is_listed for each, is_listed in listed.items())
        has_gap = not all(listed.values())
        is_conclusive = has_proof != has_gap
        passes = has_proof if is_conclusive else old.passes
        # The delay between a node's tests normally doubles while the result is unchanged. Keep it short if there is no
        # result yet and the nodes that supply the expected objects may turn out to have older ones, which could decide
        # the test.
        is_early = passes is None and any(each.reading.may_have_more for each in chosen)
        repeats = old.repeats + 1 if passes == old.passes and old.due_at > -inf and not is_early else 0
        new = OwnerIndex(
            passes=passes,
            first_indexed=member.reading.first_indexed or old.first_indexed,
            repeats=repeats,
            misses=old.misses + (not is_conclusive),
            due_at=pool.link.now() + max(min_delay, doubled(FIRST_DELAY, repeats, limit=MAX_DELAY)),
        )
        return new, passes != old.passes

    def _of(self, member: Candidate) -> OwnerIndex:
        return self.findings.get(member.node.id, _UNTESTED)

    def _is_complete(self, member: Candidate) -> bool:
        return _begins_at_genesis(member.reading) or bool(self._of(member).passes)

    def _rank(self, member: Candidate) -> tuple[int, int]:
        """The sort key for choosing the nodes that supply old objects to test others with. Nodes whose indexes reach
        furthest back come first, then those with the oldest blocks."""
        first_block = member.reading.first_block or 0
        first_indexed = 0 if self._is_complete(member) else member.reading.first_indexed or first_block
        return first_indexed, first_block


async def _listed_objects(
    pool: CheckedPool, node_id: str, chosen: Sequence[Candidate], misses: int
) -> Mapping[OldObject, bool]:
    """The old objects that the `chosen` reference nodes report, each with whether the tested node lists it."""
    link = pool.link
    if (first := await link.ask(node_id, lambda _: check_reads.first_indexed())) is None:
        return {}
    leader = chosen[0]
    owners = await link.ask(leader.node.id, lambda _: owner_checks.old_owners(leader.reading, first, misses))
    named = await link.ask_all(
        chosen, lambda each, _: owner_checks.old_objects(each.reading, first, owners or [])
    )
    objects = _confirmed(named, pool.view.trust)
    return await link.ask(node_id, lambda _: owner_checks.listed(objects)) or {}


def _confirmed(named: Mapping[str, Collection[OldObject]], trust: Trust) -> set[OldObject]:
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
