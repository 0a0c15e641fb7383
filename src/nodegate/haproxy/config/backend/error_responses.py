"""HAProxy's own error responses: JSON in the format that the clients of each kind expect from their nodes.

For example, the path of a 504 from `haproxy.cfg` to `nodegate why`:

1. The backend's `timeout server` expires. It is the pool's `server_timeout` (`backends.pool_backend`) or, under a
   policy, the method's timeout (`firewall.rules.lane_lines`).
2. HAProxy returns the pool's `http-error status 504`, built by `http_errors`. Under a policy, a header names the rule.
3. The access log records `"termination": "sH"` and, under a policy, `"rule": "timeout"`.
4. `nodegate why ID` fetches that line from the gateway (`web.api.requests`), which explains the termination code
   (`views.why`) and adds the policy's limit for the rule (`policy.limits`).

Large bodies, WebSocket calls and split batches use the same backends. A node's own 504 is forwarded like any response.
"""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.haproxy.config.language.responses import UNCACHED, header_words
from nodegate.haproxy.config.language.syntax import Line, Words, words
from nodegate.haproxy.contract.errors import (
    GRPC_CODES,
    MESSAGES,
    Style,
    body,
    retry_after,
    status_error,
)
from nodegate.model import Traffic

_STYLES = {"method": Style.JSON_RPC}
"""The format of error responses, by the name of the JSON field in which an API's requests name their method: `method`
implies JSON-RPC. APIs that are not listed get plain JSON errors."""


_NODE_STATUSES = (502, 503, 504)
_BACKEND_STATUSES = (400, 408, 500, *_NODE_STATUSES)
"""The HTTP statuses of the errors that HAProxy itself can return once a request is in a pool's backend."""

NODE_ERROR_RULES = {502: "node-failed", 503: "%[nbsrv,iif(queue,no-node)]", 504: "timeout"}
"""The value of the header X-Nodegate-Rule in HAProxy's own error responses, by status, in a pool with a policy. A 503
says `queue` if any node is up, and otherwise `no-node`."""


ESCAPE_DEL = r'regsub("\\x7f","\\x5cu007f",g)'
"""Converter for JSON inside a log-format string, which would otherwise write the byte 0x7f as `%7F`."""


def style_of(traffic: Traffic) -> Style:
    if traffic.grpc:
        return Style.GRPC
    if traffic.coded_style:
        return Style.CODED
    return _STYLES.get(traffic.method_key or "", Style.PLAIN)


def default_errors(traffic: Iterable[Traffic] = ()) -> tuple[Words, ...]:
    """Return the default `http-error` directives, one for each status that HAProxy can return itself. They apply before
    a request's pool is known, so all use the beacon API's error format if any pool does, and plain JSON otherwise."""
    style = Style.CODED if any(each.coded_style for each in traffic) else Style.PLAIN
    return tuple(_http_error(style, status) for status in MESSAGES)


def http_errors(style: Style, pool: str = "", *, policy: str = "") -> tuple[Words, ...]:
    """Return a backend's `http-error` directives, except those that would repeat the defaults.

    - `pool`: the pool's name, for the messages of 502, 503 and 504.
    - `policy`: the name of the pool's policy. If set, these errors also name their cause in X-Nodegate-Rule, and have
      one response for each call of a JSON-RPC request.
    """
    statuses = _NODE_STATUSES if style is Style.PLAIN else _BACKEND_STATUSES
    return tuple(_http_error(style, status, pool, policy) for status in statuses)


def node_error_text(status: int, pool: str) -> str:
    return f"pool {pool}: {MESSAGES[status]}"


def _http_error(style: Style, status: int, pool: str = "", policy: str = "") -> Words:
    from_node = status in _NODE_STATUSES
    text = node_error_text(status, pool) if pool and from_node else MESSAGES[status]
    content = _content(style, status, text, of_pool=bool(pool), by_call=bool(policy) and from_node)
    headers = ["hdr", "Cache-Control", "no-store"]
    if status == 503:
        headers += ("hdr", "Retry-After", retry_after(style, _retry_seconds(policy)))
    if policy and from_node:
        headers += ("hdr", "X-Nodegate-Rule", NODE_ERROR_RULES[status])
    return words("http-error", "status", status, *content, *headers)


def overloaded(style: Style, pool: str, retry: str) -> Words:
    """Return the arguments of `http-request deny` for the 503 with which load shedding refuses a request.

    - `retry`: the sample expression for the seconds in Retry-After.
    """
    text = f"pool {pool}: the nodes are overloaded, try again later"
    if style is Style.GRPC:
        pushback = ("hdr", "grpc-retry-pushback-ms", f"%[{retry},mul(1000)]")
        content = words("hdr", "grpc-status", GRPC_CODES[429], "hdr", "grpc-message", text, *pushback)
    else:
        content = _content(style, 503, text, of_pool=True, by_call=True)
    headers = {**UNCACHED, "Retry-After": retry_after(style, f"%[{retry}]"), "X-Nodegate-Rule": "queue"}
    return words("status", 503, *content, *header_words(headers))


def _retry_seconds(policy: str) -> str:
    """Return the Retry-After seconds of a 503, as a log-format string.

    The value is normally 1. It is 10 if the pool has a policy and its nodes are up but full. Queues favour the clients
    with the least usage in the last 10 s, so a client that pauses for that long is served first.
    """
    return "%[nbsrv,iif(10,1)]" if policy else "1"


def _content(style: Style, status: int, text: str, *, of_pool: bool, by_call: bool) -> Words:
    # The frontend's rules add the HTTP status and content type that gRPC requires (`grpc.call_lines`).
    if style is Style.GRPC:
        code = str(GRPC_CODES[status])
        pushback: Words = ()
        # A 503 while nodes are up means that they are full, so the client gets the gRPC code for a rate limit.
        if of_pool and status == 503:
            code = f"%[nbsrv,iif({GRPC_CODES[429]},{code})]"
            pushback = ("hdr", "grpc-retry-pushback-ms", "%[nbsrv,iif(10000,1000)]")
        return words("hdr", "grpc-status", code, "hdr", "grpc-message", text, *pushback)
    json_type = ("content-type", "application/json")
    if style is not Style.JSON_RPC or not by_call:
        return words(*json_type, "string", body(style, status, text))
    error = status_error(status, text).encode().hex()
    return words(*json_type, "lf-string", Line(f"%[lua.nodegate_error_body({error}),{ESCAPE_DEL}]"))
