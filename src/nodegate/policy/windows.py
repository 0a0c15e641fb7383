"""Simulates HAProxy's rate limits, budgets and bans, for replaying an access log. Pure.

Concurrency and connection limits are not simulated: the log does not have enough data for them.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field

from nodegate.model import Instant
from nodegate.model.clients import KEY_CLIENT_PREFIX, MIN_VALID_SURPLUS
from nodegate.policy.reasons import MALFORMED_RULES, REFUSED_UNITS, bannable_rules
from nodegate.policy.values import Policy, Rate

SHORT_WINDOW_SECONDS = 10.0
LONG_WINDOW_SECONDS = 60.0
MAX_COUNTERS = 100_000
"""Maximum number of rate counters that the simulation keeps in memory. HAProxy's stick tables have their own limits."""


@dataclass(slots=True)
class Window:
    """HAProxy's sliding window: the current period, plus the previous one weighted by its remaining overlap."""

    period: float
    start: float = 0.0
    current: float = 0.0
    past: float = 0.0

    def total(self, now: float) -> float:
        """Return the estimated sum over the sliding window that ends now."""
        self._rotate(now)
        return self.current + self.past * min(1.0, 1 - (now - self.start) / self.period)

    def add(self, now: float, amount: float) -> None:
        self._rotate(now)
        self.current += amount

    def _rotate(self, now: float) -> None:
        # `passed` may be slightly negative, because log lines are written when requests end, not in order of their
        # start.
        passed = now - self.start
        if passed >= 2 * self.period:
            self.start = now
            self.current = 0.0
            self.past = 0.0
        elif passed >= self.period:
            self.start += self.period
            self.past = self.current
            self.current = 0.0


@dataclass(slots=True)
class _Counter:
    short: Window = field(default_factory=lambda: Window(SHORT_WINDOW_SECONDS))
    long: Window = field(default_factory=lambda: Window(LONG_WINDOW_SECONDS))
    used: float = 0.0

    def add(self, now: float, amount: float) -> None:
        self.used = now
        self.short.add(now, amount)
        self.long.add(now, amount)

    def exceeded_rule(self, now: float, amount: float, bounds: Rate, rules: tuple[str, str]) -> str | None:
        """Return the name of the rate limit that adding `amount` would exceed, or None. `rules` has the names of the
        10-second and the one-minute limit."""
        for window, bound, rule in (
            (self.short, bounds.per_10s, rules[0]),
            (self.long, bounds.per_1m, rules[1]),
        ):
            if bound is not None and window.total(now) + amount > bound:
                return rule
        return None


def _account(client: str, key: str | None) -> str:
    return client if key is None else KEY_CLIENT_PREFIX + key


class LimitSimulator:
    """Simulates the rate limits and bans of one policy. Calls must be fed in chronological order."""

    def __init__(self, policy: Policy) -> None:
        self._policy = policy
        self._counters: dict[Hashable, _Counter] = {}
        self._banned: dict[str, float] = {}

    def banned(self, client: str, now: Instant, key: str | None = None) -> bool:
        account = _account(client, key)
        until = self._banned.get(account)
        if until is not None and until <= now:
            del self._banned[account]
            return False
        return until is not None

    def check(self, at: Instant, client: str, key: str | None, name: str, cost: int) -> str | None:
        """Apply the rate limits to a call that the guard allowed. Return the refusing rule, or count the call and
        return None. A refused call spends nothing.

        - `client`: the address, normalised as HAProxy counts it.
        - `key`: the name of the client's API key.
        - `name`: the method's name.
        - `cost`: the call's cost in compute units.
        """
        account = _account(client, key)
        method = self._policy.method(name)
        budget = self._policy.budget_of(key)
        if any(limit is not None and cost > limit for limit in (budget.per_10s, budget.per_1m)):
            self._count_towards_ban(at, account, "cost-over-limit")
            return "cost-over-limit"
        limits = [
            (self._counter(subject), amount, bounds, rules)
            for subject, amount, bounds, rules in (
                (("budget", account), cost, budget, ("budget-10s", "budget-1m")),
                (("rate", account, name), 1, method.rate, ("rate", "rate")),
                (("overall", name), 1, method.rate_overall, ("rate-overall", "rate-overall")),
            )
            if bounds.bounded
        ]
        for counter, amount, bounds, rules in limits:
            if (broken := counter.exceeded_rule(at, amount, bounds, rules)) is not None:
                self._count_towards_ban(at, account, broken)
                return broken
        for counter, amount, _, _ in limits:
            counter.add(at, amount)
        self._counter(("surplus", account)).add(at, 1)
        return None

    def refused(self, at: Instant, client: str, key: str | None, rule: str) -> None:
        """Simulate the consequences of a request that the guard refused: charge the client a fixed number of compute
        units, and count the refusal towards a ban if `rule` is one that leads to bans."""
        account = _account(client, key)
        self._counter(("budget", account)).add(at, REFUSED_UNITS)
        self._count_towards_ban(at, account, rule)

    def _count_towards_ban(self, at: Instant, client: str, rule: str) -> None:
        surplus = self._counter(("surplus", client))
        surplus.add(at, -1)
        if rule in MALFORMED_RULES and surplus.long.total(at) >= MIN_VALID_SURPLUS:
            return
        after = self._policy.budget.ban_after
        if not after or rule not in bannable_rules(self._policy):
            return
        refusals = self._counter(("refusals", client))
        refusals.add(at, 1)
        if refusals.long.total(at) >= after:
            self._banned[client] = at + self._policy.budget.ban_seconds

    def _counter(self, subject: Hashable) -> _Counter:
        counter = self._counters.get(subject)
        if counter is None:
            if len(self._counters) >= MAX_COUNTERS:
                self._evict()
            counter = self._counters[subject] = _Counter()
        return counter

    def _evict(self) -> None:
        """Drop the less recently used half of the counters, as HAProxy evicts its oldest entries. Each eviction sorts
        all counters, so dropping many at once keeps it rare."""
        order = sorted(self._counters.items(), key=lambda item: item[1].used)
        self._counters = dict(order[len(order) // 2 :])
