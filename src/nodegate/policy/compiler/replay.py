"""Policy replay: evaluates an access log under an old and a new policy, to show who would be treated differently.

Each policy has its own simulated rate limit counters, so comparing a policy with itself shows no differences. The
result's field `agrees` counts the lines that the old policy allows or refuses just as the log says. If that is far
below the total, the log was written under some other policy.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, field
from functools import cache, lru_cache
from typing import Any, NamedTuple

from nodegate.model import Instant
from nodegate.model.access_line import AccessLine
from nodegate.policy.compiler.dry_run import DryRunResult, GuardRequest, validate_body, validate_request
from nodegate.policy.difference import is_open
from nodegate.policy.reasons import RULES
from nodegate.policy.values import Policy, Price
from nodegate.policy.windows import LimitSimulator

SIMULATED_RULES = frozenset({"rate", "rate-overall", "budget-10s", "budget-1m", "cost-over-limit"})
"""The rate limit rules that a replay evaluates by counting the logged requests itself."""
BODYLESS_RULES = frozenset({
    "network-denied", "network-not-allowed", "key-method", "key-required", "method-denied", "method-unknown", "cost",
})  # fmt: skip
"""Rules that can be evaluated without the body."""
BODY_RULE_PREFIXES = ("arg-", "batch-", "body-", "cost", "json-", "method-", "range-", "rpc-")
"""Name prefixes of the rules that need only the complete body."""
TRUNCATION_MARK = "…"
"""Marks an omission in a logged body."""

NO_BODY = "no body in the log"
CONTENT = "refused for content that is not in the log"
EARLY = "refused before the method was known"
NOT_COUNTED = "refused by a limit that cannot be replayed from a log"
NO_HEAD = "an open block range, whose size depends on the chain's head at the time"
NO_PRICE = "cost unknown without the body; the logged cost or the base price was used"


class Replay:
    """Replays access log lines under two policies. Pass the lines to `feed` in order; `document` returns the result so
    far.

    In `key_required_pools`, the gateway requires an API key under either policy.
    """

    def __init__(self, before: Policy, after: Policy, key_required_pools: Collection[str] = ()) -> None:
        self._key_required_pools = frozenset(key_required_pools)
        self._before = before
        self._after = after
        self._counters = (LimitSimulator(before), LimitSimulator(after))
        self._tallies: defaultdict[str, defaultdict[str, Tally]] = defaultdict(lambda: defaultdict(Tally))
        self._total = Tally()
        self._caveats: Counter[str] = Counter()
        self._first: Instant | None = None
        self._last: Instant | None = None
        self._others = 0
        self._agrees = 0
        self._identify = lru_cache(maxsize=10_000)(_identify)
        self._has_same_rules = cache(_same_rules)

    def feed(self, line: AccessLine) -> None:
        """Evaluate one line of the access log under the old and the new policy. A line for another kind of node is only
        counted."""
        if line.kind != self._after.kind:
            self._others += 1
            return
        self._first = line.at if self._first is None else min(self._first, line.at)
        self._last = line.at if self._last is None else max(self._last, line.at)
        caveats: set[str] = set()
        old = self._evaluate(line, self._before, self._counters[0], caveats)
        new = self._evaluate(line, self._after, self._counters[1], caveats)
        self._caveats.update(caveats)
        self._agrees += (old.rule is not None) == (line.verdict == "refused")
        for table, name in (("methods", line.method), ("clients", line.client), ("keys", line.key)):
            if name is not None:
                self._tallies[table][name].add(old, new)
        self._total.add(old, new)

    def document(self, *, top: int = 10) -> dict[str, Any]:
        """The replay's result so far, as JSON. Its lists `methods`, `clients` and `keys` each have the `top` entries
        that the two policies treat most differently."""
        return {
            "kind": self._after.kind,
            "first": self._first,
            "last": self._last,
            "other_kinds": self._others,
            "agrees": self._agrees,
            **self._total.document(),
            "not_judged": dict(self._caveats.most_common()),
            "methods": most_different(self._tallies["methods"], top),
            "clients": most_different(self._tallies["clients"], top),
            "clients_that_differ": sum(tally.differs for tally in self._tallies["clients"].values()),
            "keys": most_different(self._tallies["keys"], top),
        }

    def _evaluate(
        self, line: AccessLine, policy: Policy, limits: LimitSimulator, caveats: set[str]
    ) -> LineResult:
        identified = self._identify(policy, line.client)
        if identified.rule.startswith("network-"):
            return LineResult(identified.rule, 0)
        client = identified.client.counted_as or line.client
        is_trusted = identified.client.trusted
        if not is_trusted and limits.banned(client, line.at, line.key):
            return LineResult("banned", 0)
        rule, name, cost = self._validate(line, policy, caveats)
        if rule is not None and rule in RULES and not is_trusted:
            limits.refused(line.at, client, line.key, rule)
        if rule is None and name is not None and not is_trusted:
            rule = limits.check(line.at, client, line.key, name, cost)
        return LineResult(rule, cost)

    def _validate(
        self, line: AccessLine, policy: Policy, caveats: set[str]
    ) -> tuple[str | None, str | None, int]:
        """Evaluate a logged request under `policy`, apart from rate limits. Returns (refusing rule or None, method,
        cost).

        If the log has too little detail, the logged outcome is returned, with None as the method. Whatever could not be
        checked is added to `caveats`.
        """
        if line.key is None and line.pool in self._key_required_pools:
            return "key-required", None, 0
        if line.key is not None and line.key not in self._before.keys and line.key not in self._after.keys:
            if (line.rule or "").startswith("key-"):
                # This API key is managed outside the policies, so a refusal because of the key applies under both.
                return line.rule, None, 0
        elif (rule := _key_refusal(policy, line)) is not None:
            return rule, None, 0
        if line.body is not None and _body_decides(line) and policy.form != "rest":
            result = validate_body(policy, line.body.encode("utf-8", "surrogatepass"))
            # If the request was allowed but its logged body is invalid JSON, the logger truncated it.
            truncated = line.verdict != "refused" and (result[0] or "").startswith("json-")
            if result[0] != "range-open" and not truncated:
                return result
            caveats.add(NO_BODY if truncated else NO_HEAD)
        name = line.method
        if (reason := _why_not_replayable(line)) is not None or name is None:
            caveats.add(reason or EARLY)
            return line.rule if line.verdict == "refused" else None, None, line.cost or 0
        if not is_open(policy, name):
            return "method-denied" if name in policy.methods else "method-unknown", None, 0
        if not self._has_same_rules(self._before, self._after, name):
            caveats.add(NO_BODY)
        cost = self._cost(line, name, policy.method(name).cost, caveats)
        return ("cost", None, 0) if cost > policy.body.max_cost else (None, name, cost)

    def _cost(self, line: AccessLine, name: str, price: Price, caveats: set[str]) -> int:
        """Estimate what the logged call of the method `name` would cost under the pricing rule `price`. The estimate is
        derived from the logged cost, and `caveats` gets a note if it may be wrong."""
        former = self._before.method(name).cost
        if not line.cost:
            # The log has no cost for a call that was refused before it was priced.
            if variable_terms(price):
                caveats.add(NO_PRICE)
            return price.base
        result = line.cost if price == former else convert_cost(line.cost, former, price)
        if result is None:
            caveats.add(NO_PRICE)
        return line.cost if result is None else result


def _identify(policy: Policy, client: str) -> DryRunResult:
    return validate_request(policy, GuardRequest(peer=client))


def _key_refusal(policy: Policy, line: AccessLine) -> str | None:
    """The rule that refuses the line for its API key, or for lacking one."""
    if line.key is None:
        return "key-required" if policy.client.key_required else None
    key = policy.keys.get(line.key)
    if key is None or key.disabled:
        return "key-unknown"
    if key.methods is None or line.method is None or policy.is_named(line.method, key.methods):
        return None
    return "key-method"


def _body_decides(line: AccessLine) -> bool:
    """True if the logged body is enough to evaluate the request again. The body must be complete. If the request was
    refused, the cause must be its body or a rate limit that the replay simulates."""
    if TRUNCATION_MARK in (line.body or ""):
        return False
    return (
        line.verdict != "refused"
        or line.rule in SIMULATED_RULES
        or (line.rule or "").startswith(BODY_RULE_PREFIXES)
    )


def _why_not_replayable(line: AccessLine) -> str | None:
    """The reason why the logged verdict cannot be re-evaluated; None if it can."""
    if line.verdict != "refused" or line.rule in SIMULATED_RULES or line.rule in BODYLESS_RULES:
        return None
    if line.rule == "banned":
        return EARLY
    return CONTENT if line.rule in RULES else NOT_COUNTED


def _same_rules(before: Policy, after: Policy, name: str) -> bool:
    """True if both policies have the same rules for HTTP heads, for request bodies, and for the arguments of the method
    `name`."""
    old = before.method(name)
    new = after.method(name)
    return (
        (old.args, old.any_of, old.unknown_args, old.range)
        == (new.args, new.any_of, new.unknown_args, new.range)
        and before.head == after.head
        and before.body == after.body
    )


def convert_cost(cost: int, former: Price, price: Price) -> int | None:
    """Compute a call's cost under the pricing rule `price`, given its `cost` under the rule `former`. None if that
    would require the call's arguments."""
    old = variable_terms(former)
    new = variable_terms(price)
    if not new:
        return price.base
    if old.keys() == new.keys() and len(old) == 1 and former.per_blocks is None:
        ((path, units),) = old.items()
        return price.base + max(0, cost - former.base) // units * new[path]
    if old == new:
        return max(0, cost - former.base) + price.base
    return None


