"""Lets requests that only the relay can serve survive its restart. If the relay fails, HAProxy retries such a request
once, on an internal frontend that holds it until a new relay responds.

The retry cannot go to the relay itself. HAProxy does not pause after a Unix socket has refused a connection, so it
would use up any number of retries before the daemon listens in the relay's place. See
docs/decisions/relay-transport.md.
"""

from __future__ import annotations

from dataclasses import replace

from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, from_guard, if_guard, if_lane
from nodegate.haproxy.config.language.syntax import NO_REUSE, Backend, Frontend, Words, words
from nodegate.haproxy.config.relay.handover import CALLS
from nodegate.haproxy.contract.decision import BATCH_ID, Part
from nodegate.haproxy.contract.headers import RULE
from nodegate.model.lanes import SUBSCRIPTIONS_LANE

FRONTEND = "restart"

BACKEND = "restart:relay"
"""The name of the backend that passes waiting requests to the restarted relay. Its server is not a node."""

_TIMEOUT = "2h"
"""The client and server timeout for requests that wait for a restarted relay. It is long, so that the timeouts of the
request's original frontend and backend expire first."""

_FAILURES = (502, 503)
"""HAProxy's statuses for a relay that has closed the connection (502), or has not restarted (503)."""

_FAILED = "relay-failed"
"""The value of X-Nodegate-Rule that marks HAProxy's internal error response when a request also fails on the restarted
relay. The request's original backend recognises it, and sends the client its own error instead."""


def surviving_restart(gateway: GatewaySpec, relay: Backend, repeat_lines: tuple[Words, ...]) -> Backend:
    """Return a variant of the backend `relay` whose requests wait for a new relay if none is listening.

    - `repeat_lines`: the rules that select which requests are also repeated if the relay dies before it responds.
    """
    has_failed = cond(f"res.hdr({RULE})", "-m", "str", _FAILED)
    is_upgrade = cond("req.hdr(upgrade)", "-m", "found")
    lines = (
        words("balance", "first"),
        # One retry is the limit, because the request itself may have killed the relay.
        words("retries", 1),
        # Other requests wait for a restarting relay in the frontend `restart`. A WebSocket waits here instead, because
        # that detour would take a second connection for as long as the WebSocket is open.
        words("force-persist", "if", *is_upgrade),
        (*_await_relay(gateway), "if", *is_upgrade),
        words("retry-on", "conn-failure", "empty-response"),
        *repeat_lines,
        # If the retry at the restarted relay has failed too, replace the generic error with this backend's own, which
        # is in the format of the client's API.
        *(
            words("http-response", "deny", "deny_status", status, "if", *cond("status", status), *has_failed)
            for status in _FAILURES
        ),
        *(line for line in relay.lines if line[0] != "retries"),
        words("server-template", FRONTEND, 1, f"unix@{gateway.paths.restart_socket}"),
    )
    return replace(relay, lines=lines)


def _await_relay(gateway: GatewaySpec) -> Words:
    return words("http-request", "lua.nodegate_await_relay", gateway.paths.subscriptions_socket)


def repeat_lines_for_filters() -> tuple[Words, ...]:
    """Return the rule that lets HAProxy retry only filter calls, such as `eth_getFilterChanges`, if the relay dies
    before it responds.

    This is safe because the new relay restores the filters, and recognises a repeated poll by its request id. The rule
    also covers a filter call that a relay worker has split from a batch: that worker may have survived, and still wait
    for the response.
    """
    return (words("http-request", "disable-l7-retry", "unless", *if_lane(SUBSCRIPTIONS_LANE)),)


def repeat_lines_for_reads() -> tuple[Words, ...]:
    """Return the rules that let HAProxy retry only reads on a new relay, if the relay dies before it responds.

    A transaction is not retried, because the old relay may have sent it already. A node would then respond with
    "already known", and the new relay would pass that on as a failure.
    """
    # For a batch that the relay must split, the guard's decision does not say whether all calls are idempotent. So a
    # Lua function checks each call.
    is_batch = (
        *cond(from_guard(Part.ID), "-m", "str", BATCH_ID),
        *cond("req.body_size", "le", MAX_BUFFERED_BYTES),
    )
    is_read = (*if_guard(Part.IDEMPOTENT), "or", *is_batch, *cond("lua.nodegate_only_reads", "eq", 1))
    return (
        words("http-request", "disable-l7-retry", "unless", *is_read),
        # If the relay crashes, HAProxy does not retry the calls that the relay itself had sent to it, because nobody
        # waits for their responses. Such a call is either part of a client's batch, which HAProxy retries as a whole,
        # or came from a WebSocket, which the crash has closed.
        words("http-request", "disable-l7-retry", "if", *cond("fe_name", "-m", "str", CALLS)),
    )


def frontend(gateway: GatewaySpec) -> Frontend:
    """Build the frontend in which requests wait until the relay has restarted. It passes them on unchanged: their
    original frontend validates, rate limits, charges and logs them."""
    return Frontend(
        name=FRONTEND,
        lines=(
            words("bind", gateway.paths.restart_socket, "mode", "600"),
            words("maxconn", gateway.settings.gateway.maxconn),
            words("timeout", "client", _TIMEOUT),
            _await_relay(gateway),
            words("default_backend", BACKEND),
        ),
    )


def backend(gateway: GatewaySpec) -> Backend:
    """Build the backend that passes waiting requests to the restarted relay's main process, which serves all kinds of
    request."""
    return Backend(
        name=BACKEND,
        lines=(
            words("timeout", "server", _TIMEOUT),
            *NO_REUSE,
            *(words("http-error", "status", status, "hdr", RULE, _FAILED) for status in _FAILURES),
            words("server-template", "service", 1, f"unix@{gateway.paths.subscriptions_socket}"),
        ),
    )
