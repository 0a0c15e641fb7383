"""Beacon event streams: HAProxy hands them to the relay, which reopens a stream on another node if its node fails
(`nodegate.relay.event_streams`).

The client is charged and counted once, at the handover. The relay's requests to nodes do not count for the client, or
each stream would take two of its concurrent requests. While the relay is down, a stream goes straight to a node.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.firewall import api_keys
from nodegate.haproxy.config.firewall.counters import TRACK_LONG, TRACK_SHORT
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy
from nodegate.haproxy.config.frontend.client_address import HAS_PROXY_HEADERS, mark_proxied
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, from_guard, if_guard, if_outcome, set_var
from nodegate.haproxy.config.language.syntax import NO_DELAY, NO_REUSE, Backend, Words, words
from nodegate.haproxy.config.relay import finalized, subscriptions
from nodegate.haproxy.config.relay.handover import relay_backend, unbilled_error_line
from nodegate.haproxy.contract.decision import Outcome, Part
from nodegate.haproxy.contract.errors import Style
from nodegate.haproxy.contract.headers import (
    ANSWERED,
    CLIENT_NETWORK,
    EVENT_STREAM,
    LOGGED,
    POLICY_VERSION,
    POOL,
    SOURCE,
    TRIED,
    WORKER,
)
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import EVENTS_LANE

BACKEND = subscriptions.BACKEND + "events."
"""The name prefix of the backends that hand event streams to the relay, one per policy."""

_IS_STREAM = cond(from_guard(Part.METHOD), "-m", "str", EVENTS_LANE)

_IS_RECHECK = cond(f"var({Var.CONNECTION})", "-m", "len", "1:")
"""The condition that a request is not a new event stream, but the relay's replay of an open stream's request, to check
that the firewall would still allow it."""

IF_HANDED_OVER = (*if_outcome(Outcome.FAN_OUT), *_IS_STREAM)


def is_enabled(policy: EnforcedPolicy) -> bool:
    """Whether the relay serves the policy's event streams, and reopens them on another node after a failure.

    Only the beacon API qualifies. Other APIs' streams may begin with a snapshot or have a cursor, so a second stream
    would not continue the first.
    """
    return policy.style is Style.CODED and EVENTS_LANE in policy.lanes


def handover_lines(gateway: GatewaySpec, *, returned: bool) -> Iterator[Words]:
    """Yield the rules that mark an allowed event stream for the relay. They must follow the guard's validation, and
    precede the rules that remove API keys and forwarding headers."""
    is_allowed = if_outcome(Outcome.OTHER_LANE, Outcome.EXTRA_RULES)
    for policy in filter(is_enabled, gateway.policies):
        here = gateway.under(policy)
        yield set_var(
            Var.DECISION,
            f"var({Var.DECISION}),regsub(^..,{Outcome.FAN_OUT})",
            *is_allowed,
            *here,
            *_IS_STREAM,
            *cond("method", "GET"),
            *(_IS_RECHECK if returned else finalized.IF_ROOM),
        )
        # Mark a stream that came through a proxy with `Via`. The relay later has the stream validated again without the
        # proxy's headers, and its client must not pass for a local one.
        if not returned:
            yield mark_proxied(*IF_HANDED_OVER, *here, *HAS_PROXY_HEADERS)


def backends(gateway: GatewaySpec) -> tuple[Backend, ...]:
    return tuple(_backend(gateway, policy) for policy in gateway.policies if is_enabled(policy))


def _backend(gateway: GatewaySpec, policy: EnforcedPolicy) -> Backend:
    headers = {
        EVENT_STREAM: "1",
        CLIENT_NETWORK: f"%[{from_guard(Part.CLIENT_ID)}]",
        POOL: f"%[var({Var.POOL})]",
        WORKER: "%pid",
        POLICY_VERSION: f"%[lua.nodegate_policy({policy.name})]",
    }
    without_account = f'var({Var.DECISION}),regsub("[[:print:]]+$","")'
    lines = (
        *NO_REUSE,
        NO_DELAY,
        words("http-request", "set-timeout", "server", from_guard(Part.TIMEOUT)),
        *(
            words("http-request", f"sc-add-gpc(0,{tracked})", from_guard(Part.COST), "unless", *_IS_RECHECK)
            for tracked in (TRACK_SHORT, TRACK_LONG)
        ),
        *api_keys.stream_lines(),
        set_var(Var.DECISION, without_account, *if_guard(Part.ACCOUNT)),
        words("http-response", "set-log-level", "silent", "if", *cond(f"res.hdr({LOGGED})", "-m", "found")),
        *(words("http-response", "del-header", name) for name in (LOGGED, ANSWERED, SOURCE, TRIED)),
        unbilled_error_line(),
        *error_responses.http_errors(policy.style, policy=policy.name),
    )
    relay = relay_backend(BACKEND + policy.name, gateway, headers, *lines)
    # Event streams go to the relay's main process. Its worker processes are stopped when the load falls, which would
    # end their long-lived streams.
    with_fallback = finalized.with_fallback(gateway, policy, relay, gateway.paths.subscriptions_socket)
    return Backend(name=relay.name, lines=with_fallback.lines)
