"""What HAProxy itself answers: JSON in the form that the clients of a kind know from their nodes.

How a client comes to a 504, for example, from `haproxy.cfg` to `nodegate why`:

1. The backend has a `timeout server`: the pool's `server_timeout` (`pool_backend` in `backends`) or, under a policy, what that allows
   the method (`lane_lines` in `firewall.rules`). A node is silent for longer.
2. HAProxy answers by the pool's `http-error status 504`, made here by `http_errors`; under a policy a header names the rule, `timeout`.
3. The access log gets `"termination": "sH"` and, under a policy, `"rule": "timeout"`.
4. `nodegate why ID` asks the gateway for that line (`web.api.requests`), which puts it into words by the two letters
   (`core.views.why`), with the limit that the policy has for the rule (`core.policy.limits`).

Long bodies, calls by WebSocket and parts of a batch come through the same backends. A 504 of a node's own passes as any answer does.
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
    """How errors look to the clients of a kind."""

    PLAIN = "plain"  # {"error": TEXT}, as IRI does
    BEACON = "beacon"  # {"code": STATUS, "message": TEXT} of the beacon API, beside the plain field
    JSON_RPC = "json-rpc"  # {"jsonrpc": "2.0", "id": null, "error": {"code", "message"}}
    GRPC = "grpc"  # status 200 without a body, and headers: grpc-status, grpc-message


_STYLES = {"method": Style.JSON_RPC}
"""By the JSON member that names the method; whatever is not listed is plain."""

_TEXTS = {
    400: "the request is not valid HTTP",
    403: "not allowed here",
    404: "no pool serves this host and path",
    405: "this HTTP method is not allowed here",
    408: "the request did not arrive in time",
    413: "the request is too large",
    500: "the gateway could not handle the request",
    501: "the gateway does not know how to do this",
    502: "the node's answer could not be used",
    503: "no node can take the request now, try again soon",
    504: "no node answered in time",
}

_OF_NODES = (502, 503, 504)
_OF_BACKENDS = (400, 408, 500, *_OF_NODES)
"""What HAProxy says once it knows the pool. All else it has said before."""

RULES_OF_NODES = {502: "node-failed", 503: "%[nbsrv,iif(queue,no-node)]", 504: "timeout"}
"""The rule behind an error that is about a guarded pool's nodes, as HAProxy's log-format."""


_CODES = {
    400: INVALID_REQUEST, 405: INVALID_REQUEST, 408: INVALID_REQUEST, 413: INVALID_REQUEST,
    429: LIMIT_EXCEEDED, 502: INTERNAL_ERROR, 503: INTERNAL_ERROR,
}  # fmt: skip
"""By HTTP status; all else is a server error. viem asks again after an internal error: right where no node took the
call, wrong where one has worked on it for all the time there is (504)."""

LONG_BODIES = {
    "body-room": (503, INTERNAL_ERROR, "too many long requests at once, try again soon"),
    "body-late": (408, INVALID_REQUEST, _TEXTS[408]),
}
"""Why a long body (`nodegate.haproxy.config.relay.large_bodies`) was not read: by rule the status, JSON-RPC's code and the sentence."""


GRPC_CODES = {
    400: 3, 401: 16, 403: 7, 404: 12, 405: 12, 408: 4, 411: 8, 413: 8, 414: 8, 415: 12, 425: 14, 429: 8, 431: 8, 500: 13,
    501: 12, 502: 14, 503: 14, 504: 4,
}  # fmt: skip
"""gRPC's codes by HTTP status. Its clients call again at once after UNAVAILABLE (14): right where no node took the call, wrong
at a limit, which is RESOURCE_EXHAUSTED (8)."""


ESCAPE_DEL = r'regsub("\\x7f","\\x5cu007f",g)'
"""The converter for JSON that goes into a log-format, which would write the byte 0x7f of a string as `%7F`."""


def retry_after(style: Style, seconds: str) -> str:
    """The header's value, for a number or a log-format of one. ethers 6 takes a number for milliseconds and uses up all
    its tries within a second; with a leading zero it waits by its own rule, and others read the same seconds."""
    return f"0{seconds}" if style is Style.JSON_RPC else seconds


