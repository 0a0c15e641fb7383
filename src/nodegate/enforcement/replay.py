"""An access log under another policy: who would be treated differently. Pure.

Both policies judge the same lines with counters of their own, so that a policy replayed against itself
changes nothing. `agrees` says for how many lines the former policy's verdict is the one that the log has:
where it is far below all, the log was written under yet another policy.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from functools import cache, lru_cache
from typing import Any, NamedTuple

from nodegate.common.model import Instant
from nodegate.core.access_line import AccessLine
from nodegate.core.policy.difference import is_open
from nodegate.core.policy.reasons import RULES
from nodegate.core.policy.values import Policy, Price
from nodegate.core.policy.windows import Limits
from nodegate.enforcement.dry_run import GuardRequest, GuardVerdict, guard, judge_body

SIMULATED = frozenset({"rate", "rate-overall", "budget-10s", "budget-1m"})
"""Rules whose counters are run again."""
BY_NAME = frozenset({
    "network-denied", "network-not-allowed", "key-method", "key-required", "method-denied", "method-unknown", "cost",
})  # fmt: skip
"""Rules that a line without a body is enough for."""
IN_BODY = ("arg-", "batch-", "body-", "cost", "json-", "method-", "range-", "rpc-")
"""Beginnings of the names of rules that a whole body is enough for."""
SHORTENED = "…"
"""Stands in a logged body where something was left out."""

NO_BODY = "no body in the log"
CONTENT = "refused for its content, which the log does not hold"
EARLY = "refused before it was known what was asked"
NOT_COUNTED = "refused by a limit that a log cannot run again"
NO_HEAD = "an open block range, whose size depends on the chain's head then"
NO_PRICE = "its cost cannot be worked out without the body; the logged cost, or the base, was taken"


class Replay:
    """Feed it lines in order; `document` tells the result at any time."""

    def __init__(self, before: Policy, after: Policy) -> None:
        self._before, self._after = before, after
        self._counters = (Limits(before), Limits(after))
        self._tallies: defaultdict[str, defaultdict[str, Tally]] = defaultdict(lambda: defaultdict(Tally))
        self._whole = Tally()
        self._unjudged: Counter[str] = Counter()
        self._first: Instant | None = None
        self._last: Instant | None = None
        self._others = 0
        self._agrees = 0
        self._who, self._has_same_rules = lru_cache(maxsize=10_000)(_who), cache(_same_rules)

    def feed(self, line: AccessLine) -> None:
        """Judge one line by both policies; lines of other kinds are only counted."""
        if line.kind != self._after.kind:
            self._others += 1
            return
        self._first = line.at if self._first is None else min(self._first, line.at)
        self._last = line.at if self._last is None else max(self._last, line.at)
        doubts: set[str] = set()
        was = self._judge(line, self._before, self._counters[0], doubts)
        now = self._judge(line, self._after, self._counters[1], doubts)
        self._unjudged.update(doubts)
        self._agrees += (was.rule is not None) == (line.verdict == "refused")
        for table, name in (("methods", line.method), ("clients", line.client), ("keys", line.key)):
            if name is not None:
                self._tallies[table][name].add(was, now)
        self._whole.add(was, now)

    def document(self, *, top: int = 10) -> dict[str, Any]:
        """The result: `methods`, `clients` and `keys` hold the `top` that differ most."""
        return {
            "kind": self._after.kind,
            "first": self._first,
            "last": self._last,
            "other_kinds": self._others,
            "agrees": self._agrees,
            **self._whole.document(),
            "not_judged": dict(self._unjudged.most_common()),
            "methods": most_different(self._tallies["methods"], top),
            "clients": most_different(self._tallies["clients"], top),
            "clients_that_differ": sum(tally.differs for tally in self._tallies["clients"].values()),
            "keys": most_different(self._tallies["keys"], top),
        }

    def _judge(self, line: AccessLine, policy: Policy, limits: Limits, doubts: set[str]) -> LineVerdict:
        who = self._who(policy, line.client)
        if who.rule.startswith("network-"):
            return LineVerdict(who.rule, 0)
        client, is_trusted = who.client.counted_as or line.client, who.client.trusted
        if not is_trusted and limits.banned(client, line.at):
            return LineVerdict("banned", 0)
        rule, name, cost = self._guarded(line, policy, doubts)
        if rule is not None and rule in RULES and not is_trusted:
            limits.refused(line.at, client, line.key, rule)
        if rule is None and name is not None and not is_trusted:
            rule = limits.judge(line.at, client, line.key, name, cost)
        return LineVerdict(rule, cost)

    def _guarded(
        self, line: AccessLine, policy: Policy, doubts: set[str]
    ) -> tuple[str | None, str | None, int]:
        """The rule of the guard that refuses the line, the called method, and what it costs. No name: the line's own verdict
        has to stand."""
        if (rule := _key_fault(policy, line)) is not None:
            return rule, None, 0
        if line.body is not None and _body_decides(line) and policy.form != "rest":
            found = judge_body(policy, line.body.encode("utf-8", "surrogatepass"))
            # A body that was let through and is no JSON in the log was cut there.
            cut = line.verdict != "refused" and (found[0] or "").startswith("json-")
            if found[0] != "range-open" and not cut:
                return found
            doubts.add(NO_BODY if cut else NO_HEAD)
        name = line.method
        if (reason := _stands(line)) is not None or name is None:
            doubts.add(reason or EARLY)
            return line.rule if line.verdict == "refused" else None, None, line.cost or 0
        if not is_open(policy, name):
            return "method-denied" if name in policy.methods else "method-unknown", None, 0
        if not self._has_same_rules(self._before, self._after, name):
            doubts.add(NO_BODY)
        cost = self._cost(line, name, policy.method(name).cost, doubts)
        return ("cost", None, 0) if cost > policy.body.max_cost else (None, name, cost)

    def _cost(self, line: AccessLine, name: str, price: Price, doubts: set[str]) -> int:
        """What the call costs at `price`, worked out from what it cost under the former policy."""
        former = self._before.method(name).cost
        if not line.cost:  # it was refused before its price was known
            if varying(price):
                doubts.add(NO_PRICE)
            return price.base
        found = line.cost if price == former else converted(line.cost, former, price)
        if found is None:
            doubts.add(NO_PRICE)
        return line.cost if found is None else found


def _who(policy: Policy, client: str) -> GuardVerdict:
    """Who asks, and whether the network is refused."""
    return guard(policy, GuardRequest(peer=client))


def _key_fault(policy: Policy, line: AccessLine) -> str | None:
    """The rule by which the line's API key, or that there is none, refuses it."""
    if line.key is None:
        return "key-required" if policy.client.key_required else None
    key = policy.keys.get(line.key)
    if key is None or key.disabled:
        return "key-unknown"
    return "key-method" if key.methods is not None and line.method not in {None, *key.methods} else None


