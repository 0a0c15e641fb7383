"""The reference verdict on one request: bytes in, verdict with reason and facts out. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from guard.reference.arguments import asked_for, find, lane_of_path, names_other_block, price
from guard.reference.blocks import method_of_block, type_of
from guard.reference.clients import identify, policy_for
from guard.reference.head import check_head, read_target
from guard.reference.patterns import glob_found
from guard.reference.refusal import Refusal
from guard.reference.rpc import Call, Calls, batch_of, call_of, find_method, read_json, refuse_large
from guard.reference.strictjson import Value
from nodegate.haproxy.config.firewall.policies import MAX_TRANSACTIONS
from nodegate.haproxy.contract.decision import Outcome, Route
from nodegate.model import Heights
from nodegate.model.bodies import MAX_UNSIZED_BODY_BYTES
from nodegate.policy.compiler import dry_run as product
from nodegate.policy.compiler.dry_run import Client, DryRunResult, GuardRequest
from nodegate.policy.compiler.program import lists_with_gaps, milliseconds
from nodegate.policy.reasons import RULES, refusal_message, status_of
from nodegate.policy.values import CLASS_ORDER, Policy


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts(product.RequestFacts):
    """`final` answers outlast the pool's head. `route` is the relay's handler for the request."""

    final: bool
    route: Route

    def line(self) -> str:
        """`ok` or the relay's route, `|method|class|lane|cost|idempotent|timeout ms|cached for|` then the rates per client
        (10 s, 1 m) and overall (10 s, 1 m), 0 for none, and the count. `cached for` is what ends the life of a cached answer:
        that the pool's `head` moves, or only that the pool gets another `chain`; `calls` for a batch, each call of which has
        its own response; `0` where no response is cached."""
        rates = (self.rate.per_10s, self.rate.per_1m, self.rate_overall.per_10s, self.rate_overall.per_1m)
        count = len(self.methods)
        cached = "0" if not self.cache else "calls" if count > 1 else "chain" if self.final else "head"
        fields = (
            self.method,
            self.class_,
            self.lane,
            self.cost,
            int(self.idempotent),
            milliseconds(self.timeout),
            cached,
            *(rate or 0 for rate in rates),
            count,
        )
        return ("ok|" if self.route is Route.NODE else f"{self.route}|") + "|".join(map(str, fields))


def line_of(verdict: DryRunResult) -> str:
    """The verdict in one line: `no|rule|status|method|code|reason`, or the facts."""
    if not verdict.allowed:
        fields = (verdict.rule, verdict.status, verdict.method or "-", verdict.code, verdict.reason)
        return "|".join(["no", *map(str, fields)])
    return verdict.facts.line() if isinstance(verdict.facts, Facts) else verdict.outcome.name.lower()


def guard(policy: Policy, request: GuardRequest) -> DryRunResult:
    """The verdict on `request`: network first, then head, key and body. Never raises, whatever the bytes."""
    client = Client()
    try:
        # Browsers send no key with a CORS preflight request.
        client = identify(policy, request.peer, request.headers, keyless=request.method == "OPTIONS")
        policy = policy_for(policy, client, request.peer, request.headers)
        outcome, rest_method = check_head(policy, request.method, request.target, request.headers)
        if outcome is Outcome.UPGRADE and not policy.has_subscriptions:
            _check_key(policy, client, ())
        is_chunked = any(name.lower() == "transfer-encoding" for name, _ in request.headers)
        if outcome is Outcome.LARGE and (request.body or is_chunked):
            raise Refusal("http-method", method=rest_method)
        if outcome in {Outcome.PREFLIGHT, Outcome.UPGRADE, Outcome.LARGE}:
            return DryRunResult(outcome=outcome, client=client)
        if rest_method is not None:
            _check_size(policy, request.body)
            kind = type_of([value for name, value in request.headers if name.lower() == "content-type"])
            _check_length(policy, request, kind)
            _refuse_patterns(policy, request.body)
            counted = method_of_block(policy, rest_method, kind, request.body)
            segments, _ = read_target(policy, request.target)
            lane = lane_of_path(counted, policy.methods[counted], segments, request.heights)
            return _verdict(policy, Calls((rest_call(policy, counted)._replace(lane=lane),)), client)
        return _verdict(policy, validate_body(policy, request.body, request.heights), client)
    except Refusal as refusal:
        return refused(policy, refusal, client)


def body_line(policy: Policy, body: bytes, heights: Heights) -> str:
    """The line of a request of which the body alone is known."""
    policy = policy_for(policy, Client(), None, ())
    try:
        return line_of(_verdict(policy, validate_body(policy, body, heights), Client()))
    except Refusal as refusal:
        return line_of(refused(policy, refusal))


def refused(policy: Policy, refusal: Refusal, client: Client | None = None) -> DryRunResult:
    """The verdict that a refusal is."""
    return DryRunResult(
        rule=refusal.rule,
        status=status_of(refusal.rule, policy.form),
        code=RULES[refusal.rule].code,
        reason=refusal_message(refusal.rule, refusal.about),
        method=refusal.method,
        client=client or Client(),
    )


def rest_call(policy: Policy, name: str) -> Call:
    """A REST call; its arguments are not priced."""
    method = policy.methods[name]
    route = Route.NODE
    if method.registrations:
        route = Route.VALIDATOR
    elif method.nodes > 1:
        route = Route.REST_BROADCAST
    return Call(name, method, method.cost.base, name, route=route)


def validate_body(policy: Policy, body: bytes, heights: Heights) -> Calls:
    """The calls of a JSON body; each call of a batch is validated separately. Raises Refusal."""
    _check_size(policy, body)
    if not body:
        raise Refusal("body-empty")
    value, large = read_json(policy, body)
    _refuse_patterns(policy, body)
    if policy.form == "command":
        refuse_large((), large)
        return Calls((_command(policy, value, heights),))
    refuse_large(value if isinstance(value, list) else (value,), large)
    if isinstance(value, list):
        return batch_of(policy, value, heights, len(body))
    return Calls((call_of(policy, value, heights),))


def facts_of(policy: Policy, calls: Sequence[Call]) -> Facts:
    """What holds for the calls of one request together. Raises Refusal if they are too dear."""
    total = sum(call.cost for call in calls)
    if total > policy.body.max_cost:
        raise Refusal("cost", str(policy.body.max_cost), method=calls[0].asked if len(calls) == 1 else None)
    lead = max(calls, key=lambda call: (CLASS_ORDER.index(call.method.class_), call.cost))
    name = lead.name
    method = lead.method
    return Facts(
        method=name,
        class_=method.class_,
        lane=lead.lane or policy.lane(name, method),
        cost=total,
        idempotent=all(call.method.idempotent for call in calls),
        timeout=max(call.method.timeout for call in calls),
        cache=min(0 if call.uncached else policy.cached(call.name, call.method) for call in calls),
        final=method.final,
        rate=method.rate,
        rate_overall=method.rate_overall,
        methods=tuple(call.name for call in calls),
        route=lead.route,
    )


def _verdict(policy: Policy, calls: Calls, client: Client) -> DryRunResult:
    """The verdict on a request with these calls. The calls of a batch that cannot stay together, or whose key covers
    some methods only, are sent and validated one by one."""
    accepted = [call for call in calls.validated if isinstance(call, Call)]
    many = len(accepted) > 1
    fits = not many or (
        not _limited(policy, client) and sum(call.cost for call in accepted) <= policy.body.max_cost
    )
    if calls.together and fits:
        _check_key(policy, client, [call.name for call in accepted])
        facts = facts_of(policy, accepted)
        _check_rate_limit(policy, client, facts.cost, None if many else accepted[0].asked)
        return DryRunResult(outcome=Outcome.ALLOWED, facts=facts, client=client)
    verdicts = tuple(_alone(policy, call, client) for call in calls.validated)
    return DryRunResult(outcome=Outcome.SPLIT, calls=verdicts, client=client)


def _alone(policy: Policy, call: Call | Refusal, client: Client) -> DryRunResult:
    if isinstance(call, Refusal):
        return refused(policy, call, client)
    try:
        return _verdict(policy, Calls((call,)), client)
    except Refusal as refusal:
        return refused(policy, refusal, client)


def _check_rate_limit(policy: Policy, client: Client, cost: int, method: str | None) -> None:
    """Refuse what costs more than the lower of the client's two rate limits."""
    if client.address is None or client.trusted:
        return
    budget = policy.budget_of(client.key)
    limits = [(budget.per_10s, "in 10 seconds"), (budget.per_1m, "in one minute")]
    if exceeded := [(limit, window) for limit, window in limits if limit is not None and cost > limit]:
        limit, window = min(exceeded)
        raise Refusal(
            "cost-over-limit", f"{cost} units, but the rate limit is {limit} units {window}", method=method
        )


