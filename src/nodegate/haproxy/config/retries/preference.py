"""Calls with `prefer_trusted`: they go to a trusted node, and to the client's sticky node if all are down, failing or
full.

Such a call uses its lane's usual backend, not a separate one with only trusted nodes. So HAProxy's own retry can reach
a third party when the last trusted node dies, and the call counts against the lane's usual connection limits."""

from __future__ import annotations

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import if_equals, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.decision import TrustNeed
from nodegate.haproxy.contract.variables import Var


def request_lines(gateway: GatewaySpec, pool: str) -> tuple[Words, ...]:
    """The rule that chooses a trusted node for a call with `prefer_trusted`, unless the relay has already chosen the
    node. It must follow all other rules that set `Var.NEXT_SERVER`."""
    if pool not in gateway.mixed:
        return ()
    is_open = (*unless_found(Var.PINNED), *unless_found(Var.STEERED_TO))
    return (
        words(
            "http-request",
            "lua.nodegate_prefer_trusted",
            "if",
            *if_equals(Var.TRUST, TrustNeed.PREFERRED),
            *is_open,
        ),
    )
