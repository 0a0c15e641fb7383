"""The executor's decisions: whether an attempt is accepted, and whether another one may follow. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus

from msgspec import Struct

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.attempts import Advice, Attempt, parse_advice, parse_attempts, parse_responder
from nodegate.haproxy.contract.headers import ANSWERED, RULE, TRIED

MAX_SENDS = 6
"""Of one request. Its lane usually ends the attempts sooner, by the pool's `retries` and by their reasons. A send does not
count if the lane names the next node: it has applied these limits then, and HAProxy's retry would have no others."""

STALL_SECONDS = 1.0
MAX_STALLS = 2
"""Nodes that took that long over the request, and then were lost. The request may be what freezes or crashes them."""

UNAVAILABLE_STATUSES = frozenset({HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE})

_POOL_WIDE_RULES = frozenset({"queue", "no-node", "block-unavailable"})
"""HAProxy's rules that apply to all nodes, so that a repeat cannot help."""

_DOUBTFUL = frozenset(
    {RetryReason.FAILED, RetryReason.BROKEN, RetryReason.INVALID, RetryReason.INTERNAL, RetryReason.ELSEWHERE}
)
"""After these, the node may have accepted a transaction. In a pool with third parties, status 503 counts as `ELSEWHERE`."""


class Rejection(Struct, frozen=True):
    """`attempts` are all of the request's discarded ones; none if no lane has named the node of this one."""

    attempts: tuple[Attempt, ...] = ()
    advice: Advice = Advice()

    @property
    def may_have_arrived(self) -> bool:
        return not self.attempts or any(each.reason in _DOUBTFUL for each in self.attempts)


def rejection_of(
    status: int, headers: Mapping[str, str], found: RetryReason | None, *, is_unbuffered: bool
) -> Rejection | None:
    """None if the response is accepted. Its lane has checked the beginning, and `found` is the fault in the rest, if any.
    HAProxy cannot retry a request that `is_unbuffered`."""
    if tried := headers.get(TRIED):
        return Rejection(parse_attempts(tried), parse_advice(tried))
    if is_unbuffered and status in UNAVAILABLE_STATUSES and headers.get(RULE) not in _POOL_WIDE_RULES:
        found = RetryReason.FAILED
    if found is None:
        return None
    _, server, tried = parse_responder(headers.get(ANSWERED, ""))
    if not server:
        return Rejection()
    earlier = parse_attempts(tried)
    attempt = Attempt(server, found)
    is_recorded = found is RetryReason.FAILED and earlier[-1:] == (attempt,)
    return Rejection(earlier if is_recorded else (*earlier, attempt))


class Spent(Struct, frozen=True):
    """What a request's attempts have used of its budget."""

    sends: int = 0
    stalls: int = 0
    seconds: float = 0.0

    def after_attempt(self, elapsed: float, rejection: Rejection, *, is_lost: bool) -> Spent:
        """The attempt has ended `elapsed` seconds after the start of the first."""
        has_stalled = is_lost and elapsed - self.seconds >= STALL_SECONDS
        return Spent(self.sends + (not rejection.advice.server), self.stalls + has_stalled, elapsed)

    def allows_another(self, timeout: float) -> bool:
        """`timeout` is that of the request's method."""
        return self.sends < MAX_SENDS and self.stalls < MAX_STALLS and self.seconds < timeout
