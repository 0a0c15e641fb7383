"""The policy schema: which requests clients may send to one kind of node, and what they cost.

Fields are the keys of the policy document (see docs/concepts/firewall.md), and pydantic validates each. Checks that involve
several fields are in `nodegate.core.policy.check`.
"""

from __future__ import annotations

import hashlib
import ipaddress
import re
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from nodegate.common.model.lanes import (
    ARCHIVE_LANE,
    BLOCKS_LANE,
    ISSUER_LANE,
    RECEIPTS_LANE,
    SUBSCRIPTIONS_LANE,
)
from nodegate.common.settings import Section
from nodegate.core.policy.patterns import parse_path, parse_pattern

Form = Literal["command", "jsonrpc", "rest"]
Class = Literal["read", "heavy", "write", "pow", "admin"]
ArgType = Literal["any", "string", "integer", "boolean", "array", "object", "quantity", "block", "duration"]

CLASS_ORDER: tuple[Class, ...] = ("read", "heavy", "write", "pow", "admin")
"""From harmless to dangerous: a batch has the class of its worst element."""

UNLISTED = "unlisted"
"""The name under which all unlisted methods are counted, so that clients cannot create counters."""

MAX_INTEGER = 2**53
"""JSON integers beyond this lose digits in nodes that read numbers as doubles (gson, JavaScript)."""

