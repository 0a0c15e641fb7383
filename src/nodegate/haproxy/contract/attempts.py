"""The record of a request's discarded attempts, which passes between a lane and the relay's executor. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from nodegate.common.model.call_stats import RetryReason

_WORD = re.compile(rf"([^ =]+)=({'|'.join(RetryReason)})\b")


class Attempt(NamedTuple):
    """`server` is HAProxy's name for the node."""

    server: str
    reason: RetryReason


def parse_attempts(text: str) -> tuple[Attempt, ...]:
    """The words `SERVER=REASON` of a header."""
    return tuple(Attempt(server, RetryReason(reason)) for server, reason in _WORD.findall(text))


def parse_new_head(text: str) -> int:
    """The number that may end a lane's header, or 0: a log range up to `latest` was discarded, because its node had
    reached this block since its check."""
    last = text.rpartition(" ")[2]
    return int(last) if last.isdecimal() else 0


def format_attempts(attempts: Iterable[Attempt]) -> str:
    return " ".join(f"{server}={reason}" for server, reason in attempts)
