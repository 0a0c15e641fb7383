"""What is kept of Consul for a start without it."""

from __future__ import annotations

import json

import pytest

from nodegate.model import Instant
from nodegate.nodes.catalog import Check, Instance
from nodegate.nodes.registry.consul.cache import CachedInventory
from nodegate.ports import Entry
from nodegate.store.consul.marker import StoreIdentity

CHECK = Check(id="c", name="c", status="passing", service_id="a")
MEMORY = CachedInventory(
    store=StoreIdentity(id="s", after="r", confirmed="x"),
    index=42,
    read_at=Instant(1e9),
    entries={"nodegate/nodes/ü": Entry(key="nodegate/nodes/ü", value=b"\x00\xff", version=7)},
    instances=(
        Instance(
            service="s",
            id="a",
            node="n",
            address="::1",
            port=1,
            tags=("t",),
            meta={"k": "v"},
            checks=(CHECK,),
        ),
    ),
    lost_instances=frozenset({("n", "a")}),
    origin=("http://127.0.0.1:8500",),
)


def test_the_cached_inventory_round_trips() -> None:
    assert CachedInventory.of(json.loads(json.dumps(MEMORY.document()))) == MEMORY


def test_a_file_of_a_release_that_knew_no_losses_is_understood() -> None:
    document = MEMORY.document()
    for name in ("after", "confirmed", "lost_instances", "origin"):
        del document[name]
    found = CachedInventory.of(document)
    assert (found.store, found.lost_instances, found.entries) == (
        StoreIdentity(id="s"),
        frozenset(),
        MEMORY.entries,
    )


@pytest.mark.parametrize("change", [{"format": 2}, {"entries": [1]}, {"instances": [{}]}])
def test_a_document_that_nodegate_did_not_write_is_rejected(change: dict[str, object]) -> None:
    with pytest.raises((KeyError, TypeError, ValueError)):
        CachedInventory.of(MEMORY.document() | change)
