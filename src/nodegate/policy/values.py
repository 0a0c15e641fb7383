"""The policy schema: which requests clients may send to one kind of node, and what they cost. Pure.

Fields are the keys of the policy document, and pydantic validates each. Checks that involve several fields are in
`nodegate.policy.check`. The docstrings of tables and fields are the text of docs/reference/policy-keys.md; their
links are relative to docs/.
"""

from __future__ import annotations

import hashlib
import ipaddress
import re
from collections.abc import Callable, Collection, Mapping
from typing import Annotated, Any, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, JsonValue, model_validator

from nodegate.base.net.origins import normal_origin
from nodegate.model.clients import DEFAULT_MAX_CONCURRENT
from nodegate.model.lanes import (
    ARCHIVE_LANE,
    BLOCKS_LANE,
    ISSUER_LANE,
    RECEIPTS_LANE,
    SUBSCRIPTIONS_LANE,
)
from nodegate.policy.error_table import ErrorRule
from nodegate.policy.patterns import parse_path, parse_pattern
from nodegate.settings.checks import Section

Form = Literal["command", "jsonrpc", "rest"]
Class = Literal["read", "heavy", "write", "pow", "admin"]
ArgType = Literal[
    "any",
    "string",
    "text",
    "integer",
    "decimal",
    "boolean",
    "array",
    "object",
    "quantity",
    "block",
    "duration",
]

CLASS_ORDER: tuple[Class, ...] = ("read", "heavy", "write", "pow", "admin")
"""The classes of methods, from harmless to dangerous. A batch has the class of its most dangerous call."""

UNLISTED = "unlisted"
"""The method name under which statistics count all methods that the policy does not list. With their real names, a
client could create any number of counters by inventing methods."""

MAX_INTEGER = 2**53
"""The largest integer that a policy may use as a bound. Larger JSON integers lose digits in nodes that read numbers
as doubles (gson, JavaScript)."""

