"""The interface of the cache's storage backends. Their methods block, are thread-safe, and raise Unavailable."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

MAX_REQUEST_CHARS = 2048
"""A longer request is not recorded with its entry, which then matches every purge by text."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """Where an entry came from. `request` is the lower-case text of the call's arguments; `stored_at` is Unix time."""

    pool: str
    identity: str
    method: str
    request: str
    node: str
    stored_at: float


class Stored(NamedTuple):
    """An entry as read. `value` is None if it was too large to load together with the others."""

    node: str
    stored_at: float
    value: bytes | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The entries that match all given fields. `text` is searched in their requests; `since` is Unix time."""

    pool: str | None = None
    identity: str | None = None
    method: str | None = None
    node: str | None = None
    text: str | None = None
    since: float = 0.0

    def matches(self, origin: Origin) -> bool:
        return (
            all(getattr(self, name) in {None, getattr(origin, name)} for name in ("pool", "identity", "method", "node"))
            and (self.text is None or not origin.request or self.text.lower() in origin.request)
            and origin.stored_at >= self.since
        )  # fmt: skip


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

    def keys_between(self, low: str, high: str, limit: int) -> list[str]:
        """Up to `limit` keys from `low` to below `high`, in order."""

    def put(self, entries: Sequence[tuple[str, Origin, bytes]]) -> None:
        """Add or replace entries, and evict others to stay within the limit."""

    def record(self, counts: Mapping[str, Counts], used: Sequence[str], now: float) -> None:
        """Add to the pools' counts, and mark the keys in `used` as recently used."""

    def delete(self, selection: Selection) -> int:
        """Delete the selected entries, and return their number."""

    def usage(self) -> Usage:
        """The current usage. Cheap at any size."""

    def shrink(self) -> None:
        """Evict some entries if the limit has fallen below the size."""

    def close(self) -> None:
        """Release all connections."""
