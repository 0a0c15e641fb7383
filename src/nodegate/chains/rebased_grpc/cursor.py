"""Follows a `StreamCheckpoints` call, so that another node can continue it. Pure.

A checkpoint is a header, any number of messages with transactions and events, and an end marker. In place of the checkpoints
that a filter skips, the node now and then reports its progress."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from enum import Enum, auto

from nodegate.chains.rebased_grpc.requests import LEDGER
from nodegate.errors import Malformed
from nodegate.kinds.protobuf import GRPC_PREFIX_BYTES, fields, framed, number, without

PATH = f"{LEDGER}/StreamCheckpoints"

HEIGHT_HEADER = b"x-iota-checkpoint-height"
"""The response header with the node's newest checkpoint when the call began."""

# The protobuf field numbers of the first and last checkpoint in a `StreamCheckpoints` request.
_START = 1
_END = 2

# The protobuf field numbers of a `StreamCheckpoints` response, which has exactly one of these five fields. Headers,
# progress reports and end markers have the checkpoint's number in their field `_NUMBER`.
_HEADER = 1
_TRANSACTIONS = 2
_EVENTS = 3
_PROGRESS = 4
_END_MARKER = 5
_NUMBER = 1


def parse_height(text: bytes) -> int | None:
    """The number in a `HEIGHT_HEADER`; None if it has none."""
    return int(text) if text.isdigit() and len(text) < 20 else None


def begins_checkpoint(path: str, message: bytes) -> bool:
    """Whether a message of the response to the gRPC method at `path`, with its prefix, is a checkpoint's header."""
    with suppress(Malformed):
        return path in {PATH, f"{LEDGER}/GetCheckpoint"} and bool(message) and _payload(message)[0] == _HEADER
    return False


class Place(Enum):
    """The position of a checkpoint stream after a message: at the start of a checkpoint, within one, or between two."""

    BEGUN = auto()
    """The message has begun a checkpoint."""
    WITHIN = auto()
    BETWEEN = auto()
    """No checkpoint is unfinished."""


class Cursor:
    """Tracks which checkpoint the client of a `StreamCheckpoints` call needs next, so that another node can continue
    the stream.

    All messages are passed in with gRPC's five-byte prefix. Raises Malformed if the `request` cannot be parsed.
    """

    def __init__(self, request: bytes) -> None:
        message = _uncompressed(request)
        known = fields(message)
        self._other_fields = without(message, _START)
        self._last = _integer(known, _END)
        start = _integer(known, _START)
        # A request with only an end asks for that one checkpoint.
        self.next = self._last if start is None else start
        """The first checkpoint that the client has not fully received. None if the request starts at the newest
        checkpoint, and the node has not yet said which that is."""
        self._is_within = False

    def begin(self, height: int | None) -> None:
        """Record that a node has accepted the call. If the client has asked to start at the newest checkpoint, that is
        now known to be `height`."""
        self._is_within = False
        if self.next is None:
            self.next = height

    def read(self, message: bytes | None) -> Place:
        """Update the position with the next message from the node, and return where the stream now is. Pass None for a
        fragment of a large message. Raises Malformed."""
        kind, content = (_TRANSACTIONS, b"") if message is None else _payload(message)
        if kind == _HEADER:
            self.next = _number_in(content)
            self._is_within = True
            return Place.BEGUN
        if kind in {_END_MARKER, _PROGRESS}:
            self.next = max(self.next or 0, _number_in(content) + 1)
            self._is_within = False
        elif kind in {_TRANSACTIONS, _EVENTS}:
            self._is_within = True
        return Place.WITHIN if self._is_within else Place.BETWEEN

    def is_complete(self, height: int | None) -> bool:
        """Whether a stream that the node has ended without an error has delivered every requested checkpoint. `height`
        is the node's newest checkpoint when it accepted the call.

        The status does not show this: a node that shuts down also ends streams without an error, if they are waiting
        for a new checkpoint.
        """
        if self._last is None:
            return False
        return height is None or height >= self._last or (self.next or 0) > self._last

    @property
    def has_rest(self) -> bool:
        """Whether the client is still waiting for any of the checkpoints that it has requested."""
        return self._last is None or self.next is None or self.next <= self._last

    def request(self) -> bytes:
        """Build the request with which another node continues the stream. It starts at the client's next checkpoint,
        and keeps the original request's other fields."""
        return framed((b"" if self.next is None else number(_START, self.next)) + self._other_fields)


def _uncompressed(message: bytes) -> bytes:
    if message[0]:
        raise Malformed("the message is compressed")
    return message[GRPC_PREFIX_BYTES:]


def _payload(message: bytes) -> tuple[int, int | bytes]:
    return next(iter(fields(_uncompressed(message)).items()), (0, b""))


def _integer(found: Mapping[int, int | bytes], field: int) -> int | None:
    value = found.get(field)
    if isinstance(value, bytes):
        raise Malformed(f"field {field} is no number")
    return value


def _number_in(content: int | bytes) -> int:
    if isinstance(content, int):
        raise Malformed("a message was expected")
    return _integer(fields(content), _NUMBER) or 0
