"""Renders the configuration file with its config hash and servers, and parses values back out of one."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from nodegate.base.memo import fleet_cache
from nodegate.errors import Unsafe
from nodegate.haproxy.config.backend.server_names import node_entries, server_ids
from nodegate.haproxy.config.backend.servers import Transport, Transports, parse_traits, server_line
from nodegate.haproxy.config.language.syntax import (
    Config,
    hash_config,
    insert_servers,
    line_text,
    to_text,
    words,
)
from nodegate.model import Server

HASH_PREFIX = "nodegate:"
"""The prefix of the config hash in HAProxy's `description`."""

_HASH = re.compile(rf"{HASH_PREFIX}([0-9a-f]{{24}})(?![0-9a-f])")
_SERVER = re.compile(r" +server (?P<name>\S+) .* cookie (?P<traits>\S+)")
_BIND = re.compile(r"^    bind (\S+)", re.MULTILINE)


def render(config: Config, servers: Iterable[Server], transports: Transports) -> str:
    """Render the configuration file with its config hash and servers. Raises Unsafe for a server with an invalid name,
    address or TLS setting."""
    mark = words("description", HASH_PREFIX + hash_config(config))
    marked = replace(config, process=(mark, *config.process))
    return insert_servers(to_text(marked), server_lines(servers, transports))


def server_lines(servers: Iterable[Server], transports: Transports) -> dict[str, list[str]]:
    """Render the `server` lines, grouped by backend and sorted by name. Raises Unsafe for an invalid server."""
    lines: dict[str, list[str]] = {}
    ordered = sorted(servers, key=lambda item: (item.backend, item.name))
    ids = server_ids(server.name for server in ordered)
    for server in ordered:
        text = _server_text(_without_state(server), transports.get(server.backend, Transport()))
        lines.setdefault(server.backend, []).append(f"{text} id {ids[server.name]}")
    return lines


def is_writable(server: Server, transport: Transport) -> bool:
    """Whether the server's name, address and TLS settings are valid for the configuration file."""
    try:
        _server_text(_without_state(server), transport)
    except Unsafe:
        return False
    return True


def parse_config_hash(text: str) -> str:
    """The config hash in HAProxy's `description` or in a configuration file, "" if there is none."""
    match = _HASH.search(text)
    return match[1] if match else ""


def parse_binds(text: str) -> tuple[str, ...]:
    """The network addresses that a configuration file binds, for clients and for other gateways."""
    return tuple(address for address in _BIND.findall(text) if not address.startswith("/"))


def parse_node_map(servers: Mapping[str, Sequence[str]], key: str | None = None) -> dict[str, str]:
    """Derive the map from server names to node ids (`backend.server_names`) from rendered `server` lines.

    - `servers`: the lines, by backend.
    - `key`: the secret for node aliases, or None if aliases are off.
    """
    return {
        map_key: node
        for backend, lines in servers.items()
        for line in lines
        if (match := _SERVER.match(line)) is not None
        for map_key, node in node_entries(
            backend, match["name"], parse_traits(match["traits"]).node_id or match["name"], key
        ).items()
    }


def _without_state(server: Server) -> Server:
    """The server without its live state, which is not written to the file."""
    if not server.sessions and not server.marked_down:
        return server
    return replace(server, sessions=0, marked_down=False)


# The lines are cached, because the whole file is rendered again whenever a single server changes.
@fleet_cache
def _server_text(server: Server, transport: Transport) -> str:
    return line_text(("server", *server_line(server, transport)))
