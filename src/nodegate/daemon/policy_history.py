"""The history of the operator's policy documents, in a key-value store: the cluster's, or a file of this gateway."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from pydantic import ValidationError

from nodegate.base.documents import Document
from nodegate.base.text.formats import iso
from nodegate.errors import NodegateError, NotFound
from nodegate.monitoring.telemetry.audit import current_actor, current_reason
from nodegate.policy.active import ActivePolicy, Policies, PolicyApplied, PolicyRevision, of_kind
from nodegate.ports import Clock, KeyValues

log = logging.getLogger("nodegate.daemon")

PREFIX = "nodegate/policy-history/"
MAX_REVISIONS = 30
"""Revisions kept for each kind."""


@dataclass(eq=False)
class VersionedPolicies(Policies):
    """Wraps the policies, and adds a revision to their history for each document that is applied on this gateway. The
    field `me` is this gateway's name in the cluster."""

    inner: Policies
    keys: KeyValues
    clock: Clock
    me: str = ""
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def faults(self) -> Sequence[str]:
        return self.inner.faults

    def in_use(self) -> Sequence[ActivePolicy]:
        return self.inner.in_use()

    async def history(self, kind: str) -> Sequence[PolicyRevision]:
        """The revisions of a kind's policy, oldest first. An active document that is not stored yet comes last, with
        the number that the next change will give it."""
        async with self._lock:
            active = of_kind(self.in_use(), kind)
            stored, numbers = await self._read(kind)
        current = _revision(max(numbers, default=0) + 1, active)
        if active.own or any(each.toml == current.toml for each in stored):
            return stored
        return [*stored, current]

    async def put(self, kind: str, document: Document | None) -> PolicyApplied:
        async with self._lock:
            before = of_kind(self.in_use(), kind)
            applied = await self.inner.put(kind, document)
            try:
                await self._append(before, of_kind(self.in_use(), kind))
            except NodegateError as error:  # a full disk must not prevent a change of the firewall
                log.error(
                    "version %s of the policy of %s is missing from its history: %s",
                    applied.version,
                    kind,
                    error,
                )
            return applied

    async def _append(self, before: ActivePolicy, after: ActivePolicy) -> None:
        stored, numbers = await self._read(after.kind)
        number = max(numbers, default=0) + 1
        added = [_revision(number, before)]
        if stored and stored[-1].toml == added[0].toml:
            # The replaced document is in the history already, so do not add it. It would be missing only if an older
            # release had applied it, or somebody had edited its file.
            added = []
        new = _revision(number + len(added), after)
        if new.toml != (added or stored)[-1].toml:
            origin = {"at": iso(self.clock.now()), "actor": current_actor(), "reason": current_reason()}
            added.append(new.model_copy(update={**origin, "gateway": self.me}))
        for each in added:
            await self.keys.put(_key(after.kind, each.revision), each.model_dump_json().encode(), version=0)
        for old in sorted([*numbers, *(each.revision for each in added)])[:-MAX_REVISIONS]:
            with suppress(NotFound):
                await self.keys.delete(_key(after.kind, old))

    async def _read(self, kind: str) -> tuple[list[PolicyRevision], list[int]]:
        """Read the history of a kind's policy. Returns the valid revisions, oldest first, and the revision numbers of
        all entries, including invalid ones."""
        entries = (await self.keys.below(f"{PREFIX}{kind}/")).entries
        numbers = sorted(int(name) for key in entries if (name := key.rpartition("/")[2]).isdecimal())
        found = []
        for entry in entries.values():
            try:
                found.append(PolicyRevision.model_validate_json(entry.value))
            except ValidationError:
                log.warning("%s is not a valid revision of a policy, and is ignored", entry.key)
        return sorted(found, key=lambda each: each.revision), numbers


def _key(kind: str, revision: int) -> str:
    return f"{PREFIX}{kind}/{revision}"


def _revision(number: int, policy: ActivePolicy) -> PolicyRevision:
    own = policy.operator
    if own is None:
        return PolicyRevision(revision=number, version=policy.version, source="shipped", toml=None)
    return PolicyRevision(revision=number, version=policy.version, source=own.file, toml=own.text)
