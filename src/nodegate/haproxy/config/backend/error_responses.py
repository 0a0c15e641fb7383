"""HAProxy's own error responses: JSON in the format that the clients of each kind expect from their nodes.

For example, the path of a 504 from `haproxy.cfg` to `nodegate why`:

1. The backend's `timeout server` expires. It is the pool's `server_timeout` (`backends.pool_backend`) or, under a policy,
   the method's timeout (`firewall.rules.lane_lines`).
2. HAProxy returns the pool's `http-error status 504`, built by `http_errors`. Under a policy, a header names the rule.
3. The access log records `"termination": "sH"` and, under a policy, `"rule": "timeout"`.
4. `nodegate why ID` fetches that line from the gateway (`web.api.requests`), which explains the termination code
   (`core.views.why`) and adds the policy's limit for the rule (`core.policy.limits`).

Large bodies, WebSocket calls and split batches use the same backends. A node's own 504 is forwarded like any response.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from enum import Enum

from nodegate.common.model import Traffic
from nodegate.common.model.refusals import (
    INTERNAL_ERROR,
    INVALID_REQUEST,
    LIMIT_EXCEEDED,
    SERVER_ERROR,
)
from nodegate.haproxy.config.language.syntax import Words, words


class Style(Enum):
    PLAIN = "plain"  # {"error": TEXT}, as IRI does
    BEACON = "beacon"  # {"code": STATUS, "message": TEXT} of the beacon API, beside the plain field
    JSON_RPC = "json-rpc"  # {"jsonrpc": "2.0", "id": null, "error": {"code", "message"}}
    GRPC = "grpc"  # status 200 without a body, and headers: grpc-status, grpc-message


_STYLES = {"method": Style.JSON_RPC}
"""By the JSON field that holds the method. Anything else is plain."""

MESSAGES = {
    400: "the request is not valid HTTP",
    403: "not allowed here",
    404: "no pool serves this host and path",
    405: "this HTTP method is not allowed here",
    408: "the request did not arrive in time",
    413: "the request is too large",
    500: "the gateway could not handle the request",
    501: "the gateway does not support this request",
    502: "invalid response from the node",
    503: "no node can take the request now, try again soon",
    504: "no node responded in time",
}

_NODE_STATUSES = (502, 503, 504)
_BACKEND_STATUSES = (400, 408, 500, *_NODE_STATUSES)
"""Statuses that HAProxy can return after it has chosen the pool. All others come earlier."""

NODE_ERROR_RULES = {502: "node-failed", 503: "%[nbsrv,iif(queue,no-node)]", 504: "timeout"}
"""The rule reported for a node error in a pool with a policy, as a log-format string."""


_CODES = {
    400: INVALID_REQUEST, 405: INVALID_REQUEST, 408: INVALID_REQUEST, 413: INVALID_REQUEST,
    429: LIMIT_EXCEEDED, 502: INTERNAL_ERROR, 503: INTERNAL_ERROR,
}  # fmt: skip
"""JSON-RPC codes by HTTP status; the default is a server error. viem retries after an internal error, which is right if no
node took the call, and wrong if one worked on it until the timeout (504)."""

LARGE_BODY_ERRORS = {
    "body-room": (503, INTERNAL_ERROR, "too many large requests at once, try again soon"),
    "body-late": (408, INVALID_REQUEST, MESSAGES[408]),
}
"""Errors for a large body that was not read (`relay.large_bodies`). By rule: HTTP status, JSON-RPC code and message."""

REGISTRATION_ERRORS = {
    "registration-invalid": (400, INVALID_REQUEST, "the validator registrations are malformed: {}"),
    "registration-limit": (413, INVALID_REQUEST, "too many validator registrations: the limit is {}"),
}
"""The same for validator registrations that the relay refuses."""


GRPC_CODES = {
    400: 3, 401: 16, 403: 7, 404: 12, 405: 12, 408: 4, 411: 8, 413: 8, 414: 8, 415: 12, 425: 14, 429: 8, 431: 8, 500: 13,
    501: 12, 502: 14, 503: 14, 504: 4,
}  # fmt: skip
"""gRPC codes by HTTP status. Clients retry at once after UNAVAILABLE (14), which is right if no node took the call and wrong
at a limit. Limits therefore use RESOURCE_EXHAUSTED (8)."""


ESCAPE_DEL = r'regsub("\\x7f","\\x5cu007f",g)'
"""Converter for JSON inside a log-format string, which would otherwise write the byte 0x7f as `%7F`."""


def retry_after(style: Style, seconds: str) -> str:
    """The Retry-After value for a number or log-format string. ethers 6 reads a plain number as milliseconds and spends all
    its retries within a second. With a leading zero it uses its own backoff, and other clients read the same seconds."""
    return f"0{seconds}" if style is Style.JSON_RPC else seconds


def style_of(traffic: Traffic) -> Style:
    if traffic.grpc:
        return Style.GRPC
    if traffic.beacon_errors:
        return Style.BEACON
    return _STYLES.get(traffic.method_key or "", Style.PLAIN)


def body(style: Style, status: int, text: str) -> str:
    if style is Style.BEACON:
        return json.dumps({"code": status, "message": text, "error": text})
    if style is not Style.JSON_RPC:
        return json.dumps({"error": text})
    return f'{{"jsonrpc": "2.0", "id": null, "error": {_error(status, text)}}}'


def rpc_error(code: int | str, message: str) -> str:
    """The `error` field of a gateway-generated JSON-RPC response, for a single call or each call of a batch. `message` is
    JSON-escaped, without the quotes. Both arguments may be log-format strings.

    Other errors are built elsewhere: refusals by `provider-*` rules (`firewall/provider_terms.lua`), oversized history
    responses (`firewall/history.lua`), and the relay's own responses (`nodegate.relay`)."""
    return f'{{"code":{code},"message":"{message}"}}'


