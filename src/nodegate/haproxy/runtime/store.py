"""Stores the files from which HAProxy starts (configuration, maps, certificates), and a backup of the last
configuration that it accepted."""

from __future__ import annotations

import logging
import re
import secrets
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from nodegate.base.files import kept
from nodegate.base.files.private import DiskFull, read_private, set_aside, write_private
from nodegate.base.files.reserve import Purpose, release_inodes
from nodegate.errors import Unavailable, Unsafe
from nodegate.haproxy.config import internals
from nodegate.haproxy.config.backend import screening
from nodegate.haproxy.config.firewall import program
from nodegate.haproxy.config.language.syntax import insert_servers, split_servers
from nodegate.haproxy.config.providers import host_header, key_mask
from nodegate.haproxy.config.releases import is_config_too_old
from nodegate.haproxy.config.rendering import parse_node_map
from nodegate.haproxy.config.service_routes import access
from nodegate.haproxy.config.service_routes.maps import Users
from nodegate.haproxy.contract.map_files import parse_map_file
from nodegate.haproxy.contract.paths import HUNG_SERVERS, LOST_PREFERENCES, MAPS, NODES, Paths
from nodegate.haproxy.guard import library
from nodegate.haproxy.protocol import wire
from nodegate.model.runtime_maps import SECRETS

log = logging.getLogger("nodegate.dataplane")

_EMPTY_MAPS = (HUNG_SERVERS, LOST_PREFERENCES)

MAP_FILES = (*MAPS, NODES, SECRETS, *_EMPTY_MAPS)
"""The maps whose files the store writes for every configuration."""

SEAL = "# sha256 "
"""The prefix of a stored configuration's first line, which holds a checksum of the rest. The checksum reveals a
truncated file, which HAProxy might otherwise accept as valid."""

UNUSED_FILE_LIFETIME = 3600.0
"""The minimum age in seconds at which a Lua file, guard library or certificate is deleted if HAProxy's configuration no
longer refers to it. A newer file may have been written for a configuration that is about to be loaded."""
_REPLACED_FILES = re.compile(r".+-[0-9a-f]{12}\.(?:lua|so|so\.shm|pem)|certificate-[0-9]+\.pem")
_ALIAS_KEY = re.compile(r"(?:[0-9a-f]{32}){1,2}\n?")

PROGRAMS = (program.PROGRAM, key_mask.PROGRAM, host_header.PROGRAM, screening.PROGRAM, internals.PROGRAM)
"""The Lua programs that are the same for every gateway."""

Lines = Mapping[str, Sequence[str]]
"""The `server` lines of HAProxy's configuration, by backend."""


