"""Maps as HAProxy shows them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.errors import Malformed
from nodegate.haproxy.runtime.changes import MapChanges
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import Change, ChangeKind, Heights, Retention
from support.dataplane.haproxy_double import HaproxyDouble

A_CHANGE = Change(kind=ChangeKind.SET_MAP, why="test", map_name="guard", entries={"iri": "1"})


@pytest.fixture
def changes(haproxy: HaproxyDouble) -> MapChanges:
    haproxy.maps |= {"guard": {}, "keys": {"old": "1"}}
    return MapChanges(RuntimeSocket(haproxy.paths.runtime_socket))


def test_a_changed_reply_is_read_again_and_the_same_one_is_not(changes: MapChanges) -> None:
    first = changes.read("keys", "0x1 a 1 2\n")
    assert first == {"a": "1 2"}
    assert changes.read("keys", "0x1 a 1 2\n") is first
    assert changes.read("keys", "0x1 a 2\n") == {"a": "2"}
    assert changes.read("limits", "0x1 a 1\n") == {"a": "1"}
    assert changes.read("limits", "") == {}


def test_an_unparsable_map_is_an_error_each_time(changes: MapChanges) -> None:
    changes.read("keys", "0x1 a 1\n")
    for _ in range(2):
        with pytest.raises(Malformed):
            changes.read("keys", "odd\n")


async def test_each_map_is_changed_as_a_whole(haproxy: HaproxyDouble, changes: MapChanges) -> None:
    assert await changes.apply([A_CHANGE, replace(A_CHANGE, map_name="keys")]) == []
    assert haproxy.maps == {"guard": {"iri": "1"}, "keys": {"iri": "1"}}


async def test_a_map_that_haproxy_does_not_have_is_a_refusal_and_no_other_change_waits_for_it(
    haproxy: HaproxyDouble, changes: MapChanges
) -> None:
    refused = await changes.apply(
        [replace(A_CHANGE, map_name="odd"), replace(A_CHANGE, entries=None), A_CHANGE]
    )
    assert refused == ["set map odd: Unknown map identifier."]
    assert haproxy.maps["guard"] == {"iri": "1"}


async def test_height_updates_are_throttled_but_sent_to_a_new_process_at_once(
    haproxy: HaproxyDouble, changes: MapChanges, monkeypatch: pytest.MonkeyPatch
) -> None:
    heights = {"main": Heights(head=5), "b": Heights(head=1, blocks=Retention(old=3))}
    both = ["nodegate heights main 5|0|0|0|0|0|0|-1|-1", "nodegate heights b 1|0|0|3|0|0|0|-1|-1"]
    await changes.set_heights(heights, 7)
    assert haproxy.heard("nodegate") == both
    await changes.set_heights(heights | {"main": Heights(head=6)}, 7)
    assert haproxy.said == []
    monkeypatch.setattr("nodegate.haproxy.runtime.changes.HEIGHTS_INTERVAL", 0.0)
    await changes.set_heights(heights, 8)
    assert haproxy.heard("nodegate") == both
    await changes.set_heights(heights | {"main": Heights(head=6)}, 8)
    assert haproxy.heard("nodegate") == ["nodegate heights main 6|0|0|0|0|0|0|-1|-1"]
    await changes.set_heights(heights | {"main": Heights(head=6)}, 8)
    assert haproxy.said == []


async def test_a_height_that_changes_after_a_quiet_period_is_sent_at_once(
    haproxy: HaproxyDouble, changes: MapChanges, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nodegate.haproxy.runtime.changes.HEIGHTS_INTERVAL", 0.0)
    await changes.set_heights({"main": Heights(head=5)}, 7)
    monkeypatch.undo()
    await changes.set_heights({"main": Heights(head=5)}, 7)
    haproxy.said.clear()
    await changes.set_heights({"main": Heights(head=6)}, 7)
    assert haproxy.heard("nodegate") == ["nodegate heights main 6|0|0|0|0|0|0|-1|-1"]


async def test_a_new_gap_in_the_history_is_sent_at_once_but_continuous_pruning_is_not(
    haproxy: HaproxyDouble, changes: MapChanges
) -> None:
    await changes.set_heights({"main": Heights(head=500, blocks=Retention(old=100))}, 7)
    haproxy.said.clear()
    await changes.set_heights({"main": Heights(head=501, blocks=Retention(old=101))}, 7)
    assert haproxy.said == []
    await changes.set_heights({"main": Heights(head=501, blocks=Retention(old=400))}, 7)
    assert haproxy.heard("nodegate") == ["nodegate heights main 501|0|0|400|0|0|0|-1|-1"]
    without_receipts = Heights(head=501, blocks=Retention(old=400), receipts=Retention(old=450))
    await changes.set_heights({"main": without_receipts}, 7)
    assert haproxy.heard("nodegate") == ["nodegate heights main 501|0|0|400|0|450|0|-1|-1"]


@pytest.mark.parametrize(("data", "boundaries"), [("blocks", "300|0|0|0"), ("receipts", "0|0|300|0")])
async def test_newly_found_history_is_sent_at_once(
    haproxy: HaproxyDouble, changes: MapChanges, data: str, boundaries: str
) -> None:
    await changes.set_heights({"main": Heights(head=500, **{data: Retention(old=500)})}, 7)
    haproxy.said.clear()
    await changes.set_heights({"main": Heights(head=500, **{data: Retention(old=300)})}, 7)
    assert haproxy.heard("nodegate") == [f"nodegate heights main 500|0|0|{boundaries}|-1|-1"]
