"""The cache's state, which the daemon publishes for the relay: its location, finalized blocks and trusted nodes."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any

import msgspec

from nodegate.kinds.differences import Differences, differences_of
from nodegate.model import BlockRef
from nodegate.relay.cache.calls import MethodRules
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.reports import Verdict
from nodegate.relay.known_calls import LOGS, RECEIPTS

MAX_AGE = 15.0
"""The age in seconds at which the cache's state file expires. The daemon renews the file at each reconciliation. Once
it has expired, the relay bypasses the cache, because no daemon is checking the nodes."""

_TAG = b"Signature: 8a477f597d28d172789f06886806bc55\n# nodegate's cache. It can be deleted at any time.\n"
"""The content of `CACHEDIR.TAG`, which makes backup tools skip the directory (Cache Directory Tagging
Specification)."""


class Location(msgspec.Struct, frozen=True, kw_only=True):
    """Where the persistent cache is stored, and how large it may grow."""

    url: str | None = None
    """The URL of a Valkey or Redis server; None for a local SQLite file."""
    max_bytes: int
    gateway: str = ""
    """The name under which this gateway keeps its hit and miss counts on a shared cache server."""


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """A node whose responses may be cached, and the finalized data that it has."""

    label: str
    """The node's name in cache entries: its id and a hash of its pool and URL (`ID@DIGEST`). The hash distinguishes it
    from a later node with the same id."""
    server: str
    """The node's server name in HAProxy."""
    last_block: int
    """The highest finalized block that the node has."""
    first_block: int = 0
    """The lowest block that the node has."""
    first_receipt: int = 0
    """The lowest block whose receipts the node has."""
    first_logs: int | None = 0
    """The lowest block whose logs the node has; None if its logs must not be cached."""
    first_state: int | None = 0
    """The lowest block whose state the node has; None if its reads of state must not be cached."""
    is_provider: bool = False
    """Whether the node belongs to a provider, so that calls to it may cost money."""
    wrong_methods: frozenset[str] = frozenset()
    """The methods for which the daemon has found the node's results to be wrong."""


class BlockRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The call that fetches a block by height, and the path of the hash in its result (policy:
    `chain.block_request`)."""

    method: str
    params: Any
    hash: str


class HeaderRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The call that fetches a header by hash, and the path of the height in its result (policy:
    `chain.header_request`)."""

    method: str
    further_params: tuple[Any, ...] = ()
    height: str


class PoolState(msgspec.Struct, frozen=True, kw_only=True):
    """The data that the relay needs to cache one pool's results."""

    kind: str
    identity: str
    """A digest that identifies the pool's chain, and changes if a finalized block is replaced. Every cache key depends
    on it, so that chains never share entries."""
    finalized: BlockRef | None
    """The pool's newest finalized block. While this is None, the cache is bypassed."""
    methods: dict[str, str]
    """For each cacheable method, the path of the argument that names its block."""
    state_methods: frozenset[str] = frozenset()
    """The methods that read the chain's state, such as balances."""
    sources: dict[str, Source]
    """The nodes whose responses may be cached, by node id."""
    inactive: frozenset[str] = frozenset()
    """The nodes that are drained, down or in doubt. Each is its id and a digest of its pool and URL, such as
    `eu-1@3fa85f64`. A cache entry is not served if all the nodes that supplied it are among these."""
    max_batch: int = 1
    """The most calls that the cache may send to a node in one batch."""
    rules: dict[str, MethodRules] = {}
    """Further caching rules, such as conditions on arguments, for the methods that have any."""
    block_request: BlockRequest | None = None
    header_request: HeaderRequest | None = None
    jsonrpc_1: bool = False
    """Whether the pool accepts JSON-RPC 1.0, so that a response's envelope depends on the node and on the request."""
    has_third_parties: bool = False
    usual_paths: frozenset[str] | None = None
    """The URL paths that all lead to the nodes' default API: `/` and its aliases. Calls to them share cache entries,
    while any other path, such as another API version's, is cached separately. None if the path never matters."""
    chain: str = ""

    @property
    def differences(self) -> Differences:
        return differences_of(self.kind, self.chain)

    def path_of(self, target: str) -> str:
        """Return the URL path of a request's target, for use in its cache key and in repeating the call on another
        node. Return an empty string for any path that leads to the nodes' default API."""
        if self.usual_paths is None or target in self.usual_paths:
            return ""
        return target

    def depth_of(self, method: str) -> int:
        """The number of blocks after the requested one that must also be finalized before this method's result is
        cached."""
        rules = self.rules.get(method)
        return 0 if rules is None else rules.depth

    @property
    def is_redundant(self) -> bool:
        """Whether the cache accepts results from at least two nodes that are not providers, so that a second node can
        confirm any result without a paid call."""
        return sum(not source.is_provider for source in self.sources.values()) > 1

    def has_data(self, node: str, method: str, span: Span) -> bool:
        """Whether a node has the method's data for these blocks, and is not known to return it wrongly."""
        return self.retains(node, method, span) and method not in self.sources[node].wrong_methods

    def retains(self, node: str, method: str, span: Span) -> bool:
        """Whether the cache accepts results from this node, and the node has the method's data for these blocks. A node
        that has pruned old blocks is still assumed to have the genesis block."""
        source = self.sources.get(node)
        if source is None or span.last + self.depth_of(method) > source.last_block:
            return False
        first: int | None = 0
        if method == LOGS:
            first = source.first_logs
        elif method == RECEIPTS:
            first = source.first_receipt
        elif method in self.state_methods:
            first = source.first_state
        if first is None or span.first < first:
            return False
        return span.last == 0 or span.first >= source.first_block


