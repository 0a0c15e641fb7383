"""Node records in Consul's key-value store, written by compare-and-set, and the identity of its data set."""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping, Set
from dataclasses import replace
from enum import Enum
from pathlib import Path

from nodegate.common.errors import Conflict, Malformed, NotFound, Refused, Unavailable
from nodegate.common.memo import Memo
from nodegate.common.model import Node, Source
from nodegate.common.ports import Clock, Entry, Listing, version_of
from nodegate.nodes.consul.client import ConsulClient
from nodegate.nodes.consul.kv import KeyValues
from nodegate.nodes.registry.consul.marker import StoreIdentity, parse_marker
from nodegate.nodes.registry.consul.nodes import (
    MARKER_KEY,
    NODES_PREFIX,
    Records,
    StoredNode,
    read_records,
    read_stored,
    write_stored,
)
from nodegate.nodes.registry.consul.store import ConsulStore
from nodegate.nodes.registry.records.node import conflict_message
from nodegate.nodes.registry.recovery.keys import RecoveringKeys
from nodegate.nodes.registry.recovery.rules import Record

EXTERNAL_SERVICE_ERROR = (
    "node {0!r} is a service that others registered in Consul: deregister it there, or drain it"
)


class DataChange(Enum):
    """The change in Consul's data set that a listing reveals."""

    NONE = "none"
    LOSS = "loss"  # Consul has lost data
    CONFIRMED = "confirmed"  # an operator confirmed Consul's data, on any gateway


def data_change(known: StoreIdentity, found: StoreIdentity) -> DataChange:
    """Classify the change from the `known` marker to the one that was `found` in Consul."""
    if not known.id:
        return DataChange.NONE
    is_same = found.id == known.id
    if found.confirmed != known.confirmed and found.confirmed and (is_same or found.after == known.id):
        return DataChange.CONFIRMED
    if is_same:
        return DataChange.NONE
    return DataChange.LOSS


