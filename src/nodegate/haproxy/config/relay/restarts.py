"""Requests that only the relay can serve outlast its restart: HAProxy's one retry leads to a frontend where they wait for it.

The retry cannot go to the relay itself. HAProxy does not pause after a Unix socket has refused a connection, so it would
use up any number of retries before the daemon listens in the relay's place. See docs/decisions/relay-transport.md.
"""

from __future__ import annotations

from dataclasses import replace

from nodegate.common.model.lanes import SUBSCRIPTIONS_LANE
from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, from_guard, if_guard, if_lane
from nodegate.haproxy.config.language.syntax import Backend, Frontend, Words, words
from nodegate.haproxy.config.relay.handover import CALLS
from nodegate.haproxy.contract.decision import BATCH_ID, Part
from nodegate.haproxy.contract.headers import RULE

FRONTEND = "restart"

BACKEND = "restart:relay"
"""Its server is not a node."""

_TIMEOUT = "2h"
"""The timeouts of the request's own frontend and backend expire first."""

_FAILURES = (502, 503)
"""The relay has closed the connection, or has not come back."""

_FAILED = "relay-failed"
"""The rule of those responses. No client sees it."""


def surviving_restart(gateway: GatewaySpec, relay: Backend, repeat_lines: tuple[Words, ...]) -> Backend:
    """The `relay` backend, whose requests wait for a new relay if none listens. The `repeat_lines` select those that
    also do so if the relay has left them without a response."""
    has_failed = cond(f"res.hdr({RULE})", "-m", "str", _FAILED)
    is_upgrade = cond("req.hdr(upgrade)", "-m", "found")
    lines = (
        words("balance", "first"),
        words("retries", 1),  # the request may be what has killed the relay
        # A WebSocket would keep the detour, and its second connection, for as long as it is open. So it waits here.
        words("force-persist", "if", *is_upgrade),
        (*_await_relay(gateway), "if", *is_upgrade),
        words("retry-on", "conn-failure", "empty-response"),
        *repeat_lines,
        # Only this backend knows the client's protocol.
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
    """The next relay has the filters, and recognises a repeated poll by its request's id. That includes a part of a batch,
    because the worker with the batch may live on."""
    return (words("http-request", "disable-l7-retry", "unless", *if_lane(SUBSCRIPTIONS_LANE)),)


def repeat_lines_for_reads() -> tuple[Words, ...]:
    """A transaction is not repeated: the new relay would not know that "already known" stands for its hash."""
    # The decision on a batch that has to be split says nothing about its calls.
    is_batch = (
        *cond(from_guard(Part.ID), "-m", "str", BATCH_ID),
        *cond("req.body_size", "le", MAX_BUFFERED_BYTES),
    )
    is_read = (*if_guard(Part.IDEMPOTENT), "or", *is_batch, *cond("lua.nodegate_only_reads", "eq", 1))
    return (
        words("http-request", "disable-l7-retry", "unless", *is_read),
        # A part of a batch is repeated with that batch, and a WebSocket's call has lost its client.
        words("http-request", "disable-l7-retry", "if", *cond("fe_name", "-m", "str", CALLS)),
    )


def frontend(gateway: GatewaySpec) -> Frontend:
    """Passes requests on unchanged. Their own frontend has validated them, and counts, bills and logs them."""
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
    """Leads to the relay's main process, which serves all kinds of request."""
    return Backend(
        name=BACKEND,
        lines=(
            words("timeout", "server", _TIMEOUT),
            words("http-reuse", "never"),
            words("option", "http-server-close"),
            *(words("http-error", "status", status, "hdr", RULE, _FAILED) for status in _FAILURES),
            words("server-template", "service", 1, f"unix@{gateway.paths.subscriptions_socket}"),
        ),
    )
