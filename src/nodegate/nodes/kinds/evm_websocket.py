"""Finds an EVM node's WebSocket endpoint if it differs from the HTTP one.

Options: `websocket_url` is a complete URL, in which `{key}` stands for the node's key; `websocket_port` changes only
the port. Without either, geth's default port is tried for a node that serves HTTP on geth's default port."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from urllib.parse import urlsplit

from nodegate.common.addresses import host_port, url_host_port
from nodegate.common.errors import Malformed
from nodegate.common.model import Node, Ownership, Scalar
from nodegate.common.settings.nodes import WEBSOCKET_URL, checked_websocket_url
from nodegate.nodes.kinds.adapter import Conversation, OptionValidator, must_be
from nodegate.nodes.kinds.fields import optional_quantity
from nodegate.nodes.kinds.jsonrpc import Call, parse_single, single

HTTP_PORT = 8545
WEBSOCKET_PORT = 8546
"""The defaults of geth, Reth and Besu."""

ENDPOINT = "websocket_endpoint"
"""Learned option: the verified `IP:PORT`, or "" if there is no separate one. Not allowed in a node's record."""

_CHAIN_ID = Call(method="eth_chainId")


def _url_error(value: Scalar) -> str | None:
    try:
        checked_websocket_url(str(value))
    except ValueError as error:
        return str(error)
    return None


OPTIONS: Mapping[str, OptionValidator] = {
    "websocket_port": must_be("a port such as 8546", lambda port: type(port) is int and 0 < port < 65_536),
    WEBSOCKET_URL: _url_error,
}


def probe_websocket(node: Node, chain: int) -> Conversation[dict[str, Scalar]]:
    """Learn the endpoint unless it is known. A configured URL that fails is tried again in the next probe."""
    if ENDPOINT in node.options:
        return {}
    if WEBSOCKET_URL in node.options:
        found = yield from _endpoint(checked_websocket_url(str(node.options[WEBSOCKET_URL])), chain)
        if not found:
            return {}
        return {ENDPOINT: found}
    host, port = url_host_port(node.url)
    # Others have offered only their one port, and a key is meant only for its URL.
    is_own = node.effective_ownership is Ownership.OWN
    if (
        port != HTTP_PORT
        or "websocket_port" in node.options
        or node.address
        or node.provider
        or node.key
        or not is_own
    ):
        return {}
    if (yield from _endpoint(node.url, chain)):
        return {ENDPOINT: ""}
    usual = urlsplit(node.url)._replace(netloc=host_port(host, WEBSOCKET_PORT)).geturl()
    return {ENDPOINT: (yield from _endpoint(usual, chain))}


def _endpoint(url: str, chain: int) -> Conversation[str]:
    """The `IP:PORT` behind `url` if it serves `chain` over a WebSocket, else ""."""
    (response,) = yield (replace(single(_CHAIN_ID), websocket=url, optional=True),)
    try:
        served = optional_quantity(parse_single(_CHAIN_ID, response).result)
    except Malformed:
        return ""
    if served != chain:
        return ""
    return response.peer