class Store:
    """Reads and writes HAProxy's files in `paths.directory`. Methods block. On a disk failure they raise Unavailable
    and change nothing.

    - `users`: the users and password hashes of each basic authentication scheme.
    - `aliases`: whether responses name nodes by an alias instead of their id.
    """

    def __init__(self, paths: Paths, users: Users = (), *, aliases: bool = False) -> None:
        self.paths = paths
        self.aliases = aliases
        self._alias_key: str | None = None
        self._users = users

    def prepare(self) -> None:
        """Create the directories, and write the Lua files and the guard's library.

        A disk too full for these files is only logged, because HAProxy can still start with its previous configuration
        and that configuration's files."""
        release_inodes(self.paths.directory)
        make_private(self.paths.directory)
        make_private(self.paths.map_file(MAPS[0]).parent)
        try:
            self._put_programs()
        except DiskFull as error:
            log.error("%s", error)

    def _put_programs(self) -> None:
        for name in _EMPTY_MAPS:
            write_text(self.paths.map_file(name), "")
        # A new HAProxy counts its calls to providers from 0, so it must start with only the unused part of each quota.
        # The quotas are in the map of secrets, and rewriting that map lowers them to that part.
        self._put_map(SECRETS, _read_map(self.paths.map_file(SECRETS)) or {})
        for lua in PROGRAMS:
            write_text(self.paths.directory / lua.file_name, lua.source)
        write_text(self.paths.directory / program.library_name(), library.content())
        hand_over_memory(self.paths.directory / program.library_name())
        if access.has_program(self._users):
            lua = access.program(self._users)
            write_text(self.paths.directory / lua.file_name, lua.source)

    def alias_key(self) -> str | None:
        """The secret for node aliases, None if they are off. It is persisted, so that aliases never change."""
        if self.aliases and self._alias_key is None:
            key = read_text(self.paths.alias_key)
            if key is not None and not _ALIAS_KEY.fullmatch(key):
                with suppress(OSError):
                    set_aside(self.paths.alias_key)
                key = None
            self.put_alias_key(key or secrets.token_hex(16))
        return self._alias_key

    def put_alias_key(self, key: str) -> None:
        write_text(self.paths.alias_key, key)
        self._alias_key = key

    def config(self) -> str | None:
        """The configuration that the next start reads, None when there is none, or it is damaged or too old."""
        return _read_config(self.paths.config)

    def certificates(self) -> dict[Path, str]:
        """Return the text of each stored copy of a listener's certificate, by path."""
        return {path: read_text(path) or "" for path in self.paths.directory.glob("certificate*.pem")}

    def candidates(
        self, text: str, maps: Mapping[str, Mapping[str, str]], *, unchanged: bool
    ) -> Iterable[str]:
        """Prepare the files for starting HAProxy, and return the configurations to try, best first.

        The first is `text` with the stored servers, the second is `text` alone, and the third is the last one that
        HAProxy accepted. If the disk is too full to write the first, the stored configuration is the only candidate.

        - `text`: the desired configuration, without servers.
        - `maps`: the entries of its maps.
        - `unchanged`: try the stored configuration and maps first as they are, if they are intact.
        """
        last = self.config()
        try:
            if self._drop_damaged_maps():
                # A damaged map file has been emptied. The stored configuration would misroute or refuse requests
                # without it, so it is discarded.
                last = None
            if not unchanged or last is None:
                self.put_maps(maps)
                servers = {} if last is None else split_servers(last)[1]
                last = insert_servers(text, servers)
            self.put(last)
        except DiskFull as error:
            if self.config() is None:
                with suppress(FileNotFoundError):
                    self.paths.stopped_config.replace(self.paths.config)
            if (stored := self.config()) is None:
                raise
            log.error("%s; starting HAProxy with its previous configuration", error)
            return (stored,)
        return dict.fromkeys(filter(None, (last, text, _read_usable(self.paths.good_config))))

    def _drop_damaged_maps(self) -> bool:
        """Empty the maps that HAProxy could not use, and return True if there were any. The daemon fills them again."""
        damaged = [
            path for path in self.paths.map_file(NODES).parent.glob("*.map") if _read_map(path) is None
        ]
        for path in damaged:
            log.warning("%s is damaged, and is rebuilt", path)
            write_text(path, "")
        return bool(damaged)

    def draft(self, text: str) -> Path:
        """Write a configuration that is still to be validated; returns its file."""
        self._put_nodes(split_servers(text)[1])
        write_private(self.paths.new_config, text, reserve=Purpose.SERVING)
        return self.paths.new_config

    def put(self, text: str, servers: Lines | None = None) -> None:
        """Store the configuration that HAProxy reads at its next start. Passing its server lines as `servers` saves
        parsing them."""
        if servers is None:
            servers = split_servers(text)[1]
        try:
            self._put_nodes(servers)
            write_text(self.paths.config, _sealed(text))
        except DiskFull:
            # Failing to write the configuration is harmless if the file on disk already has it.
            if text != self.config():
                raise
        self.paths.new_config.unlink(missing_ok=True)

    def approve(self) -> None:
        """Back up the current configuration as the last one that HAProxy accepted, and delete the files that only
        earlier ones needed."""
        if (text := self.config()) is None:
            return
        # HAProxy can start without the backup, so a full disk is no error here.
        with suppress(DiskFull):
            kept.keep(self.paths.good_config, text)
            _delete(self.paths.stopped_config)
            self._delete_unused(text)

    def _delete_unused(self, config: str) -> None:
        for path in self.paths.directory.iterdir():
            if _REPLACED_FILES.fullmatch(path.name) and path.name.removesuffix(HANDLE_SUFFIX) not in config:
                with suppress(OSError):
                    if time.time() - path.stat().st_mtime > UNUSED_FILE_LIFETIME:
                        _delete(path)

    def forget(self) -> None:
        """Set the stored configuration aside after a graceful stop, and delete its backup, so that the next start does
        not use stale servers."""
        kept.release(self.paths.config)
        with suppress(OSError):
            self.paths.config.replace(self.paths.stopped_config)
        for file in (self.paths.config, self.paths.good_config, self.paths.new_config):
            _delete(file)

    def put_servers(self, lines: Lines, render_static: Callable[[], str]) -> None:
        """Replace the `server` lines in the stored configuration. If none is stored, they are inserted into a new one
        from `render_static`."""
        text = self.config() or render_static()
        self.put(insert_servers(split_servers(text)[0], lines), lines)

    def put_maps(self, maps: Mapping[str, Mapping[str, str]]) -> None:
        """Write HAProxy's map files. A standard map that `maps` lacks is written as an empty file, because HAProxy
        cannot start without it."""
        for name in dict.fromkeys((*MAPS, *maps)):
            self._put_map(name, maps.get(name, {}))

    def _put_nodes(self, servers: Lines) -> None:
        """Write the map file from server names to node ids. HAProxy cannot load the configuration without it."""
        self._put_map(NODES, parse_node_map(servers, self.alias_key()))

    def _put_map(self, name: str, entries: Mapping[str, str]) -> None:
        if name == SECRETS:
            # The map of secrets also holds each provider's quota, which HAProxy compares with its count of calls. Only
            # a new HAProxy reads the file, and counts from 0. So the file gets just the unused part of each quota, or
            # HAProxy would overspend.
            left = _read_map(self.paths.quotas) or {}
            capped = {
                key: min(value, left[key], key=int)
                for key, value in entries.items()
                if left.get(key, "").isdecimal()
            }
            entries = {**entries, **capped}
        write_text(self.paths.map_file(name), "".join(f"{line}\n" for line in wire.map_lines(entries)))


