"""A policy as frozen values: what clients of one kind of node may ask, at what price.

The fields are the keys of the policy document (see docs/policies.md); pydantic reports what is wrong with
each. Rules that need more than one field are findings of `nodegate.core.policy.check`.
"""

from __future__ import annotations

import hashlib
import ipaddress
import re
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from nodegate.common.model.lanes import ISSUER_LANE, SUBSCRIPTIONS_LANE
from nodegate.common.settings import Section
from nodegate.core.policy.patterns import parse_path, parse_pattern

Form = Literal["command", "jsonrpc", "rest"]
Class = Literal["read", "heavy", "write", "pow", "admin"]
ArgType = Literal["any", "string", "integer", "boolean", "array", "object", "quantity", "block", "duration"]

CLASS_ORDER: tuple[Class, ...] = ("read", "heavy", "write", "pow", "admin")
"""From harmless to dangerous: a batch has the class of its worst element."""

UNLISTED = "unlisted"
"""What a method is called that the policy does not name: clients must not make up counters."""

MAX_INTEGER = 2**53
"""JSON integers beyond this lose digits in nodes that read numbers as doubles (gson, JavaScript)."""

_RATE = re.compile(r"([1-9][0-9]{0,8})/(10s|1m)")
_METHOD = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:-]{0,63}")
_TOKEN = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`~-]{1,64}")
_MEMBER = re.compile(r"[A-Za-z0-9_]{1,64}")
_ARG = re.compile(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")
_FEATURE = re.compile(r"[A-Za-z0-9_-]{1,32}(/[A-Za-z0-9_-]{1,16})?")
_TYPE = re.compile(r"[a-z]{1,32}/[a-z0-9.+-]{1,64}")
_PRINTABLE = re.compile(r"[\x20-\x7e]{1,200}")


class Rate(Section):
    """Requests in sliding windows; None: no limit in that window.

    Two windows only, because HAProxy's counters have fixed windows: the short one stops bursts, the long
    one crawling. Both exist from the start, so that any number can change without a reload.
    """

    per_10s: int | None = Field(None, ge=1)
    per_1m: int | None = Field(None, ge=1)

    @property
    def bounded(self) -> bool:
        return self.per_10s is not None or self.per_1m is not None


def _read_rate(value: Any) -> Any:
    """`"20/10s"` or `["20/10s", "60/1m"]` as the fields of a Rate; other shapes go through unchanged."""
    if isinstance(value, Rate | Mapping):
        return value
    items = [value] if isinstance(value, str) else value
    if not isinstance(items, list | tuple):
        raise ValueError('write a rate as "COUNT/10s" or "COUNT/1m", or as a list of both')
    fields: dict[str, int] = {}
    for item in items:
        found = _RATE.fullmatch(item) if isinstance(item, str) else None
        if found is None or f"per_{found.group(2)}" in fields:
            raise ValueError(f'{item!r} is not a rate: write "COUNT/10s" or "COUNT/1m", each once')
        fields[f"per_{found.group(2)}"] = int(found.group(1))
    return fields


def _matching(expression: re.Pattern[str], words: str) -> AfterValidator:
    def check(text: str) -> str:
        if expression.fullmatch(text) is None:
            raise ValueError(f"{text!r} is not {words}")
        return text

    return AfterValidator(check)


def _network(text: str) -> str:
    try:
        return str(ipaddress.ip_network(text))
    except ValueError as error:
        raise ValueError(f"{text!r} is not a network such as 192.0.2.0/24 or 2001:db8::/32") from error


def _read_by(parse: Callable[[str], object]) -> AfterValidator:
    def check(text: str) -> str:
        parse(text)
        return text

    return AfterValidator(check)


Rates = Annotated[Rate, BeforeValidator(_read_rate)]
MethodName = Annotated[str, _matching(_METHOD, "a method's name (letters, digits and _ . : -)")]
FieldName = Annotated[str, _matching(_MEMBER, "the name of a member")]
Token = Annotated[str, _matching(_TOKEN, "a header's name"), AfterValidator(str.lower)]
ArgPath = Annotated[str, _matching(_ARG, "an argument such as depth, 0 or 0.fromBlock")]
Glob = Annotated[str, _matching(_PRINTABLE, "a pattern of printable ASCII, where * is anything")]
ContentType = Annotated[str, _matching(_TYPE, "a content type such as application/json")]
Feature = Annotated[str, _matching(_FEATURE, "a feature such as RemotePOW or indexer/v1")]
Network = Annotated[str, AfterValidator(_network)]
Pattern = Annotated[str, _read_by(parse_pattern)]
PathPattern = Annotated[str, _read_by(parse_path)]
KeyHash = Annotated[
    str, _matching(re.compile(r"[0-9a-f]{64}"), "the SHA-256 of a key in 64 lower-case hex digits")
]


class ItemRule(Section):
    """What every item of a list argument must be."""

    type: ArgType = "any"
    min_length: int | None = Field(None, ge=0)
    max_length: int | None = Field(None, ge=0)
    pattern: Pattern | None = None


class ArgRule(ItemRule):
    """What one argument must be. `min` and `max` bound an integer, a quantity or a duration (seconds), the lengths
    (bytes) a string, the items a list; `single` lets one bare item stand for a list of one. `fields` are the only
    names that an object may have."""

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


class BlockRange(Section):
    """The distance between two block arguments. Tags count as the chain's head; without a known head an
    open range is refused, because its size cannot be known."""

    start: ArgPath
    end: ArgPath
    max: int = Field(ge=0, le=MAX_INTEGER)
    unless: ArgPath | None = None  # argument that makes the range irrelevant (blockHash)
    split: int | None = Field(None, ge=0)
    """A longer range is asked for in parts where a node refuses it as a whole."""


class Price(Section):
    """What a call costs, in units: base + per_item * items + per_value * value + blocks / per_blocks."""

    base: int = Field(1, ge=0, le=1_000_000)
    per_item: Mapping[ArgPath, Annotated[int, Field(ge=1, le=100_000)]] = Field(default_factory=dict)
    per_value: Mapping[ArgPath, Annotated[int, Field(ge=1, le=100_000)]] = Field(default_factory=dict)
    per_blocks: int | None = Field(None, ge=1)  # blocks of the range for one unit


def _read_price(value: Any) -> Any:
    return {"base": value} if isinstance(value, int) and not isinstance(value, bool) else value


class Method(Section):
    """One method (command, JSON-RPC method, or REST path)."""

    deny: bool = False
    restricted: bool = False
    """Only for clients with an API key, and for trusted or local ones that are no browser (see `ClientRules.local`)."""
    class_: Class = Field("read", alias="class")
    cost: Annotated[Price, BeforeValidator(_read_price)] = Field(default_factory=Price)
    rate: Rates = Field(default_factory=Rate)  # per client
    rate_overall: Rates = Field(default_factory=Rate)  # all clients together
    timeout: float = Field(10.0, gt=0, le=3600)  # seconds until 504
    concurrency: int | None = Field(None, ge=1)  # at once per node; None: the class's
    idempotent: bool = False
    nodes: int = Field(1, ge=1, le=9)
    """Nodes that get a call at once; the first good answer counts (JSON-RPC)."""
    cache: int = Field(0, ge=0, le=86_400)  # seconds an answer may be served again
    final: bool = False  # answers cannot change any more: they outlast the pool's head
    stale: int = Field(0, ge=0, le=86_400)
    """Seconds an older answer may be served while a node is asked again."""
    height: FieldName | None = None
    """Member of an answer that tells the node's height."""
    block: ArgPath | None = None
    """Argument that names a block: only answers about the latest one are served again."""
    state: ArgPath | None = None
    """Argument that names the block whose state is read: calls for old ones go to nodes that have it (JSON-RPC)."""
    blocks: ArgPath | None = None
    """Argument that names the block, or the first of several, that is read: calls for those that some nodes lack go to others (JSON-RPC)."""
    receipts: ArgPath | None = None
    """Argument that names the transaction, the block, or the first of several, whose receipts or logs are read: the same (JSON-RPC)."""
    batch: bool | None = None  # may stand in a batch; None: yes, unless it has a rate
    args: Mapping[ArgPath, ArgRule] = Field(default_factory=dict)
    any_of: tuple[ArgPath, ...] = ()  # at least one of these must be given
    unknown_args: Literal["deny", "allow"] = "deny"
    range: BlockRange | None = None
    http: tuple[Token, ...] = ("get",)  # HTTP methods (REST)
    path: PathPattern | None = None  # decoded path (REST), such as /api/blocks/{id}
    query: bool = False  # a query string may follow the path (REST)
    types: tuple[ContentType, ...] = ()  # types that the body may have (REST); empty: any
    without_pow: MethodName | None = None
    """The method as which a posted block counts that the node has to do the work for (REST)."""
    websocket: bool | None = None  # the path takes WebSockets (REST); None: as the head's key says
    token: bool = False  # needs a bearer token (JWT), and goes to the node that issued it (REST)
    history: bool = False
    """That a node has nothing counts only if those with the longest history have nothing either."""
    feature: Feature | None = None  # what a node must offer to get these requests; None: any node does

    subscription: bool = False
    """The gateway itself answers: it has subscriptions and filters of its own (JSON-RPC of EVM nodes)."""

    @property
    def batchable(self) -> bool:
        if self.subscription:
            return False
        return not (self.rate.bounded or self.rate_overall.bounded) if self.batch is None else self.batch


class ClassLimits(Section):
    """A class's bulkhead: how many of its requests one node serves at once, and how long others wait."""

    concurrency: int | None = Field(None, ge=1)  # at once per node; None: the node's maxconn
    queue_timeout: float = Field(5.0, gt=0, le=600)  # seconds to wait for a free place


class HeaderRule(Section):
    """What one header must be. `except_methods` are HTTP methods for which `required` does not count."""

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
    """Take WebSockets; the gateway guards the calls in them where the policy has subscriptions."""
    headers: Mapping[Token, HeaderRule] = Field(default_factory=dict)
    user_agents_denied: tuple[Glob, ...] = ()


LONGEST_READ = 4_194_304
"""Bytes of a body that the guard reads at most."""


class BodyRules(Section):
    """The body as a whole."""

    max_bytes: int = Field(65_536, ge=64, le=268_435_456)
    max_depth: int = Field(8, ge=1, le=64)
    max_values: int = Field(2500, ge=16, le=100_000)  # JSON values in all: bounds the guard's work
    denied: tuple[Glob, ...] = ()  # patterns on the raw body; * is anything
    named_params: bool = False  # JSON-RPC params may be an object
    max_batch: int = Field(0, ge=0, le=1000)  # elements of a batch; 0: no batches
    split_batches: bool | Annotated[int, Field(ge=1, le=1000)] = False
    """Calls of a batch that a node gets together; true: one by one, false: any number."""
    max_cost: int = Field(10_000, ge=1, le=1_000_000_000)  # units one request may cost


class CacheRules(Section):
    """How much of HAProxy's memory answers may take that are served again. 0: none are."""

    max_answers: int = Field(500, ge=0, le=100_000)
    max_bytes: int = Field(16_777_216, ge=0)  # questions and answers together


class Cors(Section):
    """What browsers are told; the gateway answers OPTIONS itself, no node is asked."""

    origins: tuple[Glob, ...] = ("*",)
    headers: tuple[Token, ...] = ("content-type",)
    max_age: int = Field(86_400, ge=0, le=604_800)  # seconds a browser remembers the answer


PRIVATE_NETWORKS = ("127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "::1/128", "fc00::/7")


class ClientRules(Section):
    """Who may come. The most specific network decides; `trusted` clients are exempt from rates, budgets
    and bans, never from the guard."""

    allowed: tuple[Network, ...] = ()  # empty: everybody who is not denied
    denied: tuple[Network, ...] = ()
    trusted: tuple[Network, ...] = ()
    trusted_proxies: tuple[Network, ...] = ()  # whose X-Forwarded-For is believed
    local: tuple[Network, ...] = PRIVATE_NETWORKS
    """Networks that may call restricted methods, unless the request comes from a browser or through a proxy."""
    key_required: bool = False
    max_connections: int | None = Field(None, ge=1)
    """Connections per client at once; None: as many as there is room for."""
    max_concurrent: int | None = Field(None, ge=1)
    """Requests per client at once; None: as many as there is room for."""
    max_subscriptions: int = Field(100, ge=0)  # subscriptions and filters per client at once

    @property
    def networks(self) -> Mapping[str, tuple[str, ...]]:
        return {"denied": self.denied, "trusted": self.trusted, "allowed": self.allowed}

    @property
    def most_at_once(self) -> int:
        """Requests that one client may have under way. Where no number is set, memory bounds them: each that waits takes 9 KiB, and
        up to 67 with its body."""
        return self.max_concurrent or 2000


class Budget(Rate):
    """Cost per client in units. A ban follows `ban_after` refusals for limits within a minute (0: never)."""

    ban_after: int = Field(100, ge=0)
    ban_seconds: int = Field(300, ge=1, le=86_400)


class ApiKey(Rate):
    """One API key, stored hashed; None: as everybody."""

    hash: KeyHash
    methods: tuple[MethodName, ...] | None = None
    disabled: bool = False


KEY_HEADER = "x-api-key"


def key_hash(secret: bytes) -> str:
    """How an API key is stored: SHA-256 in hex. Keys are long random strings, so no salt is needed."""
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

    # Two that are equal are rarely the same one, and to read all of it takes longer than a verdict.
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
        """What holds for calls of a method, listed or not."""
        return self.methods.get(name, self.unlisted)

    def budget_of(self, key: str | None) -> Rate:
        """The units that a client may spend; the numbers of the API key of this name replace the shared ones."""
        own = self.keys.get(key or "") or self.budget
        return Rate(per_10s=own.per_10s or self.budget.per_10s, per_1m=own.per_1m or self.budget.per_1m)

    def lane(self, name: str, method: Method) -> str:
        """The bulkhead a method goes through: its own if it has a concurrency, else its class's. What only some nodes
        offer has one for each class, and all that needs a token has one together."""
        if method.token:
            return ISSUER_LANE
        if method.subscription:
            return SUBSCRIPTIONS_LANE
        if method.concurrency is not None:
            return name
        return ".".join([method.class_, *(method.feature or "").split("/")]).rstrip(".")

    def cached(self, name: str, method: Method) -> int:
        """Seconds for which answers to a method are served again; 0 where the call does something, and where only some
        clients may know the answer."""
        limited = [key.methods for key in self.keys.values() if key.methods is not None]
        is_private = self.client.key_required and any(name not in methods for methods in limited)
        return method.cache if self.is_read(method) and not is_private else 0

    @property
    def has_subscriptions(self) -> bool:
        return any(method.subscription and not method.deny for method in self.methods.values())

    def is_read(self, method: Method) -> bool:
        return method.class_ in {"read", "heavy"} and (self.form != "rest" or method.http == ("get",))

    def lane_concurrency(self, method: Method) -> int | None:
        """How many calls of the method's lane one node serves at once; None: the node's maxconn."""
        shared = self.classes.get(method.class_)
        own = method.concurrency
        return own if own is not None else shared.concurrency if shared is not None else None
