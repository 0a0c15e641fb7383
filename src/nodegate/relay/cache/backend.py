"""The interface of the cache's storage backends. Their methods block, are thread-safe, and raise Unavailable."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from msgspec import Struct

MAX_REQUEST_CHARS = 2048
"""The maximum length of the call's arguments that are stored with a cache entry, so that an operator can purge entries
by searching their arguments. Longer arguments are not stored. To be safe, their entry is purged whatever string the
operator searches for."""


class Origin(Struct, frozen=True, kw_only=True, gc=False):
    """A cache entry's metadata: the call, the chain and the nodes that it came from."""

    pool: str
    identity: str
    method: str
    request: str
    """The call's arguments as a lower-case string, which a purge can search; empty if they are too long to store."""
    node: str
    """The nodes that returned the value, separated by spaces, each as its id and a hash of its URL (`ID@DIGEST`)."""
    stored_at: float
    """The Unix time at which the entry was queued for writing."""
    anchor: str = ""
    """`HEIGHT:HASH` of a finalized block at or above the block that the entry is about. A gateway serves the entry only
    if its own chain has this block."""


class Stored(Struct, frozen=True, gc=False):
    """A cache entry as read from the backend: its value, the nodes that returned it, and a finalized block that
    identifies its chain."""

    node: str
    anchor: str
    value: bytes | None
    """The entry's stored bytes. None if the read has reached its limit on loaded bytes, so that the caller must read
    this entry again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """A filter for deleting cache entries. An entry must match every field that is not None."""

    pool: str | None = None
    identity: str | None = None
    method: str | None = None
    nodes: frozenset[str] | None = None
    """Node ids or labels (`ID@DIGEST`). An entry matches if any of these nodes has returned its value."""
    text: str | None = None
    """A substring to search for in the arguments of an entry's call, ignoring case."""

    def matches(self, origin: Origin) -> bool:
        for name in ("pool", "identity", "method"):
            if getattr(self, name) not in {None, getattr(origin, name)}:
                return False
        labels = origin.node.split()
        if self.nodes is not None and self.nodes.isdisjoint([*labels, *map(node_id_of, labels)]):
            return False
        return self.text is None or not origin.request or self.text.lower() in origin.request


def node_id_of(label: str) -> str:
    return label.rpartition("@")[0] or label


class Counts(NamedTuple):
    """The numbers of calls that were served from the cache, and of cacheable calls that went to a node."""

    hits: int = 0
    misses: int = 0


class Size(NamedTuple):
    entries: int
    bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """The persistent cache's size and hit statistics."""

    sizes: Mapping[tuple[str, str], Size]
    """The number and size of the cache's entries, by pool and method."""
    counts: Mapping[str, Counts]
    """This gateway's hits and misses, by pool."""
    limit: int
    """The size in bytes to which the cache may grow."""


class Backend(Protocol):
    """A bounded, ordered key-value store that evicts the least recently used entries. Processes may share it."""

    def get(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
        """Return the entry for each key, or None for a miss.

        Once the loaded values add up to `max_bytes`, further entries come without their value. At least one value is
        loaded, however large."""

    def get_nowait(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None] | None:
        """Read entries like `get`, but without blocking the event loop. Return None if the read might have to wait for
        a server, a lock or a slow disk."""

    def keys_between(self, low: str, high: str, limit: int) -> list[str]:
        """Up to `limit` keys from `low` to below `high`, in order."""

    def put(self, entries: Sequence[tuple[str, Origin, bytes]]) -> None:
        """Add or replace entries, and evict others to stay within the limit."""

    def record(self, counts: Mapping[str, Counts], used: Sequence[str], now: float) -> None:
        """Add to the pools' hit and miss counts, and mark the keys in `used` as recently used."""

    def remove(self, keys: Sequence[str]) -> None:
        """Delete the cache entries with these keys."""

    def delete(self, selection: Selection) -> int:
        """Delete the selected entries, and return their number."""

    def usage(self) -> Usage:
        """Return the cache's size and hit statistics. This is cheap however large the cache is."""

    def shrink(self) -> None:
        """Evict some entries if the cache is over its size limit, as after the limit has been lowered."""

    def close(self) -> None:
        """Release all connections."""