_RATE = re.compile(r"([1-9][0-9]{0,8})/(10s|1m)")
_METHOD = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:-]{0,63}")
_TOKEN = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`~-]{1,64}")
_FIELD = re.compile(r"[A-Za-z0-9_]{1,64}")
_ARG = re.compile(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")
_FEATURE = re.compile(r"[A-Za-z0-9_-]{1,32}(/[A-Za-z0-9_-]{1,16})?")
_TYPE = re.compile(r"[a-z]{1,32}/[a-z0-9.+-]{1,64}")
_PRINTABLE = re.compile(r"[\x20-\x7e]{1,200}")


class Rate(Section):
    """A rate limit in two sliding windows, one against bursts and one against crawling; None: unlimited.

    HAProxy's counters have fixed window lengths. Both always exist, so that any limit can change without a reload.
    """

    per_10s: int | None = Field(None, ge=1)
    per_1m: int | None = Field(None, ge=1)

    @property
    def bounded(self) -> bool:
        return self.per_10s is not None or self.per_1m is not None


def _parse_rate(value: Any) -> Any:
    """Parse `"20/10s"` or `["20/10s", "60/1m"]` into the fields of a Rate; a Rate or table passes unchanged."""
    if isinstance(value, Rate | Mapping):
        return value
    items = [value] if isinstance(value, str) else value
    if not isinstance(items, list | tuple):
        raise ValueError('write a rate as "COUNT/10s" or "COUNT/1m", or as a list of both')
    fields: dict[str, int] = {}
    for item in items:
        match = _RATE.fullmatch(item) if isinstance(item, str) else None
        if match is None or f"per_{match.group(2)}" in fields:
            raise ValueError(f'{item!r} is not a rate: write "COUNT/10s" or "COUNT/1m", each once')
        fields[f"per_{match.group(2)}"] = int(match.group(1))
    return fields


def _matching(expression: re.Pattern[str], expected: str) -> AfterValidator:
    def check(text: str) -> str:
        if expression.fullmatch(text) is None:
            raise ValueError(f"{text!r} is not {expected}")
        return text

    return AfterValidator(check)


def _network(text: str) -> str:
    try:
        return str(ipaddress.ip_network(text))
    except ValueError as error:
        raise ValueError(f"{text!r} is not a network such as 192.0.2.0/24 or 2001:db8::/32") from error


def _parsed_by(parse: Callable[[str], object]) -> AfterValidator:
    def check(text: str) -> str:
        parse(text)
        return text

    return AfterValidator(check)


Rates = Annotated[Rate, BeforeValidator(_parse_rate)]
MethodName = Annotated[str, _matching(_METHOD, "a method's name (letters, digits and _ . : -)")]
FieldName = Annotated[str, _matching(_FIELD, "a field name")]
Token = Annotated[str, _matching(_TOKEN, "a header's name"), AfterValidator(str.lower)]
ArgPath = Annotated[str, _matching(_ARG, "an argument such as depth, 0 or 0.fromBlock")]
Glob = Annotated[str, _matching(_PRINTABLE, "a pattern of printable ASCII, where * is anything")]
ContentType = Annotated[str, _matching(_TYPE, "a content type such as application/json")]
Feature = Annotated[str, _matching(_FEATURE, "a feature such as RemotePOW or indexer/v1")]
Network = Annotated[str, AfterValidator(_network)]
Pattern = Annotated[str, _parsed_by(parse_pattern)]
PathPattern = Annotated[str, _parsed_by(parse_path)]
KeyHash = Annotated[
    str, _matching(re.compile(r"[0-9a-f]{64}"), "the SHA-256 of a key in 64 lower-case hex digits")
]


class ItemRule(Section):
    """Constraints on each item of a list argument."""

    type: ArgType = "any"
    min_length: int | None = Field(None, ge=0)
    max_length: int | None = Field(None, ge=0)
    pattern: Pattern | None = None


class ArgRule(ItemRule):
    """Constraints on one argument. `min` and `max` limit an integer, quantity or duration (seconds); the lengths limit
    a string (bytes). `single` accepts a bare item as a list of one. `fields` are the only keys allowed in an object.
    `hint` ends the message of a refusal."""

    required: bool = False
    forbidden: bool = False
    min: int | None = Field(None, ge=-MAX_INTEGER, le=MAX_INTEGER)
    max: int | None = Field(None, ge=-MAX_INTEGER, le=MAX_INTEGER)
    one_of: tuple[Glob, ...] | None = None
    fields: tuple[FieldName, ...] | None = None
    min_items: int | None = Field(None, ge=0)
    max_items: int | None = Field(None, ge=0)
    items: ItemRule | None = None
    single: bool = False
    hint: Annotated[str, Field(max_length=200), _matching(_PRINTABLE, "a text of printable ASCII")] | None = (
        None
    )


class BlockRange(Section):
    """A limit on the distance between two block arguments. Tags count as the chain's head; if the head is unknown,
    an open range is refused because its size is unknown too."""

    start: ArgPath
    end: ArgPath
    max: int = Field(ge=0, le=MAX_INTEGER)
    unless: ArgPath | None = None  # argument that makes the range irrelevant (blockHash)
    split: int | None = Field(None, ge=0)
    """A larger range is split into parts if a node refuses it whole."""


class Price(Section):
    """The cost of a call in units: base + per_item * items + per_value * value + blocks / per_blocks."""

    base: int = Field(1, ge=0, le=1_000_000)
    per_item: Mapping[ArgPath, Annotated[int, Field(ge=1, le=100_000)]] = Field(default_factory=dict)
    per_value: Mapping[ArgPath, Annotated[int, Field(ge=1, le=100_000)]] = Field(default_factory=dict)
    per_blocks: int | None = Field(None, ge=1)  # blocks of the range for one unit


def _parse_price(value: Any) -> Any:
    return {"base": value} if isinstance(value, int) and not isinstance(value, bool) else value


Quorum = Annotated[int, Field(ge=1, le=5)]


class Method(Section):
    """One method (command, JSON-RPC method, or REST path)."""

    deny: bool = False
    restricted: bool = False
    """Only for clients with an API key, and for trusted or local non-browser clients (see `ClientRules.local`)."""
    class_: Class = Field("read", alias="class")
    cost: Annotated[Price, BeforeValidator(_parse_price)] = Field(default_factory=Price)
    rate: Rates = Field(default_factory=Rate)  # per client
    rate_overall: Rates = Field(default_factory=Rate)  # all clients together
    timeout: float = Field(10.0, gt=0, le=3600)  # seconds until 504
    concurrency: int | None = Field(None, ge=1)  # per node; None: the class's
    idempotent: bool = False
    nodes: int = Field(1, ge=1, le=9)
    """Nodes that get the call in parallel; the first good response wins (JSON-RPC)."""
    quorum: Quorum = 1
    """Nodes that must return the same response (JSON-RPC)."""
    cache: int = Field(0, ge=0, le=86_400)  # cache TTL in seconds
    final: bool = False  # responses are immutable: cache entries survive a new head
    stale: int = Field(0, ge=0, le=86_400)
    """Seconds for which a stale response may be served while it is revalidated."""
    height: FieldName | None = None
    """Response field that holds the node's height."""
    block: ArgPath | None = None
    """Argument that names a block: only responses for the latest block are cached."""
    state: ArgPath | None = None
    """Argument that names the block whose state is read: old ones are routed to nodes that have it (JSON-RPC)."""
    blocks: ArgPath | None = None
    """Argument that names the (first) block that is read: old ones are routed to nodes that have them (JSON-RPC)."""
    receipts: ArgPath | None = None
    """The same for the transaction or (first) block whose receipts or logs are read (JSON-RPC)."""
    persist: ArgPath | Literal[False] = False
    """Argument, or path segment counted from 0 (REST), that names the block, the last block of a range, or the
    transaction. Once that is final, the result goes into the persistent cache."""
    batch: bool | None = None  # allowed in a batch; None: yes, unless it has a rate limit
    args: Mapping[ArgPath, ArgRule] = Field(default_factory=dict)
    any_of: tuple[ArgPath, ...] = ()  # at least one of these must be given
    unknown_args: Literal["deny", "allow"] = "deny"
    range: BlockRange | None = None
    http: tuple[Token, ...] = ("get",)  # HTTP methods (REST)
    path: PathPattern | None = None  # decoded path (REST), such as /api/blocks/{id}
    query: bool = False  # a query string may follow the path (REST)
    types: tuple[ContentType, ...] = ()  # types that the body may have (REST); empty: any
    without_pow: MethodName | None = None
    """The method whose cost and limits apply when a block is submitted without proof of work (REST)."""
    websocket: bool | None = None  # the path accepts WebSockets (REST); None: as `head.websocket`
    token: bool = False  # needs a bearer token (JWT), and goes to the node that issued it (REST)
    history: bool = False
    """On "not found", retry on the least-pruned nodes before returning the result."""
    retry_statuses: tuple[Annotated[int, Field(ge=400, le=599)], ...] = ()
    """HTTP statuses with which one node may lack what another has: an idempotent call is retried on the others."""
    feature: Feature | None = None
    """Prefer nodes that offer this. Nodes with unknown features count as offering it, and so do all if none does."""
    feature_only: bool = False
    """Only nodes that are known to offer `feature` get the call, even if there is none."""

    subscription: bool = False
    """Handled by the gateway itself, which manages subscriptions and filters (EVM JSON-RPC)."""

    @property
    def history_lanes(self) -> tuple[str, ...]:
        """The lanes for the kinds of old data that the method reads."""
        arguments = {ARCHIVE_LANE: self.state, BLOCKS_LANE: self.blocks, RECEIPTS_LANE: self.receipts}
        return tuple(lane for lane, argument in arguments.items() if argument is not None)

    @property
    def batchable(self) -> bool:
        if self.subscription or self.feature_only:
            return False
        return not (self.rate.bounded or self.rate_overall.bounded) if self.batch is None else self.batch


class ClassLimits(Section):
    """A class's bulkhead: its concurrency limit per node, and how long further requests are queued."""

    concurrency: int | None = Field(None, ge=1)  # per node; None: the node's maxconn
    queue_timeout: float = Field(5.0, gt=0, le=600)  # seconds


class HeaderRule(Section):
    """Constraints on one header. `required` does not apply to the HTTP methods in `except_methods`."""

    required: bool = False
    forbidden: bool = False
    pattern: Pattern | None = None
    max_length: int = Field(1024, ge=1, le=16_384)
    except_methods: tuple[Token, ...] = ("options",)


class HeadRules(Section):
    """The request line and the headers."""

    http: tuple[Token, ...] = Field(("post", "options"), min_length=1)
    paths: tuple[PathPattern, ...] = Field(("/",), min_length=1)
    """For command and jsonrpc; REST has paths per method."""
    query: bool = False
    max_bytes: int = Field(8192, ge=512, le=32_768)  # all header lines together
    max_url_bytes: int | None = Field(None, ge=512, le=131_072)
    """Path and query together; HAProxy's buffers grow to hold it. None: whatever fits into them."""
    websocket: bool = False
    """Accept WebSockets. The calls in them are validated if the policy has subscriptions."""
    headers: Mapping[Token, HeaderRule] = Field(default_factory=dict)
    user_agents_denied: tuple[Glob, ...] = ()


MAX_INSPECTED_BODY_BYTES = 4_194_304
"""The largest body that the guard inspects."""


class BodyRules(Section):
    """The body as a whole."""

    max_bytes: int = Field(65_536, ge=64, le=268_435_456)
    max_depth: int = Field(8, ge=1, le=64)
    max_values: int = Field(2500, ge=16, le=100_000)  # JSON values in all: bounds the guard's work
    denied: tuple[Glob, ...] = ()  # patterns on the raw body; * is anything
    named_params: bool = False  # JSON-RPC params may be an object
    max_batch: int = Field(0, ge=0, le=1000)  # elements of a batch; 0: no batches
    split_batches: bool | Annotated[int, Field(ge=1, le=1000)] = False
    """Maximum calls per batch sent to a node; true: one at a time, false: no splitting."""
    max_cost: int = Field(10_000, ge=1, le=1_000_000_000)  # units one request may cost


class CacheRules(Section):
    """Size limits of the response cache in HAProxy's memory; 0 disables it."""

    max_answers: int = Field(50_000, ge=0, le=100_000)
    max_bytes: int = Field(67_108_864, ge=0)  # keys and responses together


class Cors(Section):
    """CORS settings. The gateway answers OPTIONS requests itself."""

    origins: tuple[Glob, ...] = ("*",)
    headers: tuple[Token, ...] = ("content-type",)
    max_age: int = Field(86_400, ge=0, le=604_800)  # seconds for which a browser caches the preflight


PRIVATE_NETWORKS = ("127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "::1/128", "fc00::/7")


class ClientRules(Section):
    """Client access. The most specific network wins. `trusted` clients are exempt from rate limits, budgets and bans,
    but never from the guard."""

    allowed: tuple[Network, ...] = ()  # empty: everybody who is not denied
    denied: tuple[Network, ...] = ()
    trusted: tuple[Network, ...] = ()
    trusted_proxies: tuple[Network, ...] = ()  # their X-Forwarded-For is trusted
    local: tuple[Network, ...] = PRIVATE_NETWORKS
    """Networks that may call restricted methods, unless the request comes from a browser or through a proxy."""
    key_required: bool = False
    max_connections: int | None = Field(None, ge=1)
    """Concurrent connections per client; None: limited only by capacity."""
    max_concurrent: int | None = Field(None, ge=1)
    """Concurrent requests per client; None: limited only by capacity."""
    max_subscriptions: int = Field(100, ge=0)  # subscriptions and filters per client at once

    @property
    def networks(self) -> Mapping[str, tuple[str, ...]]:
        return {"denied": self.denied, "trusted": self.trusted, "allowed": self.allowed}

    @property
    def max_in_flight(self) -> int:
        """Requests in flight per client. The default bounds memory: a queued request uses 9 KiB, up to 67 with its body."""
        return self.max_concurrent or 2000


class Budget(Rate):
    """Cost per client in units. A ban follows `ban_after` refusals for limits within a minute (0: never)."""

    ban_after: int = Field(100, ge=0)
    ban_seconds: int = Field(300, ge=1, le=86_400)


class ApiKey(Rate):
    """One API key, stored hashed. A None field means the same as for other clients."""

    hash: KeyHash
    methods: tuple[MethodName, ...] | None = None
    quorum: Quorum = 1  # for the methods that `quorum.is_comparable`
    disabled: bool = False


KEY_HEADER = "x-api-key"


def key_hash(secret: bytes) -> str:
    """Hash an API key for storage: SHA-256 in hex. Keys are long random strings, so no salt is needed."""
    return hashlib.sha256(secret).hexdigest()


class Policy(Section):
    """The whole document of one kind."""

    kind: MethodName
    form: Form
    default: Literal["deny", "allow"] = "deny"
    head: HeadRules = Field(default_factory=HeadRules)
    body: BodyRules = Field(default_factory=BodyRules)
    client: ClientRules = Field(default_factory=ClientRules)
    cors: Cors | None = None
    cache: CacheRules = Field(default_factory=CacheRules)
    budget: Budget = Field(default_factory=Budget)
    keys: Mapping[MethodName, ApiKey] = Field(default_factory=dict)
    classes: Mapping[Class, ClassLimits] = Field(default_factory=dict)
    unlisted: Method = Field(default_factory=Method)  # what unlisted methods get when default is allow
    methods: Mapping[MethodName, Method] = Field(default_factory=dict)

    # Hash by identity: equal policies are rarely different objects, and hashing all fields is slower than a guard decision.
    __hash__ = object.__hash__

    @model_validator(mode="after")
    def _rest_has_paths(self) -> Policy:
        if self.form == "rest":
            missing = [name for name, method in self.methods.items() if method.path is None]
            if missing:
                raise ValueError(f"methods.{missing[0]} needs a path, because the form is rest")
        lost = [
            name for name, method in self.methods.items() if method.without_pow not in {None, *self.methods}
        ]
        if lost:
            raise ValueError(f"methods.{lost[0]}.without_pow names no method")
        return self

    def method(self, name: str) -> Method:
        """The settings for a method, listed or not."""
        return self.methods.get(name, self.unlisted)

    def budget_of(self, key: str | None) -> Rate:
        """A client's budget in units; the limits of the API key named `key` override the shared ones."""
        own = self.keys.get(key or "") or self.budget
        return Rate(per_10s=own.per_10s or self.budget.per_10s, per_1m=own.per_1m or self.budget.per_1m)

    def lane(self, name: str, method: Method) -> str:
        """A method's lane (bulkhead): its own if it has a concurrency, else its class's. Each feature has one lane per
        class, and all methods that need a token share one."""
        if method.token:
            return ISSUER_LANE
        if method.subscription:
            return SUBSCRIPTIONS_LANE
        if method.concurrency is not None:
            return name
        lane = ".".join([method.class_, *(method.feature or "").split("/")]).rstrip(".")
        return f"{lane}.only" if method.feature_only else lane

    def old_lane(self, name: str, method: Method) -> str | None:
        """The lane for old data of a method with a feature, because the pool's least-pruned nodes may lack that feature."""
        if method.feature is None or not method.history_lanes:
            return None
        return f"{self.lane(name, method)}.{method.history_lanes[0]}"

    def cached(self, name: str, method: Method) -> int:
        """A method's cache TTL in seconds; 0 if the call has side effects, or only some clients may see the response."""
        limited = [key.methods for key in self.keys.values() if key.methods is not None]
        is_private = self.client.key_required and any(name not in methods for methods in limited)
        return method.cache if self.is_read(method) and not is_private else 0

    def persisted(self, method: Method) -> str | None:
        """A method's `persist`, if that has an effect: it is an idempotent read from one node."""
        is_plain = self.is_read(method) and method.idempotent and method.nodes == 1
        return method.persist if method.persist and is_plain else None

    @property
    def has_restricted_methods(self) -> bool:
        return any(
            method.restricted and not method.deny for method in (*self.methods.values(), self.unlisted)
        )

    @property
    def has_subscriptions(self) -> bool:
        return any(method.subscription and not method.deny for method in self.methods.values())

    def is_read(self, method: Method) -> bool:
        return method.class_ in {"read", "heavy"} and (self.form != "rest" or method.http == ("get",))

    def lane_concurrency(self, method: Method) -> int | None:
        """The concurrency limit per node of the method's lane; None: the node's maxconn."""
        shared = self.classes.get(method.class_)
        own = method.concurrency
        return own if own is not None else shared.concurrency if shared is not None else None
