"""Compares a key in the store with the gateway's copy, and distinguishes a lost change from a later one. Pure.

For a changed value, the stamps show which is newer. For a missing key, the gateway's checkpoint decides: if the store
has one that was written after the gateway saw the key, then the key was deleted, not lost.

The store's own index shows no loss, because `consul snapshot restore` and etcd's `--bump-revision` move it forward.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from nodegate.common.model import Instant
from nodegate.common.ports import Entry
from nodegate.nodes.registry.recovery.store import Container


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """A key as last seen in the store. A `value` of None is a tombstone, which keeps the deleted value's `stamp` and
    `version`. `container` is the id of the key's container; empty if unknown. `checkpoint` is the number of the first
    checkpoint after the key appeared."""

    value: bytes | None
    stamp: int
    version: int
    container: str = ""
    checkpoint: int = 0
    deleted_at: Instant | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """Two numbers of this gateway's checkpoint: the last that it has `written`, and the one that is now `stored`."""

    written: int
    stored: int

    @property
    def went_back(self) -> bool:
        return self.stored < self.written


def is_outdated(known: Record, entry: Entry, stamp: int | None, *, went_back: bool) -> bool:
    """True if the store's `entry`, which has this `stamp`, is older than the `known` record."""
    if entry.value == known.value:
        return False
    if stamp is not None and known.value is None:
        return stamp <= known.stamp
    if stamp is not None:
        return stamp < known.stamp
    # The entry has no stamp, so compare versions. They restart in an emptied store, so a tombstone's version may be
    # higher than a new key's, and counts only if the store has gone back in time.
    return entry.version <= known.version and (known.value is not None or went_back)


def is_lost(known: Record, container: Container, progress: Progress) -> bool:
    """True if the store lacks the `known` key because of a data loss, and False if it was deleted."""
    if known.container and known.container != container.id:
        return True
    if container.stamp is not None and container.stamp < known.stamp:
        return True
    return progress.went_back and progress.stored < known.checkpoint


def updated(known: Record | None, entry: Entry, stamp: int | None, container: str, checkpoint: int) -> Record:
    """The record for an `entry` that is not outdated. `checkpoint` is the number of this gateway's next one."""
    previous = 0 if known is None else known.stamp
    if stamp is None:
        # An entry without a stamp gets a substitute from its version. It is lower than any real stamp, and gateways
        # that saw different values agree on their order.
        is_same = known is not None and known.value == entry.value
        stamp = previous if is_same else max(previous + 1, entry.version)
    if known is not None and known.value is not None:
        checkpoint = known.checkpoint
    return Record(
        value=entry.value,
        stamp=max(stamp, previous),
        version=entry.version,
        container=container,
        checkpoint=checkpoint,
    )


def tombstone(known: Record, now: Instant) -> Record:
    return replace(known, value=None, deleted_at=now)