def _body_decides(line: AccessLine) -> bool:
    """Whether the line has a whole body, and nothing else stood against the request."""
    if SHORTENED in (line.body or ""):
        return False
    return line.verdict != "refused" or line.rule in SIMULATED or (line.rule or "").startswith(IN_BODY)


def _stands(line: AccessLine) -> str | None:
    """Why the line's own verdict has to stand; None when it can be found again."""
    if line.verdict != "refused" or line.rule in SIMULATED or line.rule in BY_NAME:
        return None
    if line.rule == "banned":
        return EARLY
    return CONTENT if line.rule in RULES else NOT_COUNTED


def _same_rules(before: Policy, after: Policy, name: str) -> bool:
    """Whether both policies read the arguments of `name`, and bodies and heads, by the same rules."""
    was, now = before.method(name), after.method(name)
    return (
        (was.args, was.any_of, was.unknown_args, was.range)
        == (now.args, now.any_of, now.unknown_args, now.range)
        and before.head == after.head
        and before.body == after.body
    )


def converted(cost: int, former: Price, price: Price) -> int | None:
    """What a call that cost `cost` units under `former` costs under `price`; None when that depends on more
    than the cost tells."""
    was, now = varying(former), varying(price)
    if not now:
        return price.base
    if was.keys() == now.keys() and len(was) == 1 and former.per_blocks is None:
        ((path, units),) = was.items()
        return price.base + max(0, cost - former.base) // units * now[path]
    if was == now:
        return max(0, cost - former.base) + price.base
    return None


def varying(price: Price) -> dict[str, int]:
    """What a price depends on beside its base, with the units for each."""
    terms = {f"items of {path}": units for path, units in price.per_item.items()}
    terms |= {f"value of {path}": units for path, units in price.per_value.items()}
    return terms | ({"blocks": price.per_blocks} if price.per_blocks is not None else {})


@dataclass(slots=True)
class Tally:
    """How the lines of one client, key or method fare; costs in units."""

    requests: int = 0
    now_refused: int = 0
    now_allowed: int = 0
    cost_before: int = 0
    cost_after: int = 0
    rules: Counter[str] = field(default_factory=Counter)

    def add(self, was: LineVerdict, now: LineVerdict) -> None:
        """Count one line with the verdicts of both policies."""
        self.requests += 1
        if was.rule is None and now.rule is not None:
            self.now_refused += 1
            self.rules[now.rule] += 1
        elif was.rule is not None and now.rule is None:
            self.now_allowed += 1
            self.rules[was.rule] += 1
        self.cost_before += was.cost
        self.cost_after += now.cost

    @property
    def differs(self) -> bool:
        return bool(self.now_refused or self.now_allowed or self.cost_before != self.cost_after)

    def document(self) -> dict[str, Any]:
        return {**asdict(self), "rules": dict(self.rules.most_common())}


class LineVerdict(NamedTuple):
    """One policy's verdict on one line: the refusing rule (None: let through) and the cost."""

    rule: str | None
    cost: int


def most_different(tallies: Mapping[str, Tally], top: int) -> dict[str, Any]:
    """The `top` that differ most, ready for JSON."""

    def weight(item: tuple[str, Tally]) -> tuple[int, int]:
        tally = item[1]
        return tally.now_refused + tally.now_allowed, abs(tally.cost_after - tally.cost_before)

    differing = [item for item in tallies.items() if item[1].differs]
    return {name: tally.document() for name, tally in sorted(differing, key=weight, reverse=True)[:top]}
