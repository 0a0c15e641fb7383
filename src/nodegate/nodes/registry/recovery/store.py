"""The interface to an external store whose data can be lost."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Protocol

from nodegate.common.model import Seconds
from nodegate.common.ports import MAX_BLOCKING_WAIT, Entry, Listing

ROOT = "nodegate/"
OWN_PREFIX = "nodegate/recovery/"
NOT_COPIED = (
    OWN_PREFIX,
    "nodegate/alerts/",
    "nodegate/confirmations/",
    "nodegate/key-usage/",
    "nodegate/usage/",
    "nodegate/validators/",
)
"""The prefixes that are left out of the copy: recovery's own keys, and keys that change often and that gateways keep
republishing from their own state."""
NODES_PREFIX = "nodegate/nodes/"
STORE_MARKER = f"{NODES_PREFIX}.store"
"""The key that identifies Consul's data set. It must not be written back, because its absence reveals a loss."""

MAX_ATTEMPTS = 10
"""The most attempts at an operation that conflicts with concurrent writers."""

Write = tuple[str, bytes, int | None]
"""A key, its new value, and the version that it must have (0: it must not exist; None: any)."""


@dataclass(frozen=True, slots=True)
class Container:
    """A part of the store that can be lost by itself, such as a Kubernetes object. `id` changes when it is replaced,
    and is empty while it is missing. `stamp` is that of its latest change, if the store has one."""

    id: str
    stamp: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Repair:
    """A lost change: `value` (None: a deletion) with its original `stamp`. `found` is what the store has instead."""

    key: str
    value: bytes | None
    stamp: int
    found: Entry | None


class Store(Protocol):
    """A key-value store whose entries have stamps. A stamp is a time in microseconds that grows with each change of a
    key. Unlike a version, it stays comparable after the store was emptied or restored.

    All methods raise Unavailable, and Refused for a missing permission."""

    @property
    def location(self) -> str:
        """The name of the store's data set. A copy that was made of another location is not used."""

    async def get(self, key: str) -> Entry | None:
        """As `KeyValues.get`."""

    async def below(
        self, prefix: str, *, index: int | None = None, wait: Seconds = MAX_BLOCKING_WAIT
    ) -> Listing:
        """As `KeyValues.below`."""

    async def delete(self, key: str, *, version: int | None = None) -> None:
        """As `KeyValues.delete`."""

    async def require_own(self) -> None:
        """Raises Refused if the store has another cluster's data, to which nothing must be written back."""

    async def read_consistent(self, prefix: str) -> Listing:
        """List the keys with `prefix`, with every change that was acknowledged before this call."""

    async def prefixes(self, excluded: Collection[str]) -> set[str]:
        """The prefixes in use, such as `nodegate/nodes/`. Keys with an `excluded` prefix need not be read."""

    async def write(self, writes: Sequence[Write], stamp: int) -> Sequence[Entry]:
        """Write by compare-and-set, with `stamp` unless the store assigns stamps itself. Raises Conflict."""

    async def write_back(self, repairs: Sequence[Repair]) -> None:
        """Apply the repairs with their stamps, except to keys that have changed since they were read."""

    def stamp_of(self, entry: Entry) -> int | None:
        """The entry's stamp; None if it was written without one: by hand, or by nodegate 0.4.0 or older."""

    def container_of(self, key: str) -> Container:
        """The key's container, as last read."""


async def put_own(store: Store, key: str, value: bytes, version: int) -> Entry:
    """Write one of recovery's own keys, whose stamp does not matter. Raises Conflict."""
    return (await store.write([(key, value, version)], 0))[0]


def is_copied(key: str) -> bool:
    return not key.startswith(NOT_COPIED) and key != STORE_MARKER


def prefix_of(key: str) -> str:
    """The key's first two segments, such as `nodegate/nodes/`."""
    name, separator, _ = key.removeprefix(ROOT).partition("/")
    return ROOT + name + separator
