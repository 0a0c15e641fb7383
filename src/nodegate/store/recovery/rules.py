"""Decides whether a difference between the shared store and a gateway's local copy is a data loss or a newer change.
Pure.

If the values differ, their timestamps (*stamps*) show which is newer. If the store lacks a key, the gateway's
*checkpoint* decides, a counter that the gateway keeps incrementing in the store. If the stored counter was written
after the gateway saw the key, then the key was deleted, not lost.

The store's own change counter cannot reveal a loss, because `consul snapshot restore` and etcd's `--bump-revision`
increase it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from nodegate.model import Instant
from nodegate.ports import Entry
from nodegate.store.recovery.store import Container


@dataclass(frozen=True, slots=True)
class Record:
    """A key in the gateway's local copy, as last seen in the shared store.

    - `value` is None for a deleted key, which keeps the `stamp` and `version` of its last value.
    - `stamp` is the time of the key's last change, in microseconds.
    - `container` identifies the part of the store that held the key, such as a Kubernetes object; empty if unknown.
    - `checkpoint` is the first value that this gateway's counter in the store got after the key appeared.
    """

    value: bytes | None
    stamp: int
    version: int
    container: str = ""
    checkpoint: int = 0
    deleted_at: Instant | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The state of this gateway's checkpoint, a counter in the shared store. `written` is the value that the gateway
    wrote last, and `stored` the value that the store has now. If `stored` is lower, the store was rolled back."""

    written: int
    stored: int

    @property
    def went_back(self) -> bool:
        return self.stored < self.written


def is_outdated(known: Record, entry: Entry, stamp: int | None, *, went_back: bool) -> bool:
    """True if `entry` from the shared store is older than `known`, the same key in the local copy. `stamp` is the
    entry's timestamp, if it has one. `went_back` says that the store may have been rolled back."""
    if entry.value == known.value:
        return False
    if stamp is not None and known.value is None:
        return stamp <= known.stamp
    if stamp is not None:
        return stamp < known.stamp
    # The entry has no timestamp, so compare versions. Versions start again in an emptied store, so a newly created key
    # may have a lower version than a deleted one of the same name. A deleted key's version is therefore compared only
    # if the store has gone back in time.
    return entry.version <= known.version and (known.value is not None or went_back)


def is_lost(known: Record, container: Container, progress: Progress) -> bool:
    """Decide why the shared store lacks a key that the local copy has (`known`): True for a data loss, False for a
    deletion. `container` is the part of the store that should hold the key, and `progress` shows whether the store was
    rolled back."""
    if known.container and known.container != container.id:
        return True
    if container.stamp is not None and container.stamp < known.stamp:
        return True
    return progress.went_back and progress.stored < known.checkpoint


def updated(known: Record | None, entry: Entry, stamp: int | None, container: str, checkpoint: int) -> Record:
    """Build the local copy's new record for `entry`, which must not be older than the previous record, `known`.

    `stamp` is the entry's timestamp, and `container` identifies the part of the store that holds it. `checkpoint` is
    the next value of this gateway's counter in the store; it is recorded only for a new key.
    """
    previous = 0 if known is None else known.stamp
    if stamp is None:
        # Derive a substitute timestamp from the entry's version. That number is below any real timestamp, and gateways
        # that have seen different values of the key still agree on which is newer.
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
