"""The state that the daemon publishes for the relay: where the cache is, what is final, and which nodes are trusted."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any

import msgspec

from nodegate.common.model import BlockRef
from nodegate.nodes.kinds.differences import Differences, differences_of
from nodegate.relay.cache.calls import MethodRules
from nodegate.relay.cache.logs import METHOD as LOGS
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.reports import Verdict
from nodegate.relay.cache.roots import RECEIPTS

MAX_AGE = 15.0
"""Seconds after the daemon's last reconciliation. Then nobody checks the nodes, and the cache is bypassed."""

FORMER_STATE_FILE = "state-1.json"
"""Of release 0.4.0, whose entries lack evidence and are never served."""

_TAG = b"Signature: 8a477f597d28d172789f06886806bc55\n# nodegate's cache. It can be deleted at any time.\n"
"""Makes backup tools skip the directory (Cache Directory Tagging Specification)."""


class Location(msgspec.Struct, frozen=True, kw_only=True):
    """The cache's storage: the server at `url`, or else a local file. `gateway` names this gateway's counters."""

    url: str | None = None
    max_bytes: int
    gateway: str = ""


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """A node whose responses may be stored. `label` identifies it in entries, and `server` in HAProxy.

    It has the final blocks from `first_block` to `last_block`, and their receipts, logs and state from
    `first_receipt`, `first_logs` and `first_state` on. None means that it is not trusted with these. Calls to a provider
    may cost money. It has lost a dispute about each of the `wrong_methods`."""

    label: str
    server: str
    last_block: int
    first_block: int = 0
    first_receipt: int = 0
    first_logs: int | None = 0
    first_state: int | None = 0
    is_provider: bool = False
    wrong_methods: frozenset[str] = frozenset()


class BlockRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The policy's `chain.block_request`."""

    method: str
    params: Any
    hash: str


class HeaderRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The policy's `chain.header_request`."""

    method: str
    further_params: tuple[Any, ...] = ()
    height: str


class PoolState(msgspec.Struct, frozen=True, kw_only=True):
    """One pool. Entries belong to the chain `identity`; nothing is cached while `finalized` is None.

    `methods` maps each cacheable method to the argument that names its block, and `state_methods` are those that read
    state. `sources` are by node id. `inactive` has the labels of the nodes that are drained, down or in doubt. Nodes take
    batches of `max_batch` calls. `rules` has the methods for which `methods` does not say everything. `jsonrpc_1`: the
    envelope of a response depends on the node and on the request. Results at all but the `usual_paths` are kept apart,
    unless that is None."""

    kind: str
    identity: str
    finalized: BlockRef | None
    methods: dict[str, str]
    state_methods: frozenset[str] = frozenset()
    sources: dict[str, Source]
    inactive: frozenset[str] = frozenset()
    max_batch: int = 1
    rules: dict[str, MethodRules] = {}
    block_request: BlockRequest | None = None
    header_request: HeaderRequest | None = None
    jsonrpc_1: bool = False
    has_third_parties: bool = False
    usual_paths: frozenset[str] | None = None
    chain: str = ""

    @property
    def differences(self) -> Differences:
        return differences_of(self.kind, self.chain)

    def path_of(self, target: str) -> str:
        """`Query.path` for a call to this path and query."""
        if self.usual_paths is None or target in self.usual_paths:
            return ""
        return target

    def depth_of(self, method: str) -> int:
        """The number of later blocks on which a result of `method` depends."""
        rules = self.rules.get(method)
        return 0 if rules is None else rules.depth

    @property
    def is_redundant(self) -> bool:
        """Whether every node's results can be confirmed by another one, free of charge."""
        return sum(not source.is_provider for source in self.sources.values()) > 1

    def has_data(self, node: str, method: str, span: Span) -> bool:
        """Whether `node` `retains` this data, and is not known to return it wrongly."""
        return self.retains(node, method, span) and method not in self.sources[node].wrong_methods

    def retains(self, node: str, method: str, span: Span) -> bool:
        """Whether `node` is a source that has what `method` reads in these blocks. All have the genesis block."""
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
    """`nodes` has the labels of all cached pools' nodes. The entries of those in `purging` are not served, and are about
    to be deleted. `verdicts` are kept for the daemon's next run. The other fields are the settings of that name."""

    location: Location
    pools: dict[str, PoolState]
    nodes: frozenset[str] = frozenset()
    purging: frozenset[str] = frozenset()
    verdicts: tuple[Verdict, ...] = ()
    trust_single_node: bool = False
    combine_log_ranges: bool = False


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
        self._path = directory / "state-2.json"
        self._name = str(self._path)
        self._state: CacheState | None = None
        self._text = b""
        self._version = (0, 0)

    def read(self, max_age: float = MAX_AGE) -> CacheState | None:
        """None if the file is missing, damaged or older than `max_age` seconds. A heartbeat keeps the same object."""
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
