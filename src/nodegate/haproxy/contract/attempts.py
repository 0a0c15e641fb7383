"""The record of a request's discarded attempts, which passes between a lane and the relay. Pure.

It has the words `SERVER=REASON`, each possibly after `#FOUND`. The words of an `Advice` may follow the last one:
`>SERVER ^LANE HEAD ~HASH !DATA,DATA`."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from nodegate.common.model.call_stats import RetryReason

_WORD = re.compile(rf"(?:#(\d+) )?([^ =]+)=({'|'.join(RetryReason)})\b")
_ADVICE = re.compile(r"(?: >([^ =]+))?(?: \^([^ =]+))?(?: (\d+))?(?: ~(\w+))?(?: !([a-z,]+))? ?$")


class Attempt(NamedTuple):
    """`server` is HAProxy's name for the node. `found` is the sum of the grades of the response's lookups."""

    server: str
    reason: RetryReason
    found: int = 0


class Advice(NamedTuple):
    """For the next attempt: its `server`, and its `lane` if that is not the request's own. With `head`, a log range up to
    `latest` was discarded, because its node had reached this block since its check. `head_hash` is the beginning of its hash."""

    server: str = ""
    lane: str = ""
    head: int = 0
    head_hash: str = ""
    need: tuple[str, ...] = ()
    """From the executor: the kinds of old data (`holdings.Data`) that its responses so far may lack."""


class Responder(NamedTuple):
    """The header `ANSWERED`: the id and the name of the server whose response it is, and the record of the earlier attempts."""

    id: int
    server: str
    tried: str


def parse_responder(header: str) -> Responder:
    """Its `server` is empty if no node has responded."""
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
    assert match is not None  # every part is optional
    need = tuple(match[5].split(",")) if match[5] else ()
    return Advice(match[1] or "", match[2] or "", int(match[3] or 0), match[4] or "", need)


def format_advice(advice: Advice) -> str:
    """The text to append to the attempts."""
    words = zip((">", "^", "", "~", "!"), (*advice[:-1], ",".join(advice.need)), strict=True)
    return "".join(f" {mark}{value}" for mark, value in words if value)
