"""The state that the daemon publishes for the relay: where the cache is, what is final, and which nodes are trusted."""

from __future__ import annotations

import time
from pathlib import Path

import msgspec

MAX_AGE = 15.0
"""Seconds after the daemon's last reconciliation. Then nobody checks the nodes, and the cache is bypassed."""

_TAG = b"Signature: 8a477f597d28d172789f06886806bc55\n# nodegate's cache. It can be deleted at any time.\n"
"""Makes backup tools skip the directory (Cache Directory Tagging Specification)."""


class Location(msgspec.Struct, frozen=True, kw_only=True):
    """The cache's storage: the server at `url`, or else a local file. `gateway` names this gateway's counters."""

    url: str | None = None
    max_bytes: int
    gateway: str = ""


class PoolState(msgspec.Struct, frozen=True, kw_only=True):
    """One pool. Entries belong to the chain `identity`; nothing is cached while `finalized` is None.

    `methods` maps each cacheable method to the argument that names its block. `sources` are the nodes whose responses
    may be stored, each with the highest final block that it has. `first_blocks` has the oldest block of those with a
    partial history. Entries that a node in `suspects` has supplied since the given Unix time are not served. `paid`: calls
    may cost money."""

    identity: str
    finalized: int | None
    methods: dict[str, str]
    sources: dict[str, int]
    first_blocks: dict[str, int] = {}
    suspects: dict[str, float] = {}
    paid: bool = False

    def has_block(self, node: str, height: int) -> bool:
        """Whether `node` is a source that has the final block at `height`. All have the genesis block."""
        is_retained = height == 0 or height >= self.first_blocks.get(node, 0)
        return is_retained and height <= self.sources.get(node, -1)


class CacheState(msgspec.Struct, frozen=True, kw_only=True):
    location: Location
    pools: dict[str, PoolState]


def cache_directory(state_directory: Path) -> Path:
    return state_directory / "cache"


def prepare_directory(directory: Path) -> None:
    """Create the cache's directory, and tag it as a cache. Raises OSError."""
    directory.mkdir(mode=0o700, exist_ok=True)
    tag = directory / "CACHEDIR.TAG"
    if not tag.exists() or not tag.stat().st_size:
        tag.write_bytes(_TAG)


class StateFile:
    """The file in the cache's `directory`. Its modification time is the daemon's heartbeat."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "state-1.json"
        self._state: CacheState | None = None
        self._version = (0, 0)

    def read(self, max_age: float = MAX_AGE) -> CacheState | None:
        """None if the file is missing, damaged or older than `max_age` seconds."""
        try:
            status = self._path.stat()
            if (version := (status.st_ino, status.st_mtime_ns)) != self._version:
                self._state = msgspec.json.decode(self._path.read_bytes(), type=CacheState)
                self._version = version
        except (OSError, ValueError):
            return None
        return self._state if time.time() - status.st_mtime < max_age else None

    def write(self, state: CacheState) -> None:
        """Publish `state`. Needs no disk space if it is unchanged. Raises OSError, after withdrawing the old state."""
        try:
            if self.read() == state:
                self._path.touch()
                return
            prepare_directory(self._path.parent)
            draft = self._path.with_suffix(".new")
            draft.touch(mode=0o600)  # the URL may contain a password
            draft.write_bytes(msgspec.json.encode(state))
            draft.replace(self._path)
        except OSError:
            self.withdraw()
            raise

    def withdraw(self) -> None:
        self._path.unlink(missing_ok=True)