def style_of(traffic: Traffic) -> Style:
    """The form that clients of this traffic expect."""
    if traffic.grpc:
        return Style.GRPC
    if traffic.beacon_errors:
        return Style.BEACON
    return _STYLES.get(traffic.method_key or "", Style.PLAIN)


def body(style: Style, status: int, text: str) -> str:
    """The body of an error with HTTP status `status`."""
    if style is Style.BEACON:
        return json.dumps({"code": status, "message": text, "error": text})
    if style is not Style.JSON_RPC:
        return json.dumps({"error": text})
    return f'{{"jsonrpc": "2.0", "id": null, "error": {_error(status, text)}}}'


def rpc_error(code: int | str, message: str) -> str:
    """The member `error` of what clients of JSON-RPC get instead of a node's answer, for a request as for each call of a batch.
    `message` is as JSON writes it, without the quotes; both may be log-formats.

    Errors of their own have refusals by rules that begin with `provider-` (`firewall/provider_terms.lua`), old answers that are too long
    (`history.lua`), and what `nodegate.relay` answers itself."""
    return f'{{"code":{code},"message":"{message}"}}'


def _error(status: int, text: str) -> str:
    return rpc_error(_CODES.get(status, SERVER_ERROR), json.dumps(text)[1:-1])


def default_errors(traffic: Iterable[Traffic] = ()) -> tuple[Words, ...]:
    """One directive for each status that HAProxy may answer by itself. The pool may be unknown by then, so the errors suit
    the beacon API if that is among the gateway's `traffic`."""
    style = Style.BEACON if any(each.beacon_errors for each in traffic) else Style.PLAIN
    return tuple(_http_error(style, status, text) for status, text in _TEXTS.items())


def http_errors(style: Style, pool: str = "", *, policy: str = "") -> tuple[Words, ...]:
    """A backend's directives, without those that would only repeat the defaults.

    With `pool`, the errors that are about its nodes name it. With `policy`, the name of the one that the pool is under, those errors
    also name the rule behind them, and answer each call of a JSON-RPC request.
    """
    statuses = _OF_NODES if style is Style.PLAIN else _OF_BACKENDS
    return tuple(_http_error(style, status, _TEXTS[status], pool, policy) for status in statuses)


def _http_error(style: Style, status: int, text: str, pool: str = "", policy: str = "") -> Words:
    of_nodes = status in _OF_NODES
    if pool and of_nodes:
        text = f"pool {pool}: {text}"
    after = ("hdr", "Retry-After", retry_after(style, _patience(policy))) if status == 503 else ()
    rule = ("hdr", "X-Nodegate-Rule", RULES_OF_NODES[status]) if policy and of_nodes else ()
    content = _content(style, status, text, of_pool=bool(pool), by_call=bool(policy) and of_nodes)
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


def _patience(policy: str) -> str:
    """Seconds after which to come back. Under a policy, who has asked for nothing for ten goes first in queues."""
    return "%[nbsrv,iif(10,1)]" if policy else "1"


def _content(style: Style, status: int, text: str, *, of_pool: bool, by_call: bool) -> Words:
    if style is Style.GRPC:  # `grpc.call_lines` makes the rest of it
        code = str(GRPC_CODES[status])
        pushback: Words = ()
        if of_pool and status == 503:  # nodes that are there have enough to do: a limit
            code = f"%[nbsrv,iif({GRPC_CODES[429]},{code})]"
            pushback = ("hdr", "grpc-retry-pushback-ms", "%[nbsrv,iif(10000,1000)]")
        return words("hdr", "grpc-status", code, "hdr", "grpc-message", text, *pushback)
    json_type = ("content-type", "application/json")
    if style is not Style.JSON_RPC or not by_call:
        return words(*json_type, "string", body(style, status, text))
    error = _error(status, text).encode().hex()
    return words(*json_type, "lf-string", f"%[lua.nodegate_answers({error}),{ESCAPE_DEL}]")
