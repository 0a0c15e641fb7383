"""The guard's decision on one request: a typed value (`Decision`), and its text format. Pure.

The text has six lines, with fixed offsets so that HAProxy's rules can extract fields cheaply:

1. The `Outcome` and the account's limits. An allowed request continues with the other `DecisionField`s, a refusal
   with `|rule|status|method|code|reason` (`RefusalField`).
2. The id of a JSON-RPC call as the client wrote it, `[` for a batch, `NO_ID`, or nothing.
3. The call's fields in the access log: a JSON object without its braces.
4. The client's address.
5. The `Route`.
6. The account that is charged: POLICY|ADDRESS, POLICY|key:NAME, *|key:NAME, or nothing for trusted clients
   (`guard/accounts.zig`).

During an upgrade, decisions pass between releases. So offsets and letters never change, and a new line goes before the
account, which readers find from the end.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from enum import Enum, IntEnum, StrEnum, auto
from functools import lru_cache
from typing import NamedTuple, Self

from msgspec import Struct
from msgspec.structs import replace

LINES = 6

BATCH_ID = "["
"""The placeholder that a decision has instead of a JSON-RPC id if the request is a batch."""

NO_ID = "*"
"""Stands for the id of a notification: a call without an id, which expects no response."""


ALREADY_COUNTED = 9_999_999_999
"""A concurrency limit that cannot be reached. A request gets it when the relay sends it back to HAProxy, which has
already counted it. The value equals `unlimited` in the guard's `decision.zig`."""


class Outcome(StrEnum):
    """The first two letters of a decision, which tell HAProxy where to send the request."""

    ALLOWED = "ok"
    """The request is allowed, and goes to the pool's default lane, `read`."""
    OTHER_LANE = "ol"
    """The request is allowed, and goes to another lane than the default one, `read`."""
    FAN_OUT = "os"
    """The request is allowed, but HAProxy hands it to the relay, for example for a broadcast or a quorum read."""
    EXTRA_RULES = "oa"
    """The request is allowed, but needs further HAProxy rules: its method is rate limited, it has an API key or headers
    to strip, or no pool serves it."""
    REFUSED = "no"
    PREFLIGHT = "pf"
    """A CORS preflight request, to which the gateway responds itself."""
    UPGRADE = "up"
    """A WebSocket upgrade request that the policy allows."""
    SPLIT = "sp"
    """A batch that the relay must split, because its calls cannot all go to one node together."""
    SINGLE = "s1"
    """A batch whose calls the relay must send one by one, because the client's API key is limited to some methods."""
    LARGE = "lg"
    """The relay has to read the request first: it has an incomplete body, a batch of over 100 calls, or a call in its
    URL."""


class Route(StrEnum):
    """Selects the relay's handler for a request. Every decision of the guard names one, because HAProxy may also hand
    an ordinary request to the relay just for its size."""

    NODE = auto()
    """No special handling: the request returns to HAProxy, which forwards or refuses it."""
    BATCH = auto()
    """A batch that has to be split."""
    LARGE_BATCH = auto()
    """An allowed batch with more calls than some nodes accept. The relay splits it if the node refuses it."""
    FINALIZED = auto()
    """A call or a batch whose results the persistent cache may have."""
    VALIDATOR = auto()
    """A validator client's registration, or its request for a block to propose, which needs a node that has received
    the registration."""
    QUORUM = auto()
    """A read on whose response several nodes must agree; `DecisionField.NODES` says how many."""
    BROADCAST = auto()
    """A JSON-RPC call that goes to several nodes at once; `DecisionField.NODES` says how many."""
    REST_BROADCAST = auto()
    """A REST request that goes to several nodes at once."""
    IRI_TRANSACTIONS = auto()
    """An IRI request for a long list of transactions, some of which a node may lack."""
    NOTIFICATION = auto()
    """A call that expects no response."""
    FINALITY = auto()
    """A call for the `safe` or `finalized` block, whose height must never decrease for a client."""
    BLOCK_RANGE = auto()
    """A call for a range of blocks that is longer than some nodes accept."""
    URL_CALL = auto()
    """A call in the URL of a GET, such as `/block?height=5`, which the relay translates to JSON-RPC."""
    HELD = auto()
    """A read whose response is often large, which the relay buffers so that it can retry. While the relay is busy or
    down, HAProxy sends such a read straight to a node."""


