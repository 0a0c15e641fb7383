"""The text format of a request's discarded attempts, which passes between HAProxy and the relay. Pure.

Each attempt is a word `SERVER=REASON`, such as `a=behind`. It may be preceded by a score, such as `#3`, for how many of
the requested items its response contained. Hints for the next attempt may follow the last attempt (see `Advice`):
`>SERVER ^LANE HEAD ~HASH !DATA,DATA`."""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import StrEnum, auto
from typing import NamedTuple

from nodegate.model.call_stats import RetryReason

_WORD = re.compile(rf"(?:#(\d+) )?([^ =]+)=({'|'.join(RetryReason)})\b")
_ADVICE = re.compile(r"(?: >([^ =]+))?(?: \^([^ =]+))?(?: (\d+))?(?: ~(\w+))?(?: !([a-z,]+))? ?$")


class Attempt(NamedTuple):
    """An attempt at a request that failed, or whose response was discarded."""

    server: str
    """HAProxy's name for the node."""
    reason: RetryReason
    found: int = 0
    """A score for how complete the response was, for comparing it with later ones. Each requested item, such as a
    transaction, adds from 0 (not found) to 3 (complete)."""


class Advice(NamedTuple):
    """Hints for a request's next attempt."""

    server: str = ""
    """The server that should get the attempt; "" for any."""
    lane: str = ""
    """The lane to use instead of the request's own."""
    head: int = 0
    """The height at which a retried call for logs should end instead of `latest`; 0 for none. It is set if the node
    imported a block during the last attempt, so that the retry does not race with yet another block."""
    head_hash: str = ""
    """The beginning of the hash of the block at height `head`."""
    need: tuple[str, ...] = ()
    """The kinds of old data, such as blocks or state (`holdings.Data`), that the nodes tried so far may have pruned.
    The next attempt should go to a node that keeps them."""


class Preference(StrEnum):
    """Which node is to get an attempt at a call with `prefer_trusted`."""

    TRUSTED = auto()
    """A trusted node. The name of its server follows, unless the call has bypassed the relay."""
    OWN = auto()
    """The client's sticky node, because no trusted node can serve the call."""
    OVERDUE = auto()
    """The client's sticky node, while an attempt at a trusted node is still running. If a server's name follows, the
    running attempt is at the sticky node, and another node stands in if that is this server."""


class Responder(NamedTuple):
    """The id and name of the server that has responded to a request, and the attempts that were discarded before, as
    HAProxy reports them to the relay in a response header."""

    id: int
    server: str
    tried: str


def parse_responder(header: str) -> Responder:
    """Parse the response header in which HAProxy names the responding server, in the form `ID SERVER ATTEMPTS`. The
    result's `server` is empty if no node has responded."""
    number, _, rest = header.partition(" ")
    server, _, tried = rest.partition(" ")
    return Responder(int(number) if number.isdecimal() else 0, server, tried)


def parse_attempts(text: str) -> tuple[Attempt, ...]:
    words = _WORD.findall(text)
    return tuple(Attempt(server, RetryReason(reason), int(found or 0)) for found, server, reason in words)


def format_attempts(attempts: Iterable[Attempt]) -> str:
    return " ".join(f"{f'#{found} ' if found else ''}{server}={reason}" for server, reason, found in attempts)


def parse_advice(text: str) -> Advice:
    match = _ADVICE.search(text)
    # The pattern always matches, because each of its parts is optional.
    assert match is not None
    need = tuple(match[5].split(",")) if match[5] else ()
    return Advice(match[1] or "", match[2] or "", int(match[3] or 0), match[4] or "", need)


def format_advice(advice: Advice) -> str:
    """Format the hints for a request's next attempt, to be appended to its list of discarded attempts. For example,
    ` >b ^heavy` means server `b` in the lane `heavy`."""
    words = zip((">", "^", "", "~", "!"), (*advice[:-1], ",".join(advice.need)), strict=True)
    return "".join(f" {mark}{value}" for mark, value in words if value)
