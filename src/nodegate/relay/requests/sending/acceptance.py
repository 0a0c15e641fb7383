"""Decides for the relay's retry loop whether a node's response is accepted, and whether a retry is allowed. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from http import HTTPStatus

from msgspec import Struct

from nodegate.haproxy.contract.attempts import Advice, Attempt, parse_advice, parse_attempts, parse_responder
from nodegate.haproxy.contract.errors import BLOCK_UNAVAILABLE
from nodegate.haproxy.contract.headers import ANSWERED, PICK, RULE, TRIED
from nodegate.model.call_stats import CallOutcome, RetryReason
from nodegate.model.node_errors import Classification, ErrorClass

MAX_SENDS = 6
"""The most attempts that the relay makes for one request. The pool's setting `retries` usually ends them sooner.

A retry that the routing code directs to one specific node, such as one that has caught up, does not count. That code
has its own limits."""

STALL_SECONDS = 1.0
"""Seconds after which an attempt that ends in a lost connection counts as a stall: the request may have frozen or
crashed the node. Fewer retries are allowed after stalls than after quick failures."""
MAX_STALLS = 2
"""The number of attempts that may hang and then lose their connection before the relay stops retrying. The request
itself may be what freezes or crashes the nodes."""

UNAVAILABLE_STATUSES = frozenset({HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE})

_POOL_WIDE_RULES = frozenset({"queue", "no-node", BLOCK_UNAVAILABLE})
"""The names of HAProxy's refusals that concern the whole pool, such as a full queue. A retry at another node cannot
help after these."""

_DOUBTFUL = frozenset(
    {RetryReason.FAILED, RetryReason.BROKEN, RetryReason.INVALID, RetryReason.INTERNAL, RetryReason.ELSEWHERE}
)
"""The failures after which the node may nevertheless have accepted a transaction.

`ELSEWHERE` stands for an HTTP status that the method's policy retries. It is included because in a pool with third
parties it also covers a node's 503, which does not prove that the node has dropped the transaction."""

_DECLINING_STATUSES = frozenset({401, 402, 403, 408, 429, 503, 504})
"""The HTTP statuses with which a node or its proxy declines a call, although another node may take it."""

_GRPC_FAULTS = {
    # CANCELLED, DEADLINE_EXCEEDED, PERMISSION_DENIED, RESOURCE_EXHAUSTED, UNAVAILABLE and UNAUTHENTICATED
    **dict.fromkeys(("1", "4", "7", "8", "14", "16"), RetryReason.REFUSED),
    # UNKNOWN, INTERNAL and DATA_LOSS
    **dict.fromkeys(("2", "13", "15"), RetryReason.INTERNAL),
    "12": RetryReason.UNSUPPORTED,
}

_GRAPHQL_ERRORS = re.compile(rb'"errors"\s*:\s*\[\s*\{')
_GRAPHQL_CODE = re.compile(rb'"code"\s*:\s*"(INTERNAL_SERVER_ERROR|REQUEST_TIMEOUT)"')

NO_ERROR = Classification(outcome=CallOutcome.OK)
"""The classification of a response that the guard does not read."""

_UNSENT_RULES = frozenset({"queue", "no-node"})
_RULE_FAULTS = {"node-failed": RetryReason.FAILED, BLOCK_UNAVAILABLE: RetryReason.OLDER}


class Rejection(Struct, frozen=True):
    """The decision to discard a node's response and retry: which nodes have failed so far, and where to send the
    retry."""

    attempts: tuple[Attempt, ...] = ()
    """The server and the reason of each failed attempt so far, including this one. Empty if it is unknown which server
    got this attempt."""
    advice: Advice = Advice()
    """Where the next attempt should go, such as a specific node or lane, as chosen by `relay.routing`."""
    is_unsent: bool = False
    """Whether this attempt has failed to connect, so that even a write may be repeated."""

    @property
    def may_have_arrived(self) -> bool:
        """Whether a node may have executed the request despite the failure."""
        return not self.attempts or any(each.reason in _DOUBTFUL for each in self.attempts)


