"""The interface to an external store whose data can be lost."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Protocol

from nodegate.model import Seconds
from nodegate.ports import MAX_BLOCKING_WAIT, Entry, Listing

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
"""Key prefixes that gateways leave out of their local copy, and so never write back: the keys for recovery itself, and
keys that change often and that gateways republish anyway."""
NODES_PREFIX = "nodegate/nodes/"
MARKER_KEY = f"{NODES_PREFIX}.store"
"""The key whose value identifies the data in Consul. If a listing of the node keys lacks it, Consul has hidden or lost
those keys, so recovery must never write it back. It cannot collide with a node's key, because `.store` is not a valid
node id."""

MAX_ATTEMPTS = 10
"""The most attempts at an operation that conflicts with concurrent writers."""

Write = tuple[str, bytes, int | None]
"""A key, its new value, and the version that it must have (0: it must not exist; None: any)."""


@dataclass(frozen=True, slots=True)
class Container:
    """A part of the shared store that can be lost separately, such as one Kubernetes object. `id` changes when the part
    is replaced, and is empty while the part is missing. `stamp` is the time of its latest change in microseconds, if
    the store records that."""

    id: str
    stamp: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Repair:
    """A change that the shared store has lost, and that is to be written back. `value` is the key's right value, or
    None if the key was deleted. `stamp` is the time of the original change. `found` is the entry that the store has
    instead."""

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
        """A name for this store, such as `kubernetes/NAMESPACE/NAME`. A gateway ignores a saved copy of the keys that
        was made under another name."""

    async def get(self, key: str) -> Entry | None:
        """Read a key; None if it does not exist."""

    async def below(
        self, prefix: str, *, index: int | None = None, wait: Seconds = MAX_BLOCKING_WAIT
    ) -> Listing:
        """List the keys with `prefix`; with an `index`, first wait up to `wait` seconds for a change."""

    async def delete(self, key: str, *, version: int | None = None) -> None:
        """Delete the key if it has this `version` (None: any). Raises NotFound or Conflict."""

    async def require_own(self) -> None:
        """Raise Refused if the store has another cluster's data, so that this gateway's keys are never written into
        it."""

    async def read_consistent(self, prefix: str) -> Listing:
        """List the keys with `prefix`, with every change that was acknowledged before this call."""

    async def prefixes(self, excluded: Collection[str]) -> set[str]:
        """The prefixes in use, such as `nodegate/nodes/`. Keys with an `excluded` prefix need not be read."""

    async def write(self, writes: Sequence[Write], stamp: int) -> Sequence[Entry]:
        """Write the keys by compare-and-set, and return their new entries; raises Conflict. `stamp` is the time of
        change to store with them, in microseconds. A store that assigns such times itself ignores it."""

    async def write_back(self, repairs: Sequence[Repair]) -> None:
        """Write lost changes back with their original timestamps. Skip any key that has changed since the loss was
        detected."""

    def stamp_of(self, entry: Entry) -> int | None:
        """The time at which the entry was written, in microseconds. None if no time was stored, because the entry was
        written by hand or by nodegate 0.4.0 or older."""

    def container_of(self, key: str) -> Container:
        """The state, as last read, of the part of the store that holds `key`, such as one Kubernetes object."""


async def put_own(store: Store, key: str, value: bytes, version: int) -> Entry:
    """Write one of the keys that recovery uses for its own bookkeeping, if it has this `version`; otherwise raise
    Conflict. Such keys need no timestamp."""
    return (await store.write([(key, value, version)], 0))[0]


def is_copied(key: str) -> bool:
    return not key.startswith(NOT_COPIED) and key != MARKER_KEY


def prefix_of(key: str) -> str:
    """The key's first two segments, such as `nodegate/nodes/`."""
    name, separator, _ = key.removeprefix(ROOT).partition("/")
    return ROOT + name + separator
