"""A lane's rules for calls that take too long: each is counted for outlier detection, and none may trickle on.

HAProxy's `timeout server` starts again with every byte. So a response that the lane holds back must also be complete, or
fill the buffer, within its method's timeout. Streams are not held back, and neither is the rest of a large response.
"""

from __future__ import annotations

from nodegate.common.model import Traffic
from nodegate.haproxy.config.backend.error_responses import node_error_text, style_of
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.errors import Style, body, status_error
from nodegate.haproxy.contract.variables import Var

GATEWAY_TIMEOUT = 504

_CLIENT_HAS_LEFT = (400, 499)
"""HAProxy's status, by version, for a request whose client has given up. Many do so before the method's timeout."""


def deadline_line(gateway: GatewaySpec, pool: str, *, is_hurried: bool) -> Words:
    """Must precede the other rules that wait for the response. A lane that `is_hurried` ends its inspection early, and
    waits among the `http-response` rules. Quick responses do not reach Lua."""
    action = ("lua.nodegate_await_body", *_error_arguments(gateway.traffic_of(pool), pool))
    if is_hurried:
        return words("http-response", *action, "if", *if_found(Var.IN_DOUBT))
    is_late = cond(f"var({Var.ARRIVAL}),lua.nodegate_is_late", "-m", "found")
    return words("tcp-response", "content", *action, "if", *is_late)


def _error_arguments(traffic: Traffic, pool: str) -> Words:
    style = style_of(traffic)
    text = node_error_text(GATEWAY_TIMEOUT, pool)
    if style is Style.JSON_RPC:
        return ("calls", status_error(GATEWAY_TIMEOUT, text).encode().hex())
    return ("body", body(style, GATEWAY_TIMEOUT, text).encode().hex())


def counting_condition() -> Words:
    """For HAProxy's own response: counts the request if its node has left it unanswered. It never holds, so it can be the
    alternative in another rule's condition, where it costs other requests nothing."""
    request = f"srv_name,concat(|,{Var.POOL}),concat(|,{Var.ARRIVAL}),concat(|,{Var.DECISION})"
    return (
        *cond("status", GATEWAY_TIMEOUT, *_CLIENT_HAS_LEFT),
        *unless_found(Var.ENDED),
        *cond(f"{request},lua.nodegate_count_timeout", "-m", "found"),
    )
