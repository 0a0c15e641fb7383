"""IOTA Rebased's objects, as the comparison of nodes reads them. An object's version only grows, and its id and version
together determine its content."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

INDEX_MARGIN = 200
"""A node executes several checkpoints at once, so its indexes may have or lack any that are this near their first entry."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectVersion:
    """One version of an object. `owner` is an address, and `amount` a coin's value; None if the response has none."""

    id: str
    version: int
    digest: str
    owner: str | None = None
    amount: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """An `object` as a transaction in this `checkpoint` has left it."""

    object: ObjectVersion
    checkpoint: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StateSample:
    """Writes up to the checkpoint `height`: of the chain's `clock`, and of a `coin` that has paid for gas."""

    height: int
    clock: Write | None = None
    coin: Write | None = None

    @property
    def writes(self) -> list[Write]:
        return [each for each in (self.clock, self.coin) if each is not None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing:
    """The first page of an owner's `objects` or coins, by id. It `is_complete` if no page follows."""

    objects: Mapping[str, ObjectVersion]
    is_complete: bool

    def has(self, wanted: ObjectVersion) -> bool:
        """True if it lists this version or a later one."""
        return wanted.id in self.objects and self.objects[wanted.id].version >= wanted.version

    def omits(self, object_id: str) -> bool:
        return self.is_complete and object_id not in self.objects


@dataclass(frozen=True, slots=True, kw_only=True)
class StateReport:
    """A node's current `objects` of a sample by id, and what the coin's owner has: its `coins`, all that it has `owned`,
    and its `balance`, which is None unless the coins were the same before and after. The node's indexes begin at the
    checkpoint `indexed_by` or earlier; that is read only if they lack the sample's coin."""

    objects: Mapping[str, ObjectVersion] = field(default_factory=dict)
    coins: Listing | None = None
    owned: Listing | None = None
    balance: int | None = None
    indexed_by: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class OldObject:
    """An object that a tested node should list for its `owner`. `is_proof`: it does so only if its owner index is complete."""

    id: str
    version: int
    owner: str
    is_proof: bool
