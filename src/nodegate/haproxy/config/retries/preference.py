"""Routes calls with `prefer_trusted` to a trusted node, or to the client's sticky node if all trusted nodes are down,
failing, too slow or full.

Such a call uses its lane's usual backend, not a separate one with only trusted nodes. So HAProxy's own retry can reach
a third party when the last trusted node dies, and the call counts against the lane's usual connection limits.

`preference.lua` chooses the node, and `preferred_attempts.lua` monitors the attempt. After a transaction with
`prefer_trusted`, the client's next requests go to the same node (read-your-writes). They too fall back to another node
after an error, but not because the node is slow.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from nodegate.haproxy.config.backend.writers import PREFERRED_WRITE
from nodegate.haproxy.config.language.conditions import (
    any_of,
    cond,
    if_equals,
    if_found,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.retries import hedging
from nodegate.haproxy.config.retries.referrals import Referrals
from nodegate.haproxy.contract.decision import TrustNeed
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES
from nodegate.haproxy.contract.variables import Var

_IS_PREFERRED = if_equals(Var.TRUST, TrustNeed.PREFERRED)
_IS_DIVERTED = if_found(Var.DIVERTED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Preference:
    """A lane's rules for calls with `prefer_trusted`, grouped by their position in the backend."""

    request: tuple[Words, ...] = ()
    """Rules that choose a trusted node. They follow all other rules that set `Var.NEXT_SERVER`."""
    timer: tuple[Words, ...] = ()
    """Rules that move a request to another node if it waits too long. They precede all rules that wait for the
    response."""
    check: tuple[Words, ...] = ()
    """Rules that detect when a trusted node declines a call, as for a rate limit. They follow the check for node
    errors."""
    counting: tuple[Words, ...] = ()
    """Rules that count for the daemon which trusted nodes have served or failed the call. They follow the rule that may
    replace the response."""


def preference_of(referrals: Referrals, movable: Sequence[Words], *, is_rest: bool) -> Preference:
    """Build the rules for `prefer_trusted` calls in a lane with third parties. `movable` lists alternative conditions
    under which a waiting request may be moved to another node."""
    on_response = ("tcp-response", "content")
    return Preference(
        request=tuple(_request_lines(referrals, movable, is_rest=is_rest)),
        timer=(
            words(*on_response, "lua.nodegate_watch_attempt", *referrals.arguments, "if", *_IS_DIVERTED),
            hedging.timer_line(),
            words(*on_response, "lua.nodegate_abandon_attempt", *referrals.arguments, "if", *hedging.IS_DUE),
            words(*on_response, "close", "if", *if_equals(Var.ABANDONED, "failed")),
            words(*on_response, "accept", "if", *if_found(Var.ABANDONED)),
        ),
        check=(referrals.review("declined", *_IS_DIVERTED, *cond("status", "-m", "found")),),
        counting=(words("http-response", "lua.nodegate_count_preferred", "if", *_IS_DIVERTED),),
    )


def _request_lines(referrals: Referrals, movable: Sequence[Words], *, is_rest: bool) -> Iterator[Words]:
    # Skip the gateway's own calls, which have no arrival time, and pinned requests, which need the node that the relay
    # has chosen.
    is_routable = (*if_found(Var.ARRIVAL), *unless_found(Var.PINNED))
    last_write = f"var({Var.HASH_KEY}),concat({PREFERRED_WRITE}|,{Var.POOL}),nodegate_last_write"
    causes = (_IS_PREFERRED, cond(last_write, "-m", "found"))
    yield set_var(Var.DIVERTED, "str(once)", *any_of((*cause, *is_routable) for cause in causes))
    if movable:
        yield set_var(Var.DIVERTED, "str(movable)", *any_of((*_IS_DIVERTED, *each) for each in movable))
    if is_rest:
        # Mark a call as "streamed" if it cannot move only because of its size: a large REST or gRPC body that bypasses
        # the relay cannot be resent. An incomplete body counts as large, because without a Content-Length only its size
        # so far is known.
        is_direct = (*if_equals(Var.DIVERTED, "movable"), *unless_found(Var.HAS_EXECUTOR))
        signs = (cond("req.body_size", "gt", MAX_BUFFERED_BODY_BYTES), ("!", *cond("internal.htx.has_eom")))
        yield set_var(Var.DIVERTED, "str(streamed)", *any_of((*is_direct, *sign) for sign in signs))
    yield set_var(Var.OWN_KEY, f"var({Var.HASH_KEY})", *_IS_DIVERTED)
    is_open = (*unless_found(Var.PINNED), *unless_found(Var.STEERED_TO))
    yield words("http-request", "lua.nodegate_prefer_trusted", "if", *_IS_PREFERRED, *is_open)
    if is_rest:
        is_left_to_balancing = (*if_equals(Var.DIVERTED, "streamed"), *unless_found(Var.NEXT_SERVER))
        yield referrals.action("http-request", "avoid_failing", *_IS_PREFERRED, *is_left_to_balancing)
