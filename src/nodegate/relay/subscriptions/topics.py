"""What can be subscribed to, how a subscription is called, and which logs a client wants, as in eth_getLogs. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any

from nodegate.common.errors import Malformed

_ADDRESS = re.compile(r"0x[0-9a-f]{40}")
_TOPIC = re.compile(r"0x[0-9a-f]{64}")
_QUANTITY = re.compile(r"0x[0-9a-fA-F]{1,16}")
MOST_TOPICS = 4

MAX_MARKS = 1000
"""Values by which one filter is indexed. Trying a larger filter on every log is cheaper than its index."""

BASE_BYTES, VALUE_BYTES, MARK_BYTES = 1024, 200, 350
"""Memory of a subscription or filter, of each address or topic in it, and of each of its entries in the feed's index."""

Mark = tuple[int, str]
"""What a log has at a place: a topic, or (`ADDRESS`) its contract."""

ADDRESS = -1
ANY: Mark = (ADDRESS, "")
"""What all logs have."""

RAREST_FIRST = (3, 2, 1, ADDRESS, 0)
"""Places of marks. Later topics are mostly accounts and numbers; the first one is the kind of event, which thousands of
logs in a block may share."""


@dataclass(frozen=True, slots=True)
class LogFilter:
    """`addresses` is empty for all contracts. Each place of `topics` has the texts that may stand there, or none for
    any. `from_block` and `to_block` are inclusive; None is no upper bound."""

    addresses: frozenset[str] = frozenset()
    topics: tuple[frozenset[str], ...] = ()
    from_block: int = 0
    to_block: int | None = None

    def takes(self, log: Mapping[str, Any]) -> bool:
        """Whether the client wants this log."""
        if self.addresses and log["address"].lower() not in self.addresses:
            return False
        if (self.from_block or self.to_block is not None) and not self._covers(log.get("blockNumber")):
            return False
        found = log["topics"]
        return len(found) >= len(self.topics) and all(
            not wanted or found[place].lower() in wanted for place, wanted in enumerate(self.topics)
        )

    def _covers(self, block: object) -> bool:
        number = _block_number(block)
        if number is None or number < self.from_block:
            return False
        return self.to_block is None or number <= self.to_block

    @property
    def marks(self) -> frozenset[Mark]:
        """Each log that the client wants has one of these, and few others have."""
        wanted = {ADDRESS: self.addresses, **dict(enumerate(self.topics))}
        place = next((place for place in RAREST_FIRST if 0 < len(wanted.get(place, ())) <= MAX_MARKS), None)
        return frozenset({ANY} if place is None else {(place, text) for text in wanted[place]})


def marks_of(log: Mapping[str, Any]) -> tuple[Mark, ...]:
    topics = ((place, topic.lower()) for place, topic in enumerate(log["topics"]))
    return (ANY, (ADDRESS, log["address"].lower()), *topics)


def is_log(document: object) -> bool:
    """Whether a node's answer has a log where one should be."""
    return (
        isinstance(document, dict)
        and isinstance(document.get("address"), str)
        and isinstance(topics := document.get("topics"), list)
        and all(isinstance(topic, str) for topic in topics)
    )


def read_filter(document: object) -> LogFilter:
    """The filter of eth_subscribe and eth_newFilter. Raises Malformed with what is wrong."""
    if document is None:
        return LogFilter()
    if not isinstance(document, dict):
        raise Malformed("invalid argument: the filter is not an object")
    topics = document.get("topics") or []
    if not isinstance(topics, list) or len(topics) > MOST_TOPICS:
        raise Malformed(f"invalid argument: topics is not a list of at most {MOST_TOPICS}")
    places = tuple(_texts(place, _TOPIC, "topic") for place in topics)
    return LogFilter(_texts(document.get("address"), _ADDRESS, "address"), places, *_block_range(document))


def _block_range(document: Mapping[str, Any]) -> tuple[int, int | None]:
    """The ranges that geth accepts: from a block to another one or to "latest", and from "latest" to "latest"."""
    first, last = document.get("fromBlock"), document.get("toBlock")
    if "pending" in (first, last):
        raise Malformed("pending logs are not supported")
    is_open = last in (None, "latest")
    if is_open and first in (None, "latest"):
        return 0, None
    start, end = _block_number(first), _block_number(last)
    if start is None or not (is_open or (end is not None and start <= end)):
        raise Malformed("invalid block range params")
    return start, end


def _block_number(value: object) -> int | None:
    if type(value) is int and value >= 0:
        return value
    if value == "earliest":
        return 0
    return int(value, 16) if isinstance(value, str) and _QUANTITY.fullmatch(value) else None


def _texts(value: object, form: re.Pattern[str], name: str) -> frozenset[str]:
    """None, one text or a list; a list with null in it takes any."""
    texts = value if isinstance(value, list) else [value]
    if None in texts:
        return frozenset()
    lowered = frozenset(str(text).lower() for text in texts)
    if not all(form.fullmatch(text) for text in lowered):
        raise Malformed(f"invalid argument: not a usable {name}")
    return lowered


HEADS, LOGS, PENDING, SYNCING = "newHeads", "logs", "newPendingTransactions", "syncing"
ALL = (HEADS, LOGS, PENDING, SYNCING)


@dataclass(frozen=True, slots=True)
class Topic:
    """`logs` is the filter of logs; `full` asks for whole transactions."""

    name: str
    logs: LogFilter | None = None
    full: bool = False

    @property
    def params(self) -> list[object]:
        """The topic as a node wants it, for those it is asked for."""
        return [self.name, True] if self.full else [self.name]


FROM_NODES = frozenset({Topic(PENDING), Topic(PENDING, full=True), Topic(SYNCING)})
"""All that is passed on as a node tells it: nothing can be fetched afterwards."""


def read_topic(params: object) -> Topic:
    """The parameters of eth_subscribe. Raises Malformed."""
    if not isinstance(params, list) or not params:
        raise Malformed("missing value for required argument 0")
    name, more = params[0], params[1] if len(params) > 1 else None
    if name == LOGS:
        return Topic(LOGS, logs=read_filter(more))
    if name == PENDING:
        return Topic(PENDING, full=more is True)
    if name in (HEADS, SYNCING):  # no set: the client may have sent any JSON
        return Topic(name)
    raise Malformed(f'no "{name}" subscription in eth namespace')


def memory_of(params: object) -> int:
    """An upper bound on the bytes that `read_topic(params)` takes in a feed. It does not read the values, so that refusing a large
    filter is cheap."""
    criteria = params[1] if isinstance(params, list) and len(params) > 1 else None
    if not isinstance(criteria, dict):
        return BASE_BYTES
    topics = criteria.get("topics")
    places = [criteria.get("address"), *(topics[:MOST_TOPICS] if isinstance(topics, list) else ())]
    values = sum(len(place) if isinstance(place, list) else 1 for place in places)
    return BASE_BYTES + values * VALUE_BYTES + min(values, MAX_MARKS) * MARK_BYTES


def subscription_id(pool: str, topic: Topic, number: int) -> str:
    """The id of a connection's subscription `number` (from 0 on) to a topic: the same for all, so that one text tells
    them."""
    logs = topic.logs or LogFilter()
    parts = [pool, topic.name, topic.full, number, logs.from_block, logs.to_block]
    parts += [sorted(logs.addresses), [sorted(each) for each in logs.topics]]
    return "0x" + blake2b(repr(parts).encode(), digest_size=16).hexdigest()
