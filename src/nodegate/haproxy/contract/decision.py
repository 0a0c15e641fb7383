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
"""Stands for the id of a batch."""

NO_ID = "*"
"""Stands for the id of a notification: a call without an id, which expects no response."""


SECOND_TRIP = 9_999_999_999
"""Instead of the limit on concurrent requests: `unlimited` in the guard's `decision.zig`."""


class Outcome(StrEnum):
    """The first two letters of a decision."""

    ALLOWED = "ok"  # allowed, in the pool's main lane
    OTHER_LANE = "ol"  # allowed, in another lane
    FAN_OUT = "os"  # allowed, but for the relay: the `Route` says why
    # Allowed, but its method is rate limited, it has a key or headers that no node gets, or no pool serves it.
    EXTRA_RULES = "oa"
    REFUSED = "no"
    PREFLIGHT = "pf"  # a browser's OPTIONS, to which the gateway responds itself
    UPGRADE = "up"  # a WebSocket that the policy allows
    SPLIT = "sp"  # a batch whose calls cannot all go to a node together
    SINGLE = "s1"  # a batch whose calls go one by one, because the client's key is limited to some methods
    LARGE = "lg"
    """an incomplete body, a batch of over 100 calls, or a URL call: the relay has to read it first"""


class Route(StrEnum):
    """The relay's handler for a request, whether HAProxy has handed it over for that handler or only for its size."""

    NODE = auto()  # none: the request returns to HAProxy, which forwards or refuses it
    BATCH = auto()  # a batch that has to be split
    LARGE_BATCH = auto()  # an allowed batch that some nodes refuse for its length
    FINALIZED = auto()  # a call or a batch whose results the persistent cache may have
    VALIDATOR = auto()  # validator registrations, and the block requests that depend on them
    QUORUM = auto()  # `DecisionField.NODES` nodes must agree on the response
    BROADCAST = auto()  # a JSON-RPC call for `DecisionField.NODES` nodes at once
    REST_BROADCAST = auto()  # the same for a REST request
    IRI_TRANSACTIONS = auto()  # a long list of transactions, some of which a node may lack
    NOTIFICATION = auto()  # a call that expects no response
    FINALITY = auto()  # a call for the `safe` or `finalized` block, which must not go back
    BLOCK_RANGE = auto()  # a range of blocks that some nodes refuse for its length
    URL_CALL = auto()  # a GET that has to be translated to JSON-RPC (`url_calls`); only with `Outcome.LARGE`
    HELD = auto()  # a read whose response is often large; HAProxy decides whether the relay gets it


class Span(NamedTuple):
    start: int
    length: int


class DecisionField(Enum):
    """The fields of the first line; numbers are zero-padded. Only allowed requests have more than the first three."""

    CONCURRENT = Span(2, 10)  # the account's limit on concurrent requests
    BUDGET_10S = Span(12, 10)  # cost units
    BUDGET_1M = Span(22, 10)
    IDEMPOTENT = Span(32, 1)  # 1 if the call may be retried
    CACHED_FOR = Span(33, 1)  # `CachedFor`
    RULES = Span(34, 1)  # `Rules`
    OTHER_LANE = Span(35, 1)  # 1 for all lanes but `read`
    NEWEST_BLOCK = Span(36, 16)  # the newest block needed, if some nodes may lack it; else 0, or `ANY_BLOCK`
    COST = Span(52, 10)
    TIMEOUT = Span(62, 7)  # ms
    BATCH_SIZE = Span(69, 4)  # calls in the batch
    CLIENT_10S = Span(73, 10)  # calls per client; 0: no limit
    CLIENT_1M = Span(83, 10)
    ALL_10S = Span(93, 10)  # calls of all clients
    ALL_1M = Span(103, 10)
    NODES = Span(113, 1)  # how many nodes get the call at once
    KEY = Span(114, 0)  # POLICY/METHOD, to the end of the line

    def of(self, line: str) -> str:
        start, length = self.value
        return line[start : start + length] if length else line[start:]


ANY_BLOCK = 10**15 - 2
"""Instead of a block number: the call names its subject by hash, so it may be in any block."""

PENDING_BLOCK = 10**15 - 1
"""Instead of a block number: the call reads pending state."""

REQUIRED_BLOCK = 10**15
"""Added to the last block of a range: a node without that block must not serve the call."""


class CachedFor(StrEnum):
    """How long a cached response stays valid."""

    NOTHING = "0"  # not cached
    HEAD = "h"  # until the pool's head moves
    CHAIN = "c"  # until the pool gets another chain
    CALLS = "b"  # each call of the batch has its own cache entry
    SOME = "p"  # only some calls of the batch are cacheable


