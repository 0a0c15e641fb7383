"""The files from which HAProxy starts: configuration, maps, certificate; always a whole that was accepted."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from nodegate.common.errors import Unavailable
from nodegate.common.model.runtime_maps import SECRETS
from nodegate.common.systemfile.private import read_private, write_private
from nodegate.haproxy.config.firewall import program
from nodegate.haproxy.config.language.syntax import insert_servers, split_servers
from nodegate.haproxy.config.paths import MAPS, NODES, SILENT, Paths
from nodegate.haproxy.config.providers import key_mask
from nodegate.haproxy.config.rendering import nodes_in
from nodegate.haproxy.config.service_routes import access
from nodegate.haproxy.config.service_routes.maps import Users
from nodegate.haproxy.guard import library
from nodegate.haproxy.protocol import wire

Lines = Mapping[str, Sequence[str]]
"""Server lines by backend."""


class Store:
    """Reads and writes the files in `paths.directory`. Methods block; they raise Unavailable when the disk
    fails, and then nothing has changed. `users` are those of each authentication scheme. With
    `aliases` nodes have some."""

    def __init__(self, paths: Paths, users: Users = (), *, aliases: bool = False) -> None:
        self.paths = paths
        self.aliases = aliases
        self._alias_key: str | None = None
        self._users = users

    def prepare(self) -> None:
        """Make the directories."""
        make_private(self.paths.directory)
        make_private(self.paths.map_file(MAPS[0]).parent)
        write_text(self.paths.map_file(SILENT), "")
        # It is that of the servers of before, but for their quotas.
        self._put_map(SECRETS, _entries(read_text(self.paths.map_file(SECRETS))))
        write_text(self.paths.directory / program.file_name(), program.source())
        write_text(self.paths.directory / key_mask.file_name(), key_mask.source())
        if not (copy := self.paths.directory / program.library_name()).exists():
            write_private(copy, library.content())
        if access.has_program(self._users):
            write_text(self.paths.directory / access.program_name(self._users), access.program(self._users))

    def alias_key(self) -> str | None:
        """The key of nodes' aliases, None where they have none. It stays, so that a node keeps its alias."""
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

    def candidates(
        self, text: str, maps: Mapping[str, Mapping[str, str]], *, as_it_was: bool
    ) -> Iterable[str]:
        """The configurations to start from, the best first: the present one (with its `maps`, and in the shape of
        `text`, unless `as_it_was`), `text` without servers, and the last one that HAProxy took."""
        last = self.config()
        if not as_it_was or last is None:
            self.put_maps(maps)
            last = insert_servers(text, {} if last is None else split_servers(last)[1])
        return dict.fromkeys(filter(None, (last, text, read_text(self.paths.good_config))))

    def draft(self, text: str) -> Path:
        """Write a configuration that is still to be validated; returns its file."""
        self._put_nodes(split_servers(text)[1])
        write_text(self.paths.new_config, text)
        return self.paths.new_config

    def put(self, text: str, servers: Lines | None = None) -> None:
        """Make `text` the configuration that the next start reads; `servers` are those in it, if they are known."""
        self._put_nodes(split_servers(text)[1] if servers is None else servers)
        write_text(self.paths.config, text)
        self.paths.new_config.unlink(missing_ok=True)

    def approve(self) -> None:
        """Remember the present configuration as one that HAProxy took."""
        text = self.config()
        if text is not None:
            write_text(self.paths.good_config, text)

    def forget(self) -> None:
        """Forget the configuration: HAProxy was stopped in order, its servers will not be current again."""
        for file in (self.paths.config, self.paths.good_config, self.paths.new_config):
            file.unlink(missing_ok=True)

    def put_servers(self, lines: Lines, skeleton: Callable[[], str]) -> None:
        """Give the present configuration these servers; without a present one, `skeleton` gives the rest."""
        text = self.config() or skeleton()
        self.put(insert_servers(split_servers(text)[0], lines), lines)

    def put_maps(self, maps: Mapping[str, Mapping[str, str]]) -> None:
        """Write the map files. HAProxy needs each one of `MAPS` to exist, if only empty."""
        for name in dict.fromkeys((*MAPS, *maps)):
            self._put_map(name, maps.get(name, {}))

    def _put_nodes(self, servers: Lines) -> None:
        """The map of the servers that a configuration has: it must be there whenever HAProxy reads that."""
        self._put_map(NODES, nodes_in(servers, self.alias_key()))

    def _put_map(self, name: str, entries: Mapping[str, str]) -> None:
        if name == SECRETS:
            # The quotas of the running process include what it has counted. A new one begins at 0, and would send as much
            # again until nodegate tells it better.
            left = _entries(read_text(self.paths.quotas))
            entries = {
                key: min(value, left[key], key=int) if key in left else value
                for key, value in entries.items()
            }
        write_text(self.paths.map_file(name), "".join(f"{line}\n" for line in wire.map_lines(entries)))


def _entries(text: str | None) -> dict[str, str]:
    """The entries of a map's file."""
    cells = (line.partition(" ") for line in (text or "").splitlines())
    return {key: value for key, _, value in cells if key and value}


def write_text(path: Path, text: str) -> None:
    """Replace `path` with `text`; nothing is written when it says the same already. Raises as `write_private`."""
    if read_text(path) != text:
        write_private(path, text)


def read_text(path: Path) -> str | None:
    """The text of `path`, None when there is no such file. Raises Unavailable when it cannot be read."""
    return read_private(path, errors="replace")


def make_private(directory: Path) -> None:
    """Make `directory` for this user only. Raises Unavailable when that is impossible."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise Unavailable(f"{directory} cannot be made: {error.strerror}") from error
