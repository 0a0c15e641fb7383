"""Decides a pool's next autoscaling action. A list of checks is tried in order, and the first that returns a decision
wins."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from nodegate.base.doubling import doubled
from nodegate.base.text.formats import plural
from nodegate.model import Instant, Intent, Seconds, Status
from nodegate.planner.scaling.values import (
    Action,
    Ledger,
    ManagedNode,
    Member,
    Phase,
    ScalingDecision,
    ScalingFacts,
)
from nodegate.settings.pools import ScalingSettings

MAX_BACKOFF = Seconds(3600.0)
"""Upper limit, in seconds, on the exponential backoff after failed scaling actions."""
MIN_BACKOFF = Seconds(1.0)
"""Lowest base, in seconds, of the backoff after a failed scaling action. It applies even with `cooldown = 0`, so
that a command that fails immediately is not run in a tight loop."""
MAX_UTILISATION = 0.8
"""A pool scales down only if its remaining nodes would carry at most this share of the configured `load_per_node`. The
margin prevents flapping."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Situation:
    """A pool's healthy, starting and broken nodes and its target size, computed once for all steps of an autoscaling
    decision."""

    facts: ScalingFacts
    ledger: Ledger
    healthy: tuple[Member, ...]
    starting: int
    broken: tuple[ManagedNode, ...]
    """The nodes started by nodegate that did not become healthy in time, or have been down too long."""
    wanted: int
    """The number of healthy nodes below which the pool scales up."""
    enough: int
    """The number of healthy nodes above which the pool scales down."""

    def decision(self, action: Action, why: str, node: str = "") -> ScalingDecision:
        return ScalingDecision(
            action=action,
            why=why,
            node=node,
            wanted=self.wanted,
            healthy=len(self.healthy),
            starting=self.starting,
            broken=len(self.broken),
        )


def decide(facts: ScalingFacts, ledger: Ledger) -> ScalingDecision:
    """Decide the pool's next scaling action. The caller must first call `settle`, which updates the stored list of
    autoscaled nodes (`ledger`) from the registry."""
    situation = _situation(facts, ledger)
    for rule in _RULES:
        if (decision := rule(situation)) is not None:
            return decision
    return situation.decision(Action.NOTHING, f"{plural(len(situation.healthy), 'healthy node')}, as wanted")


def wanted(rules: ScalingSettings, rate: float | None, *, utilisation: float = 1.0) -> int:
    """Return the number of healthy nodes that the pool's configured size and its load require.

    - `rate`: the pool's requests per second; None if unknown.
    - `utilisation`: the share of `load_per_node` that each node may carry.
    """
    if rules.load_per_node is None or rate is None:
        return rules.size
    needed = math.ceil(rate / (rules.load_per_node * utilisation))
    if rules.max_size is not None:
        needed = min(needed, rules.max_size)
    return max(rules.size, needed)


def wait_after(ledger: Ledger, rules: ScalingSettings) -> Seconds:
    """Seconds between two actions: the cooldown, with exponential backoff after failures."""
    if not ledger.failures:
        return Seconds(rules.cooldown)
    backoff = doubled(max(MIN_BACKOFF, rules.cooldown), ledger.failures, limit=MAX_BACKOFF)
    return Seconds(max(rules.cooldown, backoff))


def _situation(facts: ScalingFacts, ledger: Ledger) -> _Situation:
    rules = facts.rules
    serving = [member for member in facts.members if member.intent is Intent.SERVE and not member.reserve]
    healthy = tuple(member for member in serving if member.status is Status.UP)
    up = {member.id for member in healthy}
    members = {member.id: member for member in serving}
    broken = tuple(
        own for own in ledger.own.values() if own.id not in up and _broken(own, members.get(own.id), facts)
    )
    joining = {
        own.id
        for own in ledger.own.values()
        if own.phase in {Phase.STARTING, Phase.RUNNING} and not own.joined
    }
    unknown = {member.id for member in serving if member.status is Status.UNKNOWN}
    starting = (joining | unknown) - up - {own.id for own in broken}
    # Do not scale down if the pool's size depends on its request rate, and that rate is unknown.
    if rules.load_per_node is not None and facts.rate is None:
        enough = len(healthy)
    else:
        enough = wanted(rules, facts.rate, utilisation=MAX_UTILISATION)
    return _Situation(
        facts=facts,
        ledger=ledger,
        healthy=healthy,
        starting=len(starting),
        broken=broken,
        wanted=wanted(rules, facts.rate),
        enough=enough,
    )


def _broken(own: ManagedNode, member: Member | None, facts: ScalingFacts) -> bool:
    rules = facts.rules
    now = facts.now
    if own.phase is not Phase.RUNNING:
        return False
    if not own.joined:
        return now - own.started_at > rules.join_timeout
    return member is not None and member.status is Status.DOWN and now - member.since >= rules.replace_after


def _cannot_decide(situation: _Situation) -> ScalingDecision | None:
    """Return a decision to do nothing if too little is known about the pool, or another gateway scales it. Otherwise
    return None, so that the next check decides."""
    if situation.facts.blind:
        return situation.decision(Action.NOTHING, situation.facts.blind)
    if other := situation.facts.in_charge:
        return situation.decision(Action.NOTHING, f"{other} is in charge of this pool")
    return None


def _backoff(situation: _Situation) -> ScalingDecision | None:
    left = _seconds_until_action(situation)
    if not situation.ledger.failures or left <= 0:
        return None
    why = f"{situation.ledger.failure}; retrying in {left:.0f} s"
    return situation.decision(Action.NOTHING, why)


