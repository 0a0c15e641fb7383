"""Dry runs: validates a request without traffic, with the same native guard that HAProxy uses."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from functools import lru_cache
from typing import Any

from nodegate.base.net.addresses import limit_key_of
from nodegate.errors import Malformed
from nodegate.haproxy.contract import url_calls
from nodegate.haproxy.contract.decision import AllowedCall, CachedFor, Decision, Outcome, Route
from nodegate.haproxy.guard.library import Guard
from nodegate.model import Heights
from nodegate.policy.compiler.program import program_parts, url_arguments
from nodegate.policy.values import CLASS_ORDER, Class, Policy, Rate


@dataclass(frozen=True, slots=True, kw_only=True)
class GuardRequest:
    """A request to validate, as HAProxy would see it.

    `target` is the path and query as sent. Header names may have any case. `peer` is the client's IP address on the TCP
    connection; None skips the network rules. `heights` are the pool's block heights, for rules about block ranges.
    """

    method: str = "POST"
    target: bytes = b"/"
    headers: Sequence[tuple[str, bytes]] = ()
    body: bytes = b""
    peer: str | None = None
    heights: Heights = field(default_factory=Heights)


@dataclass(frozen=True, slots=True, kw_only=True)
class Client:
    """The client that sent a request.

    `address` is its IP address, or None if the network rules were skipped. `counted_as` is the address under which its
    rate limits are counted; for IPv6 that is the /64 network, which is what one household gets. `key` is the name of
    its API key.
    """

    address: str | None = None
    counted_as: str | None = None
    trusted: bool = False
    key: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestFacts:
    """How the gateway would handle an allowed request: its method, queue (`lane`), cost and limits.

    `timeout` and `cache` (the cache lifetime) are in seconds. For a batch, `methods` lists all methods, and the
    heaviest call (by class, then cost) determines `method`, `class_`, `lane` and the rates. If all calls of a batch are
    cacheable, `cache` is the shortest of their lifetimes.
    """

    method: str
    methods: tuple[str, ...]
    class_: Class
    lane: str
    cost: int
    idempotent: bool
    timeout: float
    cache: float
    rate: Rate
    rate_overall: Rate

    def document(self) -> dict[str, Any]:
        """The fields as JSON. `cost` is in compute units, `timeout` and `cache` are in seconds, and the rate limits are
        listed by time window."""
        document = {each.name.rstrip("_"): getattr(self, each.name) for each in fields(self)}
        return document | {"rate": _windows(self.rate), "rate_overall": _windows(self.rate_overall)}


def _windows(rate: Rate) -> dict[str, int]:
    return {name.removeprefix("per_"): count for name, count in rate if count is not None}


@dataclass(frozen=True, slots=True, kw_only=True)
class DryRunResult:
    """The result of validating a request without sending it.

    - Refused: `rule`, the HTTP `status`, the JSON-RPC `code` and `reason` are set, and `method` if it is known.
    - Allowed to go to a node: `facts` is set.
    - A batch whose calls are decided one by one: `calls` has a result for each call.
    """

    outcome: Outcome = Outcome.REFUSED
    rule: str = ""
    status: int = 200
    code: int = 0
    reason: str = ""
    method: str | None = None
    facts: RequestFacts | None = None
    calls: tuple[DryRunResult, ...] = ()
    client: Client = field(default_factory=Client)

    @property
    def allowed(self) -> bool:
        return self.outcome is not Outcome.REFUSED

    def document(self) -> dict[str, Any]:
        """The result as JSON: whether the request is allowed, and its client. A refusal adds its reason, and an allowed
        request adds details such as its method and cost."""
        calls = [{"verdict": call._verdict, **call._details()} for call in self.calls]
        document = {"verdict": self._verdict, "client": asdict(self.client), **self._details()}
        if calls:
            document["calls"] = calls
        return document

    @property
    def _verdict(self) -> str:
        return "allow" if self.allowed else "refuse"

    def _details(self) -> dict[str, Any]:
        if not self.allowed:
            return {name: getattr(self, name) for name in ("rule", "status", "reason", "method")}
        if self.facts is None:
            return {"outcome": self.outcome.name.lower()}
        return self.facts.document()


def validate_request(policy: Policy, request: GuardRequest) -> DryRunResult:
    """Validate `request` against `policy`: first the client's network, then the API key, the HTTP head and the body.
    Invalid input gives a refusal, never an exception. Raises GuardUnavailable if the native library cannot be used."""
    heights = request.heights
    peer = request.peer or ""
    native = _guard_of(policy)
    decision = native.validate(
        request.method, request.target, request.headers, request.body, heights=heights, peer=peer
    )
    if decision.route is Route.URL_CALL:
        return _validate_url_call(policy, request, decision)
    is_split = decision.outcome in {Outcome.SPLIT, Outcome.SINGLE}
    if not is_split and not (decision.allowed and decision.is_batch):
        return _result(policy, decision)
    calls = [
        call.decision
        for call in native.validate_calls(request.headers, request.body, heights=heights, peer=peer)
    ]
    if not is_split:
        return _result(policy, decision, tuple(each.call.method for each in calls))
    results = tuple(_result(policy, each) for each in calls)
    return DryRunResult(outcome=Outcome.SPLIT, calls=results, client=_client(decision))


def _validate_url_call(policy: Policy, request: GuardRequest, decision: Decision) -> DryRunResult:
    """Validate a call that is written as a URL, such as `GET /block?height=5`. It is first translated to JSON-RPC, as
    the gateway would do before sending it to a node."""
    target = request.target.decode(errors="surrogateescape")
    try:
        call = url_calls.to_json_rpc(target, url_arguments(policy.method(url_calls.method_of(target))))
    except Malformed as error:
        return _result(policy, decision.refused(url_calls.refusal_for(error)))
    return validate_request(policy, replace(request, method="POST", target=b"/", body=call))


def validate_body(policy: Policy, body: bytes) -> tuple[str | None, str | None, int]:
    """Validate only a request's body. If all its calls are refused, returns (refusing rule, None, 0). Otherwise returns
    (None, heaviest allowed method, total cost of the allowed calls)."""
    native = _guard_of(policy)
    whole = native.validate_body(body)
    calls = [whole]
    if not whole.allowed and not whole.refusal:  # a batch whose calls are decided one by one
        calls = [call.decision for call in native.validate_calls((), body)]
    if not (accepted := [each.call for each in calls if each.allowed]):
        return next(each.refusal.rule for each in calls if each.refusal), None, 0
    lead = max(accepted, key=lambda call: (CLASS_ORDER.index(call.class_), call.cost))
    return None, lead.method, sum(call.cost for call in accepted)


@lru_cache(maxsize=32)
def _guard_of(policy: Policy) -> Guard:
    return Guard(policy.kind, program_parts(policy))


def _result(policy: Policy, decision: Decision, names: tuple[str, ...] = ()) -> DryRunResult:
    """The result for a request that is not split. `names` are the methods of a batch."""
    client = _client(decision)
    if decision.allowed:
        facts = _facts(policy, decision, decision.allowed, names or (decision.call.method,))
        return DryRunResult(outcome=Outcome.ALLOWED, facts=facts, client=client)
    if refusal := decision.refusal:
        return DryRunResult(
            rule=refusal.rule,
            status=refusal.status,
            code=refusal.code,
            reason=refusal.reason,
            method=refusal.method,
            client=client,
        )
    return DryRunResult(outcome=decision.outcome, client=client)


def _client(decision: Decision) -> Client:
    key = None if decision.key == "-" else decision.key
    address = decision.client
    if address in {"", "-"}:
        return Client(key=key)
    return Client(address=address, counted_as=limit_key_of(address), trusted=not decision.account, key=key)


def _facts(policy: Policy, decision: Decision, allowed: AllowedCall, names: tuple[str, ...]) -> RequestFacts:
    call = decision.call
    method = policy.method(call.method)
    cache_seconds: float = 0
    if allowed.cached_for not in {CachedFor.NOTHING, CachedFor.SOME}:
        cache_seconds = min(policy.cached(name, policy.method(name)) for name in names)
    return RequestFacts(
        method=call.method,
        methods=names,
        class_=method.class_,
        lane=call.lane,
        cost=call.cost,
        idempotent=allowed.idempotent,
        timeout=allowed.timeout_ms / 1000,
        cache=cache_seconds,
        rate=method.rate,
        rate_overall=method.rate_overall,
    )
