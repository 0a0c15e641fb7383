"""Transactions survive a dying node: a method with `resend` is retried like an idempotent one.

The first node may have accepted the transaction and passed it on, so that the next one returns an error such as "already
known". `transactions.lua` then responds with the transaction's hash, which the guard has computed from the request. It does
so only if an earlier attempt has reached a node, because a client's own duplicate must get the node's error. The relay
resends what HAProxy cannot, and says so in the header `RESENT`. See docs/decisions/failover.md.
"""

from __future__ import annotations

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import if_found, set_var
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.variables import Var

IS_TRANSACTION = if_found(Var.TRANSACTION)
"""The condition that the request may be resent."""


def attempt_line() -> Words:
    """It must precede all `tcp-response` rules that wait for the response."""
    return words("tcp-response", "content", "lua.nodegate_note_attempt", "if", *IS_TRANSACTION)


def request_line() -> Words:
    """It must precede the rules that read `IS_TRANSACTION`."""
    return set_var(Var.TRANSACTION, "lua.nodegate_transaction")


def response_line(gateway: GatewaySpec) -> Words:
    """It may end the response's rules, so it must be the last."""
    socket = gateway.paths.reads_socket
    return words("http-response", "lua.nodegate_confirm_transaction", socket, "if", *if_found(Var.RESENT))