class Span(NamedTuple):
    start: int
    length: int


class DecisionField(Enum):
    """The offset and length of each field in a decision's first line; numbers are zero-padded. Every decision has the
    account's three limits; the other fields exist only if the request is allowed."""

    CONCURRENT = Span(2, 10)
    """The account's limit on concurrent requests."""
    BUDGET_10S = Span(12, 10)
    """The account's rate limit, in compute units per 10 seconds."""
    BUDGET_1M = Span(22, 10)
    IDEMPOTENT = Span(32, 1)
    """1 if the call may be retried."""
    CACHED_FOR = Span(33, 1)
    """How long the response may be cached, as a letter of `CachedFor`."""
    RULES = Span(34, 1)
    """Which of HAProxy's optional rules, such as those for API keys or per-method rate limits, the request needs: a
    letter of `Rules`."""
    OTHER_LANE = Span(35, 1)
    """1 if the request uses another lane than the default one, `read`."""
    NEWEST_BLOCK = Span(36, 16)
    """The newest block that the request needs, if some nodes may lack it; otherwise 0. Special values mark a call by
    hash (`ANY_BLOCK`), a read of pending state (`PENDING_BLOCK`), and a block that the node must have
    (`REQUIRED_BLOCK`)."""
    COST = Span(52, 10)
    TIMEOUT = Span(62, 7)
    """Milliseconds that a node may take to respond."""
    BATCH_SIZE = Span(69, 4)
    """The number of calls in the request."""
    CLIENT_10S = Span(73, 10)
    """The method's rate limit for one client, in calls per 10 seconds; 0 means no limit."""
    CLIENT_1M = Span(83, 10)
    ALL_10S = Span(93, 10)
    """The method's rate limit for all clients together, in calls per 10 seconds."""
    ALL_1M = Span(103, 10)
    NODES = Span(113, 1)
    """How many nodes get the call at once."""
    KEY = Span(114, 0)
    """The key of the method's rate limit counters, `POLICY/METHOD`. It extends to the end of the line."""

    def of(self, line: str) -> str:
        start, length = self.value
        return line[start : start + length] if length else line[start:]


ANY_BLOCK = 10**15 - 2
"""Special value of a decision's newest block: the call names a block or transaction by hash, so it may need any
block."""

PENDING_BLOCK = 10**15 - 1
"""Special value of a decision's newest block: the call reads pending state."""

REQUIRED_BLOCK = 10**15
"""The offset that the guard adds to the block number in its decision if only a node with that block may serve the call.
For example, a call for the logs of blocks 90 to 100 gets this value plus 100."""


class CachedFor(StrEnum):
    """How long a cached response stays valid."""

    NOTHING = "0"
    """The response is not cached."""
    HEAD = "h"
    """The response is valid until the pool's head moves."""
    CHAIN = "c"
    """The response never changes on one chain, like the chain id. It is valid until the pool switches to another
    chain."""
    CALLS = "b"
    """Each call of the batch has its own cache entry."""
    SOME = "p"
    """Only some calls of the batch are cacheable."""


class Rules(StrEnum):
    """Which of HAProxy's optional rules an allowed request needs. These are the rules that most requests skip to save
    CPU, such as those for API keys and per-method rate limits."""

    BY_OUTCOME = "0"
    """The default: the request's outcome alone decides whether HAProxy runs its optional rules, such as those for API
    keys. With `Outcome.EXTRA_RULES` it runs all but those for per-method rate limits, and otherwise none."""
    NONE = "n"
    """HAProxy may skip its optional rules, such as those for API keys, when it hands the request to the relay. Used
    only for reads that go there for the persistent cache or for buffering (`Route.FINALIZED` and `Route.HELD`)."""
    RATE_LIMITS = "1"
    """The request's method has its own rate limits, so HAProxy runs the rules that enforce them, along with all other
    rules that most requests skip."""
    KEY = "k"
    """The request needs only the rules for an API key."""
    ENCODING = "e"
    """The request needs only the rule that removes encodings which the guard cannot inflate from Accept-Encoding."""
    KEY_AND_ENCODING = "b"


