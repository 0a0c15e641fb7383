"""When a pool's nodes are compared, and which of them: bounded for large pools, and by providers' quotas."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from nodegate.common.model import Instant, Node, Reading, Seconds, probe_interval
from nodegate.common.model.trust import Trust
from nodegate.core.health.quorum import FULL_QUORUM

ROUND_INTERVAL = Seconds(3.0)
"""Seconds between rounds. With the recheck, a node that returns wrong data is out within ten seconds, even if a reorg
spoils one round."""

IDLE_ROUND_INTERVAL = Seconds(30.0)
"""The same in an idle pool. Its first request starts a round."""

MIN_ROUND_INTERVAL = Seconds(1.0)
"""Seconds between rounds if probes show conflicting hashes."""

MAX_ROUND_NODES = 100
"""Larger pools are checked in turns."""

IDLE_ROUND_NODES = 25
"""While any node has clients, a turn has only this many that have none. Their faults do no harm yet, and a shorter turn
finds the others' sooner."""

MIN_ROUND_VOTERS = 9
"""Each turn has this many trusted nodes and this many owners, if there are any third parties."""

MAX_WITNESSES = 3
"""Nodes that are asked for the data with which others are tested. Two of them outvote the third."""

CALLS_PER_ROUND = 12
"""About as many calls as a round sends to one node. A provider is checked that many times less often than it is probed,
so that checks take as much of its quota as probes do: 1 %."""

MIN_METERED_INTERVAL = Seconds(60.0)
"""Seconds between the rounds of a provider that only has a rate limit."""

RESERVED_ROUNDS = 3
"""Rounds that a provider's budget keeps for disputes, which need a tie-breaker and a recheck."""

MAX_BUDGET_ADVANCE = Seconds(6 * 3600.0)
"""How far ahead of its budget a provider may be checked. One with a tiny quota must earn its rounds first."""


class Candidate(NamedTuple):
    """A node that passes its probes, with its latest reading and that reading's height."""

    node: Node
    reading: Reading
    height: int
    has_clients: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """By node id: when it was last checked, and for metered nodes until when their budget is spent."""

    checked_at: Mapping[str, Instant] = field(default_factory=dict)
    spent_until: Mapping[str, float] = field(default_factory=dict)

    def choose(
        self, candidates: Sequence[Candidate], suspects: Collection[str], trust: Trust, now: Instant
    ) -> list[Candidate]:
        """The nodes of the next round: enough voters, then `suspects`, then those that have waited longest."""
        budgets = {each.node.id: self._rounds_left(each.node, now) for each in candidates}
        needed = 1 if suspects else RESERVED_ROUNDS + 1
        chosen = [each for each in candidates if budgets[each.node.id] >= needed]
        if 0 < len(chosen) < FULL_QUORUM:  # a provider that is due needs others to be compared with
            chosen = [
                each for each in candidates if each in chosen or budgets[each.node.id] >= RESERVED_ROUNDS
            ]
        if len(chosen) <= MAX_ROUND_NODES:
            return chosen
        chosen.sort(key=lambda each: self.checked_at.get(each.node.id, -inf))
        voters = _voters(chosen, trust)
        # Suspects must not become the majority of the sample.
        first = [each for each in chosen if each.node.id in suspects and each not in voters]
        first = voters + first[: MAX_ROUND_NODES // 3]
        taken = {each.node.id for each in first}
        others = [each for each in chosen if each.node.id not in taken]
        others.sort(key=lambda each: each.node.id in suspects)
        if any(each.has_clients for each in chosen):
            idle = [each.node.id for each in others if not each.has_clients]
            postponed = set(idle[max(IDLE_ROUND_NODES, 2 * len(first)) :])  # suspects stay a minority
            others = [each for each in others if each.node.id not in postponed]
        return [*first, *others[: MAX_ROUND_NODES - len(first)]]

    def without_idle_third_parties(
        self, candidates: Sequence[Candidate], trust: Trust, now: Instant, *, has_spot_check: bool
    ) -> Sequence[Candidate]:
        """The nodes for a round without open questions. A third party without clients is compared as rarely as an idle
        pool, because its owner pays for the traffic. Its vote is not needed while trusted nodes check each other.
        It waits for a round that `has_spot_check`, or it could miss every spot check of a slow chain."""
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
        """A token bucket, kept as the time at which it will be full again."""
        if (interval := metered_interval(node)) is None:
            return inf
        return RESERVED_ROUNDS + 1 - max(0.0, self._spent_until(node, interval, now) - now) / interval

    def _spent_until(self, node: Node, interval: float, now: Instant) -> float:
        refill = (RESERVED_ROUNDS + 1) * interval
        until = self.spent_until.get(node.id, now + max(0.0, refill - MAX_BUDGET_ADVANCE))
        return min(until, now + refill)  # the interval is shorter after a provider has left standby

    def after(self, nodes: Sequence[Node], checked: Collection[str], now: Instant) -> Schedule:
        """The schedule of the pool's `nodes` after a round with those that were `checked`."""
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
    """The first few trusted nodes, or else one each of the first owners; none if they cannot confirm a claim. Nodes whose
    calls are metered come last."""
    by_id = {
        each.node.id: each for each in sorted(candidates, key=lambda each: bool(metered_interval(each.node)))
    }
    chosen = list(filter(trust.is_trusted, by_id)) or [names[0] for names in trust.by_owner(by_id).values()]
    return [by_id[name] for name in chosen[:MAX_WITNESSES]] if trust.confirms(chosen) else []


def metered_interval(node: Node) -> Seconds | None:
    """Average seconds between the rounds of a node whose provider counts calls; None for any other node."""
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
