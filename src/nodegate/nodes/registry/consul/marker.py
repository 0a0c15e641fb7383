"""The marker key, which identifies Consul's data set. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Self

from nodegate.common.errors import Malformed
from nodegate.common.ports import Entry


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
