"""Decides when a pool's nodes are compared and which take part, within a size limit and the providers' quotas."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from nodegate.health.quorum import FULL_QUORUM
from nodegate.model import Instant, Node, Reading, Seconds, probe_interval
from nodegate.model.trust import Trust

ROUND_INTERVAL = Seconds(3.0)
"""Seconds between two comparisons of a pool's nodes. A node with wrong data must normally fail two of them, so it is
ejected within ten seconds even if a reorg makes one inconclusive."""

IDLE_ROUND_INTERVAL = Seconds(30.0)
"""Seconds between two comparison rounds in an idle pool. The first client request ends the wait."""

MIN_ROUND_INTERVAL = Seconds(1.0)
"""The minimum seconds between two comparison rounds, even if probes show conflicting hashes."""

MAX_ROUND_NODES = 100
"""The most nodes that one round compares. The nodes of larger pools take turns."""

IDLE_ROUND_NODES = 25
"""The usual limit on the nodes without clients in one comparison round of a large pool, while other nodes have clients.
Leaving out idle nodes, whose faults do no harm yet, gets the busy nodes checked more often."""

MIN_ROUND_VOTERS = 9
"""The number of places in a comparison round that are reserved for trusted nodes, if a pool with third parties is too
large for one round. The same number is reserved for third parties of distinct owners, so that each vote has enough
voters."""

MAX_WITNESSES = 3
"""The maximum number of reference nodes (witnesses). They supply the expected data, such as IOTA objects, against which
other nodes are tested. With three, two can outvote a wrong one."""

CALLS_PER_ROUND = 12
"""The approximate number of calls that one comparison round sends to each node. A provider with a quota takes part in
about one round per this many health probes, so that comparisons use the same share of its quota as probes do: 1 %."""

MIN_METERED_INTERVAL = Seconds(60.0)
"""The minimum average seconds between two data comparisons that include a provider which limits or charges for calls.
It applies even if the provider's quota would allow more."""

RESERVED_ROUNDS = 3
"""The reserve in a provider's quota, measured in comparison rounds. Routine comparisons leave it unspent, so that the
provider can still break a tie or recheck a failure."""

MAX_BUDGET_ADVANCE = Seconds(6 * 3600.0)
"""The cap on a new provider's initial budget for data comparisons, expressed as the seconds in which that much budget
accrues. If one comparison costs more, the provider's first comparison waits until enough has accrued."""