class TrustNeed(StrEnum):
    """Whether a request prefers or requires trusted nodes, as the field `trust` of the guard's decision says. Without
    that field, any node may serve the request."""

    PREFERRED = auto()
    """A third party may serve the request only while no trusted node can take it."""
    ONLY = auto()


class Part(StrEnum):
    """What HAProxy's rules extract from a decision, each with the converter `nodegate_PART`."""

    # Numeric parts, each with the value of the `DecisionField` of the same name.
    CONCURRENT = auto()
    BUDGET_10S = auto()
    BUDGET_1M = auto()
    COST = auto()
    TIMEOUT = auto()
    BATCH_SIZE = auto()
    CLIENT_10S = auto()
    CLIENT_1M = auto()
    ALL_10S = auto()
    ALL_1M = auto()

    # Parts whose values are strings.
    KEY = auto()
    """The key of the method's rate limit counters, `POLICY/METHOD`."""
    REASON = auto()
    """The error message of a refusal."""
    ID = auto()
    """The call's JSON-RPC id (line 2 of the decision)."""
    CALL = auto()
    """The call's fields for the access log (line 3 of the decision)."""
    CLIENT = auto()
    """The client's address (line 4 of the decision)."""
    ROUTE = auto()
    """The relay's handler for the request (line 5 of the decision)."""
    ACCOUNT = auto()
    """The account that is charged (line 6 of the decision)."""
    CLIENT_ID = auto()
    """The client's network or API key, derived from its address and account: see `nodegate.model.clients`."""
    API_KEY = auto()
    """The name of the API key. This member, `METHOD`, `CLASS` and `LANE` must be declared in the same order as the
    access log fields in the guard's decision."""
    METHOD = auto()
    CLASS = auto()
    LANE = auto()

    # The following parts are absent unless they apply, because a test for presence is HAProxy's cheapest condition.
    PLAIN = auto()
    """Present if the request takes HAProxy's fast path, which skips rules such as those for API keys and per-method
    rate limits. It may still need the rules for the head cache and Accept-Encoding. The value is `POLICY/METHOD`."""
    MAIN = auto()
    """Present if the request uses the default lane, `read`, and takes HAProxy's fast path, which skips rules such as
    those for API keys and per-method rate limits."""
    CACHED = auto()
    """Present if the request may use the head cache, and takes HAProxy's fast path, which skips rules such as those for
    API keys and per-method rate limits."""
    READY = auto()
    """Present if HAProxy can forward the request as it is, without the rules for API keys, per-method rate limits, the
    head cache or Accept-Encoding."""
    ONLY_KEYED = auto()
    """Present if the request has an API key, but needs no other special handling, such as a per-method rate limit.
    HAProxy then charges the key, and skips most of its other rules. The value is `POLICY/METHOD`."""
    KEY_CLIENT_ID = auto()
    """The client id, if the client has a valid API key and is not exempt from limits."""
    KEY_SESSION = auto()
    """The session name `key:NAME`, if several addresses with this API key share one sticky session: see
    `keys/sessions.zig`."""
    UNCROWDED_KEY = auto()
    """The sticky session name `key:NAME` of the API key, even while only one address uses the key. Absent if so many
    addresses use it that they cannot share a node."""
    ENCODING = auto()
    """Present if the client may accept br or zstd, which the guard cannot inflate."""
    SPLITTABLE = auto()
    """Present if the request is a batch of reads with cacheable calls."""
    IDEMPOTENT = auto()
    """Present if the request may be retried."""
    NEWEST = auto()
    """The newest block that the request needs (`DecisionField.NEWEST_BLOCK`); present only if some nodes may lack
    it."""
    TRUST = auto()
    """The request's `TrustNeed`, if it prefers or requires trusted nodes."""


