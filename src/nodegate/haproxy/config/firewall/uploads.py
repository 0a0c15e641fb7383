"""The rules that wait for a request's body, except for banned or denied clients.

HAProxy normally waits for the body before it runs its other rules. But whether a client is admitted depends on the pool
and the API key, which are not known then. So for an address that may be banned or denied, the wait is postponed until
the guard has seen the headers.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.firewall import bans, connections
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    IS_GRPC_POOL,
    cond,
    if_clause,
    if_found,
    if_outcome,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, milliseconds, words
from nodegate.haproxy.contract.decision import Outcome, RefusalField
from nodegate.haproxy.contract.samples import GUARD
from nodegate.haproxy.contract.variables import Var

FIRST_BODY_BYTES = 1024
"""Bytes of a request's body that must arrive within `gateway.client_timeout`."""

BODY_TIMEOUTS = 10
"""The time in which the rest of a request's body must arrive or fill HAProxy's buffer, as a multiple of
`gateway.client_timeout`."""

CLIENT_RULES = ("network-denied", "network-not-allowed", "key-required", "key-unknown")
"""The names of the guard's rules that refuse a request because of its sender, whatever its body contains."""

_RESTARTS_BODY_TIMER = ("version_atleast(3.3)", "||", "version_atleast(2.8.25)", "&&", "version_before(2.9)")
"""The condition for the HAProxy versions that are known to give each `wait-for-body` rule its own timer. In other
versions, such as the one in Debian 13, the first rule's short timeout would apply to the whole body."""

_MAY_HAVE_BODY = "may_have_body"
"""The name of the ACL for requests that may have a body: those with Content-Length or Transfer-Encoding, and all HTTP/2
requests."""


def wait_lines(gateway: GatewaySpec, *when: str) -> Iterator[Words]:
    """Yield the rules that wait until the request's body is complete or fills HAProxy's buffer. Its first bytes have a
    shorter timeout, which ends a trickling upload early."""
    timeout = gateway.settings.gateway.client_timeout
    wait = ("http-request", "wait-for-body", "time")
    yield words(".if", *_RESTARTS_BODY_TIMER)
    yield words(*wait, milliseconds(timeout), "at-least", FIRST_BODY_BYTES, *if_clause(when))
    yield words(".endif")
    yield words(*wait, milliseconds(timeout * BODY_TIMEOUTS), *if_clause(when))


def detection_lines() -> Iterator[Words]:
    """Yield the rules that flag a request as an upload (`Var.UPLOAD`) if some of its body may not have arrived yet.
    They run before all `http-request` rules."""
    for header in ("content-length", "transfer-encoding"):
        yield words("acl", _MAY_HAVE_BODY, f"req.hdr({header})", "-m", "found")
    yield words("acl", _MAY_HAVE_BODY, "fc_http_major", "eq", 2)
    is_complete = cond(f"req.hdr_val(content-length),sub({Var.RECEIVED})", "eq", 0)
    rule = ("tcp-request", "content")
    yield words(*rule, f"set-var({Var.RECEIVED})", "req.body_len")
    yield words(*rule, f"set-var({Var.UPLOAD})", "bool(1)", "if", "!", *is_complete, _MAY_HAVE_BODY)


def postponing_lines(gateway: GatewaySpec, address: str) -> Iterator[Words]:
    """Yield the rules that postpone the wait for an upload's body (`Var.POSTPONED`) if the address in the sample
    `address` may be banned or denied."""
    suspicions = [bans.if_ever_banned(f"{address},ipmask(32,64),concat()")]
    for policy in gateway.policies:
        suspicions.append(connections.if_denied(policy, address))
        # Also postpone the wait for uploads from a proxy that the policy trusts, because only the guard can find the
        # client behind it.
        if policy.proxied:
            suspicions.append(connections.if_policys_proxy(policy, address))
    for is_suspect in suspicions:
        yield set_var(Var.POSTPONED, "int(1)", *if_found(Var.UPLOAD), *is_suspect)


def postponed_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules for an upload whose wait was postponed because its client may be banned or denied. If the client
    is admitted, they wait for the body, and have the guard validate the request again. They must follow the guard's
    first validation."""
    postponed = if_found(Var.POSTPONED)
    # A gRPC call is validated by its path alone, and its body is awaited only once it has been admitted.
    if gateway.grpc:
        yield words("http-request", f"unset-var({Var.POSTPONED})", "if", *postponed, IS_GRPC_POOL)
    rule = f"var({Var.DECISION}),field({RefusalField.RULE},|)"
    is_refused = (*if_outcome(Outcome.REFUSED), *cond(rule, "-m", "str", *CLIENT_RULES))
    yield set_var(Var.UNWELCOME, "bool(1)", *postponed, *is_refused)
    # The ban is recorded at once, so that an incomplete request is refused even if the ban ends meanwhile.
    yield set_var(Var.RULE, "str(banned)", *postponed, *bans.if_address_banned(gateway))
    yield words(
        "http-request",
        "lua.nodegate_await_briefly",
        "if",
        *if_found(Var.UNWELCOME),
        "or",
        *if_found(Var.RULE),
    )
    is_welcome = (*postponed, *unless_found(Var.UNWELCOME), *unless_found(Var.RULE))
    yield from wait_lines(gateway, *is_welcome)
    has_grown = cond(f"req.body_len,sub({Var.RECEIVED})", "gt", 0)
    is_outdated = (*postponed, *unless_found(Var.UNWELCOME), *has_grown)
    # Clear the decision on the partial body first, so that it cannot remain in effect if the guard fails.
    yield words("http-request", f"unset-var({Var.DECISION})", "if", *is_outdated)
    yield set_var(Var.DECISION, GUARD, *is_outdated, *gateway.under_any)
