"""The format in which the data from Consul is cached in the state directory. Pure."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from pydantic import TypeAdapter

from nodegate.model import Instant
from nodegate.nodes.catalog import CatalogKey, Instance
from nodegate.ports import Entry
from nodegate.store.consul.marker import StoreIdentity

_INSTANCES = TypeAdapter(tuple[Instance, ...])

FORMAT = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class CachedInventory:
    """The data from Consul that is cached on disk, from which the inventory of nodes can be rebuilt.

    - `store` identifies the data in Consul, so that a wiped or replaced Consul is noticed.
    - `origin` has the addresses of the Consul that was read.
    - `index` is the inventory's change counter.
    - `lost_instances` names those of the service `instances` that Consul has lost.
    """

    store: StoreIdentity
    index: int
    read_at: Instant
    entries: Mapping[str, Entry]
    instances: tuple[Instance, ...]
    lost_instances: frozenset[CatalogKey] = frozenset()
    origin: tuple[str, ...] = ()

    def document(self) -> dict[str, Any]:
        return {
            "format": FORMAT,
            **self.store.document(),
            "index": self.index,
            "read_at": self.read_at,
            "entries": [
                {"key": one.key, "value": base64.b64encode(one.value).decode(), "version": one.version}
                for one in self.entries.values()
            ],
            "instances": _INSTANCES.dump_python(self.instances, mode="json"),
            "lost_instances": sorted(self.lost_instances),
            "origin": self.origin,
        }

    @classmethod
    def of(cls, document: Any) -> Self:
        """Parse what `document` has returned. Raises KeyError, TypeError or ValueError."""
        if document["format"] != FORMAT:
            raise ValueError(f"format {document['format']!r}")
        entries = (
            Entry(one["key"], base64.b64decode(one["value"], validate=True), int(one["version"]))
            for one in document["entries"]
        )
        return cls(
            store=StoreIdentity.of(document),
            index=int(document["index"]),
            read_at=Instant(float(document["read_at"])),
            entries={entry.key: entry for entry in entries},
            instances=_INSTANCES.validate_python(document["instances"]),
            lost_instances=frozenset(
                (str(node), str(name)) for node, name in document.get("lost_instances", ())
            ),
            origin=tuple(map(str, document.get("origin", ()))),
        )