class RefusalField(IntEnum):
    """The `|`-separated fields of a refusal's first line, counted from 1. Field 1 has the outcome, `no`, followed by
    the account's limits."""

    RULE = 2
    STATUS = 3
    METHOD = 4
    """The method's name, or `-` if it is unknown or unsafe to log."""
    CODE = 5
    """The JSON-RPC error code."""
    REASON = 6
    """The error message, which takes the rest of the line."""


class AccountLimits(NamedTuple):
    """An account's limits: concurrent requests, and cost units per window."""

    concurrent: int
    budget_10s: int
    budget_1m: int


class MethodRates(NamedTuple):
    """A method's rate limits in calls per window, for one client and for all together; 0 is no limit."""

    client_10s: int = 0
    client_1m: int = 0
    all_10s: int = 0
    all_1m: int = 0


class AllowedCall(Struct, frozen=True, kw_only=True):
    """How to handle a request that may go to a node. `DecisionField` describes the fields."""

    idempotent: bool
    cached_for: CachedFor = CachedFor.NOTHING
    rate_limited: bool = False
    skips_rules: bool = False
    """True if HAProxy may skip its optional rules, such as those for API keys, when it sends the request to the relay
    (`Rules.NONE`)."""
    other_lane: bool = False
    newest_block: int = 0
    timeout_ms: int
    batch_size: int = 1
    rates: MethodRates = MethodRates()
    nodes: int = 1
    rate_key: str


class Refusal(Struct, frozen=True, kw_only=True):
    """The rule that refuses a request, and the error that the client gets."""

    rule: str
    status: int
    """The HTTP status of the error response."""
    method: str | None = None
    """The method's name; None if it is unknown or unsafe to log."""
    code: int
    """The JSON-RPC error code."""
    reason: str


class CallSummary(Struct, frozen=True, kw_only=True):
    """The call as the access log records it; `-` stands for unknown."""

    method: str = "-"
    class_: str = "-"
    lane: str = "-"
    calls: str = ""
    """The breakdown by which an API key is billed for a batch of different methods: `METHOD CALLS UNITS` for each. The
    value `-` means that nothing is billed. It is empty for all other requests."""
    traceparent: str = ""
    """The request's `traceparent` header, if it is valid. The log field `trace` is its trace id."""
    trust: TrustNeed | None = None
    cost: int = 0


_LIMITS = (DecisionField.CONCURRENT, DecisionField.BUDGET_10S, DecisionField.BUDGET_1M)
_RATES = (DecisionField.CLIENT_10S, DecisionField.CLIENT_1M, DecisionField.ALL_10S, DecisionField.ALL_1M)
_ALLOWING = frozenset({Outcome.ALLOWED, Outcome.OTHER_LANE, Outcome.FAN_OUT, Outcome.EXTRA_RULES})


