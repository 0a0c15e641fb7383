"""Consul's documents as values, and what is none of them."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.base.memo import Memo
from nodegate.errors import Malformed
from nodegate.nodes.catalog import CatalogKey, Check, Instance
from nodegate.nodes.consul.catalog import (
    attach_checks,
    changed_services,
    parse_checks,
    parse_node_instances,
    parse_service_instances,
    parse_service_names,
)

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=8,
)

SERVICE = {
    "Node": "n", "Address": "10.0.0.9", "Datacenter": "dc1", "ServiceID": "a1", "ServiceName": "a", "ServiceTags": ["x"],
    "ServiceAddress": "", "ServiceWeights": {"Passing": 5, "Warning": 2}, "ServiceMeta": {"k": "v"}, "ServicePort": 7,
    "ModifyIndex": 13,
}  # fmt: skip
NODE = {
    "Node": {"Node": "n", "Address": "10.0.0.9", "Datacenter": "dc1"},
    "Services": {
        "a1": {"ID": "a1", "Service": "a", "Tags": ["x"], "Address": "", "Meta": {"k": "v"}, "Port": 7,
               "Weights": {"Passing": 5, "Warning": 2}, "ModifyIndex": 13}
    },
}  # fmt: skip


def test_the_service_and_node_endpoints_give_the_same_instance() -> None:
    (one,) = parse_service_instances([SERVICE])
    assert parse_node_instances(NODE) == (one,)
    assert (one.address, one.port, one.weights_passing, one.tags, one.datacenter) == (
        "10.0.0.9",
        7,
        5,
        ("x",),
        "dc1",
    )


def test_absent_tags_and_meta_are_none() -> None:
    (one,) = parse_service_instances(
        [{**SERVICE, "ServiceTags": None, "ServiceMeta": None, "ServiceAddress": "::1"}]
    )
    assert (one.tags, one.meta, one.address) == ((), {}, "::1")
    assert parse_node_instances(None) == ()


@pytest.mark.parametrize(
    "read", [parse_checks, parse_service_instances, parse_node_instances, parse_service_names]
)
@given(value=JSON)
@settings(max_examples=100)
def test_an_invalid_response_raises_only_malformed(read: Any, value: Any) -> None:
    try:
        read(value)
    except Malformed:
        return


@pytest.mark.parametrize("value", [None, {}, "x", [1], [{"Node": "n"}]])
def test_a_list_of_checks_that_is_none_is_never_empty(value: Any) -> None:
    with pytest.raises(Malformed):
        parse_checks(value)


def instance(name: str = "a", **changes: Any) -> Instance:
    return Instance(**{"service": "s", "id": name, "node": "n", "address": "10.0.0.1", "port": 1, **changes})


def checks(**services: str) -> dict[CatalogKey, Check]:
    """Checks of the instances at these names, as Consul returns them: `a` is one of service `s`, `b` of `other`."""
    names = {"b": "other"}
    return parse_checks(
        [
            {
                "Node": "n",
                "CheckID": name,
                "Name": name,
                "Status": "passing",
                "Output": None,
                "ServiceID": instance,
                "ServiceName": names.get(instance, "s"),
                "ModifyIndex": 7,
            }
            for name, instance in services.items()
        ]
    )


def everything(name: str) -> bool:
    return True


def test_an_unchanged_entry_stays_the_same_object() -> None:
    memo = Memo[str, list[str]]()
    known = memo.renew({"c": ("1",), "d": ("1",)}, list)
    now = memo.renew({"c": ("1",), "d": ("2",)}, list)
    assert now["c"] is known["c"]
    assert now["d"] == ["2"]
    assert memo.renew({"d": ("2",)}, list)["d"] is now["d"]
    assert memo.renew({"c": ("1",)}, list)["c"] is not known["c"]


def test_instances_get_their_own_checks_and_those_of_their_node() -> None:
    checks = {
        ("n", "c"): Check(id="c", name="c", status="passing", service_id="a"),
        ("n", "serfHealth"): Check(id="serfHealth", name="serf", status="passing"),
        ("m", "serfHealth"): Check(id="serfHealth", name="serf", status="critical"),
    }
    bare = {("n", "a"): instance("a"), ("n", "b"): instance("b")}
    memo = Memo[CatalogKey, Instance]()
    full = attach_checks(bare, checks, memo)
    assert [check.id for check in full["n", "a"].checks] == ["c"]
    assert full["n", "b"].checks == ()
    assert [check.status for check in full["n", "b"].node_checks] == ["passing"]
    again = attach_checks({("n", "a"): instance("a"), ("n", "b"): instance("b", port=2)}, checks, memo)
    assert again["n", "a"] is full["n", "a"]
    assert again["n", "b"].port == 2


def test_changed_tags_new_names_unknown_instances_and_lost_checks_are_suspect() -> None:
    bare = attach_checks(
        {("n", "a"): instance("a")},
        {("n", "c"): Check(id="c", name="c", status="passing", service_id="a")},
        Memo(),
    )
    same = checks(c="a")
    names = {"s": ("t",)}
    assert changed_services(names, names, same, bare, everything) == set()
    assert changed_services({"s": ("u",)}, names, same, bare, everything) == {"s"}
    assert changed_services({"s": ("t",), "new": ()}, names, same, bare, everything) == {"new"}
    assert changed_services(names, names, checks(c="a", x="b"), bare, everything) == {"other"}
    assert changed_services(names, names, {}, bare, everything) == {"s"}
    assert changed_services({}, names, same, bare, everything) == {"s"}