def _pending_command(situation: _Situation) -> ScalingDecision | None:
    """Return a decision to run an outstanding start or stop command for a node, or None if there is none. Starts take
    priority. A failed or interrupted start is repeated with the same node id, so that a machine that the first attempt
    has created is not orphaned."""
    own = sorted(situation.ledger.own.values(), key=lambda own: own.phase is not Phase.STARTING)
    for each in own:
        if each.phase is Phase.STARTING:
            return situation.decision(
                Action.START, f"{each.id} was requested and has not started yet", each.id
            )
        if each.phase is Phase.GONE:
            return situation.decision(Action.STOP, f"{each.id} is no longer serving", each.id)
    return None


def _cooldown(situation: _Situation) -> ScalingDecision | None:
    left = _seconds_until_action(situation)
    if left <= 0:
        return None
    return situation.decision(
        Action.NOTHING, f"{situation.ledger.acted}; next action in {left:.0f} s at the earliest"
    )


def _shortage(situation: _Situation) -> ScalingDecision | None:
    have = len(situation.healthy) + situation.starting
    if have >= situation.wanted:
        return None
    why = f"{plural(len(situation.healthy), 'healthy node')}, {situation.wanted} wanted"
    if situation.starting:
        why += f", {situation.starting} starting"
    if len(situation.ledger.own) < situation.facts.rules.max_started:
        return situation.decision(Action.START, why)
    if situation.broken:
        return _drain_broken(situation)
    why += f"; but nodegate has already started {len(situation.ledger.own)} (max_started)"
    return situation.decision(Action.NOTHING, why)


def _drain_broken(situation: _Situation) -> ScalingDecision | None:
    own = min(situation.broken, key=lambda own: own.started_at, default=None)
    if own is None:
        return None
    what = "has been down too long" if own.joined else "did not become healthy in time"
    return situation.decision(Action.DRAIN, f"{own.id} {what}", own.id)


def _surplus(situation: _Situation) -> ScalingDecision | None:
    if not (candidates := _stoppable(situation)):
        return None
    since = situation.ledger.surplus_since
    left: float = situation.facts.rules.idle_for
    if since is not None:
        left -= situation.facts.now - since
    text = f"{plural(len(situation.healthy), 'healthy node')}, {situation.enough} are enough"
    if left > 0:
        return situation.decision(Action.NOTHING, f"{text}; one is stopped in {left:.0f} s if that lasts")
    chosen = min(candidates, key=lambda member: (member.sessions, -member.since, member.id))
    return situation.decision(Action.DRAIN, text, chosen.id)


def _stoppable(situation: _Situation) -> list[Member]:
    """Return the candidates for scaling down: the healthy nodes that nodegate started, if the pool has more healthy
    nodes than its minimum size and its load require."""
    running = {own.id for own in situation.ledger.own.values() if own.phase is Phase.RUNNING}
    candidates = [member for member in situation.healthy if member.id in running]
    if len(situation.healthy) > situation.enough:
        return candidates
    return []


def _seconds_until_action(situation: _Situation) -> float:
    """Seconds until the next action is allowed."""
    if situation.ledger.acted_at is None:
        return 0.0
    wait = wait_after(situation.ledger, situation.facts.rules)
    return situation.ledger.acted_at + wait - situation.facts.now


_RULES: tuple[Callable[[_Situation], ScalingDecision | None], ...] = (
    _cannot_decide,
    _backoff,
    _pending_command,
    _cooldown,
    _shortage,
    _drain_broken,
    _surplus,
)


def with_surplus_noted(facts: ScalingFacts, ledger: Ledger) -> Ledger:
    """Return the autoscaling state with `surplus_since` updated. That field records since when the pool has had more
    nodes than it needs, and is cleared when the pool has no node to spare."""
    has_surplus = bool(_stoppable(_situation(facts, ledger)))
    if has_surplus and ledger.surplus_since is None:
        return replace(ledger, surplus_since=facts.now)
    if not has_surplus and ledger.surplus_since is not None:
        return replace(ledger, surplus_since=None)
    return ledger


RATE_WINDOW = Seconds(30.0)
"""Seconds over which a pool's request rate is averaged: longer than a burst, shorter than the default cooldown."""
MIN_RATE_WINDOW = Seconds(5.0)


class RateMeter:
    """Measures one pool's requests per second. It has no clock: feed it the counters of each reconciliation."""

    def __init__(self) -> None:
        self._last: dict[str, int] = {}
        self._total = 0
        self._samples: deque[tuple[Instant, int]] = deque()

    def add(self, at: Instant, counts: Mapping[str, int]) -> None:
        """Record a sample of HAProxy's request counter for each server. If a counter has decreased, a new HAProxy
        process has reset it, so its whole value counts as new requests."""
        if self._samples:
            for name, count in counts.items():
                last = self._last.get(name, 0)
                if count < last:
                    last = 0
                self._total += count - last
        self._last = dict(counts)
        self._samples.append((at, self._total))
        while len(self._samples) > 1 and self._samples[1][0] <= at - RATE_WINDOW:
            self._samples.popleft()

    def rate(self) -> float | None:
        """Requests per second over the window; None until there is enough data."""
        if len(self._samples) < 2:
            return None
        (first, before) = self._samples[0]
        (last, now) = self._samples[-1]
        if last - first < MIN_RATE_WINDOW:
            return None
        return (now - before) / (last - first)