class CacheState(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the cache's state file, which the daemon writes and the relay reads."""

    location: Location
    pools: dict[str, PoolState]
    nodes: frozenset[str] = frozenset()
    """All nodes of the pools that use the cache, each as its id and a hash of its pool and URL (`ID@DIGEST`)."""
    purging: frozenset[str] = frozenset()
    """The nodes, each as `ID@DIGEST`, whose cache entries are about to be deleted, and are no longer served."""
    verdicts: tuple[Verdict, ...] = ()
    """The daemon's conclusions about nodes whose results differ, saved here so that they survive its restart."""
    trust_single_node: bool = False
    """Whether a result may be cached without a second node's confirmation (the setting of the same name)."""
    combine_log_ranges: bool = False
    """Whether logs are cached in segments that can serve other block ranges (the setting of the same name)."""


def cache_directory(state_directory: Path) -> Path:
    return state_directory / "cache"


def prepare_directory(directory: Path) -> None:
    """Create the cache's directory, and tag it as a cache. Raises OSError."""
    directory.mkdir(mode=0o700, exist_ok=True)
    tag = directory / "CACHEDIR.TAG"
    if not tag.exists() or not tag.stat().st_size:
        tag.write_bytes(_TAG)


class StateFile:
    """The file in which the daemon publishes the cache's state. Its modification time is the daemon's heartbeat."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "state-2.json"
        self._name = str(self._path)
        self._state: CacheState | None = None
        self._text = b""
        self._version = (0, 0)

    def read(self, max_age: float = MAX_AGE) -> CacheState | None:
        """Return the cache's state, or None if its file is missing, damaged or older than `max_age` seconds. While the
        file's content is unchanged, the same object is returned."""
        try:
            status = os.stat(self._name)
            if (version := (status.st_ino, status.st_mtime_ns)) != self._version:
                if (text := self._path.read_bytes()) != self._text:
                    self._state = msgspec.json.decode(text, type=CacheState)
                    self._text = text
                self._version = version
        except (OSError, ValueError):
            return None
        if time.time() - status.st_mtime < max_age:
            return self._state
        return None

    def write(self, state: CacheState) -> None:
        """Write the cache's state file for the relay. If the state is unchanged, only update the file's modification
        time, which shows that the daemon is alive and works even on a full disk.

        On failure, delete the file, so that the relay bypasses the cache, and raise OSError."""
        try:
            if self.read() == state:
                self._path.touch()
                return
            prepare_directory(self._path.parent)
            draft = self._path.with_suffix(".new")
            # The file is private, because the cache server's URL may contain a password.
            draft.touch(mode=0o600)
            draft.write_bytes(msgspec.json.encode(state))
            draft.replace(self._path)
        except OSError:
            self.withdraw()
            raise

    def withdraw(self) -> None:
        self._path.unlink(missing_ok=True)
