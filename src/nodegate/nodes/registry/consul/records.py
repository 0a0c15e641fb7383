"""Node records in Consul's key-value store, written by compare-and-set and protected against data loss."""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping, Set
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum
from typing import Self

from nodegate.common.errors import Conflict, Malformed, NotFound, Refused, Unavailable
from nodegate.common.model import Node, Source
from nodegate.common.ports import Entry, Listing
from nodegate.nodes.consul.client import ConsulClient
from nodegate.nodes.consul.kv import KeyValues
from nodegate.nodes.memo import Memo
from nodegate.nodes.registry.consul.nodes import (
    MARKER_KEY,
    NODES_PREFIX,
    Records,
    StoredNode,
    read_records,
    read_stored,
    write_stored,
)
from nodegate.nodes.registry.embedded.losses import is_worth_keeping
from nodegate.nodes.registry.records.node import conflict_message


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreIdentity:
    """The identity of Consul's data set, stored in a marker key beside the nodes to detect lost or replaced data.
    `after` is the id of the previous data set, as known to the gateway that created the marker. `confirmed` changes
    each time an operator confirms that the data is right."""

    id: str = ""
    after: str = ""
    confirmed: str = ""

    def document(self) -> dict[str, str]:
        """The marker's content; releases that know only `store` can read it too."""
        return {"store": self.id, "after": self.after, "confirmed": self.confirmed}

    @classmethod
    def of(cls, document: Mapping[str, object]) -> Self:
        """Parse a marker's content, also one with only `store`. Raises KeyError if `store` is missing."""
        given = {key: str(document.get(key, "")) for key in ("after", "confirmed")}
        return cls(id=str(document["store"]), **given)


def parse_marker(marker: Entry, known: StoreIdentity) -> StoreIdentity:
    """Parse the marker. If it is corrupt, raise Malformed with the `known` value as the one to restore."""
    try:
        found = json.loads(marker.value)
    except ValueError:
        found = None
    if isinstance(found, dict) and found.get("store"):
        return StoreIdentity.of(found)
    expected = json.dumps(known.document())
    advice = f"restore it: consul kv put {marker.key} '{expected}'" if known.id else "delete it"
    raise Malformed(f"key {marker.key} of Consul is not what nodegate wrote there; {advice}")


EXTERNAL_SERVICE_ERROR = (
    "node {0!r} is a service that others registered in Consul: deregister it there, or drain it"
)


class DataChange(Enum):
    """The change in Consul's data set that a listing reveals."""

    NONE = "none"
    LOSS = "loss"  # Consul has lost data
    CONFIRMED = "confirmed"  # an operator confirmed Consul's data, on any gateway