def _error(status: int, text: str) -> str:
    return rpc_error(_CODES.get(status, SERVER_ERROR), json.dumps(text)[1:-1])


def default_errors(traffic: Iterable[Traffic] = ()) -> tuple[Words, ...]:
    """One directive for each status that HAProxy can return itself. The pool may still be unknown, so the errors use the
    beacon API's format if any of the gateway's `traffic` needs it."""
    style = Style.BEACON if any(each.beacon_errors for each in traffic) else Style.PLAIN
    return tuple(_http_error(style, status, text) for status, text in MESSAGES.items())


def http_errors(style: Style, pool: str = "", *, policy: str = "") -> tuple[Words, ...]:
    """A backend's `http-error` directives, except those that would repeat the defaults.

    With `pool`, node errors name the pool. With the name of its `policy`, they also name the rule and respond to each
    call of a JSON-RPC request.
    """
    statuses = _NODE_STATUSES if style is Style.PLAIN else _BACKEND_STATUSES
    return tuple(_http_error(style, status, MESSAGES[status], pool, policy) for status in statuses)


def _http_error(style: Style, status: int, text: str, pool: str = "", policy: str = "") -> Words:
    from_node = status in _NODE_STATUSES
    if pool and from_node:
        text = f"pool {pool}: {text}"
    after = ("hdr", "Retry-After", retry_after(style, _retry_seconds(policy))) if status == 503 else ()
    rule = ("hdr", "X-Nodegate-Rule", NODE_ERROR_RULES[status]) if policy and from_node else ()
    content = _content(style, status, text, of_pool=bool(pool), by_call=bool(policy) and from_node)
    return words("http-error", "status", status, *content, "hdr", "Cache-Control", "no-store", *after, *rule)


def overloaded(style: Style, pool: str, retry: str) -> Words:
    """The arguments of `http-request deny` for a request that is shed. `retry` is the sample of the seconds for Retry-After."""
    text = f"pool {pool}: the nodes are overloaded, try again later"
    if style is Style.GRPC:
        pushback = ("hdr", "grpc-retry-pushback-ms", f"%[{retry},mul(1000)]")
        content = words("hdr", "grpc-status", GRPC_CODES[429], "hdr", "grpc-message", text, *pushback)
    else:
        content = _content(style, 503, text, of_pool=True, by_call=True)
    return words(
        "status", 503, *content, "hdr", "Cache-Control", "no-store",
        "hdr", "Retry-After", retry_after(style, f"%[{retry}]"), "hdr", "X-Nodegate-Rule", "queue",
    )  # fmt: skip


def _retry_seconds(policy: str) -> str:
    """Retry-After in seconds. Under a policy, a client that has been idle for 10 s gets priority in queues."""
    return "%[nbsrv,iif(10,1)]" if policy else "1"


def _content(style: Style, status: int, text: str, *, of_pool: bool, by_call: bool) -> Words:
    if style is Style.GRPC:  # `grpc.call_lines` completes the response
        code = str(GRPC_CODES[status])
        pushback: Words = ()
        if of_pool and status == 503:  # if nodes are up, they are full: report a limit
            code = f"%[nbsrv,iif({GRPC_CODES[429]},{code})]"
            pushback = ("hdr", "grpc-retry-pushback-ms", "%[nbsrv,iif(10000,1000)]")
        return words("hdr", "grpc-status", code, "hdr", "grpc-message", text, *pushback)
    json_type = ("content-type", "application/json")
    if style is not Style.JSON_RPC or not by_call:
        return words(*json_type, "string", body(style, status, text))
    error = _error(status, text).encode().hex()
    return words(*json_type, "lf-string", f"%[lua.nodegate_answers({error}),{ESCAPE_DEL}]")