class Candidate(NamedTuple):
    """A node that passes its probes, and so may be compared with others, with its latest probe result and height."""

    node: Node
    reading: Reading
    height: int
    has_clients: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """The record of past comparison rounds that decides which nodes take part in the next."""

    checked_at: Mapping[str, Instant] = field(default_factory=dict)
    """The time of each node's latest comparison, by node id."""
    spent_until: Mapping[str, float] = field(default_factory=dict)
    """By node id, the time at which the node's call budget for comparisons (a token bucket) is full again. Only nodes
    whose providers count calls have an entry."""

    def choose(
        self, candidates: Sequence[Candidate], suspects: Collection[str], trust: Trust, now: Instant
    ) -> list[Candidate]:
        """Choose the nodes of the next comparison round among those whose quota allows one.

        If there are more than fit into a round, places go first to a few trusted nodes and distinct owners, which a
        vote with third parties needs. Next come the nodes suspected of wrong data, then those that have waited longest.
        """
        budgets = {each.node.id: self._rounds_left(each.node, now) for each in candidates}
        needed = 1 if suspects else RESERVED_ROUNDS + 1
        chosen = [each for each in candidates if budgets[each.node.id] >= needed]
        # If too few nodes have enough quota left for a majority vote, add the providers that can pay for this round
        # from their reserve for breaking ties.
        if 0 < len(chosen) < FULL_QUORUM:
            chosen = [
                each for each in candidates if each in chosen or budgets[each.node.id] >= RESERVED_ROUNDS
            ]
        if len(chosen) <= MAX_ROUND_NODES:
            return chosen
        chosen.sort(key=lambda each: self.checked_at.get(each.node.id, -inf))
        voters = _voters(chosen, trust)
        # Suspected nodes get priority for only a third of the round, so that they cannot outvote the correct ones.
        first = [each for each in chosen if each.node.id in suspects and each not in voters]
        first = voters + first[: MAX_ROUND_NODES // 3]
        taken = {each.node.id for each in first}
        others = [each for each in chosen if each.node.id not in taken]
        others.sort(key=lambda each: each.node.id in suspects)
        if any(each.has_clients for each in chosen):
            idle = [each.node.id for each in others if not each.has_clients]
            # Nodes without clients are postponed to a later round, except for enough of them to outvote the nodes that
            # are suspected of wrong data.
            postponed = set(idle[max(IDLE_ROUND_NODES, 2 * len(first)) :])
            others = [each for each in others if each.node.id not in postponed]
        return [*first, *others[: MAX_ROUND_NODES - len(first)]]

    def without_idle_third_parties(
        self, candidates: Sequence[Candidate], trust: Trust, now: Instant, *, has_spot_check: bool
    ) -> Sequence[Candidate]:
        """Return the nodes for a routine comparison round, leaving out recently checked third parties that have no
        clients.

        This saves their owners traffic. It applies only if at least two trusted nodes without a quota can check each
        other.

        - `has_spot_check`: whether the round also compares logs, receipts and state. An idle third party joins only
          such rounds. Otherwise, on a slow chain, its turns could all fall on rounds without a spot check.
        """
        trusted = sum(
            trust.is_trusted(each.node.id) and not metered_interval(each.node) for each in candidates
        )
        if trusted <= 1:
            return candidates
        return [
            each
            for each in candidates
            if each.has_clients
            or each.node.id not in trust.owners
            or each.node.id not in self.checked_at
            or (has_spot_check and now - self.checked_at[each.node.id] >= IDLE_ROUND_INTERVAL)
        ]

    def _rounds_left(self, node: Node, now: Instant) -> float:
        """Return the number of comparison rounds that a node's quota allows now; infinity if its calls are not counted.

        The budget is a token bucket, stored as the time at which it will be full again.
        """
        if (interval := metered_interval(node)) is None:
            return inf
        return RESERVED_ROUNDS + 1 - max(0.0, self._spent_until(node, interval, now) - now) / interval

    def _spent_until(self, node: Node, interval: float, now: Instant) -> float:
        refill = (RESERVED_ROUNDS + 1) * interval
        until = self.spent_until.get(node.id, now + max(0.0, refill - MAX_BUDGET_ADVANCE))
        # The time until the provider's token bucket is full is capped at one whole refill. The stored time can exceed
        # that if the refill has become faster, as when a backup provider begins to serve clients.
        return min(until, now + refill)

    def after(self, nodes: Sequence[Node], checked: Collection[str], now: Instant) -> Schedule:
        """Record a comparison round, and charge it to the budgets of the providers that took part.

        - `nodes`: all of the pool's nodes. The records of any others are dropped.
        - `checked`: the ids of the round's nodes.
        """
        spent_until = {}
        for node in nodes:
            if (interval := metered_interval(node)) is not None:
                until = self._spent_until(node, interval, now)
                if node.id in checked:
                    until = max(until, now) + interval
                spent_until[node.id] = until
        checked_at = {node.id: self.checked_at[node.id] for node in nodes if node.id in self.checked_at}
        return Schedule(checked_at=checked_at | dict.fromkeys(checked, now), spent_until=spent_until)


def _voters(candidates: Sequence[Candidate], trust: Trust) -> list[Candidate]:
    if not trust.owners:
        return []
    by_id = {each.node.id: each for each in candidates}
    trusted = [name for name in by_id if trust.is_trusted(name)]
    delegates = [names[0] for names in trust.by_owner(by_id).values()]
    return [by_id[name] for name in (*trusted[:MIN_ROUND_VOTERS], *delegates[:MIN_ROUND_VOTERS])]


def witnesses(candidates: Sequence[Candidate], trust: Trust) -> list[Candidate]:
    """Choose the nodes that supply the data against which other nodes are tested: a few trusted nodes or, if there are
    none, a few third parties with distinct owners.

    Providers with a quota are chosen last. The list is empty if the third parties are too few to confirm each other's
    data.
    """
    by_id = {
        each.node.id: each for each in sorted(candidates, key=lambda each: bool(metered_interval(each.node)))
    }
    chosen = list(filter(trust.is_trusted, by_id)) or [names[0] for names in trust.by_owner(by_id).values()]
    return [by_id[name] for name in chosen[:MAX_WITNESSES]] if trust.confirms(chosen) else []


def metered_interval(node: Node) -> Seconds | None:
    """Return the average seconds between comparisons that a node's quota allows; None unless its provider counts
    calls."""
    if node.provider is None or node.paid_plan is None or not node.paid_plan.counts_calls:
        return None
    return Seconds(max(MIN_METERED_INTERVAL, CALLS_PER_ROUND * probe_interval(node.provider, Seconds(0.0))))


def conflicting_heads(candidates: Sequence[Candidate]) -> dict[int, dict[str, str]]:
    """The heights at which the latest probes show different hashes, with each node's hash. This costs no request."""
    seen: dict[int, dict[str, str]] = {}
    for node, reading, height, _ in candidates:
        for depth, block_hash in enumerate(reading.hashes):
            seen.setdefault(height - depth, {})[node.id] = block_hash
    return {height: hashes for height, hashes in seen.items() if len(set(hashes.values())) > 1}
