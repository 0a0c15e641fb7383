"""Reads and writes the nodes in Consul's key-value store, by compare-and-set, and notices if Consul's data was lost or
replaced."""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping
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
    """What has happened to Consul's data as a whole since it was last read."""

    NONE = "none"
    LOSS = "loss"  # Consul has lost data
    CONFIRMED = "confirmed"  # an operator confirmed Consul's data, on any gateway


def data_change(known: StoreIdentity, found: StoreIdentity) -> DataChange:
    """Tell whether Consul has lost its data or an operator has confirmed that data, by comparing the identity that was
    `found` in Consul with the last `known` one."""
    if not known.id:
        return DataChange.NONE
    is_same = found.id == known.id
    if found.confirmed != known.confirmed and found.confirmed and (is_same or found.after == known.id):
        return DataChange.CONFIRMED
    if is_same:
        return DataChange.NONE
    return DataChange.LOSS


class RecordKeys:
    """Reads and writes the nodes in Consul's key-value store. `records` has the nodes as last read.

    The attribute `shared` gives access to all of nodegate's keys in Consul. It keeps a local copy of them in
    `copy_file`, and writes back what Consul loses. Methods also raise the errors of `ConsulClient`.
    """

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
        self, store: StoreIdentity, entries: Mapping[str, Entry], origin: tuple[str, ...]
    ) -> None:
        """Start from the node keys (`entries`) that an earlier run has cached.

        `store` identifies the Consul data that they came from, and `origin` has that Consul's addresses.
        """
        self.store = store
        self.entries = entries
        self.records = read_records(entries, self._parsed)
        self._origin = origin or self._origin
        self.shared.seed(
            {
                key: Record(
                    value=entry.value, stamp=max(1, entry.version), version=entry.version, container=store.id
                )
                for key, entry in entries.items()
                if key != MARKER_KEY
            }
        )

    async def listing(self, *, wait: bool = False) -> Listing:
        """List the node keys in Consul. With `wait`, block until they differ from the listing last passed to
        `update`."""
        index = max(1, self.index) if wait else None
        return await self._consul.below(NODES_PREFIX, index=index, stale=True)

    async def update(self, listing: Listing) -> DataChange:
        """Take the nodes from a new `listing` of Consul's node keys, after writing back any keys that Consul has lost.
        Return whether Consul has lost data or an operator has confirmed its data.

        An outdated listing that was served without a leader is ignored. Raises Refused if the listing has another
        cluster's data.
        """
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
        """Raise Refused if `registry.url` now points to a different Consul, whose data (identified by `store`) is not
        the data that this gateway knows. If an operator has confirmed the new data, discard the local copy of the old
        data instead."""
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
        """True if `listing` has a lower change counter (index) than Consul last reported. Always False for a listing
        that was served without a leader."""
        return listing.fresh and 0 < listing.index < self.index

    async def intact(self) -> bool:
        """True if Consul's data was neither wiped nor replaced since it was last read. Raises Unavailable if Consul has
        no leader."""
        marker = await self._keys.get(MARKER_KEY)
        return not self.store.id or (
            marker is not None and parse_marker(marker, self.store).id == self.store.id
        )

    async def require_current(self, node_id: str) -> None:
        """Raise Conflict if Consul's leader has another version of this node than was last read. Raises Unavailable if
        Consul has no leader."""
        known = self.entries.get(NODES_PREFIX + node_id)
        found = await self._keys.get(NODES_PREFIX + node_id)
        if version_of(found) != version_of(known):
            raise Conflict(f"node {node_id!r} was changed meanwhile; read it again")

    async def confirm(self) -> None:
        """Record in Consul that an operator has accepted its present data, so that all gateways stop treating the data
        as lost or foreign."""
        listing = await self._with_marker(await self._consul.below(NODES_PREFIX))
        marker = listing.entries[MARKER_KEY]
        store = parse_marker(marker, self.store)
        after = store.after if store.id == self.store.id else self.store.id
        confirmed = replace(store, after=after, confirmed=uuid.uuid4().hex)
        await self._keys.put(MARKER_KEY, json.dumps(confirmed.document()).encode(), version=marker.version)

    async def _with_marker(self, listing: Listing) -> Listing:
        """Return `listing` of the node keys, or a newer listing, after checking that it is complete and current.

        Consul gives a token without read access an empty listing and no error. To detect that, a marker key is created
        among the node keys if it is missing, and a listing without that key is never accepted.

        A listing that is older than the previous one may just have arrived out of order, so the keys are listed again
        in consistent mode.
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
        """Store `node` if its version is still current, and return it with its new version; otherwise raise Conflict.
        `agent` names the Consul agent on which the node's service is to be registered."""
        try:
            version = await self.shared.put(
                NODES_PREFIX + node.id, write_stored(node, agent), version=node.version
            )
        except Conflict:
            raise Conflict(await self._conflict_reason(node.id, node.version)) from None
        return replace(node, version=version)

    async def delete(self, node_id: str, version: int) -> None:
        """Delete the stored node if it has this `version`. Raises NotFound, Conflict for another version, or Refused if
        the node is a service that another program has registered in Consul."""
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