def rejection_of(
    status: int, headers: Mapping[str, str], found: RetryReason | None, *, is_unbuffered: bool
) -> Rejection | None:
    """Decide whether a response calls for a retry. Return the failed attempts and the hints for the next one, or None
    if the response is accepted. HAProxy reports in a header if it has found a fault in the response's beginning.

    - `found`: the fault that the relay has found in the whole response, if any.
    - `is_unbuffered`: the request exceeds HAProxy's buffer. HAProxy cannot retry it, so status 502 or 503 counts
      too."""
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


def rejection_of_unsent(headers: Mapping[str, str]) -> Rejection:
    """Return the rejection for HAProxy's report that it could not connect to the attempt's node."""
    _, server, tried = parse_responder(headers.get(ANSWERED, ""))
    return Rejection((*parse_attempts(tried), Attempt(server, RetryReason.FAILED)), is_unsent=True)


class Verdict(Struct, frozen=True, kw_only=True):
    """How an attempt at a call with `prefer_trusted` has ended. Without a result or a fault, the error is the client's."""

    server: str = ""
    earlier: tuple[Attempt, ...] = ()
    """The attempts that were discarded before this response."""
    is_result: bool = False
    fault: RetryReason | None = None
    is_unsent: bool = False
    """True if HAProxy had no node for the attempt."""


def declined_as(status: int, grpc_status: str, body: bytes, found: Classification) -> RetryReason | None:
    """Return the fault if a node has declined a call, as for a rate limit or its own timeout. Such an error normally
    reaches the client, but not if only `prefer_trusted` has taken the call to that node."""
    if status in _DECLINING_STATUSES or found.error_class in {ErrorClass.RATE_LIMIT, ErrorClass.TIMEOUT}:
        return RetryReason.REFUSED
    if (errors := _GRAPHQL_ERRORS.search(body)) and (code := _GRAPHQL_CODE.search(body, errors.start())):
        return RetryReason.REFUSED if code[1] == b"REQUEST_TIMEOUT" else RetryReason.INTERNAL
    return _GRPC_FAULTS.get(grpc_status)


def verdict_on(
    status: int, headers: Mapping[str, str], body: bytes, found: Classification, grpc_status: str = ""
) -> Verdict:
    """Judge HAProxy's response to a call with `prefer_trusted`. `found` is the guard's classification of `body`."""
    _, server, tried = parse_responder(headers.get(ANSWERED, ""))
    earlier = parse_attempts(tried)
    if PICK in headers or headers.get(RULE) in _UNSENT_RULES:
        return Verdict(earlier=earlier, fault=RetryReason.FAILED, is_unsent=True)
    if rule := headers.get(RULE):
        fault = RetryReason.REFUSED if rule.startswith("provider-") else _RULE_FAULTS.get(rule)
    elif status == HTTPStatus.BAD_GATEWAY:
        fault = RetryReason.FAILED
    elif not (fault := declined_as(status, grpc_status, body, found)) and found.outcome.is_fault:
        fault = RetryReason(found.outcome)
    is_error = rule or fault or grpc_status not in {"", "0"} or _GRAPHQL_ERRORS.search(body)
    is_result = found.outcome is CallOutcome.OK and not is_error
    return Verdict(server=server, earlier=earlier, is_result=is_result, fault=fault)


class Spent(Struct, frozen=True):
    """What a request's failed attempts have used so far, for its retry limits: their number, how many of them hung
    before losing the connection, and the elapsed time."""

    sends: int = 0
    stalls: int = 0
    seconds: float = 0.0

    def after_attempt(self, elapsed: float, rejection: Rejection, *, is_lost: bool) -> Spent:
        """Return the totals after one more failed attempt.

        - `elapsed`: seconds since the request's first attempt began.
        - `is_lost`: the attempt has lost its connection."""
        has_stalled = is_lost and elapsed - self.seconds >= STALL_SECONDS
        return Spent(self.sends + (not rejection.advice.server), self.stalls + has_stalled, elapsed)

    def allows_another(self, timeout: float) -> bool:
        """Whether the limits allow another attempt. `timeout` is the method's time limit, in seconds."""
        return self.sends < MAX_SENDS and self.stalls < MAX_STALLS and self.seconds < timeout