class Decision(Struct, frozen=True, kw_only=True):
    """The guard's decision on one request, parsed. The module's docstring describes its text format."""

    outcome: Outcome
    route: Route = Route.NODE
    limits: AccountLimits
    allowed: AllowedCall | None = None
    """How to handle the request; None unless it may go to a node."""
    refusal: Refusal | None = None
    """Why the request is refused; None for any other outcome."""
    id: str = ""
    call: CallSummary = CallSummary()
    key: str = "-"
    """The name of the client's API key, or `-`."""
    client: str = ""
    account: str = ""

    @classmethod
    def parse(cls, text: str) -> Self:
        line, call_id, log_fields, client, route, account = text.split("\n")
        outcome, limits, allowed, refusal = _parse_first_line(line)
        key, call = _parse_log_fields(log_fields)
        return cls(
            outcome=outcome,
            route=_parse_route(route),
            limits=limits,
            allowed=allowed,
            refusal=refusal,
            id=call_id,
            call=call,
            key=key,
            client=client,
            account=account,
        )

    def serialize(self) -> str:
        """The decision as the guard writes it, which is what HAProxy's rules read."""
        return self._text(self.call.cost, "")

    def serialize_as_hit(self, cost: int) -> str:
        """Serialise the decision so that HAProxy charges `cost` units, and logs a cache hit."""
        return self._text(cost, ',"cache":"hit"')

    def _text(self, cost: int, further_log_fields: str) -> str:
        line = _first_line(self.outcome, self.limits, self.allowed, self.refusal, cost)
        log_fields = _log_fields(self.key, self.call, cost) + further_log_fields
        return "\n".join((line, self.id, log_fields, self.client, self.route, self.account))

    @property
    def is_batch(self) -> bool:
        return self.id == BATCH_ID

    def refused(self, refusal: Refusal) -> Self:
        return replace(self, outcome=Outcome.REFUSED, route=Route.NODE, allowed=None, refusal=refusal)

    def admitted(self, *, rates_counted: bool, cached: bool = False) -> Self:
        """Return a copy with which HAProxy forwards the request to a node, instead of handing it to the relay again.

        - `rates_counted`: the request has already counted against its method's rate limits, and must not count again.
        - `cached`: the request may use the head cache, which it otherwise bypasses."""
        allowed = self.allowed
        if allowed and not cached and allowed.cached_for is not CachedFor.NOTHING:
            allowed = replace(allowed, cached_for=CachedFor.NOTHING)
        if allowed and rates_counted:
            allowed = replace(allowed, rate_limited=False)
        return replace(self, outcome=Outcome.EXTRA_RULES, allowed=allowed)

    def as_already_counted(self) -> Self:
        """Return a copy that is exempt from the concurrency limit and the per-address limits of a public API key, for a
        request that HAProxy has already counted."""
        return replace(self, limits=self.limits._replace(concurrent=ALREADY_COUNTED))

    def without_extra_rules(self) -> Self:
        """Return a copy with which HAProxy takes its fast path, and skips the rules for API keys, header removal and
        per-method rate limits. The decision is unchanged if the request has yet to count against its method's rate
        limits.

        Call `admitted` first. The request must have no API key, and HAProxy must already have sanitised its headers."""
        if self.allowed is None or self.allowed.rate_limited:
            return self
        outcome = Outcome.OTHER_LANE if self.allowed.other_lane else Outcome.ALLOWED
        return replace(self, outcome=outcome, allowed=replace(self.allowed, skips_rules=False))

    def without_retries(self) -> Self:
        """Return a copy that HAProxy does not retry, for a call that is sent to several specific nodes."""
        return replace(self, allowed=self.allowed and replace(self.allowed, idempotent=False))

    def uncached(self) -> Self:
        """Return a copy that bypasses the head cache. This is needed for a request with a large body, of which HAProxy
        sees too little to compute a cache key."""
        return replace(self, allowed=self.allowed and replace(self.allowed, cached_for=CachedFor.NOTHING))

    def without_cost(self) -> Self:
        """Return a copy that is neither charged nor counted for the method's rate limits, for a retry or follow-up of a
        call that already was."""
        call = replace(self.call, calls="" if self.key == "-" else "-", cost=0)
        return replace(self, allowed=self.allowed and replace(self.allowed, rate_limited=False), call=call)

    def requiring(self, height: int) -> Self:
        """Let only a node that has block `height` serve an allowed call. HAProxy waits briefly for one."""
        if self.allowed is None or not height:
            return self
        newest = max(self.allowed.newest_block, REQUIRED_BLOCK + height)
        return replace(self, allowed=replace(self.allowed, newest_block=newest))

    def in_lane(self, lane: str) -> Self:
        """Route the request to `lane`, which is not the pool's default lane, `read`."""
        allowed = self.allowed and replace(self.allowed, other_lane=True)
        return replace(self, allowed=allowed, call=replace(self.call, lane=lane))

    def for_follow_up(self, other: Decision) -> Self:
        """Return the decision for an extra call that the relay makes to fill in missing parts of this call's result.
        The extra call is free for the client, and inherits this call's need for trusted nodes. `other` is the guard's
        decision on the extra call alone."""
        call = replace(
            other.call, trust=other.call.trust if other.call.trust is TrustNeed.ONLY else self.call.trust
        )
        outcome = Outcome.EXTRA_RULES if other.allowed else other.outcome
        follow_up = replace(
            self,
            outcome=outcome,
            route=Route.NODE,
            allowed=other.allowed,
            refusal=other.refusal,
            id=other.id,
            call=call,
        )
        return follow_up.without_cost().as_already_counted()