_RATE = re.compile(r"([1-9][0-9]{0,8})/(10s|1m)")
_METHOD = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:-]{0,63}")
_TOKEN = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`~-]{1,64}")
_FIELD = re.compile(r"[A-Za-z0-9_]{1,64}")
_HEIGHT_FIELDS = re.compile(r"[A-Za-z0-9_]{1,64}([.,][A-Za-z0-9_]{1,64}){0,7}")
_PARAMETER = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}(\|[A-Za-z_][A-Za-z0-9_]{0,63}){0,3}")
_HEAD_REQUEST = re.compile(r"[A-Za-z0-9_./:-]{1,200}")
_ARG = re.compile(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")
_FEATURE = re.compile(r"[A-Za-z0-9_-]{1,32}(/[A-Za-z0-9_-]{1,16})?")
_TYPE = re.compile(r"[a-z]{1,32}/[a-z0-9.+-]{1,64}")
_PRINTABLE = re.compile(r"[\x20-\x7e]{1,200}")


class Rate(Section):
    """A rate limit in two sliding windows, one against bursts and one against crawling; None: unlimited.

    The windows are always 10 seconds and one minute long, because HAProxy can change a counter's window only by a
    reload. HAProxy counts both even if one has no limit, so that setting a limit needs no reload either.
    """

    per_10s: int | None = Field(None, ge=1)
    """Limit for a sliding window of 10 seconds."""
    per_1m: int | None = Field(None, ge=1)
    """Limit for a sliding window of one minute."""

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
HeightFields = Annotated[
    str, _matching(_HEIGHT_FIELDS, "a field such as slot or status.index, or several with commas")
]
Parameter = Annotated[str, _matching(_PARAMETER, "an argument's name, or several such as verbosity|verbose")]
HeadRequest = Annotated[str, _matching(_HEAD_REQUEST, "a method's name or a path")]
Token = Annotated[str, _matching(_TOKEN, "a header's name"), AfterValidator(str.lower)]
ArgPath = Annotated[str, _matching(_ARG, "an argument such as depth, 0 or 0.fromBlock")]
Glob = Annotated[str, _matching(_PRINTABLE, "a pattern of printable ASCII, where * is anything")]
Text = Annotated[str, _matching(_PRINTABLE, "a text of printable ASCII")]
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
    """Type of the value. A `quantity` is a hex number such as `"0x1a"`, a `block` is a quantity or a tag such as
    `"latest"`, and a `duration` is written as in Go, such as `"1m30s"`. A `decimal` is a number that is not negative,
    such as `"26"` or `26`. A `text` is a string that may have JSON escapes, whose length is measured before they are
    decoded."""
    min_length: int | None = Field(None, ge=0)
    """Minimum length of a string in bytes."""
    max_length: int | None = Field(None, ge=0)
    """Maximum length of a string in bytes."""
    pattern: Pattern | None = None
    """[Pattern](#patterns) that a string must match."""


class ArgRule(ItemRule):
    """Constraints on one argument of a method.

    The argument's name is a JSON field, such as `depth`. For JSON-RPC, it is a position, such as `0`, or a field of
    the object at that position, such as `"0.fromBlock"`. For JSON-RPC, `null` counts as omitted. For IRI, `null` is
    refused, because the node fails on it.
    """

    required: bool = False
    """Refuse calls that omit this argument."""
    forbidden: bool = False
    """Refuse calls that give this argument."""
    min: int | None = Field(None, ge=-MAX_INTEGER, le=MAX_INTEGER)
    """Minimum of an integer or a quantity, or of a duration in seconds. If the argument's `type` is `any`, setting this
    also limits it to integers and quantities."""
    max: int | None = Field(None, ge=-MAX_INTEGER, le=MAX_INTEGER)
    """Maximum of an integer or a quantity, or of a duration in seconds. If the argument's `type` is `any`, setting this
    also limits it to integers and quantities."""
    clamped_at: int | None = Field(None, ge=0, le=MAX_INTEGER)
    """For an argument that is a count: the value to which the node reduces any greater count. `cost.per_value` charges
    for no more than this value either. The count may be an integer, a quantity or a string of decimal digits."""
    one_of: tuple[Glob, ...] | None = None
    """The only strings that are allowed."""
    fields: tuple[FieldName, ...] | None = None
    """The only fields that an object may have."""
    min_items: int | None = Field(None, ge=0)
    """Minimum number of items in a list."""
    max_items: int | None = Field(None, ge=0)
    """Maximum number of items in a list."""
    items: ItemRule | None = None
    single: bool = False
    """Accept a single item in place of a list of one."""
    encoding: Literal["base64", "hex"] | None = None
    """The encoding of a binary argument in JSON-RPC. If a client gives the argument in a URL (`head.url_calls`), the
    gateway converts it to this encoding."""
    hint: Annotated[str, Field(max_length=200), _matching(_PRINTABLE, "printable ASCII")] | None = None
    """Text to append to the error message when the argument is refused."""


class BlockRange(Section):
    """A limit on the number of blocks between two arguments, as in `eth_getLogs`. A missing end, or a tag such as
    `latest`, counts as the pool's head. While the head is unknown, such a range is refused, because its size is
    unknown too."""

    start: ArgPath
    """Argument that names the first block."""
    end: ArgPath
    """Argument that names the last block."""
    max: int = Field(ge=0, le=MAX_INTEGER)
    """Maximum number of blocks that a call's range may span. Calls for more are refused."""
    unless: ArgPath | None = None
    """Argument that replaces the block range, such as `"0.blockHash"` in `eth_getLogs`. If a call gives it, the range
    is not checked."""
    split: int | None = Field(None, ge=0)
    """If a node or provider refuses a call whose range has more blocks than this, the gateway requests the range in
    smaller parts and merges the results."""


class Price(Section):
    """A cost in compute units that depends on the arguments. It is the sum of the following parts."""

    base: int = Field(1, ge=0, le=1_000_000)
    """Compute units that every call costs, whatever its arguments."""
    per_item: Mapping[ArgPath, Annotated[int, Field(ge=1, le=100_000)]] = Field(default_factory=dict)
    """Units for each item of a list argument, such as `{ hashes = 2 }`."""
    per_value: Mapping[ArgPath, Annotated[int, Field(ge=1, le=100_000)]] = Field(default_factory=dict)
    """Units that are multiplied by the value of a numeric argument, such as `{ depth = 10 }`."""
    per_blocks: int | None = Field(None, ge=1)
    """Number of blocks that cost one more compute unit, for a method with a block `range`. With 100, a range of 1,000
    blocks adds 10 units."""


def _parse_price(value: Any) -> Any:
    if isinstance(value, int) and not isinstance(value, bool):
        return {"base": value}
    return value


class Partial(Section):
    """How to recognise a result from which a node has silently omitted parts, such as pruned events. The relay checks
    the whole response for the fields and strings given here and in the method's `not_found`, and retries on [nodes with
    more history](concepts/missing-data.md). Strings are written as in `not_found`. JSON-RPC over HTTP only."""

    fields: Mapping[ArgPath, FieldName] = Field(default_factory=dict)
    """By argument, the field that it requests for each item of the result, such as `{ "1.showEvents" = "events" }`. If
    the argument is given and not `false`, an item without that field is incomplete, unless it has an `error`."""
    options: tuple[ArgPath, ...] = ()
    """Boolean arguments with which a client requests parts of the result that a node may have pruned. The relay looks
    for the strings only if one of them is `true`. The default is the arguments in `fields`, or else any call."""
    texts: tuple[Text, ...] = ()
    """Strings in a result which show that the node has pruned a part of it."""
    index_texts: tuple[Text, ...] = ()
    """Strings in a result which mean either that an entry does not exist, or that the node's index begins too late
    to have it."""
    cursor: ArgPath | None = None
    """For a paginated result, the argument that names the item before the page. A page that may begin before a
    node's oldest data is requested from the least-pruned nodes first."""
    cursor_is_height: bool = False
    """Set it if the pagination cursor is a block height. Otherwise the cursor is taken for an item's id, and the pages
    are assumed to come from the node's indexes."""
    descending: ArgPath | None = None
    """Argument that is `true` if the page lists newer items first."""
    last_page: Text | None = None
    """String in a result that marks the last page of a list, such as `'"hasNextPage":false'`. A newest-first list may
    end too early on a pruned node, so its last page may be retried on a node with more history."""
    current: bool = False
    """Set it if the result changes with new blocks. An incomplete result is then retried on a node with more history
    only once that node has the newest block that the client has seen."""
    dated: bool = False
    """Set it if each item of the result states its block, in the field that the method's `height` names. An item
    without that field is then taken as a sign that the node may have pruned the item's data."""
    ids: ArgPath | None = None
    """Argument that lists the ids of the requested items. An id counts as not found if no item of the result has it as
    the value of a top-level field. With `dated`, that item must also have its block or a requested field."""


class Fill(Section):
    """How to complete a transaction's result after the gateway has resent the transaction to another node (`resend`). A
    node that knows the transaction already may omit parts of its result, which the relay then
    [fetches](concepts/failover.md#transactions)."""

    method: MethodName
    """The method with which the relay fetches the missing parts of a resent transaction's result. Its arguments are the
    transaction's id and the client's options."""
    id: FieldName
    """Field of the result that holds the transaction's id."""
    options: ArgPath
    """Argument that holds the client's options, which select the fields of the result."""
    fields: Mapping[FieldName, FieldName] = Field(min_length=1)
    """Maps each option that a client can set to the field that it adds to the result, such as
    `{ showObjectChanges = "objectChanges" }`."""


Quorum = Annotated[int, Field(ge=1, le=5)]


class Method(Section):
    """Rules for one method: a JSON-RPC method, an IRI command, or a REST endpoint. Keys that name an argument use
    the notation of [`args`](#methodsnameargsname)."""

    deny: bool = False
    """Refuse all calls of this method, even if the shipped policy allows it."""
    restricted: bool = False
    """Allow the method only for [certain clients](concepts/firewall.md#restricted-methods): those with an API key,
    and those in `client.trusted` or `client.local` that do not use a browser. Use it for methods that change a
    node's state without a signature."""
    part_of: MethodName | None = None
    """The method that this one was [split from](concepts/firewall.md#when-the-default-policy-changes). An API key
    that may call that method may call this one too."""
    class_: Class = Field("read", alias="class")
    """[Class](#classesname) of the method, which selects its lane."""
    cost: Annotated[Price, BeforeValidator(_parse_price)] = Field(default_factory=Price)
    """Cost of a call in compute units: an integer, or a [table](#methodsnamecost) if it depends on the arguments."""
    rate: Rates = Field(default_factory=Rate)
    """Rate limit per client, in calls per sliding window: `"20/10s"`, `"60/1m"`, or a list of both."""
    rate_overall: Rates = Field(default_factory=Rate)
    """Rate limit for all clients together, written like `rate`."""
    timeout: float = Field(10.0, gt=0, le=3600)
    """Seconds without a response after which the call fails with status 504."""
    concurrency: int | None = Field(None, ge=1)
    """Maximum number of concurrent calls per node. Setting it gives the method a lane of its own. If unset, the
    limit of its class applies."""
    sticky: bool = True
    """With `false`, calls ignore [sticky sessions](concepts/failover.md) and go to the least busy node. This works only
    if all methods of the lane set `false`, so also set `concurrency`, which gives the method its own lane."""
    idempotent: bool = False
    """The call is safe to repeat, so it may be [retried on another node](concepts/failover.md)."""
    resend: bool = False
    """The call submits a signed transaction, which is [sent to another node](concepts/failover.md#transactions) if the
    first one dies or fails. It has an effect only with `batch = false`. JSON-RPC only."""
    transaction_hash: Literal["ethereum", "bitcoin", "cometbft"] | None = None
    """How to compute the hash of the signed transaction in the first argument. If the gateway resends the transaction
    (`resend`) and the next node already has it, the client gets this hash as the result. If unset, the client gets the
    node's error."""
    transaction_result: Mapping[FieldName, int | str] = Field(default_factory=dict)
    """Template for the result that the client gets if the gateway resends a transaction and the next node already has
    it. Set it if the method returns an object instead of a bare hash. The value `"{hash}"` stands for the transaction's
    hash."""
    transaction_lookup: MethodName | None = None
    """The method that finds a transaction by its hash, such as `eth_getTransactionByHash`. If resending a transaction
    fails with an ambiguous error such as "nonce too low" (class `maybe-known`), the relay calls this method to learn
    whether the node has the transaction already. The relay also uses it to check that a node has not pruned a
    transaction that a read refers to (`since`)."""
    fill: Fill | None = None
    null_is_missing: Literal["always", "known-block"] | None = None
    """When to take a `null` result as missing data, and retry the call on another node: `always`, or with `known-block`
    only if the call names a block number that is not beyond the pool's head. JSON-RPC only."""
    nonce: bool = False
    """The result is an account's nonce in hex. If a client asks for the `pending` nonce and its sticky node is behind,
    a node with [the newest block that the client has seen](concepts/consistency.md#read-your-writes) is asked too, and
    the greater nonce is returned."""
    small: bool = False
    """The result has at most about 100 bytes. A batch of such calls fits into HAProxy's buffer, so the relay need not
    [buffer the response](concepts/failover.md#sizes) to allow a retry."""
    nodes: int = Field(1, ge=1, le=9)
    """Minimum number of nodes to which the call is broadcast; the first good response is returned. Use it for
    transactions, so that one stuck node does not delay them. EVM JSON-RPC and REST only."""
    quorum: Quorum = 1
    """Number of nodes that must return the same result ([quorum reads](concepts/failover.md#quorum-reads)).
    Idempotent JSON-RPC methods only."""
    trusted_only: bool = False
    """Send the call [only to trusted nodes](concepts/trust.md#trusted-nodes-only), and fail with `no-node` if none
    serves."""
    prefer_trusted: bool | tuple[FieldName, ...] = False
    """Send the call [to a trusted node](concepts/trust.md#payments), and to a third party only while no trusted node
    serves it in time. For a query language such as GraphQL, give a list of words instead of `true` (REST only). The
    setting then applies only to requests whose body contains one of the words."""
    cache: float = Field(0, ge=0, le=86_400)
    """Seconds for which a response may be served from the [response cache](concepts/caching.md); 0 disables caching.
    For a read of `state`, they count from when its node was last seen at the same head."""
    final: bool = False
    """Set it if the response can never change, like a block that is requested by its hash. Without it, a cached
    response also expires when the pool's head moves, and after one block time."""
    epoch_cache: int = Field(0, ge=0, le=86_400)
    """Seconds for which a response may be [served within its epoch](concepts/caching.md#results-of-an-epoch), even if
    the pool's head moves. `cache` and `final` take precedence. Only for the kind `rebased`."""
    changes_in_epoch: bool = False
    """Set it if the result also changes within an epoch. It is then cached for half a second, except in pools
    with `cache_changing_state`, and not for a client that has just sent a transaction."""
    stale: int = Field(0, ge=0, le=86_400)
    """Seconds for which an expired response is still served while it is refreshed (stale-while-revalidate)."""
    height: HeightFields | None = None
    """Field of the response that holds the node's height, such as `result` for `eth_blockNumber`. `PARENT.NAME` is a
    field within another, and commas separate alternatives. A response from below the pool's head is not cached, and one
    from above it expires all older cache entries."""
    hash: HeightFields | None = None
    """Field of the response that holds a block's hash, in the notation of `height`. Together with `height`, it lets the
    gateway detect a reorg at the same height. If the response has only a hash, as for `getbestblockhash`, the gateway
    assumes that the responding node may be ahead, and retries a call on that node if other nodes respond "not found".
    Not needed for `evm`, where the gateway reads `blockHash` and `hash` by default."""
    block: ArgPath | None = None
    """Argument that names a block. Only calls for the `latest` block, or without this argument, are then served from
    the response cache. For REST, give the number of the path segment instead; there, `head` means the latest block."""
    state: ArgPath | None = None
    """Argument that names the block whose state is read. Calls for old state go to the [archive
    nodes](reference/node-kinds.md) that have it. JSON-RPC only."""
    blocks: ArgPath | None = None
    """Argument that names the block that is read, or the first of several. Calls for old blocks, and for blocks so
    new that some nodes lack them, go to nodes that have them. For REST, it is the number of the path segment, counted
    from 0, and only old blocks that are given by number are routed."""
    epoch_length: int = Field(1, ge=1, le=100_000)
    """Number of slots in an epoch, for a route whose path names an epoch instead of a block. The gateway multiplies the
    path segment that `blocks` selects by it, to find nodes that keep that epoch. REST only."""
    receipts: ArgPath | None = None
    """Argument that names the transaction or block whose receipts, logs or transactions are read. Calls for old or very
    new blocks go to nodes that have this data, as with `blocks`."""
    blobs: ArgPath | None = None
    """Number of the path segment that names the block whose blobs are read. A list that lacks some of them is
    [retried on other nodes](concepts/missing-data.md#blobs), first on those that keep most. Beacon API only."""
    search_height: Text | None = None
    """For a method that searches by an event query, the name under which the query refers to the block height, such as
    `tx.height`. The call goes to the least-pruned nodes, unless the query is limited to blocks that all nodes have.
    A search that ends at a recent block waits for a node with that block, or fails. `blocks` or `receipts` must name
    the argument with the query."""
    variant: MethodName | None = None
    """Another method of the policy that describes a special case of this one, such as a search by hash. A call that
    also satisfies the variant's `args` gets the variant's cost, limits and routing, and is never sent in a batch.
    Clients cannot call the variant by its own name. JSON-RPC only."""
    persist: ArgPath | Literal[False] = False
    """Enables the [persistent cache](guides/caching.md) for this method. Give the argument that names the call's block,
    the last block of its range, or its transaction; for REST, the number of the path segment, counted from 0. A result
    is stored once that block or transaction is finalized."""
    persist_if: Mapping[ArgPath, tuple[bool | int | FieldName, ...]] = Field(default_factory=dict)
    """Store the result in the persistent cache only if each of these arguments is given with one of these values.
    With `{ 1 = [0, false] }`, Bitcoin's raw blocks are stored, but not the verbose ones, whose `confirmations`
    change. JSON-RPC only."""
    persist_depth: int = Field(0, ge=0, le=1_000_000)
    """Store the result in the persistent cache only once this many later blocks are finalized too. JSON-RPC only."""
    batch: bool | None = None
    """Whether the call may be sent to a node together with other calls of its batch, instead of separately. If
    unset, it may, unless the method has a rate limit."""
    params: tuple[Parameter, ...] = ()
    """Names of the positional arguments, in order, for nodes that also accept `body.named_params`. `|` separates
    synonyms. All other keys may then refer to an argument by position or by name, and apply to both forms of a call."""
    args: Mapping[ArgPath, ArgRule] = Field(default_factory=dict)
    any_of: tuple[ArgPath, ...] = ()
    """Arguments of which at least one must be given."""
    unknown_args: Literal["deny", "allow"] = "deny"
    """Whether arguments without a rule in `args` are refused or allowed."""
    range: BlockRange | None = None
    http: tuple[Token, ...] = ("get",)
    """Allowed HTTP methods. REST only."""
    path: PathPattern | None = None
    """[Pattern](#patterns) for the decoded path, such as `/api/blocks/{id}`. REST only, and required there."""
    query: bool = False
    """Allow a query string. REST only."""
    encoded_slash: bool = False
    """Allow `%2F` within a variable of `path` that has no pattern, as in `ibc%2F…`. The request is still refused if it
    would match another method with `%2F` read as `/`. Set it only if the node has no other routes below this one. REST
    only."""
    types: tuple[ContentType, ...] = ()
    """Allowed content types of the body. If empty, any type is allowed. REST only."""
    without_pow: MethodName | None = None
    """The method whose cost and limits apply when an IOTA block is submitted without proof of work. REST only."""
    websocket: bool | None = None
    """Whether the path accepts WebSockets. If unset, `head.websocket` applies. REST only."""
    token: bool = False
    """Require a bearer token (JWT), and send the request to the node that issued it, identified by its option
    `peer_id`. REST only."""
    lookup: bool | ArgPath | tuple[ArgPath, ...] = False
    """The call asks for something that a node may not have yet. A `null`, status 404 or a "not found" error is then
    [retried on a node that is ahead](concepts/failover.md#lookups). Instead of `true`, you can name the arguments (for
    REST, the path segment) that hold the id being looked up, such as a transaction hash. The node to which that
    transaction was submitted is then tried too."""
    not_found: tuple[Text, ...] = ()
    """Strings in a response that mean "not found", such as `'"notExists"'`. If the method sets `lookup`, such a
    response is retried on a node that is ahead. One `*` may stand for the rest of a JSON string. In a phrase of several
    words, [case and punctuation](reference/node-errors.md#strings-in-results) do not count."""
    compare_heads: bool = False
    """If a node responds "not found", ask the pool's nodes for their latest blocks, and retry the call on the node that
    is furthest ahead. Set it if clients can learn of a new block or transaction without the gateway seeing its height,
    as through Bitcoin's ZeroMQ, so that the gateway cannot know which node is ahead."""
    history: bool = False
    """The call may read data that some nodes have pruned. A "not found" from such a node is retried on one that [has
    the old data](concepts/missing-data.md). While that node is down, the call fails."""
    since: tuple[ArgPath, ...] = ()
    """Arguments (for REST, the path segment) that name the oldest block height or transaction that the call reads, such
    as the transaction whose events it lists. With `history`, a pruned node's empty result is normally retried on a node
    with more history. If the node still has this height or transaction, its result is accepted instead."""
    live: bool = False
    """The call reads current objects, which no node prunes. Any node's "not found" is then accepted, without the retry
    on a less pruned node that `history` would cause."""
    state_index: bool = False
    """The result comes from the [indexes of current state](concepts/missing-data.md#indexes-of-current-state), so it
    is accepted only from a node whose indexes are complete. JSON-RPC only."""
    partial: Partial | None = None
    oldest_first: tuple[FieldName, ...] = ()
    """Words that mark a request as a query for old data, such as `events` in GraphQL. A request whose body has one goes
    to the least-pruned nodes first. The method must also set `history`. REST only."""
    retry_statuses: tuple[Annotated[int, Field(ge=400, le=599)], ...] = ()
    """HTTP statuses, such as `[400, 404]`, after which an idempotent call is retried on other nodes. A status below 500
    does not count as a failure of the node that returned it, which may simply lack the data."""
    feature: Feature | None = None
    """An optional capability that the method needs, such as `trace`, as `nodegate nodes show` lists it. The call goes
    to nodes that offer it, or whose capabilities are unknown. If no node qualifies, any may get it. The node option
    `features` adds to what a node reports."""
    feature_only: bool = False
    """Send the call only to nodes that are known to offer the capability named in `feature`, and fail with `no-node` if
    there is none. It has no effect in pools of more than 1,000 nodes."""

    registrations: bool = False
    """Set it for the methods with which validators register or request a block to propose. The gateway stores
    [validator registrations](reference/validator-registrations.md) and sends them to all nodes. A node gets them before
    it is asked to build a block. Beacon API only."""
    subscription: bool = False
    """The method starts or ends a [subscription](concepts/subscriptions.md), or uses a filter. The gateway then
    terminates clients' WebSockets, and validates each message. In `rebased-graphql`, it marks a path for GraphQL
    subscriptions. For `eth_accounts`, it makes the result empty."""
    unsubscribe: MethodName | None = None
    """The method that ends this method's subscription, given the subscription's id as its first argument. Both methods
    must set `subscription`. Used for kinds defined in [kind files](reference/kind-files.md#subscriptions)."""
    once: bool = False
    """Set it if the node ends the subscription itself after one notification. The subscription then no longer counts
    towards `client.max_subscriptions`."""

    @property
    def history_lanes(self) -> tuple[str, ...]:
        """The names of the lanes that take this method's calls for old state, blocks or receipts to the least-pruned
        nodes."""
        arguments = {ARCHIVE_LANE: self.state, BLOCKS_LANE: self.blocks, RECEIPTS_LANE: self.receipts}
        return tuple(lane for lane, argument in arguments.items() if argument is not None)

    def spellings(self, path: str) -> tuple[str, ...]:
        """Return all ways to refer to the argument with which a path begins: its position and its names. The result
        is empty if the method's `params` does not list the argument."""
        for position, names in enumerate(self.params):
            spellings = (str(position), *names.split("|"))
            if path.partition(".")[0] in spellings:
                return spellings
        return ()

    def by_position(self, path: str) -> str:
        """Return an argument path with its leading name replaced by the argument's position, as in `0.fromBlock`."""
        first, dot, rest = path.partition(".")
        return next(iter(self.spellings(path)), first) + dot + rest

    @property
    def takes_names(self) -> bool:
        """Whether a call may give its arguments by name. False if the policy constrains the arguments only by position
        and does not know their names, because named arguments would bypass these constraints."""
        if self.params or not self.args or not all(path[0].isdigit() for path in self.args):
            return True
        restricts_values = any(rule != ArgRule() for rule in self.args.values())
        return not (restricts_values or self.range or self.cost.per_item or self.cost.per_value)

    @property
    def held_if(self) -> tuple[str, ...] | None:
        """The boolean arguments, such as IOTA's `showObjectChanges`, that request parts of the result which a pruned
        node may silently omit. If a call sets one, the relay buffers the response and checks it for missing parts.

        An empty tuple means that the relay checks every response of this method. None means that it checks none.
        """
        if self.fill is not None:
            return tuple(f"{self.fill.options}.{option}" for option in self.fill.fields)
        if self.partial is None:
            return None
        if self.partial.cursor or self.partial.ids:
            return ()
        return self.partial.options or tuple(self.partial.fields)

    @property
    def is_lookup(self) -> bool:
        return bool(self.lookup) and self.idempotent

    @property
    def preferring_words(self) -> tuple[str, ...]:
        """The words in a request body that make the call prefer a trusted node."""
        return () if isinstance(self.prefer_trusted, bool) else self.prefer_trusted

    @property
    def is_resendable(self) -> bool:
        return self.resend and not self.batchable

    @property
    def is_cached_for_epoch(self) -> bool:
        return self.epoch_cache > 0 and not self.cache and not self.final

    @property
    def lookup_ids(self) -> tuple[str, ...]:
        """The arguments that hold the ids which the call looks up, as listed in the key `lookup`."""
        if isinstance(self.lookup, bool):
            return ()
        if isinstance(self.lookup, str):
            return (self.lookup,)
        return self.lookup

    @property
    def batchable(self) -> bool:
        if self.subscription or self.feature_only:
            return False
        if self.batch is None:
            return not (self.rate.bounded or self.rate_overall.bounded)
        return self.batch


class ClassLimits(Section):
    """Limits for one class of methods: `read`, `heavy`, `write`, `pow` or `admin`. Each class has its own queue and
    concurrency limit, called a lane (a bulkhead), so that slow methods do not hold up fast ones."""

    concurrency: int | None = Field(None, ge=1)
    """Maximum number of concurrent requests of this class per node. If unset, the node's `maxconn` applies."""
    queue_timeout: float = Field(5.0, gt=0, le=600)
    """Seconds that further requests may wait in the queue before they are refused."""
    ordered: bool = True
    """Whether a client's calls must reach one node in order, as transactions with nonces must. With `false`, a call
    that would join a long queue [goes to a less busy trusted node](concepts/firewall.md#lanes-and-fair-queuing)."""


class HeaderRule(Section):
    """Constraints on one request header."""

    required: bool = False
    """Refuse requests without the header."""
    forbidden: bool = False
    """Refuse requests with the header."""
    pattern: Pattern | None = None
    """[Pattern](#patterns) that the value must match."""
    max_length: int = Field(1024, ge=1, le=16_384)
    """Maximum length of the value in bytes."""
    except_methods: tuple[Token, ...] = ("options",)
    """HTTP methods whose requests may omit the header even if it is `required`, such as a browser's preflight
    `OPTIONS`."""


class HeadRules(Section):
    """Rules for the request line and the headers."""

    http: tuple[Token, ...] = Field(("post", "options"), min_length=1)
    """Allowed HTTP methods."""
    paths: tuple[PathPattern, ...] = Field(("/",), min_length=1)
    """Allowed [paths](#patterns), for the forms `command` and `jsonrpc`. A REST policy has a `path` for each method
    instead."""
    query: bool = False
    """Allow a query string."""
    max_bytes: int = Field(8192, ge=512, le=32_768)
    """Maximum size of all header lines together, in bytes."""
    max_url_bytes: int | None = Field(None, ge=512, le=131_072)
    """Maximum size of the path and query together, in bytes. HAProxy's buffers grow to hold it, for all pools of the
    gateway: 64 KiB adds about 9 µs of CPU time to each request. If unset, the limit is what fits into a buffer."""
    websocket: bool = False
    """Allow WebSockets; in a REST policy, on all paths. Their messages are validated only if the policy has
    [subscriptions](concepts/subscriptions.md)."""
    url_calls: bool = False
    """Also accept JSON-RPC calls as `GET /METHOD?NAME=VALUE`, [as CometBFT does](guides/cometbft.md#calls-in-a-url).
    The gateway converts them to JSON, using each method's `params` and `args` for the arguments' names and types, and
    sends them to `/`."""
    basic_auth: bool = False
    """Set it if the nodes require Basic authentication, as Bitcoin's do, so that their clients always send a password.
    The gateway then removes the client's `Authorization` header, which would otherwise reach the nodes and bypass the
    caches. The gateway also does not assume that a node belongs to a provider just because it has a password."""
    sized_responses: bool = False
    """Set it if clients have their own minimal HTTP parsers,
    [as Bitcoin's do](guides/bitcoin.md#indexers-and-other-consumers). The gateway then writes `Content-Length` in
    exactly this letter case. It also sends the responses that it assembles without chunked encoding, and ends them with
    a newline."""
    headers: Mapping[Token, HeaderRule] = Field(default_factory=dict)
    user_agents_denied: tuple[Glob, ...] = ()
    """Denylist of patterns for the whole `User-Agent` header. `*` matches any text, and case is ignored."""


MAX_INSPECTED_BODY_BYTES = 16_777_216
"""The largest body that the guard inspects."""


class BodyRules(Section):
    """Limits on the request body as a whole."""

    max_bytes: int = Field(65_536, ge=64, le=268_435_456)
    """Maximum size of a request body in bytes. The guard can inspect at most 16 MiB, so more is allowed only where it
    need not read the body: in a REST policy without `body.denied` patterns. A body without `Content-Length` is always
    limited to 32 MiB, except that gRPC calls are streamed and not counted."""
    max_depth: int = Field(8, ge=1, le=64)
    """Maximum nesting depth of the JSON."""
    max_values: int = Field(2500, ge=16, le=1_000_000)
    """Maximum number of JSON values. It bounds the work of validating a request."""
    denied: tuple[Glob, ...] = ()
    """Denylist of patterns that may not occur anywhere in the raw body. `*` matches any text."""
    named_params: bool = False
    """Allow JSON-RPC `params` to be an object instead of a list."""
    jsonrpc_1: bool = False
    """Also allow JSON-RPC 1.0 and 1.1: calls whose field `jsonrpc` has one of these versions, or is missing."""
    max_batch: int = Field(0, ge=0, le=100_000)
    """Maximum number of calls in a batch; 0 forbids batches. A batch of more than 1,000 calls is always sent to the
    nodes in parts."""
    split_batches: bool | Annotated[int, Field(ge=1, le=1000)] = False
    """Maximum number of calls of a batch that are sent to a node together. `true` sends them one by one, for nodes
    that accept no batches. With `false`, a node gets [as many as it
    accepts](concepts/failover.md#large-batches)."""
    max_cost: int = Field(10_000, ge=1, le=1_000_000_000)
    """Maximum cost of one call in compute units. A batch that costs more is split into smaller batches within this
    limit."""


class CacheRules(Section):
    """Size of the [response cache](concepts/caching.md) in HAProxy's memory, for all nodes of this kind. Each
    method's `cache` key says whether it is cached."""

    max_answers: int = Field(50_000, ge=0, le=100_000)
    """Maximum number of cached responses; 0 disables the cache."""
    max_bytes: int = Field(67_108_864, ge=0)
    """Maximum size of all cache keys and responses in bytes; 0 disables the cache. The default is 64 MiB."""


class MonotonicRules(Section):
    """Monotonic reads: keeps a client from seeing older blocks than before when it changes nodes, for [kinds other than
    EVM](reference/node-kinds.md#consistency). It applies to idempotent methods that are not `final`; for REST, only to
    those with `height`, `block` or `lookup`. Without this table, only sticky sessions keep reads in order."""

    ask: tuple[HeadRequest, ...] = Field(min_length=1, max_length=4)
    """How the gateway asks a node for its head: a method without arguments or, for REST, a path. Several are tried in
    turn."""
    height: HeightFields | None = None
    """Field that holds the height in a node's response to the request for its head (`ask`), written like a method's
    `height`. Set either this or `header`."""
    header: Token | None = None
    """For gRPC: the header in which a node states its height in every response. Methods then need no `height` field,
    and the request for a node's head (`ask`) is sent with an empty message."""
    hash: HeightFields | None = None
    """Field that holds the block hash in a node's response to the request for its head (`ask`), written like a method's
    `hash`. If a kind file omits it, the gateway cannot distinguish two forks' blocks at the same height."""

    @model_validator(mode="after")
    def _has_one_source(self) -> Self:
        if (self.height is None) == (self.header is None):
            raise ValueError("set either height or header")
        return self


class BlockRequest(Section):
    """The JSON-RPC call for the block at a height. The persistent cache uses it to [tie its entries to a
    chain](concepts/caching.md#chains-and-forks)."""

    method: MethodName
    """JSON-RPC method that returns the block at a height, or its hash."""
    params: tuple[JsonValue, ...] | Mapping[str, JsonValue]
    """Arguments of the call for a block. The string `"{height}"` stands for the height as a JSON number,
    `"{height:decimal}"` for a decimal string, and `"{height:hex}"` for a string such as `"0x1a"`."""
    hash: ArgPath | Literal[""] = ""
    """Path of the block's hash in the result; empty if the result is the hash."""
    height: HeightFields | None = None
    """Field of the response that holds the block's height. Set it if the method also accepts `latest` in place of
    `"{height:hex}"`. The gateway then uses this call to ask nodes for their heads, which keeps reads monotonic without
    a [`[monotonic]`](#monotonic) table."""


class HeaderRequest(Section):
    """The JSON-RPC call for a block's header by its hash. If a result does not state its block's height, as with
    Bitcoin's raw blocks, the persistent cache makes this call to learn whether the block is finalized. Needed only on
    chains with decimal heights."""

    method: MethodName
    """JSON-RPC method that returns a block's header, given the block's hash."""
    further_params: tuple[JsonValue, ...] = ()
    """Arguments that follow the block's hash in the call, such as one that selects JSON."""
    height: HeightFields
    """Field of the result that holds the height, written like a method's `height`."""


class TypeEntries(Section):
    """Avoids needless retries for objects whose type has no metadata. IOTA's Display templates are an example of such
    metadata. Nodes look this metadata up in an index, so a result without it (`partial.index_texts`) is normally
    retried on the node whose index reaches back furthest. If that node finds none either, later results without
    metadata for the same type are accepted from any node."""

    field: FieldName
    """Field of an object that holds its type's metadata. All its values are `null` if the node has found none."""
    id: FieldName
    """Field of an object that holds its id."""
    type: FieldName
    """Field of an object that holds its type."""
    option: FieldName
    """The request option that makes a node return each object's type, such as `showType`. It must be a field of the
    same argument as the options that `partial.options` or `partial.fields` lists."""
    never: tuple[Text, ...] = ()
    """Prefixes of the object types that never have metadata in the index."""


class ChainRules(Section):
    """How a JSON-RPC chain names its blocks, for routing and caching. If a plug-in's JSON-RPC policy lacks this table,
    the values for `evm` apply."""

    heights: Literal["hex", "decimal"] = "hex"
    """With `hex`, a height in an argument is a string such as `"0x1a"`, and a hash has `0x` and 64 digits. With
    `decimal`, a height is a JSON number or a decimal string, and any string of 32 characters or more is a hash. Calls
    for the decimal height 0 are neither routed by height nor stored in the persistent cache, because some methods take
    0 for the latest block."""
    block_request: BlockRequest | None = None
    header_request: HeaderRequest | None = None
    type_entries: TypeEntries | None = None
    logs_method: MethodName | None = None
    """The method that returns EVM logs. Calls for new blocks go to nodes that have
    [indexed these blocks' logs](concepts/consistency.md#complete-logs)."""
    pruned_results: tuple[Text, ...] = Field((), max_length=8)
    """Strings near the start of a result which mean that the node has pruned the data, for nodes that report this
    without a JSON-RPC error. For REST, they apply to responses with status 500. The call is then retried on a node with
    more history, as after an error of the class `pruned`. They are written like a method's `not_found`."""
    await_writes: bool = False
    """Set it if a node knows a transaction only a moment after it has returned the transaction's result. For five
    seconds after such a write, a `lookup` of an id from its result waits up to three seconds until a node finds it."""
    id_methods: tuple[MethodName, ...] = ()
    """Methods whose result is the numeric chain id. The head cache does not store a result with another chain's id."""
    subject_fields: Mapping[MethodName, FieldName] = Field(default_factory=dict)
    """By method, the field of the result that must equal the call's first argument, such as a receipt's
    `transactionHash`. If it differs, the result is about another block or transaction, and the head cache does not
    store it. Only arguments that begin with `0x` are compared."""

    @property
    def is_decimal(self) -> bool:
        return self.heights == "decimal"


class Cors(Section):
    """CORS headers for browsers. The gateway responds to preflight (`OPTIONS`) requests itself, and replaces the
    CORS headers of the nodes."""

    origins: tuple[Annotated[Glob, BeforeValidator(normal_origin)], ...] = ("*",)
    """[Origins](guides/firewall.md#web-pages) that may call the gateway from a browser. `*` matches any text."""
    headers: tuple[Token, ...] = ("*",)
    """Request headers that pages may send; `*` allows any. `Authorization`, `X-Api-Key` and `Cache-Control` are always
    allowed."""
    max_age: int = Field(86_400, ge=0, le=604_800)
    """Seconds for which a browser may cache the preflight response."""


class ClientRules(Section):
    """Which clients may send requests, and how many at once. Networks are written in CIDR notation. If an address is
    in several of `allowed`, `denied` and `trusted`, the most specific network decides."""

    allowed: tuple[Network, ...] = ()
    """IP allowlist: only these networks may send requests. If empty, all may that are not denied."""
    denied: tuple[Network, ...] = ()
    """IP denylist: these networks may not send requests."""
    trusted: tuple[Network, ...] = ()
    """Networks that are exempt from rate limits, budgets and bans. Their requests are still validated."""
    trusted_proxies: tuple[Network, ...] = ()
    """Networks whose `X-Forwarded-For` header is accepted. It is read from the right, for at most four hops.
    [`gateway.trusted_proxies`](reference/settings.md#gateway) does the same for all pools."""
    local: tuple[Network, ...] = ()
    """Networks that may call `restricted` methods without an API key, unless the request comes from a browser or
    through a proxy that adds a header. Behind a TCP proxy or NAT, every client has that proxy's address."""
    key_required: bool = False
    """Refuse requests without an API key. A browser's `OPTIONS` request needs none."""
    max_connections: int | None = Field(None, ge=1)
    """Maximum number of concurrent [connections](concepts/firewall.md#connections) per address. If unset, it is half of
    `gateway.maxconn`. A nearly full gateway allows fewer."""
    max_concurrent: int | None = Field(None, ge=1)
    """Maximum number of concurrent requests per client. If unset, the limit is 2,000. Refusals count towards a ban only
    if you set this key."""
    max_subscriptions: int = Field(100, ge=0)
    """Maximum number of [subscriptions and filters](concepts/subscriptions.md) per client."""

    @property
    def networks(self) -> Mapping[str, tuple[str, ...]]:
        return {"denied": self.denied, "trusted": self.trusted, "allowed": self.allowed}

    @property
    def max_in_flight(self) -> int:
        """The effective limit on one client's concurrent requests. It is finite even if the policy sets none, to bound
        HAProxy's memory: a queued request uses 9 KiB, or up to 67 KiB with its body."""
        return self.max_concurrent or DEFAULT_MAX_CONCURRENT


class Budget(Rate):
    """The [rate limit](concepts/firewall.md#rate-limits-and-compute-units) for each client, in compute units, and
    automatic bans. IPv6 clients are counted per /64.

    A window that is not set has no limit.
    """

    ban_after: int = Field(100, ge=0)
    """Number of refusals within a minute after which a client is banned; 0 disables automatic bans. Only [some
    refusals](reference/error-codes.md) count."""
    ban_seconds: int = Field(300, ge=1, le=86_400)
    """Duration of an automatic ban in seconds."""


class ApiKey(Rate):
    """An API key that is stored in the policy. For customers, prefer the keys that
    [`nodegate keys`](guides/api-keys.md) manages.

    `per_10s` and `per_1m` are the key's own budget in compute units, for all pools together. If unset, those of
    [`[budget]`](#budget) apply.
    """

    hash: KeyHash
    """SHA-256 hash of the key in hex, as `nodegate policy keygen` prints it."""
    methods: tuple[MethodName, ...] | None = None
    """The only methods that the key may call. Each call of a batch is then sent separately, and WebSockets are
    refused unless the gateway [serves them itself](concepts/subscriptions.md). If unset, the key may call all
    methods."""
    quorum: Quorum = 1
    """Number of nodes that must agree on the key's reads ([quorum reads](concepts/failover.md#quorum-reads)), for
    the methods whose results can be compared."""
    trusted_only: bool = False
    """Send the key's calls [only to trusted nodes](concepts/trust.md#trusted-nodes-only), and fail with `no-node` if
    none serves."""
    disabled: bool = False
    """Suspend the key: requests that present it are refused, but its settings stay in the policy for later use."""


KEY_HEADER = "x-api-key"


KEY_BYTES = 32
"""Random bytes in an API key: too many to guess, so a plain hash is safe to store."""


def key_hash(secret: bytes) -> str:
    """Hash an API key for storage: SHA-256 in hex. Keys are long random strings, so no salt is needed."""
    return hashlib.sha256(secret).hexdigest()


class Policy(Section):
    """The policy for one kind of node."""

    kind: MethodName
    """[Kind](reference/node-kinds.md) of node that the policy applies to."""
    form: Form
    """Request format: `command` (IRI), `jsonrpc` or `rest`. Your document inherits it from the shipped policy."""
    default: Literal["deny", "allow"] = "deny"
    """What happens to methods that are not listed. With `deny`, the listed methods are an allowlist."""
    head: HeadRules = Field(default_factory=HeadRules)
    body: BodyRules = Field(default_factory=BodyRules)
    client: ClientRules = Field(default_factory=ClientRules)
    cors: Cors | None = None
    cache: CacheRules = Field(default_factory=CacheRules)
    chain: ChainRules = Field(default_factory=ChainRules)
    monotonic: MonotonicRules | None = None
    budget: Budget = Field(default_factory=Budget)
    keys: Mapping[MethodName, ApiKey] = Field(default_factory=dict)
    classes: Mapping[Class, ClassLimits] = Field(default_factory=dict)
    unlisted: Method = Field(default_factory=Method)
    """With `default = "allow"`, the rules for all methods that are not listed. It has the keys of
    [`[methods.NAME]`](#methodsname)."""
    methods: Mapping[MethodName, Method] = Field(default_factory=dict)
    errors: tuple[ErrorRule, ...] = Field((), max_length=1000)

    # Policies serve as cache keys. Hash them by identity, because hashing all fields takes longer than validating a
    # request, and equal policies are rarely different objects.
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

    @property
    def variants(self) -> frozenset[str]:
        """The names of the methods that are another method's `variant`, and so cannot be called directly."""
        return frozenset(method.variant for method in self.methods.values() if method.variant)

    @property
    def hash_lookups(self) -> tuple[str, ...]:
        """The methods that look up a block or transaction by hash, which does not reveal how old it is. Such a call may
        go to any node, and a "not found" is retried on a least-pruned node. Empty for `evm`, whose pruned nodes may
        return an incomplete result instead of "not found"."""
        if not self.describes_blocks:
            return ()
        return tuple(
            name
            for name, method in self.methods.items()
            if method.is_lookup and (method.blocks or method.receipts) and not (method.deny or method.feature)
        )

    @property
    def outage_lookups(self) -> tuple[str, ...]:
        """The `evm` methods that return one transaction or its receipt. A pruned node returns such a result completely
        or not at all, so they are routed like `hash_lookups` while the least-pruned nodes are down."""
        if self.describes_blocks:
            return ()
        return tuple(
            name
            for name, method in self.methods.items()
            if name in self.chain.subject_fields and method.is_lookup and method.receipts
            if not (method.deny or method.feature)
        )

    def method(self, name: str) -> Method:
        """The settings for a method, listed or not."""
        return self.methods.get(name, self.unlisted)

    def is_named(self, name: str, names: Collection[str]) -> bool:
        """True if a list of method names has this method, or the method that it was split from (`part_of`)."""
        return name in names or self.method(name).part_of in names

    def budget_of(self, key: str | None) -> Rate:
        """Return a client's rate limit in compute units. The limits of the API key named `key` override the policy's
        defaults."""
        own = self.keys.get(key or "") or self.budget
        return Rate(per_10s=own.per_10s or self.budget.per_10s, per_1m=own.per_1m or self.budget.per_1m)

    def lane(self, name: str, method: Method) -> str:
        """Return the name of a method's lane, which is normally its class, such as `read`. A required node capability
        is appended, as in `heavy.trace`. A method with its own concurrency limit has its own lane. All methods that
        need a token (JWT) share one lane, and all subscriptions another."""
        if method.token:
            return ISSUER_LANE
        if method.subscription:
            return SUBSCRIPTIONS_LANE
        if method.concurrency is not None:
            return name
        lane = ".".join([method.class_, *(method.feature or "").split("/")]).rstrip(".")
        if method.feature_only:
            lane += ".only"
        return lane

    def old_lane(self, name: str, method: Method) -> str | None:
        """Return the lane for calls that need both old data and an optional capability, such as traces of old blocks;
        None if the method has no such calls. The pool's usual lane for old data does not fit, because its nodes may
        lack the capability."""
        if method.feature is None or not method.history_lanes:
            return None
        return f"{self.lane(name, method)}.{method.history_lanes[0]}"

    def cached(self, name: str, method: Method) -> float:
        """A method's cache TTL in seconds; 0 if the call has side effects, or only some clients may see the
        response."""
        limited = [key.methods for key in self.keys.values() if key.methods is not None]
        is_private = self.client.key_required and not all(self.is_named(name, each) for each in limited)
        if self.is_read(method) and not is_private:
            return method.epoch_cache if method.is_cached_for_epoch else method.cache
        return 0

    def persisted(self, method: Method) -> str | None:
        """Return the argument whose block must be finalized before a result enters the persistent cache, or None if the
        method is not stored there. A method is stored only if it sets `persist`, is an idempotent read, and is not
        broadcast to several nodes."""
        is_plain = self.is_read(method) and method.idempotent and method.nodes == 1
        if method.persist and is_plain:
            return method.persist
        return None

    @property
    def has_restricted_methods(self) -> bool:
        return any(
            method.restricted and not method.deny for method in (*self.methods.values(), self.unlisted)
        )

    @property
    def describes_blocks(self) -> bool:
        """True if the policy itself says where JSON-RPC calls and responses name blocks, instead of relying on EVM's
        conventions. Block hashes are then read only from the fields that a `hash` key names."""
        if self.chain.is_decimal:
            return True
        request = self.chain.block_request
        if self.form != "jsonrpc" or self.monotonic is None or (request and request.height):
            return False
        return bool(self.monotonic.hash) or any(method.history_lanes for method in self.methods.values())

    @property
    def has_subscriptions(self) -> bool:
        return any(method.subscription and not method.deny for method in self.methods.values())

    @property
    def has_tunnel(self) -> bool:
        """True if WebSockets are passed to a node, and their messages are not validated."""
        return self.head.websocket and not self.has_subscriptions

    def is_read(self, method: Method) -> bool:
        return method.class_ in {"read", "heavy"} and (self.form != "rest" or method.http == ("get",))

    def lane_concurrency(self, method: Method) -> int | None:
        """The concurrency limit per node of the method's lane; None: the node's maxconn."""
        shared = self.classes.get(method.class_)
        return method.concurrency or (shared.concurrency if shared else None)
