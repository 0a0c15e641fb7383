"""A marker key in Consul holds a random id, which changes if Consul's data is wiped or replaced. This module defines,
parses and compares its content. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Self

from nodegate.errors import Malformed
from nodegate.ports import Entry


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreIdentity:
    """The content of the marker key, which nodegate keeps in Consul to notice that Consul's data was lost or replaced.

    `id` is random, and chosen when the key is created. `after` is the previous id, as known to the gateway that created
    the key. `confirmed` changes each time an operator confirms that Consul's data is right.
    """

    id: str = ""
    after: str = ""
    confirmed: str = ""

    def document(self) -> dict[str, str]:
        """This identity as the JSON object that is stored in Consul. The id is in the field `store`, where older
        releases expect it."""
        return {"store": self.id, "after": self.after, "confirmed": self.confirmed}

    @classmethod
    def of(cls, document: Mapping[str, object]) -> Self:
        """Build the identity from the JSON object that is stored in Consul. Only the field `store`, which has the id,
        is required; raises KeyError without it."""
        given = {key: str(document.get(key, "")) for key in ("after", "confirmed")}
        return cls(id=str(document["store"]), **given)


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


def parse_marker(marker: Entry, known: StoreIdentity) -> StoreIdentity:
    """Parse `marker`, the key whose value identifies the data in Consul. If it is corrupt, raise Malformed with advice
    on how to restore the last `known` identity."""
    try:
        found = json.loads(marker.value)
    except ValueError:
        found = None
    if isinstance(found, dict) and found.get("store"):
        return StoreIdentity.of(found)
    expected = json.dumps(known.document())
    advice = f"restore it: consul kv put {marker.key} '{expected}'" if known.id else "delete it"
    raise Malformed(f"key {marker.key} of Consul is not what nodegate wrote there; {advice}")
