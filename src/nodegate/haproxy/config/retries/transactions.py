"""Transactions survive a dying node: a method with `resend` is retried like an idempotent one.

The first node may have accepted the transaction and passed it on, so that the next one returns an error such as
"already known". `reviews.lua` then responds with the transaction's hash, which the guard has computed from the request.
It does so only if an earlier attempt has reached a node, because a client's own duplicate must get the node's error. If
HAProxy cannot retry, for example because the request exceeds its buffer, the relay resends the transaction and marks it
with the header `RESENT`. See docs/decisions/failover.md."""

from __future__ import annotations

from nodegate.haproxy.config.language.conditions import cond, if_found, set_var, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.retries.history import IS_UNREAD
from nodegate.haproxy.config.retries.referrals import Referrals
from nodegate.haproxy.contract.variables import Var

IS_TRANSACTION = if_found(Var.TRANSACTION)
"""The condition that the request submits a transaction which may be resent to another node."""


def attempt_lines() -> tuple[Words, ...]:
    """Rules that note when a node may have accepted a transaction although its attempt failed. They must precede the
    rules that accept a response.

    HAProxy runs these rules again for each attempt that connects to a node. An attempt counts as failed if the node
    returns 502 or 503, or if no status arrives before the connection closes or the `inspect-delay` expires."""
    on_response = ("tcp-response", "content")
    is_repeated = (*if_found(Var.DOUBTFUL), *unless_found(Var.RESENT))
    note_doubt = (*on_response, f"set-var({Var.DOUBTFUL})", "int(1)", "if", *IS_TRANSACTION)
    return (
        words(*on_response, f"set-var({Var.RESENT})", f"var({Var.TRANSACTION})", "if", *is_repeated),
        words(*note_doubt, "!", *cond("status", "-m", "found")),
        words(*note_doubt, *cond("status", 502, 503)),
    )


def request_line(*when: str) -> Words:
    """Return the rule that marks a request as a transaction which may be resent, by storing its hash in a variable. It
    must precede the rules that test for such a transaction."""
    return set_var(Var.TRANSACTION, "lua.nodegate_transaction", *when)


def review_rule(referrals: Referrals) -> Words:
    """The rule that asks the relay about an error response to a transaction, because the node may have executed it
    nevertheless. It is for methods whose results the relay can complete by further calls (`fill` in the policy)."""
    return referrals.review(
        "unfilled", *IS_TRANSACTION, *IS_UNREAD, *cond("res.body", "-m", "sub", '"error"')
    )


def response_line(referrals: Referrals) -> Words:
    """The rule that turns an "already known" error for a resent transaction into a success. It may end the response's
    rules, so it must be the last."""
    return referrals.action("http-response", "confirm", *if_found(Var.RESENT))
