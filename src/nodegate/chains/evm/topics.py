"""Subscription topics, subscription ids, and log filters as in eth_getLogs. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any

from nodegate.base.chains import facts_of
from nodegate.errors import Malformed
from nodegate.relay.block_ids import range_bound

_ADDRESS = re.compile(r"0x[0-9a-f]{40}")
_TOPIC = re.compile(r"0x[0-9a-f]{64}")
_TYPE_NAME = re.compile(r"[A-Za-z0-9_.-]{1,64}")
MAX_TOPICS = 4

MAX_TRANSACTION_HASHES = 200
"""The most transactions whose receipts one subscription may name, as in geth."""

MAX_ARGUMENT_CHARS = 65_536
"""The longest arguments, in characters of JSON, for a subscription type that the relay only forwards to a node."""

NODE_SOCKET_BYTES = 256 * 1024
"""Bytes of the memory budget for a subscription whose type the relay only passes through, if it has arguments. Each
distinct set of arguments needs its own WebSocket to a node, and this high charge limits their number."""

MAX_INDEX_KEYS = 1000
"""The most addresses or topics under which one log filter is indexed. With more, testing the filter against every log
is cheaper."""

BASE_BYTES = 1024
"""Bytes of the memory budget charged for each subscription or filter, without its addresses and topics."""
VALUE_BYTES = 200
"""Bytes of the memory budget charged for each address or topic in a log filter."""
INDEX_KEY_BYTES = 350
"""Bytes of the memory budget charged for each entry in the index of log filters."""

IndexKey = tuple[int, str]
"""A key in the index of log filters: (position of a topic, its value), or (-1, the contract's address)."""

ADDRESS = -1
ANY: IndexKey = (ADDRESS, "")
"""The index key that every log has. It is for filters that cannot be indexed by an address or a topic."""

RAREST_FIRST = (3, 2, 1, ADDRESS, 0)
"""The order of preference among a log filter's criteria (topic positions and the contract address) for indexing the
filter, most selective first. Topics 1 to 3 are mostly accounts and numbers. Topic 0 is the event type, which thousands
of logs in a block may share."""


@dataclass(frozen=True, slots=True)
class LogFilter:
    """The criteria that select logs, as in eth_getLogs."""

    addresses: frozenset[str] = frozenset()
    """The contracts whose logs match; empty for all contracts."""
    topics: tuple[frozenset[str], ...] = ()
    """The allowed values for each position of a log's topics. An empty set allows any value."""
    from_block: int = 0
    to_block: int | None = None
    """The last block whose logs match; None for no upper bound."""

    def matches(self, log: Mapping[str, Any]) -> bool:
        if self.addresses and log["address"].lower() not in self.addresses:
            return False
        if (self.from_block or self.to_block is not None) and not self._covers(log.get("blockNumber")):
            return False
        topics = log["topics"]
        return len(topics) >= len(self.topics) and all(
            not wanted or topics[position].lower() in wanted for position, wanted in enumerate(self.topics)
        )

    def _covers(self, block: object) -> bool:
        number = range_bound(block)
        if number is None or number < self.from_block:
            return False
        return self.to_block is None or number <= self.to_block

    @property
    def index_keys(self) -> frozenset[IndexKey]:
        """The keys under which this filter is indexed: the allowed values of its most selective topic, or its
        addresses. Only logs that have one of these keys are tested against the filter."""
        wanted = {ADDRESS: self.addresses, **dict(enumerate(self.topics))}
        for position in RAREST_FIRST:
            values = wanted.get(position, frozenset())
            if 0 < len(values) <= MAX_INDEX_KEYS:
                return frozenset((position, text) for text in values)
        return frozenset({ANY})


def index_keys_of(log: Mapping[str, Any]) -> tuple[IndexKey, ...]:
    topics = ((position, topic.lower()) for position, topic in enumerate(log["topics"]))
    return (ANY, (ADDRESS, log["address"].lower()), *topics)


def is_log(document: object) -> bool:
    return (
        isinstance(document, dict)
        and isinstance(document.get("address"), str)
        and isinstance(topics := document.get("topics"), list)
        and all(isinstance(topic, str) for topic in topics)
    )


def parse_filter(document: object) -> LogFilter:
    """Parse the filter of eth_subscribe or eth_newFilter. Raises Malformed."""
    if document is None:
        return LogFilter()
    if not isinstance(document, dict):
        raise Malformed("invalid argument: the filter is not an object")
    topics = document.get("topics") or []
    if not isinstance(topics, list) or len(topics) > MAX_TOPICS:
        raise Malformed(f"invalid argument: topics is not a list of at most {MAX_TOPICS}")
    positions = tuple(_parse_values(position, _TOPIC, "topic") for position in topics)
    return LogFilter(
        _parse_values(document.get("address"), _ADDRESS, "address"), positions, *_block_range(document)
    )


def _block_range(document: Mapping[str, Any]) -> tuple[int, int | None]:
    """Parse a filter's `fromBlock` and `toBlock` as heights; the end is None for "latest". Raises Malformed.

    Like geth, this refuses "pending", a reversed range, and a range from "latest" to a block number."""
    first = document.get("fromBlock")
    last = document.get("toBlock")
    if "pending" in (first, last):
        raise Malformed("pending logs are not supported")
    is_open = last in (None, "latest")
    if is_open and first in (None, "latest"):
        return 0, None
    start = range_bound(first)
    end = range_bound(last)
    if start is None or not (is_open or (end is not None and start <= end)):
        raise Malformed("invalid block range params")
    return start, end


def _parse_values(value: object, pattern: re.Pattern[str], name: str) -> frozenset[str]:
    """Parse a filter's addresses or topics: null, one string or a list. Any null gives the empty set, which matches
    anything."""
    strings = value if isinstance(value, list) else [value]
    if None in strings:
        return frozenset()
    lowered = frozenset(str(text).lower() for text in strings)
    if not all(pattern.fullmatch(text) for text in lowered):
        raise Malformed(f"invalid argument: not a usable {name}")
    return lowered


HEADS = "newHeads"
LOGS = "logs"
PENDING = "newPendingTransactions"
SYNCING = "syncing"
RECEIPTS = "transactionReceipts"
ALL = facts_of("evm", "topics", tuple[str, ...], ())


@dataclass(frozen=True, slots=True)
class Topic:
    """A subscription type with its arguments. Subscribers of equal topics get the same notifications."""

    name: str
    logs: LogFilter | None = None
    """The criteria of a log subscription; None for other types."""
    full: bool = False
    """Whether a subscription to pending transactions gets whole transactions instead of hashes."""
    hashes: frozenset[str] = frozenset()
    """The transactions whose receipts a subscription to receipts gets; empty for all."""
    arguments: str = "[]"
    """For a subscription type that the relay only passes through, such as `newFlashblocks`: eth_subscribe's parameters
    after the type's name, as a JSON array."""

    @property
    def is_forwarded(self) -> bool:
        return self.name not in ALL

    @property
    def shows_blocks(self) -> bool:
        return self.name in (HEADS, LOGS, RECEIPTS)

    @property
    def params(self) -> list[object]:
        if self.full:
            return [self.name, True]
        return [self.name, *json.loads(self.arguments)]


UPSTREAM_TOPICS = frozenset({Topic(PENDING), Topic(PENDING, full=True), Topic(SYNCING)})
"""Topics that are published as a node sends them, because they cannot be fetched afterwards."""


def parse_topic(params: object) -> Topic:
    """Parse the parameters of eth_subscribe, whose type the guard has checked against the policy. Raises Malformed."""
    if not isinstance(params, list) or not params:
        raise Malformed("missing value for required argument 0")
    name = params[0]
    more = params[1] if len(params) > 1 else None
    if name == LOGS:
        return Topic(LOGS, logs=parse_filter(more))
    if name == PENDING:
        return Topic(PENDING, full=more is True)
    if name == RECEIPTS:
        return Topic(RECEIPTS, hashes=_parse_hashes(more))
    # This must be a tuple and not a set, because the client may have sent an unhashable value as the name.
    if name in (HEADS, SYNCING):
        return Topic(name)
    if not isinstance(name, str) or not _TYPE_NAME.fullmatch(name):
        raise Malformed(f'no "{name}" subscription in eth namespace')
    arguments = json.dumps(params[1:], separators=(",", ":"))
    if len(arguments) > MAX_ARGUMENT_CHARS:
        raise Malformed(f"the arguments of {name} are longer than {MAX_ARGUMENT_CHARS} characters")
    return Topic(name, arguments=arguments)


def _parse_hashes(document: object) -> frozenset[str]:
    """Parse the argument of `transactionReceipts`. Raises Malformed."""
    if document is None:
        return frozenset()
    if not isinstance(document, dict):
        raise Malformed("invalid argument: the filter is not an object")
    # Like geth, this ignores the case of the field's name.
    hashes = next((each for name, each in document.items() if name.lower() == "transactionhashes"), None)
    if hashes is None:
        return frozenset()
    if not isinstance(hashes, list) or None in hashes or len(hashes) > MAX_TRANSACTION_HASHES:
        raise Malformed(
            f"invalid argument: transactionHashes is not a list of at most {MAX_TRANSACTION_HASHES} hashes"
        )
    return _parse_values(hashes, _TOPIC, "transaction hash")


def memory_of(params: object) -> int:
    """Return an upper bound on the bytes that a subscription with these parameters needs.

    A log filter's addresses and topics are counted but not parsed, so that refusing a huge filter is cheap."""
    if not isinstance(params, list) or len(params) <= 1:
        return BASE_BYTES
    if params[0] not in ALL:
        return NODE_SOCKET_BYTES
    criteria = params[1]
    if not isinstance(criteria, dict):
        return BASE_BYTES
    if params[0] == RECEIPTS:
        return BASE_BYTES + VALUE_BYTES * sum(
            len(each) for each in criteria.values() if isinstance(each, list)
        )
    topics = criteria.get("topics")
    positions = [criteria.get("address")]
    if isinstance(topics, list):
        positions += topics[:MAX_TOPICS]
    values = sum(len(position) if isinstance(position, list) else 1 for position in positions)
    return BASE_BYTES + values * VALUE_BYTES + min(values, MAX_INDEX_KEYS) * INDEX_KEY_BYTES


def subscription_id(pool: str, topic: Topic, number: int) -> str:
    """Derive a subscription's id from its topic, so that all its subscribers get the same id, and each notification has
    to be encoded only once.

    - `number`: distinguishes one connection's subscriptions to the same topic, counting from 0."""
    logs = topic.logs or LogFilter()
    parts = [pool, topic.name, topic.full, topic.arguments, number, logs.from_block, logs.to_block]
    parts += [sorted(logs.addresses), [sorted(each) for each in logs.topics], sorted(topic.hashes)]
    return "0x" + blake2b(repr(parts).encode(), digest_size=16).hexdigest()