class Rules(StrEnum):
    """Which of HAProxy's optional rules an allowed request needs."""

    BY_OUTCOME = "0"  # none, or with `Outcome.EXTRA_RULES` all but the rate limits
    NONE = "n"  # none, if the relay gets it: only with `Route.FINALIZED` or `Route.HELD`
    RATE_LIMITS = "1"  # all: the method has its own rate limits
    KEY = "k"  # only those for an API key
    ENCODING = "e"  # only those for an Accept-Encoding that the guard cannot inflate
    KEY_AND_ENCODING = "b"


class TrustNeed(StrEnum):
    """The log field `trust`: which nodes may serve a request. Without it, all may."""

    PREFERRED = auto()  # a third party only while no trusted node can take it
    ONLY = auto()


class Part(StrEnum):
    """What HAProxy's rules extract from a decision, each with the converter `lua.nodegate_PART`."""

    # Numbers: the `DecisionField` of the same name.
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

    # Strings.
    KEY = auto()  # `DecisionField.KEY`
    REASON = auto()  # `RefusalField.REASON`
    ID = auto()  # line 2
    CALL = auto()  # line 3
    CLIENT = auto()  # line 4
    ROUTE = auto()  # line 5
    ACCOUNT = auto()  # line 6
    CLIENT_ID = auto()  # derived from lines 4 and 6: see `nodegate.common.model.clients`
    API_KEY = auto()  # this and the next three: the fields of line 3, in their order
    METHOD = auto()
    CLASS = auto()
    LANE = auto()

    # Absent unless they apply, because presence is HAProxy's cheapest condition.
    PLAIN = auto()  # `KEY`, if the request needs no further rules but those for `CACHED` and `ENCODING`
    MAIN = auto()  # it is plain, and uses the pool's main lane
    CACHED = auto()  # it is plain and cacheable
    READY = auto()  # it is plain, not cacheable, and has no `ENCODING`
    ONLY_KEYED = auto()  # `KEY`, if it needs only the rules for its API key
    KEY_CLIENT_ID = auto()  # `CLIENT_ID`, if it has a valid API key and is not trusted
    KEY_SESSION = auto()  # `key:NAME`, if the addresses of its key share a session: see `keys/sessions.zig`
    UNCROWDED_KEY = auto()  # the same, also while the key has only one address
    ENCODING = auto()  # it may accept br or zstd, which the guard cannot inflate
    SPLITTABLE = auto()  # it is a batch of reads with cacheable calls
    IDEMPOTENT = auto()  # it may be retried
    NEWEST = auto()  # `DecisionField.NEWEST_BLOCK`, unless that is 0
    TRUST = auto()  # its `TrustNeed`


class RefusalField(IntEnum):
    """The `|`-separated fields of a refusal's first line, counted from 1. The first is `no` with the limits."""

    RULE = 2
    STATUS = 3
    METHOD = 4  # `-` if unknown, or unsafe to log
    CODE = 5  # JSON-RPC's
    REASON = 6  # the rest of the line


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
    """`Rules.NONE`, for a request on its way to the relay."""
    other_lane: bool = False
    newest_block: int = 0
    timeout_ms: int
    batch_size: int = 1
    rates: MethodRates = MethodRates()
    nodes: int = 1
    rate_key: str


class Refusal(Struct, frozen=True, kw_only=True):
    """Why a request is refused. `status` is HTTP's, `code` JSON-RPC's; `method` is None if unknown or unsafe to log."""

    rule: str
    status: int
    method: str | None = None
    code: int
    reason: str


class CallSummary(Struct, frozen=True, kw_only=True):
    """The call as the access log records it; `-` stands for unknown. `calls` is what an API key is charged: `METHOD CALLS UNITS`
    for each method of a mixed batch, `-` for nothing, and otherwise empty. `traceparent` is that header, if it is
    valid; the log field `trace` is its trace id."""

    method: str = "-"
    class_: str = "-"
    lane: str = "-"
    calls: str = ""
    traceparent: str = ""
    trust: TrustNeed | None = None
    cost: int = 0


_LIMITS = (DecisionField.CONCURRENT, DecisionField.BUDGET_10S, DecisionField.BUDGET_1M)
_RATES = (DecisionField.CLIENT_10S, DecisionField.CLIENT_1M, DecisionField.ALL_10S, DecisionField.ALL_1M)
_ALLOWING = frozenset({Outcome.ALLOWED, Outcome.OTHER_LANE, Outcome.FAN_OUT, Outcome.EXTRA_RULES})


