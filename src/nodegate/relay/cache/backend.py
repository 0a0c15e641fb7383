"""The interface of the cache's storage backends. Their methods block, are thread-safe, and raise Unavailable."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from msgspec import Struct

MAX_REQUEST_CHARS = 2048
"""A longer request is not recorded with its entry, which then matches every purge by text."""


class Origin(Struct, frozen=True, kw_only=True, gc=False):
    """Where an entry came from. `request` is the lower-case text of the call's arguments; `stored_at` is Unix time.

    `node` has the labels (`ID@DIGEST`) of the nodes that returned the value, separated by spaces. `anchor` is
    `HEIGHT:HASH` of a finalized block that is, or descends from, the entry's block. Release 0.4.0 wrote a plain node id
    and no anchor."""

    pool: str
    identity: str
    method: str
    request: str
    node: str
    stored_at: float
    anchor: str = ""


class Stored(Struct, frozen=True, gc=False):
    """An entry as read; see `Origin`. `value` is None if it was too large to load together with the others."""

    node: str
    anchor: str
    value: bytes | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The entries that match all given fields. `text` is searched in their requests. `nodes` are labels or ids, of which
    one must match."""

    pool: str | None = None
    identity: str | None = None
    method: str | None = None
    anchor: str | None = None
    nodes: frozenset[str] | None = None
    text: str | None = None

    def matches(self, origin: Origin) -> bool:
        for name in ("pool", "identity", "method", "anchor"):
            if getattr(self, name) not in {None, getattr(origin, name)}:
                return False
        labels = origin.node.split()
        if self.nodes is not None and self.nodes.isdisjoint([*labels, *map(node_id_of, labels)]):
            return False
        return self.text is None or not origin.request or self.text.lower() in origin.request


def node_id_of(label: str) -> str:
    return label.rpartition("@")[0] or label


class Counts(NamedTuple):
    """Calls that were served from the cache, and cacheable calls that went to a node."""

    hits: int = 0
    misses: int = 0


class Size(NamedTuple):
    entries: int
    bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """Sizes by pool and method, and this gateway's counts by pool. `limit` is the size to which the cache may grow."""

    sizes: Mapping[tuple[str, str], Size]
    counts: Mapping[str, Counts]
    limit: int


class Backend(Protocol):
    """A bounded, ordered key-value store that evicts the least recently used entries. Processes may share it."""

    def get(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
        """The entry for each key. Values are loaded until they add up to `max_bytes`; the first one always is."""

    def get_nowait(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None] | None:
        """`get` for the event loop. None where that might have to wait for a server, a lock or a slow disk."""

    def keys_between(self, low: str, high: str, limit: int) -> list[str]:
        """Up to `limit` keys from `low` to below `high`, in order."""

    def put(self, entries: Sequence[tuple[str, Origin, bytes]]) -> None:
        """Add or replace entries, and evict others to stay within the limit."""

    def record(self, counts: Mapping[str, Counts], used: Sequence[str], now: float) -> None:
        """Add to the pools' counts, and mark the keys in `used` as recently used."""

    def remove(self, keys: Sequence[str]) -> None:
        """Delete the entries with these keys."""

    def delete(self, selection: Selection) -> int:
        """Delete the selected entries, and return their number."""

    def usage(self) -> Usage:
        """The current usage. Cheap at any size."""

    def shrink(self) -> None:
        """Evict some entries if the limit has fallen below the size."""

    def close(self) -> None:
        """Release all connections."""
