"""The files from which HAProxy starts (configuration, maps, certificate), always kept as a consistent, accepted set."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from nodegate.common.errors import Unavailable
from nodegate.common.model.runtime_maps import SECRETS
from nodegate.common.systemfile.private import read_private, write_private
from nodegate.haproxy.config.backend import screening
from nodegate.haproxy.config.firewall import program
from nodegate.haproxy.config.frontend import log_format
from nodegate.haproxy.config.language.syntax import insert_servers, split_servers
from nodegate.haproxy.config.providers import key_mask
from nodegate.haproxy.config.rendering import parse_node_map
from nodegate.haproxy.config.service_routes import access
from nodegate.haproxy.config.service_routes.maps import Users
from nodegate.haproxy.contract.paths import HUNG_SERVERS, MAPS, NODES, Paths
from nodegate.haproxy.guard import library
from nodegate.haproxy.protocol import wire

Lines = Mapping[str, Sequence[str]]
"""Server lines by backend."""


class Store:
    """Reads and writes the files in `paths.directory`. Methods block. On a disk failure they raise Unavailable and change
    nothing. `users` are those of each authentication scheme; `aliases` turns on node aliases."""

    def __init__(self, paths: Paths, users: Users = (), *, aliases: bool = False) -> None:
        self.paths = paths
        self.aliases = aliases
        self._alias_key: str | None = None
        self._users = users

    def prepare(self) -> None:
        """Create the directories, and write the Lua files and the guard's library."""
        make_private(self.paths.directory)
        make_private(self.paths.map_file(MAPS[0]).parent)
        write_text(self.paths.map_file(HUNG_SERVERS), "")
        # Keep the previous servers' entries, but update their quotas.
        self._put_map(SECRETS, _entries(read_text(self.paths.map_file(SECRETS))))
        write_text(self.paths.directory / program.file_name(), program.source())
        write_text(self.paths.directory / key_mask.file_name(), key_mask.source())
        write_text(self.paths.directory / screening.file_name(), screening.source())
        write_text(self.paths.directory / log_format.file_name(), log_format.source())
        copy = self.paths.directory / program.library_name()
        if not _has_content(copy, library.content()):
            write_private(copy, library.content())
        if access.has_program(self._users):
            write_text(self.paths.directory / access.program_name(self._users), access.program(self._users))

    def alias_key(self) -> str | None:
        """The secret for node aliases, None if they are off. It is persisted, so that aliases never change."""
        if self.aliases and self._alias_key is None:
            self._alias_key = read_text(self.paths.alias_key)
            if self._alias_key is None:
                self.put_alias_key(secrets.token_hex(16))
        return self._alias_key

    def put_alias_key(self, key: str) -> None:
        write_text(self.paths.alias_key, key)
        self._alias_key = key

    def config(self) -> str | None:
        """The configuration that the next start reads, None when there is none."""
        return read_text(self.paths.config)

    def certificates(self) -> dict[Path, str]:
        """The copies of the listeners' certificates."""
        return {path: read_text(path) or "" for path in self.paths.directory.glob("certificate*.pem")}

    def candidates(
        self, text: str, maps: Mapping[str, Mapping[str, str]], *, unchanged: bool
    ) -> Iterable[str]:
        """The configurations to try at a start, best first: the current one (unless `unchanged`, its servers merged into
        `text`, with `maps`), `text` without servers, and the last one that HAProxy accepted."""
        last = self.config()
        if not unchanged or last is None:
            self.put_maps(maps)
            servers = {} if last is None else split_servers(last)[1]
            last = insert_servers(text, servers)
        return dict.fromkeys(filter(None, (last, text, read_text(self.paths.good_config))))

    def draft(self, text: str) -> Path:
        """Write a configuration that is still to be validated; returns its file."""
        self._put_nodes(split_servers(text)[1])
        write_text(self.paths.new_config, text)
        return self.paths.new_config

    def put(self, text: str, servers: Lines | None = None) -> None:
        """Make `text` the configuration that the next start reads; `servers` are those in it, if they are known."""
        if servers is None:
            servers = split_servers(text)[1]
        self._put_nodes(servers)
        write_text(self.paths.config, text)
        self.paths.new_config.unlink(missing_ok=True)

    def approve(self) -> None:
        text = self.config()
        if text is not None:
            write_text(self.paths.good_config, text)

    def forget(self) -> None:
        """Delete the configuration after a graceful stop, because its servers will be stale."""
        for file in (self.paths.config, self.paths.good_config, self.paths.new_config):
            file.unlink(missing_ok=True)

    def put_servers(self, lines: Lines, render_static: Callable[[], str]) -> None:
        """Replace the servers in the current configuration. If there is none, `render_static` supplies the rest."""
        text = self.config() or render_static()
        self.put(insert_servers(split_servers(text)[0], lines), lines)

    def put_maps(self, maps: Mapping[str, Mapping[str, str]]) -> None:
        """Write the map files. HAProxy needs each one of `MAPS` to exist, if only empty."""
        for name in dict.fromkeys((*MAPS, *maps)):
            self._put_map(name, maps.get(name, {}))

    def _put_nodes(self, servers: Lines) -> None:
        """Write a configuration's node map, which must exist whenever HAProxy reads that configuration."""
        self._put_map(NODES, parse_node_map(servers, self.alias_key()))

    def _put_map(self, name: str, entries: Mapping[str, str]) -> None:
        if name == SECRETS:
            # The running process's quotas include the calls that it has counted. A new one counts from 0, and would spend
            # that much again until nodegate corrects it.
            left = _entries(read_text(self.paths.quotas))
            capped = {key: min(value, left[key], key=int) for key, value in entries.items() if key in left}
            entries = {**entries, **capped}
        write_text(self.paths.map_file(name), "".join(f"{line}\n" for line in wire.map_lines(entries)))


def _has_content(path: Path, content: bytes) -> bool:
    try:
        return path.read_bytes() == content
    except OSError:
        return False


def _entries(text: str | None) -> dict[str, str]:
    cells = (line.partition(" ") for line in (text or "").splitlines())
    return {key: value for key, _, value in cells if key and value}


def write_text(path: Path, text: str) -> None:
    """Replace `path` with `text`, unless it is unchanged. Raises as `write_private`."""
    if read_text(path) != text:
        write_private(path, text)


def read_text(path: Path) -> str | None:
    """The text of `path`, None when there is no such file. Raises Unavailable when it cannot be read."""
    return read_private(path, errors="replace")


def make_private(directory: Path) -> None:
    """Create `directory`, accessible only to this user. Raises Unavailable on failure."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise Unavailable(f"{directory} cannot be created: {error.strerror}") from error
