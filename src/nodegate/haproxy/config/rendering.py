"""The configuration file with its digest and its servers, and what can be read back from one."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache

from nodegate.common.errors import Unsafe
from nodegate.common.model import Server
from nodegate.haproxy.config.backend.server_names import node_entries, server_ids
from nodegate.haproxy.config.backend.servers import Transport, Transports, read_traits, server_line
from nodegate.haproxy.config.language.syntax import (
    Config,
    insert_servers,
    line_text,
    skeleton_digest,
    to_text,
    words,
)

MARK = "nodegate:"
"""What stands before the digest in HAProxy's `description`."""

_DIGEST = re.compile(rf"{MARK}([0-9a-f]{{24}})(?![0-9a-f])")
_SERVER = re.compile(r" +server (?P<name>\S+) .* cookie (?P<traits>\S+)")
_BIND = re.compile(r"^    bind (\S+)", re.MULTILINE)


def render(config: Config, servers: Iterable[Server], transports: Transports) -> str:
    """The configuration file with its digest and its servers.

    Raises Unsafe as `server_line` does.
    """
    mark = words("description", MARK + skeleton_digest(config))
    marked = replace(config, process=(mark, *config.process))
    return insert_servers(to_text(marked), server_lines(servers, transports))


def server_lines(servers: Iterable[Server], transports: Transports) -> dict[str, list[str]]:
    """The lines of the servers by backend, in order of name. Raises Unsafe as `server_line` does."""
    lines: dict[str, list[str]] = {}
    ordered = sorted(servers, key=lambda item: (item.backend, item.name))
    ids = server_ids(server.name for server in ordered)
    for server in ordered:
        text = _server_text(_still(server), transports.get(server.backend, Transport()))
        lines.setdefault(server.backend, []).append(f"{text} id {ids[server.name]}")
    return lines


def is_writable(server: Server, transport: Transport) -> bool:
    """Whether `render` can write the server; `server_line` says why not."""
    try:
        _server_text(_still(server), transport)
    except Unsafe:
        return False
    return True


def digest_in(text: str) -> str:
    """The skeleton's digest in HAProxy's `description` or in a configuration file, "" when there is none."""
    match = _DIGEST.search(text)
    return match[1] if match else ""


def listen_in(text: str) -> tuple[str, ...]:
    """The addresses that a configuration file names, those for clients and the one for other gateways."""
    return tuple(place for place in _BIND.findall(text) if not place.startswith("/"))


def nodes_in(servers: Mapping[str, Sequence[str]], key: str | None = None) -> dict[str, str]:
    """The map from servers to nodes (`nodegate.haproxy.config.backend.server_names`) for a configuration's lines of servers by backend. `key` is
    that of aliases, None: there are none."""
    return {
        place: node
        for backend, lines in servers.items()
        for line in lines
        if (match := _SERVER.match(line)) is not None
        for place, node in node_entries(
            backend, match["name"], read_traits(match["traits"]).node_id or match["name"], key
        ).items()
    }


def _still(server: Server) -> Server:
    """The server without what it does at the moment, which no file says."""
    if not server.sessions and not server.marked_down:
        return server
    return replace(server, sessions=0, marked_down=False)


@lru_cache(maxsize=65_536)  # a fleet's worth: the file is written after each change of a single server
def _server_text(server: Server, transport: Transport) -> str:
    return line_text(("server", *server_line(server, transport)))
