"""What a listing of Consul's keys says of its data as a whole."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.common.errors import Malformed, Refused
from nodegate.common.model import Intent, Node, Source
from nodegate.common.ports import Entry, Listing
from nodegate.nodes.registry.consul.nodes import MARKER_KEY, NODES_PREFIX, write_stored
from nodegate.nodes.registry.consul.records import DataChange, RecordKeys, StoreIdentity

OURS = StoreIdentity(id="ours", confirmed="1")


def listing(index: int, store: StoreIdentity = OURS, *, fresh: bool = True, **versions: int) -> Listing:
    """The marker, and the records of nodes with these versions."""
    found = {MARKER_KEY: Entry(MARKER_KEY, json.dumps(store.document()).encode(), 1)}
    for name, version in versions.items():
        value = write_stored(Node(id=name, url="http://192.0.2.1:1", kind="iri"), "agent")
        found[NODES_PREFIX + name] = Entry(NODES_PREFIX + name, value, version)
    return Listing(entries=found, index=index, fresh=fresh)


def known(*addresses: str) -> Any:
    """What is known after a first listing with the nodes `a` and `b`, at these addresses of Consul from now on."""
    client = SimpleNamespace(addresses=("http://one",), current="http://one")
    records = RecordKeys(client)  # type: ignore[arg-type]
    assert records.apply(listing(9, a=5, b=8)) is DataChange.NONE
    if addresses:
        client.addresses, client.current = addresses, addresses[0]
    return records


def shown(records: RecordKeys) -> dict[str, int]:
    return {name: one.node.version for name, one in records.stored.items()}


def test_a_record_that_is_gone_from_the_same_data_was_deleted() -> None:
    records = known()
    assert records.apply(listing(12, a=5)) is DataChange.NONE
    assert (shown(records), records.lost_nodes) == ({"a": 5}, frozenset())


@pytest.mark.parametrize("versions", [{"a": 5}, {"a": 4, "b": 8}, {"a": 5, "c": 6}])
def test_data_that_went_back_is_a_loss_and_what_is_missing_stays_with_version_0(
    versions: dict[str, int],
) -> None:
    records = known()
    assert records.apply(listing(8, **versions)) is DataChange.LOSS
    assert shown(records) == {"b": 0, **versions}
    lost = frozenset({"a", "b"} - versions.keys())
    assert records.lost_nodes == lost
    assert records.apply(listing(20, **versions)) is DataChange.NONE
    assert records.lost_nodes == lost, "it stays until somebody decides"
    assert records.apply(listing(21, a=5, b=21)) is DataChange.NONE
    assert records.lost_nodes == frozenset()


def test_an_index_that_falls_alone_is_no_loss_and_neither_is_a_server_without_a_leader() -> None:
    assert known().apply(listing(8, a=5, b=8)) is DataChange.NONE
    records = known()
    assert records.apply(listing(8, fresh=False, a=5)) is DataChange.NONE
    assert shown(records) == {"a": 5, "b": 8}
    assert records.apply(listing(10, fresh=False, a=5)) is DataChange.NONE
    assert shown(records) == {"a": 5}


@pytest.mark.parametrize(
    ("store", "change"),
    [
        (StoreIdentity(id="new", after="ours", confirmed="1"), DataChange.LOSS),
        (StoreIdentity(id="new", after="other", confirmed="2"), DataChange.LOSS),
        (StoreIdentity(id="new", after="ours", confirmed="2"), DataChange.CONFIRMED),
        (StoreIdentity(id="ours", confirmed="2"), DataChange.CONFIRMED),
        (StoreIdentity(id="ours", confirmed=""), DataChange.NONE),
    ],
)
def test_other_data_are_a_loss_until_an_operator_says_that_they_are_right(
    store: StoreIdentity, change: DataChange
) -> None:
    records = known()
    assert records.apply(listing(3, store, a=5, b=8)) is change
    kept = known()
    kept.apply(listing(30, store))
    assert kept.lost_nodes == (frozenset("ab") if change is DataChange.LOSS else frozenset())


def test_another_consul_with_other_data_is_refused_unless_it_follows_the_first() -> None:
    other = StoreIdentity(id="other")
    with pytest.raises(Refused, match=r"Consul at http://two has other data than the one at http://one"):
        known("http://two").apply(listing(3, other))
    assert known("http://two", "http://one").apply(listing(3, other)) is DataChange.LOSS
    assert known("http://two").apply(listing(3, StoreIdentity(id="other", after="ours"))) is DataChange.LOSS
    assert known("http://two").apply(listing(30, a=5, b=8)) is DataChange.NONE


@pytest.mark.parametrize("value", [b"", b"[]", b'{"store": ""}', b"{"])
def test_a_damaged_marker_is_no_new_data_and_what_it_was_is_said(value: bytes) -> None:
    damaged = Listing(entries={MARKER_KEY: Entry(MARKER_KEY, value, 2)}, index=20)
    with pytest.raises(Malformed, match=r"restore it: consul kv put nodegate/nodes/\.store '.*ours"):
        known().apply(damaged)
    with pytest.raises(Malformed, match="delete it"):
        RecordKeys(SimpleNamespace(addresses=())).apply(damaged)  # type: ignore[arg-type]


def test_what_others_declare_is_lost_only_with_an_operators_word() -> None:
    records = known()
    for name, intent in (("serving", Intent.SERVE), ("drained", Intent.DRAIN)):
        node = Node(id=name, url="http://h:1", kind="iri", source=Source.SERVICE, intent=intent)
        key = NODES_PREFIX + name
        records.entries = {**records.entries, key: Entry(key, write_stored(node, ""), 9)}
    records.apply(listing(1))
    assert records.lost_nodes == {"a", "b", "drained"}
