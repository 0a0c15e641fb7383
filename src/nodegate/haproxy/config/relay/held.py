"""Routes reads through the relay if their responses may exceed HAProxy's buffer, in which case HAProxy could neither
check them nor retry. These are log ranges, batches that are not known to be small, and calls whose results may silently
omit data.

The guard marks them with `Route.HELD`. The relay only adds retries to them, so they go straight to a node while it is
busy or down. See docs/decisions/failover.md.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, from_guard, if_outcome, set_var, unless_found
from nodegate.haproxy.config.language.syntax import Words
from nodegate.haproxy.config.relay import finalized
from nodegate.haproxy.contract.decision import Outcome, Part, Route
from nodegate.haproxy.contract.errors import Style
from nodegate.haproxy.contract.variables import Var
from nodegate.model.clients import DEFAULT_MAX_CONCURRENT

MAX_IN_RELAY = 64
"""The limit on requests in flight at the relay, per policy, for reads with large results. These reads normally go
through the relay, which buffers their responses so that it can retry. At the limit, they go straight to a node. The cap
keeps the relay from limiting throughput, and bounds its memory for request bodies."""


def handover_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that send a client's read with a possibly large result to the relay, unless the relay is busy.
    They must precede the rules that charge the request."""
    is_held = (*cond(from_guard(Part.ROUTE), "-m", "str", Route.HELD), *if_outcome(Outcome.EXTRA_RULES))
    if gateway.mixed:
        # Calls that prefer trusted nodes have their own way to the relay, and their own limit.
        is_held += unless_found(Var.PREFERENCE)
    # A request through the relay counts as two concurrent ones, so clients with a low concurrency limit bypass the
    # relay.
    has_headroom = cond(from_guard(Part.CONCURRENT), "ge", DEFAULT_MAX_CONCURRENT)
    for_relay = f"var({Var.DECISION}),regsub(^..,{Outcome.FAN_OUT})"
    for policy in gateway.policies:
        if policy.style is Style.JSON_RPC:
            is_free = cond(f"be_conn({finalized.BACKEND}{policy.name})", "lt", MAX_IN_RELAY)
            yield set_var(
                Var.DECISION,
                for_relay,
                *is_held,
                *gateway.under(policy),
                *has_headroom,
                *is_free,
                *finalized.IF_ROOM,
            )