# The size of the caches for parsed and formatted lines. The first and third lines of most decisions repeat, and the
# relay reads and writes them for every request.
_MEMOISED_LINES = 1024

_parse_route = lru_cache(Route)


@lru_cache(_MEMOISED_LINES)
def _parse_first_line(line: str) -> tuple[Outcome, AccountLimits, AllowedCall | None, Refusal | None]:
    outcome = Outcome(line[:2])
    limits = AccountLimits(*(int(field.of(line)) for field in _LIMITS))
    allowed = _parse_allowed(line) if outcome in _ALLOWING else None
    refusal = _parse_refusal(line) if outcome is Outcome.REFUSED else None
    return outcome, limits, allowed, refusal


@lru_cache(_MEMOISED_LINES)
def _parse_log_fields(text: str) -> tuple[str, CallSummary]:
    """Parse a decision's access log fields into the name of the API key and a summary of the call."""
    fields = json.loads("{" + text + "}")
    call = CallSummary(
        method=fields["method"],
        class_=fields["class"],
        lane=fields["lane"],
        calls=fields.get("calls", ""),
        traceparent=fields.get("traceparent", ""),
        trust=TrustNeed(fields["trust"]) if "trust" in fields else None,
        cost=fields["cost"],
    )
    return fields["key"], call


@lru_cache(_MEMOISED_LINES)
def _log_fields(key: str, call: CallSummary, cost: int) -> str:
    fields: dict[str, str | int] = {
        "key": key,
        "method": call.method,
        "class": call.class_,
        "lane": call.lane,
    }
    if call.calls:
        fields["calls"] = call.calls
    if call.traceparent:
        fields["trace"] = call.traceparent.split("-")[1]
        fields["traceparent"] = call.traceparent
    if call.trust:
        fields["trust"] = call.trust
    fields["cost"] = cost
    return json.dumps(fields, ensure_ascii=False, separators=(",", ":"))[1:-1]


def _parse_allowed(line: str) -> AllowedCall:
    return AllowedCall(
        idempotent=DecisionField.IDEMPOTENT.of(line) == "1",
        cached_for=CachedFor(DecisionField.CACHED_FOR.of(line)),
        rate_limited=DecisionField.RULES.of(line) == Rules.RATE_LIMITS,
        skips_rules=DecisionField.RULES.of(line) == Rules.NONE,
        other_lane=DecisionField.OTHER_LANE.of(line) == "1",
        newest_block=int(DecisionField.NEWEST_BLOCK.of(line)),
        timeout_ms=int(DecisionField.TIMEOUT.of(line)),
        batch_size=int(DecisionField.BATCH_SIZE.of(line)),
        rates=MethodRates(*(int(field.of(line)) for field in _RATES)),
        nodes=int(DecisionField.NODES.of(line)),
        rate_key=DecisionField.KEY.of(line),
    )


def _parse_refusal(line: str) -> Refusal:
    _, rule, status, method, code, reason = line.split("|", RefusalField.REASON - 1)
    return Refusal(
        rule=rule, status=int(status), method=None if method == "-" else method, code=int(code), reason=reason
    )


