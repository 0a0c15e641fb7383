"""Finds a node's WebSocket endpoint if it differs from the HTTP one.

Options: `websocket_url` is a complete URL, in which `{key}` stands for the node's key; `websocket_port` changes only
the port. Without either, the kind's usual port is tried for a node that serves HTTP on the usual port."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from nodegate.base.net.addresses import has_final_slash, host_port, url_host_port, without_final_slash
from nodegate.errors import Malformed
from nodegate.kinds.adapter import MAX_REPEATS, Conversation, OptionValidator, must_be, noting_timeouts
from nodegate.kinds.jsonrpc import Call, Reply, parse_single, single
from nodegate.model import Node, Ownership, Reading, Scalar
from nodegate.model.inventory import WEBSOCKET_URL

ENDPOINT = "websocket_endpoint"
"""Learned option: the verified `IP:PORT`, or "" if there is no separate one. Not allowed in a node's record."""

_FINAL_SLASH = "websocket_final_slash"
"""Learned option: set if the WebSocket endpoint has responded at a path with a trailing slash."""

_TIMEOUTS = "websocket_timeouts"
"""Learned option: the number of probes in which the search for the endpoint has timed out."""


def _handshake_url(value: Scalar) -> str:
    """Return the HTTP URL for a node's configured WebSocket URL. Raises ValueError."""
    # The settings need pydantic. The relay imports the kinds' packages, and saves 8 MB without it.
    from nodegate.settings.nodes import checked_websocket_url

    return checked_websocket_url(str(value))


def _url_error(value: Scalar) -> str | None:
    try:
        _handshake_url(value)
    except ValueError as error:
        return str(error)
    return None


OPTIONS: Mapping[str, OptionValidator] = {
    "websocket_port": must_be("a port such as 8546", lambda port: type(port) is int and 0 < port < 65_536),
    WEBSOCKET_URL: _url_error,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class WebSocketCheck:
    """How to find and verify a node's WebSocket endpoint. An endpoint is valid if `accepts` returns True for its reply
    to `call`. `http_port` and `websocket_port` are the default ports of the node's kind."""

    call: Call
    accepts: Callable[[Reply], bool]
    http_port: int | None
    websocket_port: int | None


def probe_websocket(node: Node, check: WebSocketCheck) -> Conversation[dict[str, Scalar]]:
    """Find a node's WebSocket endpoint, unless it is already known, and return it as node options. A configured
    WebSocket URL that fails is tried again in the next probe."""
    if ENDPOINT in node.options:
        return {}
    if WEBSOCKET_URL in node.options:
        url = _handshake_url(node.options[WEBSOCKET_URL])
        if has_final_slash(url) and (found := (yield from _endpoint(url, check))):
            return {ENDPOINT: found, _FINAL_SLASH: True}
        found = yield from _endpoint(without_final_slash(url), check)
        if not found:
            return {}
        return {ENDPOINT: found}
    host, port = url_host_port(node.url)
    # Try the kind's default WebSocket port only on the operator's own node, and only if it has no API key. Somebody
    # else's node was offered only on the port in its URL, and a key must not be sent to a guessed port.
    is_own = node.effective_ownership is Ownership.OWN
    if (
        port != check.http_port
        or check.websocket_port is None
        or "websocket_port" in node.options
        or node.address
        or node.provider
        or node.key
        or not is_own
    ):
        return {}
    usual = urlsplit(node.url)._replace(netloc=host_port(host, check.websocket_port)).geturl()
    found, has_timed_out = yield from noting_timeouts(_separate_endpoint(node.url, usual, check))
    timeouts = int(node.options.get(_TIMEOUTS, 0))
    if not found and has_timed_out and timeouts < MAX_REPEATS:
        return {_TIMEOUTS: timeouts + 1}
    return {ENDPOINT: found}


def _separate_endpoint(own: str, usual: str, check: WebSocketCheck) -> Conversation[str]:
    """Return the `IP:PORT` of a node's separate WebSocket endpoint, trying the URL `usual`, which has the kind's
    default WebSocket port. Return "" if that fails, or if the node's regular URL `own` accepts WebSockets itself."""
    if (yield from _endpoint(own, check)):
        return ""
    return (yield from _endpoint(usual, check))


def with_endpoint(reading: Reading, known: Mapping[str, Scalar]) -> Reading:
    """Return `reading` with the WebSocket endpoint from the learned options `known`, if they have one."""
    if not (endpoint := known.get(ENDPOINT)):
        return reading
    return replace(reading, websocket=str(endpoint), websocket_final_slash=_FINAL_SLASH in known)


def _endpoint(url: str, check: WebSocketCheck) -> Conversation[str]:
    """The `IP:PORT` behind `url` if it passes the check over a WebSocket, else ""."""
    (response,) = yield (replace(single(check.call), websocket=url, optional=True),)
    try:
        is_accepted = check.accepts(parse_single(check.call, response))
    except Malformed:
        return ""
    return response.peer if is_accepted else ""