def _check_size(policy: Policy, body: bytes) -> None:
    if len(body) > policy.body.max_bytes:
        raise Refusal("body-size", str(policy.body.max_bytes))


def _check_length(policy: Policy, request: GuardRequest, kind: bytes | None) -> None:
    """Only REST policies allow bodies that are larger than the relay holds."""
    sized = any(name.lower() == "content-length" for name, _ in request.headers)
    if (
        len(request.body) > MAX_UNSIZED_BODY_BYTES
        and not sized
        and not (kind or b"").startswith(b"application/grpc")
    ):
        raise Refusal("length-required")


def _refuse_patterns(policy: Policy, body: bytes) -> None:
    if any(glob_found(pattern, body, whole=False) for pattern in policy.body.denied):
        raise Refusal("body-pattern")


def _command(policy: Policy, value: Value, heights: Heights) -> Call:
    if not isinstance(value, dict):
        raise Refusal("json-shape")
    name, method, asked = find_method(policy, value.get("command"))
    with asked_for(asked):
        if None in value.values():
            raise Refusal("arg-null", name)  # nodes fail on it with status 500
        cost = price(name, method, value, own="command", heights=heights)
        gaps = (find(value, path) for path in lists_with_gaps(policy, method))
        is_long = any(isinstance(each, list) and len(each) > MAX_TRANSACTIONS for each in gaps)
        route = Route.IRI_TRANSACTIONS if is_long else Route.NODE
        return Call(name, method, cost, asked, names_other_block(method, value), route=route)


def _limited(policy: Policy, client: Client) -> bool:
    """Whether the client's key covers some methods only: the gateway knows one method of a batch."""
    return client.key is not None and policy.keys[client.key].methods is not None


def _check_key(policy: Policy, client: Client, methods: Sequence[str]) -> None:
    """A key that is limited to some methods covers one call, and none of what a WebSocket (no `methods`) will carry."""
    covered = policy.keys[client.key].methods if client.key is not None else None
    if covered is not None and (len(methods) != 1 or not policy.is_named(methods[0], covered)):
        known = methods[0] if methods else None
        raise Refusal("key-method", known or "a WebSocket", method=known)
