"""The verdict on one request as values: who asks, and what the native guard says of the request itself.

`nodegate.haproxy.guard` is that guard, the same one as in HAProxy. Its lines are made into names, numbers and sentences here,
for those who try requests without traffic.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, fields
from functools import lru_cache
from typing import Any

from nodegate.common.addresses import counted_as
from nodegate.common.model import Heights
from nodegate.core.policy.values import CLASS_ORDER, Class, Policy, Rate
from nodegate.enforcement.program import policy_texts
from nodegate.haproxy.guard import verdict as native
from nodegate.haproxy.guard.library import Guard
from nodegate.haproxy.guard.verdict import CachedFor, Outcome, Place, RefusalField, Verdict


@dataclass(frozen=True, slots=True, kw_only=True)
class GuardRequest:
    """One request as HAProxy sees it. `target` is path and query as sent; header names in any case.
    `peer` is the address of the TCP connection (None: not looked at), `heights` are those of the pool."""

    method: str = "POST"
    target: bytes = b"/"
    headers: Sequence[tuple[str, bytes]] = ()
    body: bytes = b""
    peer: str | None = None
    heights: Heights = field(default_factory=Heights)


@dataclass(frozen=True, slots=True, kw_only=True)
class Client:
    """`address` is the client's (None: not looked at), `counted_as` what its counters are keyed by: IPv6
    clients by their /64, which is what one household gets. `key` is the name of its API key."""

    address: str | None = None
    counted_as: str | None = None
    trusted: bool = False
    key: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """What the data plane has to know of a request that is let through.

    `methods` are those of all its calls. In a batch the worst element (class, then cost) gives method, class, lane and rates.
    `lane` is the bulkhead; `timeout` and `cache` are seconds, of a batch whose calls are all cached the least.
    """

    method: str
    methods: tuple[str, ...]
    class_: Class
    lane: str
    cost: int
    idempotent: bool
    timeout: float
    cache: int
    rate: Rate
    rate_overall: Rate

    def document(self) -> dict[str, Any]:
        """Ready for JSON: cost in units, timeout and cache in seconds, rates per window."""
        document = {each.name.rstrip("_"): getattr(self, each.name) for each in fields(self)}
        return document | {"rate": _windows(self.rate), "rate_overall": _windows(self.rate_overall)}


def _windows(rate: Rate) -> dict[str, int]:
    return {name.removeprefix("per_"): count for name, count in rate if count is not None}


@dataclass(frozen=True, slots=True, kw_only=True)
class GuardVerdict:
    """What becomes of a request; `rule`, `status`, `code` (JSON-RPC's), `reason` and `method` (None: not known) speak for a
    refusal. `facts` are those of a request that may go to a node; `calls` are the verdicts on the calls of a batch that is
    split."""

    outcome: Outcome = Outcome.REFUSED
    rule: str = ""
    status: int = 200
    code: int = 0
    reason: str = ""
    method: str | None = None
    facts: Facts | None = None
    calls: tuple[GuardVerdict, ...] = ()
    client: Client = field(default_factory=Client)

    @property
    def allowed(self) -> bool:
        return self.outcome is not Outcome.REFUSED

    def document(self) -> dict[str, Any]:
        """Ready for JSON: the verdict, who asks, and why it is refused, or the facts of what is allowed."""
        calls = [{"verdict": call._word, **call._grounds()} for call in self.calls]
        document = {"verdict": self._word, "client": asdict(self.client), **self._grounds()}
        return {**document, "calls": calls} if calls else document

    @property
    def _word(self) -> str:
        return "allow" if self.allowed else "refuse"

    def _grounds(self) -> dict[str, Any]:
        if not self.allowed:
            return {name: getattr(self, name) for name in ("rule", "status", "reason", "method")}
        return {"outcome": self.outcome.name.lower()} if self.facts is None else self.facts.document()


def guard(policy: Policy, request: GuardRequest) -> GuardVerdict:
    """The verdict on `request`: network first, then key, head and body. Raises GuardUnavailable, nothing else, whatever
    the bytes."""
    heights, peer = request.heights, request.peer or ""
    known = _guard_of(policy)
    found = native.read(
        known.judge(request.method, request.target, request.headers, request.body, heights=heights, peer=peer)
    )
    is_split = found.outcome in {Outcome.SPLIT, Outcome.SINGLE}
    if not is_split and not (found.passes and found.id.startswith("[")):
        return _verdict(policy, found)
    said = known.calls(request.headers, request.body, heights=heights, peer=peer)
    calls = [call.verdict for call in native.read_calls(said, request.body)]
    if not is_split:
        return _verdict(policy, found, tuple(call.call.method for call in calls))
    verdicts = tuple(_verdict(policy, call) for call in calls)
    return GuardVerdict(outcome=Outcome.SPLIT, calls=verdicts, client=_client(found))


def judge_body(policy: Policy, body: bytes) -> tuple[str | None, str | None, int]:
    """The rule that refuses a body of which no call is let through; else the gravest method of those that are, and what they
    cost together."""
    known = _guard_of(policy)
    whole = native.read(known.judge_body(body))
    if whole.outcome is Outcome.REFUSED:
        return whole.refusal(RefusalField.RULE), None, 0
    if whole.passes:
        return None, whole.call.method, whole.call.cost
    calls = [call.verdict for call in native.read_calls(known.calls((), body), body)]
    if not (accepted := [call.call for call in calls if call.passes]):
        return calls[0].refusal(RefusalField.RULE), None, 0
    lead = max(accepted, key=lambda call: (CLASS_ORDER.index(call.class_), call.cost))
    return None, lead.method, sum(call.cost for call in accepted)


@lru_cache(maxsize=32)
def _guard_of(policy: Policy) -> Guard:
    return Guard(policy.kind, policy_texts(policy))


def _verdict(policy: Policy, found: Verdict, names: tuple[str, ...] = ()) -> GuardVerdict:
    """The verdict on what is not split. `names` are the methods of a batch that stays whole."""
    client = _client(found)
    if found.passes:
        facts = _facts(policy, found, names or (found.call.method,))
        return GuardVerdict(outcome=Outcome.ALLOWED, facts=facts, client=client)
    if found.outcome is not Outcome.REFUSED:
        return GuardVerdict(outcome=found.outcome, client=client)
    method = found.refusal(RefusalField.METHOD)
    return GuardVerdict(
        rule=found.refusal(RefusalField.RULE),
        status=int(found.refusal(RefusalField.STATUS)),
        code=int(found.refusal(RefusalField.CODE)),
        reason=found.refusal(RefusalField.REASON),
        method=None if method == "-" else method,
        client=client,
    )


def _client(found: Verdict) -> Client:
    address = found.client if found.client not in {"", "-"} else None
    return Client(
        address=address,
        counted_as=counted_as(address) if address is not None else None,
        trusted=address is not None and not found.account,
        key=None if found.key == "-" else found.key,
    )


def _facts(policy: Policy, found: Verdict, names: tuple[str, ...]) -> Facts:
    call, line = found.call, found.line
    method = policy.method(call.method)
    is_cached = Place.CACHED_FOR.of(line) not in {CachedFor.NOTHING, CachedFor.SOME}
    return Facts(
        method=call.method,
        methods=names,
        class_=method.class_,
        lane=call.lane,
        cost=call.cost,
        idempotent=Place.IDEMPOTENT.of(line) == "1",
        timeout=found.fact(Place.TIMEOUT) / 1000,
        cache=min(policy.cached(name, policy.method(name)) for name in names) if is_cached else 0,
        rate=method.rate,
        rate_overall=method.rate_overall,
    )