class RecordKeys:
    """The keys of all nodes as last read, and their `records`. `shared` has all of the cluster's keys, with a copy in
    `copy_file`, and writes back what Consul loses. Methods also raise the errors of `ConsulClient`."""

    def __init__(
        self,
        client: ConsulClient,
        clock: Clock,
        *,
        datacenter: str | None = None,
        copy_file: Path | None = None,
    ) -> None:
        self._client = client
        self._keys = KeyValues(client)
        self._consul = ConsulStore(client, datacenter, self._require_own)
        self.shared = RecoveringKeys(self._consul, clock, copy_file)
        self._parsed = Memo[str, StoredNode | str]()
        self._origin: tuple[str, ...] = client.addresses
        self.entries: Mapping[str, Entry] = {}
        self.records = Records()
        self.index = 0
        self.store = StoreIdentity()
        self._had_report = False

    @property
    def stored(self) -> Mapping[str, StoredNode]:
        """The records as last read, by node id."""
        return self.records.stored

    def load_cached(
        self, store: StoreIdentity, entries: Mapping[str, Entry], lost: Set[str], origin: tuple[str, ...]
    ) -> None:
        """Start from the cached data of the Consul at the addresses `origin`. `lost` has the keys that Consul had lost,
        and that a release without automatic recovery did not write back."""
        self.store = store
        self.entries = entries
        self.records = read_records(entries, self._parsed)
        self._origin = origin or self._origin
        self.shared.seed(
            {
                key: Record(
                    value=entry.value,
                    stamp=max(1, entry.version),
                    version=entry.version,
                    container="lost" if key in lost else store.id,
                )
                for key, entry in entries.items()
                if key != MARKER_KEY
            }
        )

    async def listing(self, *, wait: bool = False) -> Listing:
        """List all keys; with `wait`, block until one has changed since `update`."""
        index = max(1, self.index) if wait else None
        return await self._consul.below(NODES_PREFIX, index=index, stale=True)

    async def update(self, listing: Listing) -> DataChange:
        """Apply a listing, after writing back any keys that Consul has lost. An outdated listing from a stale read is
        ignored. Raises Refused if it has another cluster's data."""
        listing = await self._with_marker(listing)
        if not listing.fresh and listing.index < self.index:
            return DataChange.NONE
        store = parse_marker(listing.entries[MARKER_KEY], self.store)
        await self._check_origin(store)
        verified = await self.shared.verified(NODES_PREFIX, listing)
        change = data_change(self.store, store)
        if change is DataChange.NONE and self.shared.report.current is not None and not self._had_report:
            change = DataChange.LOSS
        self._had_report = self.shared.report.current is not None
        self.entries = verified.entries
        self.records = read_records(self.entries, self._parsed)
        self.index = verified.index
        self.store = store
        self._origin = self._client.addresses
        return change

    @property
    def _has_moved(self) -> bool:
        """True if `registry.url` has changed since Consul was last read."""
        return not set(self._origin) & set(self._client.addresses)

    async def _require_own(self) -> None:
        if self._has_moved:
            listing = await self._with_marker(await self._consul.below(NODES_PREFIX))
            await self._check_origin(parse_marker(listing.entries[MARKER_KEY], self.store))

    async def _check_origin(self, store: StoreIdentity) -> None:
        """Raise Refused if `registry.url` has changed to a Consul with another data set. Once an operator has confirmed
        that data set, discard the old data instead."""
        if not self._has_moved or store.id == self.store.id:
            return
        if data_change(self.store, store) is DataChange.CONFIRMED:
            await self.shared.forget()
        elif store.after != self.store.id:
            raise Refused(
                f"Consul at {self._client.current} has other data than the one at {self._origin[0]}, whose nodes stay "
                "active. Set registry.url to that one, or accept this one's data: `nodegate registry confirm`"
            )
        self._origin = self._client.addresses

    def _is_older(self, listing: Listing) -> bool:
        """True if Consul's index went backwards; stale reads do not count."""
        return listing.fresh and 0 < listing.index < self.index

    async def intact(self) -> bool:
        """True if Consul still has the same data set. Raises Unavailable without a leader."""
        marker = await self._keys.get(MARKER_KEY)
        return not self.store.id or (
            marker is not None and parse_marker(marker, self.store).id == self.store.id
        )

    async def require_current(self, node_id: str) -> None:
        """Raise Conflict if the leader has another version of the record than was last read, and Unavailable if there
        is no leader."""
        known = self.entries.get(NODES_PREFIX + node_id)
        found = await self._keys.get(NODES_PREFIX + node_id)
        if version_of(found) != version_of(known):
            raise Conflict(f"node {node_id!r} was changed meanwhile; read it again")

    async def confirm(self) -> None:
        """Confirm for all gateways that Consul's present data is right."""
        listing = await self._with_marker(await self._consul.below(NODES_PREFIX))
        marker = listing.entries[MARKER_KEY]
        store = parse_marker(marker, self.store)
        after = store.after if store.id == self.store.id else self.store.id
        confirmed = replace(store, after=after, confirmed=uuid.uuid4().hex)
        await self._keys.put(MARKER_KEY, json.dumps(confirmed.document()).encode(), version=marker.version)

    async def _with_marker(self, listing: Listing) -> Listing:
        """Return `listing`, or a newer one, after checking that Consul has not hidden anything.

        A token without read access gets an empty listing and no error. So a marker key is created on first use, and
        listings without it are not accepted. A listing older than the last may just have arrived out of order, so it is
        repeated as a consistent read.
        """
        known = 0
        while self._is_older(listing) and known < self.index:
            known = self.index
            listing = await self._consul.read_consistent(NODES_PREFIX)
        if MARKER_KEY in listing.entries:
            return listing
        if not listing.fresh:
            raise Unavailable(
                "Consul has no leader, or one that is still starting; the responding server has no nodegate data"
            )
        new = StoreIdentity(id=uuid.uuid4().hex, after=self.store.id)
        try:
            await self._keys.put(MARKER_KEY, json.dumps(new.document()).encode(), version=0)
        except Conflict:
            again = await self._consul.below(NODES_PREFIX)
            if MARKER_KEY in again.entries:
                return again
            raise Refused(
                f'Consul hides the keys below {NODES_PREFIX} from this token; it needs key_prefix "nodegate/" {{ policy = "write" }}'
            ) from None
        return await self._with_marker(await self._consul.below(NODES_PREFIX))

    async def put(self, node: Node, agent: str) -> Node:
        """Write by compare-and-set; return the node with its new version. Raises Conflict with the reason."""
        try:
            version = await self.shared.put(
                NODES_PREFIX + node.id, write_stored(node, agent), version=node.version
            )
        except Conflict:
            raise Conflict(await self._conflict_reason(node.id, node.version)) from None
        return replace(node, version=version)

    async def delete(self, node_id: str, version: int) -> None:
        """Delete by compare-and-set on `version`. Raises NotFound, Conflict, or Refused for an external service."""
        found = await self.shared.get(NODES_PREFIX + node_id)
        if found is None:
            raise NotFound(f"there is no node {node_id!r} in the registry")
        if _is_external(found):
            raise Refused(EXTERNAL_SERVICE_ERROR.format(node_id))
        try:
            await self.shared.delete(NODES_PREFIX + node_id, version=version)
        except Conflict:
            raise Conflict(await self._conflict_reason(node_id, version)) from None

    async def _conflict_reason(self, node_id: str, version: int) -> str:
        found = await self._keys.get(NODES_PREFIX + node_id)
        return conflict_message(node_id, version_of(found), version)


def _is_external(entry: Entry) -> bool:
    try:
        return read_stored(entry).node.source is Source.SERVICE
    except Malformed:
        return False
