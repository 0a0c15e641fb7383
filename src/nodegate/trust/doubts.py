"""Tracks audit results that are suspicious, but do not prove that a node has lied. See docs/concepts/trust.md.
Pure.

An owner whose responses often cannot be verified is *evasive*: its nodes are reported and deprioritised. A trusted node
that most established owners (those past their probation) contradict is *contested*, and is only reported.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from statistics import median_low

from nodegate.health.facts import ReconcileFacts
from nodegate.model import Consensus, Instant
from nodegate.model.suspensions import Tally
from nodegate.model.trust import Trust

DECAY_SECONDS = 600.0
"""The time constant, in seconds, of the exponential decay of each owner's audit counts: an audit of this age counts
1/e. It is also the lifetime of the alert about a trusted node that most owners have contradicted."""

MIN_UNVERIFIABLE = 5.5
"""An owner's nodes are deprioritised only if audits could not verify at least this many of their responses. Each
response counts less as it ages, so 5.5 means about six recent ones."""
MIN_SHARE = 0.05
"""An owner's nodes are deprioritised only if audits could not verify at least this share of their audited responses."""
MIN_FACTOR = 4
"""An owner's nodes are deprioritised only if the owner's share of unverifiable responses is at least this many times
the median share of the other owners."""

MIN_WEIGHT = 1.0
"""An owner that was deprioritised for unverifiable responses recovers when the count of these responses, which decays
over time, falls below this number.

The threshold is low because a deprioritised owner gets few audits, so its count falls even if it has not improved.
"""

FORGOTTEN_WEIGHT = 0.01
"""An owner's audit statistics are dropped once its count of audits, which decays over time, has fallen to this
number."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditDoubts:
    """A pool's recent audit results, and the owners and nodes that they make suspicious."""

    at: float = 0.0
    """The time of the last update, from which the audit counts decay."""
    tallies: Mapping[str, Tally] = field(default_factory=dict)
    """The decayed counts of confirmed and unverifiable audits, by owner."""
    evasive: frozenset[str] = frozenset()
    """The owners that are deprioritised because too many of their responses cannot be verified."""
    contested: Mapping[str, tuple[Instant, str]] = field(default_factory=dict)
    """The trusted nodes that most owners have contradicted: the time and a description, by node id."""

    def after(self, counted: Mapping[str, Tally], contested: Mapping[str, str], now: Instant) -> AuditDoubts:
        """Return the state with new audit counts (by owner) and newly contradicted trusted nodes (by id) added."""
        weight = self._weight(now)
        tallies = {
            owner: self.tallies.get(owner, Tally()).plus(counted.get(owner, Tally()), weight)
            for owner in self.tallies.keys() | counted.keys()
        }
        tallies = {
            owner: each
            for owner, each in tallies.items()
            if each.confirmed + each.unverifiable > FORGOTTEN_WEIGHT
        }
        evasive = {owner for owner in self.evasive if _stays_evasive(tallies.get(owner, Tally()))}
        evasive.update(owner for owner in counted if _is_evasive(owner, tallies))
        return AuditDoubts(
            at=now,
            tallies=tallies,
            evasive=frozenset(evasive),
            contested=self._contested(now) | {node: (now, text) for node, text in contested.items()},
        )

    def apply(self, consensus: Consensus, trust: Trust, now: Instant) -> Consensus:
        """Add the audits' suspicions to `consensus`, the results of comparing a pool's nodes, and return it.

        Each suspicious node gets an alert. The nodes of owners with too many unverifiable responses are also
        deprioritised.
        """
        texts = {
            node: f"most established owners contradict it, so nobody is suspended; check your own nodes ({text})"
            for node, (_, text) in self._contested(now).items()
            if node in trust.trusted
        }
        evasive = {}
        for node, owner in trust.owners.items():
            if (
                owner in self.evasive
                and (tally := self.tallies[owner]).unverifiable * self._weight(now) >= MIN_WEIGHT
            ):
                evasive[node] = f"audits cannot verify the responses of its owner {owner} ({tally.example})"
        doubts = {node: (text, *consensus.doubts.get(node, ())) for node, text in (texts | evasive).items()}
        others = {node: each for node, each in consensus.doubts.items() if node not in doubts}
        return replace(consensus, doubts=doubts | others, outvoted={**consensus.outvoted, **evasive})

    def _weight(self, now: Instant) -> float:
        return math.exp(min(0.0, self.at - now) / DECAY_SECONDS)

    def _contested(self, now: Instant) -> dict[str, tuple[Instant, str]]:
        return {node: each for node, each in self.contested.items() if now - each[0] < DECAY_SECONDS}


def _is_evasive(owner: str, tallies: Mapping[str, Tally]) -> bool:
    own = tallies.get(owner, Tally())
    if own.unverifiable < MIN_UNVERIFIABLE or own.share < MIN_SHARE:
        return False
    others = [each.share for name, each in tallies.items() if name != owner]
    return own.share >= MIN_FACTOR * median_low(others or [0.0])


def _stays_evasive(tally: Tally) -> bool:
    return tally.unverifiable >= MIN_WEIGHT and tally.share >= MIN_SHARE / 2


def with_audit_doubts(facts: ReconcileFacts, by_pool: Mapping[str, AuditDoubts]) -> ReconcileFacts:
    views = {
        pool: replace(view, consensus=doubts.apply(view.consensus, view.trust, facts.now))
        for pool, doubts in by_pool.items()
        if (doubts.evasive or doubts.contested) and (view := facts.health.pools.get(pool))
    }
    if not views:
        return facts
    return replace(facts, health=replace(facts.health, pools={**facts.health.pools, **views}))