def _sealed(config: str) -> str:
    return f"{SEAL}{sha256(config.encode()).hexdigest()}\n{config}"


def _read_usable(path: Path) -> str | None:
    """Read a configuration file. One that is too old counts as missing, because no daemon would adopt an HAProxy that
    runs it."""
    text = read_text(path)
    return None if text is None or is_config_too_old(text) else text


def _read_config(path: Path) -> str | None:
    """Read a configuration without its checksum line; None if it is missing, too old or damaged."""
    if (text := _read_usable(path)) is None:
        return None
    config = text.partition("\n")[2]
    if _sealed(config) == text:
        return config
    log.warning("%s is damaged or was edited, and is rebuilt", path)
    return None


def _read_map(path: Path) -> dict[str, str] | None:
    """Read a map file's entries: empty if the file is missing, None if it is damaged."""
    text = read_text(path) or ""
    entries = parse_map_file(text)
    try:
        wire.map_lines(entries)
    except Unsafe:
        return None
    is_cut_off = bool(text) and not text.endswith("\n")
    return None if is_cut_off else entries


def _delete(path: Path) -> None:
    kept.release(path)
    path.unlink(missing_ok=True)


def write_text(path: Path, text: str | bytes) -> None:
    """Write a file that only this user can read, using the gateway's emergency disk space if the disk is full. The
    daemon remembers the content, and restores the file if it is damaged later. Raises Unavailable on failure."""
    kept.keep(path, text, reserve=Purpose.SERVING)


def read_text(path: Path) -> str | None:
    """The text of `path`, None when there is no such file. Raises Unavailable when it cannot be read."""
    return read_private(path, errors="replace")


def make_private(directory: Path) -> None:
    """Create `directory`, accessible only to this user. Raises Unavailable on failure."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise Unavailable(f"{directory} cannot be created: {error.strerror}") from error


# Hands the guard's shared memory over to a new library at an upgrade, so that clients' reads stay monotonic.
#
# The guard keeps its memory's handle in a file beside its library (`guard.lua`). A new library has another name, and
# would start with empty memory.


HANDLE_SUFFIX = ".shm"

_LAYOUT = re.compile(rb"memory layout ([0-9a-f]{16})")


def layout_of(library: bytes) -> str | None:
    """Return the digest of the shared memory's layout (`shared.zig`), given the content of a guard's library. Return
    None if it states none."""
    found = _LAYOUT.search(library)
    return found[1].decode() if found else None


def hand_over_memory(library: Path) -> None:
    """Let the guard in `library` take over the shared memory of the guard that ran last, by copying that guard's handle
    file. This is done only if both have the same memory layout. A failure is only logged. The guard ignores a handle
    whose memory no longer exists."""
    own_handle = library.with_name(library.name + HANDLE_SUFFIX)
    try:
        handles = library.parent.glob(f"*.so{HANDLE_SUFFIX}")
        newest = max(handles, key=lambda path: path.stat().st_mtime_ns, default=own_handle)
        if newest == own_handle:
            return
        layout = layout_of(newest.with_suffix("").read_bytes())
        if layout is not None and layout == layout_of(library.read_bytes()):
            write_private(own_handle, newest.read_bytes(), reserve=Purpose.SERVING)
    except (OSError, Unavailable) as error:
        log.warning("the new guard does not learn what clients have seen and sent: %s", error)