def _rules_of(allowed: AllowedCall) -> Rules:
    if allowed.rate_limited:
        return Rules.RATE_LIMITS
    return Rules.NONE if allowed.skips_rules else Rules.BY_OUTCOME


@lru_cache(_MEMOISED_LINES)
def _first_line(
    outcome: Outcome, limits: AccountLimits, allowed: AllowedCall | None, refusal: Refusal | None, cost: int
) -> str:
    values: dict[DecisionField, int | str] = dict(zip(_LIMITS, limits, strict=True))
    if allowed:
        values |= {
            DecisionField.IDEMPOTENT: int(allowed.idempotent),
            DecisionField.CACHED_FOR: allowed.cached_for,
            DecisionField.RULES: _rules_of(allowed),
            DecisionField.OTHER_LANE: int(allowed.other_lane),
            DecisionField.NEWEST_BLOCK: allowed.newest_block,
            DecisionField.COST: cost,
            DecisionField.TIMEOUT: allowed.timeout_ms,
            DecisionField.BATCH_SIZE: allowed.batch_size,
            **dict(zip(_RATES, allowed.rates, strict=True)),
            DecisionField.NODES: allowed.nodes,
            DecisionField.KEY: allowed.rate_key,
        }
    line = outcome + "".join(str(value).zfill(field.value.length) for field, value in values.items())
    if refusal:
        line += f"|{refusal.rule}|{refusal.status}|{refusal.method or '-'}|{refusal.code}|{refusal.reason}"
    return line


STAND_IN_METHOD = "eth_blockNumber"
"""The method under which the relay's own reads are counted, whatever they call."""


def internal_call_line(method: str, *, timeout: int, idempotent: bool = True) -> str:
    """Build the first line of a decision that allows one of the gateway's own calls, free of charge. `timeout` is in
    ms."""
    allowed = AllowedCall(idempotent=idempotent, timeout_ms=timeout, rate_key=f"/{method}")
    unlimited = AccountLimits(*(10**field.value.length - 1 for field in _LIMITS))
    return _first_line(Outcome.ALLOWED, unlimited, allowed, None, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchCall:
    """One call of a JSON-RPC batch, with the guard's decision on that call alone. Adjacent calls with the same `group`
    number may go to a node together.

    The decision is kept as a string, from which properties such as `id` extract single fields. Fully parsing a thousand
    decisions would block the event loop."""

    text: bytes
    group: int
    serialized: str
    state_height: int | None = None
    """The height of the block whose state the call reads; None if it reads the current state, or none. For a block
    hash, this is the oldest block whose state the pool has."""

    @property
    def decision(self) -> Decision:
        return Decision.parse(self.serialized)

    @property
    def id(self) -> str:
        return self.serialized.split("\n", 2)[1]

    @property
    def route(self) -> Route:
        return Route(self.serialized.rsplit("\n", 2)[1])

    @property
    def is_read_only(self) -> bool:
        """True if the call may run concurrently with other calls: it is idempotent, or refused."""
        return self.serialized[:2] not in _ALLOWING or DecisionField.IDEMPOTENT.of(self.serialized) == "1"

    @property
    def is_cacheable(self) -> bool:
        return (
            self.serialized[:2] in _ALLOWING
            and DecisionField.CACHED_FOR.of(self.serialized) != CachedFor.NOTHING
        )


def parse_batch(text: str, body: bytes) -> tuple[BatchCall, ...]:
    """Parse the guard's output for the calls of `body`. Each call has a line `GROUP|START|LENGTH`, the lines of a
    decision, and a line with `BatchCall.state_height`."""
    lines = text.split("\n")[:-1]
    calls = []
    for index in range(0, len(lines), LINES + 2):
        position, *decision, state_height = lines[index : index + LINES + 2]
        group, start, length = map(int, position.split("|"))
        call = BatchCall(
            text=body[start : start + length],
            group=group,
            serialized="\n".join(decision),
            state_height=int(state_height) if state_height else None,
        )
        calls.append(call)
    return tuple(calls)