class Decision(Struct, frozen=True, kw_only=True):
    """The guard's decision on one request. `allowed` is set if it may go to a node, `refusal` if it is refused, and
    neither for other outcomes. `key` is the name of the API key, or `-`. The module describes the other fields."""

    outcome: Outcome
    route: Route = Route.NODE
    limits: AccountLimits
    allowed: AllowedCall | None = None
    refusal: Refusal | None = None
    id: str = ""
    call: CallSummary = CallSummary()
    key: str = "-"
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
        """The text for charging `cost` units, and logging a cache hit."""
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
        """For the requests into which a call with `Outcome.FAN_OUT` fans out. They bypass the head cache unless `cached`,
        and are not counted against the method's rate limits if the call was."""
        allowed = self.allowed
        if allowed and not cached and allowed.cached_for is not CachedFor.NOTHING:
            allowed = replace(allowed, cached_for=CachedFor.NOTHING)
        if allowed and rates_counted:
            allowed = replace(allowed, rate_limited=False)
        return replace(self, outcome=Outcome.EXTRA_RULES, allowed=allowed)

    def as_second_trip(self) -> Self:
        """For a request that has already counted for its concurrency and for a public key's address limits."""
        return replace(self, limits=self.limits._replace(concurrent=SECOND_TRIP))

    def without_extra_rules(self) -> Self:
        """For an `admitted` request without an API key, whose headers HAProxy has sanitised: it takes the short way
        through HAProxy's rules, unless it has yet to be counted against its method's rate limits."""
        if self.allowed is None or self.allowed.rate_limited:
            return self
        outcome = Outcome.OTHER_LANE if self.allowed.other_lane else Outcome.ALLOWED
        return replace(self, outcome=outcome, allowed=replace(self.allowed, skips_rules=False))

    def without_retries(self) -> Self:
        """For one of several copies of a call, each of which is meant for its own node."""
        return replace(self, allowed=self.allowed and replace(self.allowed, idempotent=False))

    def uncached(self) -> Self:
        """Bypass the head cache. A large body has to, because HAProxy holds only its beginning."""
        return replace(self, allowed=self.allowed and replace(self.allowed, cached_for=CachedFor.NOTHING))

    def without_cost(self) -> Self:
        """For a retry, or a further request, on behalf of a call that has already been charged."""
        call = replace(self.call, calls="" if self.key == "-" else "-", cost=0)
        return replace(self, allowed=self.allowed and replace(self.allowed, rate_limited=False), call=call)

    def requiring(self, height: int) -> Self:
        """Let only a node that has block `height` serve an allowed call. HAProxy waits briefly for one."""
        if self.allowed is None or not height:
            return self
        newest = max(self.allowed.newest_block, REQUIRED_BLOCK + height)
        return replace(self, allowed=replace(self.allowed, newest_block=newest))

    def in_lane(self, lane: str) -> Self:
        """Route the request to `lane`, which is not the pool's main lane."""
        allowed = self.allowed and replace(self.allowed, other_lane=True)
        return replace(self, allowed=allowed, call=replace(self.call, lane=lane))

    def for_follow_up(self, other: Decision) -> Self:
        """For a free call that completes this one's result, and so needs the same trust. `other` is the decision on its body."""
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
        return follow_up.without_cost().as_second_trip()


# The first and third lines of most decisions repeat, and the relay reads and writes them for every request.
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
    """The name of the API key, and the call."""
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


def internal_call_line(method: str, *, timeout: int, idempotent: bool = True) -> str:
    """The first line for one of the gateway's own calls, which is free. `timeout` is in ms."""
    allowed = AllowedCall(idempotent=idempotent, timeout_ms=timeout, rate_key=f"/{method}")
    unlimited = AccountLimits(*(10**field.value.length - 1 for field in _LIMITS))
    return _first_line(Outcome.ALLOWED, unlimited, allowed, None, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchCall:
    """One call of a body, with the guard's decision on it alone. Adjacent calls of one `group` may go to a node together.

    Parsing a thousand decisions would block the event loop, so the other properties read only the field they need."""

    text: bytes
    group: int
    serialized: str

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
        """True if it may run concurrently with other calls: it is idempotent, or refused."""
        return self.serialized[:2] not in _ALLOWING or DecisionField.IDEMPOTENT.of(self.serialized) == "1"

    @property
    def is_cacheable(self) -> bool:
        return (
            self.serialized[:2] in _ALLOWING
            and DecisionField.CACHED_FOR.of(self.serialized) != CachedFor.NOTHING
        )


def parse_batch(text: str, body: bytes) -> tuple[BatchCall, ...]:
    """Parse the guard's output for the calls of `body`: for each one, `GROUP|START|LENGTH` and a decision."""
    lines = text.split("\n")[:-1]
    calls = []
    for index in range(0, len(lines), 1 + LINES):
        group, start, length = map(int, lines[index].split("|"))
        serialized = "\n".join(lines[index + 1 : index + 1 + LINES])
        calls.append(BatchCall(text=body[start : start + length], group=group, serialized=serialized))
    return tuple(calls)