def variable_terms(price: Price) -> dict[str, int]:
    """The parts of a pricing rule that depend on a call's arguments, each with its factor, such as
    `{"items of hashes": 2}`."""
    terms = {f"items of {path}": units for path, units in price.per_item.items()}
    terms |= {f"value of {path}": units for path, units in price.per_value.items()}
    return terms | ({"blocks": price.per_blocks} if price.per_blocks is not None else {})


@dataclass(slots=True)
class Tally:
    """Totals for one client, key or method; costs are in units."""

    requests: int = 0
    now_refused: int = 0
    now_allowed: int = 0
    cost_before: int = 0
    cost_after: int = 0
    rules: Counter[str] = field(default_factory=Counter)

    def add(self, old: LineResult, new: LineResult) -> None:
        self.requests += 1
        if old.rule is None and new.rule is not None:
            self.now_refused += 1
            self.rules[new.rule] += 1
        elif old.rule is not None and new.rule is None:
            self.now_allowed += 1
            self.rules[old.rule] += 1
        self.cost_before += old.cost
        self.cost_after += new.cost

    @property
    def differs(self) -> bool:
        return bool(self.now_refused or self.now_allowed or self.cost_before != self.cost_after)

    def document(self) -> dict[str, Any]:
        return {**asdict(self), "rules": dict(self.rules.most_common())}


class LineResult(NamedTuple):
    """One policy's result for one line: the refusing rule (None if allowed) and the cost."""

    rule: str | None
    cost: int


def most_different(tallies: Mapping[str, Tally], top: int) -> dict[str, Any]:
    def weight(item: tuple[str, Tally]) -> tuple[int, int]:
        tally = item[1]
        return tally.now_refused + tally.now_allowed, abs(tally.cost_after - tally.cost_before)

    differing = [item for item in tallies.items() if item[1].differs]
    return {name: tally.document() for name, tally in sorted(differing, key=weight, reverse=True)[:top]}
