"""A lane's timeout rules: they count timed-out calls for outlier detection, and end responses that arrive too slowly.

HAProxy's `timeout server` starts again with every byte, so a node could trickle a response forever. These rules add a
deadline: within the method's timeout, the response must be complete or fill HAProxy's buffer. Streams have no deadline,
nor does the part of a large response that follows the first buffer.
"""

from __future__ import annotations

from nodegate.haproxy.config.backend.error_responses import node_error_text, style_of
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.errors import Style, body, status_error
from nodegate.haproxy.contract.variables import Var
from nodegate.model import Traffic

GATEWAY_TIMEOUT = 504

_CLIENT_HAS_LEFT = (400, 499)
"""The statuses that HAProxy, depending on its version, gives a request whose client has disconnected. They can count as
a node's timeout too, because many clients give up on a slow node before HAProxy does."""


def deadline_line(gateway: GatewaySpec, pool: str, *, is_hurried: bool) -> Words:
    """Return the rule that responds with 504 if a response's body is still incomplete at the method's timeout.

    The rule must precede the others that wait for the response. To save CPU, it calls Lua only for slow responses.

    - `is_hurried`: the lane hedges slow reads. It then has a short `inspect-delay`, which would cut off a
      `tcp-response` rule, so an `http-response` rule is returned instead.
    """
    action = ("lua.nodegate_await_body", *_error_arguments(gateway.traffic_of(pool), pool))
    if is_hurried:
        return words("http-response", *action, "if", *if_found(Var.IN_DOUBT))
    is_late = cond(f"var({Var.ARRIVAL}),nodegate_is_late", "-m", "found")
    return words("tcp-response", "content", *action, "if", *is_late)


def _error_arguments(traffic: Traffic, pool: str) -> Words:
    style = style_of(traffic)
    text = node_error_text(GATEWAY_TIMEOUT, pool)
    if style is Style.JSON_RPC:
        return ("calls", status_error(GATEWAY_TIMEOUT, text).encode().hex())
    return ("body", body(style, GATEWAY_TIMEOUT, text).encode().hex())


def counting_condition() -> Words:
    """Return a condition whose side effect counts a timeout against the node that left the request unanswered.

    It counts when HAProxy has sent its own 504, or the client has given up. It always evaluates to false, so it can be
    appended with `or` to an existing rule, which is cheaper than a rule of its own.
    """
    request = f"srv_name,concat(|,{Var.POOL}),concat(|,{Var.ARRIVAL}),concat(|,{Var.DECISION})"
    return (
        *cond("status", GATEWAY_TIMEOUT, *_CLIENT_HAS_LEFT),
        *unless_found(Var.ENDED),
        *cond(f"{request},nodegate_count_timeout", "-m", "found"),
    )
