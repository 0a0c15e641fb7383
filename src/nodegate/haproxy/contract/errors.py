"""The gateway's own error responses, which are the same whether HAProxy or the relay sends them."""

from __future__ import annotations

import json
from enum import Enum

from nodegate.model.refusals import INTERNAL_ERROR, INVALID_REQUEST, LIMIT_EXCEEDED, SERVER_ERROR


class Style(Enum):
    """The format of an error response, which depends on the pool's protocol."""

    PLAIN = "plain"
    """A body `{"error": TEXT}`, as IRI returns."""
    CODED = "coded"
    """A body `{"code": STATUS, "message": TEXT}`, as in the beacon API, with the text repeated in `error`."""
    JSON_RPC = "json-rpc"
    """A JSON-RPC 2.0 error response, with a code and a message."""
    GRPC = "grpc"
    """Status 200 without a body. The error is in the headers grpc-status and grpc-message."""


BLOCK_UNAVAILABLE = "block-unavailable"
"""The error name, sent in the header X-Nodegate-Rule, for a request that needs a block which no node is known to
have."""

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

_CODES = {
    400: INVALID_REQUEST, 405: INVALID_REQUEST, 408: INVALID_REQUEST, 413: INVALID_REQUEST,
    429: LIMIT_EXCEEDED, 502: INTERNAL_ERROR, 503: INTERNAL_ERROR,
}  # fmt: skip
"""JSON-RPC codes by HTTP status; the default is a server error. viem retries after an internal error, so that code is
used for 502 and 503, where no node has served the call. It is not used for a timeout (504), where a retry would repeat
a call that is too heavy."""

LARGE_BODY_ERRORS = {
    "body-room": (503, INTERNAL_ERROR, "too many large requests at once, try again soon"),
    "body-late": (408, INVALID_REQUEST, MESSAGES[408]),
}
"""Errors for a large request body that the relay could not read. By rule: HTTP status, JSON-RPC code and message."""

OPEN_REQUESTS_RULE, OPEN_REQUESTS_REASON = "open-requests", "too many open requests from this address"
"""The rule's name and the message for refusing, with status 429, an address that has too many open requests. This
refusal comes before the request's pool is known."""

POOL_CLOSED = "this pool is closed until its operator has mended its policy"

REGISTRATION_ERRORS = {
    "registration-invalid": (400, INVALID_REQUEST, "the validator registrations are malformed: {}"),
    "registration-limit": (413, INVALID_REQUEST, "too many validator registrations: the limit is {}"),
}
"""Errors for validator registrations that the relay refuses. By rule: HTTP status, JSON-RPC code and message."""

GRPC_CODES = {
    400: 3, 401: 16, 403: 7, 404: 12, 405: 12, 408: 4, 411: 8, 413: 8, 414: 8, 415: 12, 425: 14, 429: 8, 431: 8, 500: 13,
    501: 12, 502: 14, 503: 14, 504: 4,
}  # fmt: skip
"""gRPC codes by HTTP status. Clients retry at once after UNAVAILABLE (14), so it is used where no node has served the
call. Rate and size limits get RESOURCE_EXHAUSTED (8), because an immediate retry would fail again."""


def retry_after(style: Style, seconds: str) -> str:
    """Return the Retry-After header's value for `seconds`, which is a number or an HAProxy log-format string.

    For JSON-RPC it gets a leading zero, as in `05`. ethers 6 would misread a plain `5` as milliseconds, and spend all
    its retries within a second. The zero makes it use its own backoff, while other clients still read five seconds."""
    if style is Style.JSON_RPC:
        return f"0{seconds}"
    return seconds


def body(style: Style, status: int, text: str) -> str:
    if style is Style.CODED:
        return json.dumps({"code": status, "message": text, "error": text})
    if style is not Style.JSON_RPC:
        return json.dumps({"error": text})
    return f'{{"jsonrpc": "2.0", "id": null, "error": {status_error(status, text)}}}'


def rpc_error(code: int | str, message: str) -> str:
    """The `error` field of a gateway-generated JSON-RPC response, for a single call or each call of a batch. `message`
    is JSON-escaped, without the quotes. Both arguments may be log-format strings.

    Other errors are built elsewhere: refusals by `provider-*` rules (`firewall/provider_terms.lua`),
    `block-unavailable` (`retries/referrals.lua`), and the relay's own responses (`nodegate.relay`)."""
    return f'{{"code":{code},"message":"{message}"}}'


def status_error(status: int, text: str) -> str:
    return rpc_error(_CODES.get(status, SERVER_ERROR), json.dumps(text)[1:-1])
