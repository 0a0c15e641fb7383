"""Cluster-wide policies: applied on one gateway, written to the shared keys, then applied by the others.

Each gateway also stores the document on disk, to restart without the registry. One that cannot apply a document keeps
the previous one, and reports the error locally and to its peers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from nodegate.base.documents import Document, parse
from nodegate.daemon.cluster.records import POLICIES, PolicyRecord, read_record, record_json
from nodegate.errors import BadDocument, Conflict, Malformed, NodegateError, NotFound, Unavailable
from nodegate.model import Seconds
from nodegate.model.actor import peer
from nodegate.monitoring.telemetry.audit import acting
from nodegate.policy.active import ActivePolicy, Policies, PolicyApplied
from nodegate.policy.document import kind_of
from nodegate.ports import Clock, Entry, KeyValues, version_of

log = logging.getLogger("nodegate.cluster")

RETRY_INTERVAL = Seconds(2.0)
"""Seconds before retrying the registry, or a document that HAProxy did not accept."""
WATCH_TIMEOUT = Seconds(30.0)
PERMANENT_ERRORS = (BadDocument, Malformed, Conflict)
"""Errors that the same document always causes, so retrying is useless."""


class _Attempt(NamedTuple):
    """The result of applying one `version` of a shared policy document on this gateway. `fault` says why it is not
    active, and `again` whether to retry."""

    version: int
    fault: str = ""
    again: bool = False
    missing: bool = False
    """True if this gateway could not apply or store the shared document, so that a pool of its kind would serve with
    another policy."""


async def _no_staging(kind: str, document: Document | None) -> None:
    pass


@dataclass(eq=False)
class SharedPolicies(Policies):
    """Wraps this gateway's policies (`local`), so that a change applies to the whole cluster. The field `me` is this
    gateway's name. The callback `changed` runs when a policy becomes active, or fails to."""

    local: Policies
    keys: KeyValues
    me: str
    clock: Clock
    changed: Callable[[], None]
    stage: Callable[[str, Document | None], Awaitable[None]] = _no_staging
    _attempts: dict[str, _Attempt] = field(default_factory=dict)
    _read_error: str | None = None
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def faults(self) -> tuple[str, ...]:
        """Problems with local and shared documents."""
        faults = [*self.local.faults, *self.shared_faults]
        if self._read_error is not None:
            faults.append(self._read_error)
        return tuple(faults)

    @property
    def shared_faults(self) -> tuple[str, ...]:
        """Shared documents that are not active here, one sentence each."""
        return tuple(each.fault for each in self._attempts.values() if each.fault)

    def in_use(self) -> Sequence[ActivePolicy]:
        return self.local.in_use()

    async def enforced_document(self, kind: str) -> Document | None:
        """The operator's policy document that is in force for `kind`; None for the shipped policy. If a new document is
        being applied, this waits for the outcome, because HAProxy may still reject it."""
        async with self._lock:
            return self.operator(kind)

    async def sync(self, kinds: Collection[str] = ()) -> None:
        """Read the cluster's policy documents once, and apply them here. Raises Unavailable if the document for one of
        the `kinds` could not be applied."""
        async with self._lock:
            await self._apply_entries((await self.keys.below(POLICIES)).entries)
        for kind, tried in self._attempts.items():
            if kind in kinds and tried.missing:
                raise Unavailable(tried.fault or f"the shared policy of {kind} is not valid here")

    async def follow(self) -> None:
        index = 0
        while True:
            try:
                needs_retry = any(each.again for each in self._attempts.values())
                wait = RETRY_INTERVAL if needs_retry else WATCH_TIMEOUT
                listing = await self.keys.below(POLICIES, index=index, wait=wait)
            except NodegateError as error:
                self._read_error = f"policies of other gateways cannot be read: {error}"
                index = 0
                await asyncio.sleep(RETRY_INTERVAL)
                continue
            self._read_error = None
            index = listing.index if listing.index >= index else 0
            async with self._lock:
                await self._apply_entries(listing.entries)

    async def put(self, kind: str, document: Document | None) -> PolicyApplied:
        """Activate a policy document here, then on all gateways.

        Raises Unavailable if the registry is unreachable, and Conflict if another gateway has just changed this policy.
        Errors from applying the document here are passed on. After any error, the document is not active."""
        async with self._lock:
            key = f"{POLICIES}{kind}"
            stored = await self.keys.get(key)
            tried = self._attempts.get(kind)
            if stored is not None and (tried is None or tried.version != stored.version):
                await self._apply_entries({key: stored})
                record = read_record(PolicyRecord, key, stored.value)
                raise Conflict(
                    f"another document for {kind} was applied on gateway {record.by} meanwhile; "
                    "see `nodegate policy diff`, then apply yours again"
                )
            before = self.local.operator(kind)
            applied = await self.local.put(kind, document)
            if document is None:
                record = PolicyRecord(toml=None, file="document", by=self.me, at=self.clock.now())
            else:
                record = PolicyRecord(toml=document.text, file=document.file, by=self.me, at=self.clock.now())
            try:
                version = await self.keys.put(key, record_json(record), version=version_of(stored))
                self._attempts[kind] = _Attempt(version)
            except NodegateError:
                await self.local.put(kind, before)
                raise
            self.changed()
            return applied

    async def _apply_entries(self, entries: Mapping[str, Entry]) -> None:
        for key, entry in entries.items():
            kind = key.removeprefix(POLICIES)
            tried = self._attempts.get(kind)
            if tried is not None and tried.version == entry.version and not tried.again:
                continue
            try:
                await self._apply_entry(kind, key, entry)
            except NotFound:  # no pool of that kind here yet
                is_known = tried is not None and tried.version == entry.version and not tried.missing
                is_staged = is_known or await self._stage(kind, entry)
                self._attempts[kind] = _Attempt(entry.version, again=True, missing=not is_staged)
            except NodegateError as error:
                fault = f"the shared policy of {kind} is not active here: {error}"
                self._attempts[kind] = _Attempt(
                    entry.version,
                    fault,
                    again=not isinstance(error, PERMANENT_ERRORS),
                    # A Conflict means that the pool has its own policy file, and so does not need the shared document.
                    missing=not isinstance(error, Conflict),
                )
                if tried is None or tried.fault != fault:
                    log.error("%s; the previous one stays active", fault)
                    self.changed()

    async def _stage(self, kind: str, entry: Entry) -> bool:
        """Store a shared document for a kind that has no pool here yet. Returns False on failure, which is reported
        once such a pool exists."""
        try:
            record = read_record(PolicyRecord, entry.key, entry.value)
            await self.stage(kind, _document_of(record))
        except NodegateError:
            return False
        return True

    async def _apply_entry(self, kind: str, key: str, entry: Entry) -> None:
        record = read_record(PolicyRecord, key, entry.value)
        document = _document_of(record)
        if document is not None and kind_of(document) != kind:
            raise Malformed(f"shared key {key}: the document is for {kind_of(document)!r}")
        own = self.local.operator(kind)
        if (own and own.text) != record.toml or kind not in self.local.kinds():
            with acting(peer(record.by)):
                applied = await self.local.put(kind, document)
            log.info(
                "the policy of %s from gateway %s is active: version %s", kind, record.by, applied.version
            )
        self._attempts[kind] = _Attempt(entry.version)
        self.changed()


def _document_of(record: PolicyRecord) -> Document | None:
    """The operator's document in a record; None stands for the shipped policy. Raises BadDocument."""
    if record.toml is None:
        return None
    return parse(record.toml, file=record.file)