class RecordKeys:
    """The keys of all nodes as last read, and their `records`. Keys that Consul has lost are kept, with version 0,
    until they return or the loss is confirmed. Methods also raise the errors of `ConsulClient`."""

    def __init__(self, client: ConsulClient) -> None:
        self._client = client
        self._keys = KeyValues(client)
        self._parsed = Memo[str, StoredNode | str]()
        self._origin: tuple[str, ...] = client.addresses
        self.entries: Mapping[str, Entry] = {}
        self.records = Records()
        self.lost: frozenset[str] = frozenset()
        self.index = 0
        self.store = StoreIdentity()

    @property
    def stored(self) -> Mapping[str, StoredNode]:
        """The records as last read, by node id."""
        return self.records.stored

    @property
    def lost_nodes(self) -> frozenset[str]:
        ids = (key.removeprefix(NODES_PREFIX) for key in self.lost)
        return frozenset(
            name for name in ids if name in self.stored and is_worth_keeping(self.stored[name].node)
        )

    def load_cached(
        self, store: StoreIdentity, entries: Mapping[str, Entry], lost: Set[str], origin: tuple[str, ...]
    ) -> None:
        """Start with the cached data of the Consul at the addresses `origin`."""
        self.store, self.entries, self.lost = store, entries, frozenset(lost)
        self.records = read_records(entries, self._parsed)
        self._origin = origin or self._origin

    async def listing(self, *, wait: bool = False) -> Listing:
        """List all keys; with `wait`, block until one has changed since `apply`. Pass the result to `verify` first."""
        return await self._keys.below(NODES_PREFIX, index=max(1, self.index) if wait else None, stale=True)

    def apply(self, listing: Listing) -> DataChange:
        """Apply a listing from `verify`, unless its server lags. Raises Refused if another Consul's data differs."""
        if not listing.fresh and listing.index < self.index:
            return DataChange.NONE
        store = parse_marker(listing.entries[MARKER_KEY], self.store)
        change = self._data_change(store, went_back=self._is_older(listing) and self._lacks_changes(listing))
        gone = frozenset(self.entries.keys() - listing.entries.keys() - {MARKER_KEY})
        if change is not DataChange.LOSS:
            gone = gone & self.lost if change is DataChange.NONE else frozenset()
        kept = {key: replace(self.entries[key], version=0) for key in gone}
        self.entries = {**kept, **listing.entries} if kept else listing.entries
        self.records = read_records(self.entries, self._parsed)
        self.lost, self.index, self.store = gone, listing.index, store
        self._origin = self._client.addresses
        return change

    def _is_older(self, listing: Listing) -> bool:
        """True if Consul's index went backwards; stale reads do not count."""
        return listing.fresh and 0 < listing.index < self.index

    def _lacks_changes(self, listing: Listing) -> bool:
        """True if a key is missing or older. The index alone also drops when Consul reaps tombstones."""
        return any(
            key not in listing.entries or listing.entries[key].version < entry.version
            for key, entry in self.entries.items()
        )

    def _data_change(self, store: StoreIdentity, *, went_back: bool) -> DataChange:
        known = self.store
        if not known.id:
            return DataChange.NONE
        same = store.id == known.id
        if store.confirmed != known.confirmed and store.confirmed and (same or store.after == known.id):
            return DataChange.CONFIRMED
        if same:
            return DataChange.LOSS if went_back else DataChange.NONE
        if store.after != known.id and not set(self._origin) & set(self._client.addresses):
            raise Refused(
                f"Consul at {self._client.current} has other data than the one at {self._origin[0]}, whose nodes stay "
                "active. Set registry.url to that one, or accept this one's data: `nodegate registry confirm`"
            )
        return DataChange.LOSS

    async def intact(self) -> bool:
        """True if Consul still has the same data set. Raises Unavailable without a leader."""
        marker = await self._keys.get(MARKER_KEY)
        return not self.store.id or (
            marker is not None and parse_marker(marker, self.store).id == self.store.id
        )

    async def require_current(self, node_id: str) -> None:
        """Raises Conflict if the leader has another version of the record than was last read, Unavailable without one."""
        known = self.entries.get(NODES_PREFIX + node_id)
        found = await self._keys.get(NODES_PREFIX + node_id)
        if (found.version if found else 0) != (known.version if known else 0):
            raise Conflict(f"node {node_id!r} was changed meanwhile; read it again")

    async def confirm(self) -> None:
        """Confirm for all gateways that Consul's present data is right."""
        listing = await self.verify(await self._keys.below(NODES_PREFIX))
        marker = listing.entries[MARKER_KEY]
        store = parse_marker(marker, self.store)
        after = store.after if store.id == self.store.id else self.store.id
        confirmed = replace(store, after=after, confirmed=uuid.uuid4().hex)
        await self._keys.put(MARKER_KEY, json.dumps(confirmed.document()).encode(), version=marker.version)

    async def restore(self) -> None:
        """Write back the records that Consul has lost, except those that have been written since."""
        for key in sorted(self.lost):
            with suppress(Conflict):
                await self._keys.put(key, self.entries[key].value, version=0)

    async def verify(self, listing: Listing) -> Listing:
        """Return `listing`, or a newer one, after checking that Consul has not hidden anything.

        A token without read access gets an empty listing and no error. So a marker key is created on first use, and
        listings without it are not accepted. A listing older than the last may just have been overtaken, so it is
        repeated as a consistent read."""
        known = 0
        while self._is_older(listing) and known < self.index:
            known = self.index
            listing = await self._keys.below(NODES_PREFIX, consistent=True)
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
            again = await self._keys.below(NODES_PREFIX)
            if MARKER_KEY in again.entries:
                return again
            raise Refused(
                f'Consul hides the keys below {NODES_PREFIX} from this token; it needs key_prefix "nodegate/" {{ policy = "write" }}'
            ) from None
        return await self.verify(await self._keys.below(NODES_PREFIX))

    async def put(self, node: Node, agent: str) -> Node:
        """Write by compare-and-set; return the node with its new version. Raises Conflict with the reason."""
        try:
            version = await self._keys.put(
                NODES_PREFIX + node.id, write_stored(node, agent), version=node.version
            )
        except Conflict:
            raise Conflict(await self._conflict_reason(node.id, node.version)) from None
        return replace(node, version=version)

    async def delete(self, node_id: str, version: int) -> None:
        """Delete by compare-and-set on `version`. Raises NotFound, Conflict, or Refused for an external service."""
        found = await self._keys.get(NODES_PREFIX + node_id)
        if found is None:
            raise NotFound(f"there is no node {node_id!r} in the registry")
        if _is_external(found):
            raise Refused(EXTERNAL_SERVICE_ERROR.format(node_id))
        try:
            await self._keys.delete(NODES_PREFIX + node_id, version=version)
        except Conflict:
            raise Conflict(await self._conflict_reason(node_id, version)) from None

    async def _conflict_reason(self, node_id: str, version: int) -> str:
        found = await self._keys.get(NODES_PREFIX + node_id)
        return conflict_message(node_id, 0 if found is None else found.version, version)


def _is_external(entry: Entry) -> bool:
    try:
        return read_stored(entry).node.source is Source.SERVICE
    except Malformed:
        return False
