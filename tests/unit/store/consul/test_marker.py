"""What the marker key says about Consul's data set."""

from __future__ import annotations

import pytest

from nodegate.errors import Malformed
from nodegate.ports import Entry
from nodegate.store.consul.marker import DataChange, StoreIdentity, data_change, parse_marker
from nodegate.store.recovery.store import MARKER_KEY

OURS = StoreIdentity(id="ours", confirmed="1")


@pytest.mark.parametrize(
    ("found", "change"),
    [
        (StoreIdentity(id="new", after="ours", confirmed="1"), DataChange.LOSS),
        (StoreIdentity(id="new", after="other", confirmed="2"), DataChange.LOSS),
        (StoreIdentity(id="new", after="ours", confirmed="2"), DataChange.CONFIRMED),
        (StoreIdentity(id="ours", confirmed="2"), DataChange.CONFIRMED),
        (StoreIdentity(id="ours", confirmed=""), DataChange.NONE),
    ],
)
def test_another_data_set_is_a_loss_until_an_operator_confirms_it(
    found: StoreIdentity, change: DataChange
) -> None:
    assert data_change(OURS, found) is change
    assert data_change(StoreIdentity(), found) is DataChange.NONE


@pytest.mark.parametrize("value", [b"", b"[]", b'{"store": ""}', b"{"])
def test_the_error_for_a_damaged_marker_has_its_previous_value(value: bytes) -> None:
    damaged = Entry(MARKER_KEY, value, 2)
    with pytest.raises(Malformed, match=r"restore it: consul kv put nodegate/nodes/\.store '.*ours"):
        parse_marker(damaged, OURS)
    with pytest.raises(Malformed, match="delete it"):
        parse_marker(damaged, StoreIdentity())
