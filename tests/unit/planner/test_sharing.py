"""Routes that several services share, and the pools that it takes."""

from __future__ import annotations

import pytest

from nodegate.base.memo import Memo
from nodegate.model import FleetHealth, Instant, Inventory, Node
from nodegate.model.routes import Route, Target
from nodegate.nodes.fabio.nodes import convert_instances
from nodegate.planner.sharing import SharedRoutes, assign_route_pools
from nodegate.settings.fabio import FabioSettings
from support.dataplane.fabio_rig import instance, shared


def plan(tags: dict[str, list[str]], down: list[str] | None = None) -> SharedRoutes:
    instances = [
        instance(name.rpartition("-")[0], *each, number=int(name.rpartition("-")[2]))
        for name, each in tags.items()
    ]
    return shared(convert_instances(instances, FabioSettings()), down or [])


def pools(found: SharedRoutes) -> dict[str, dict[str, int]]:
    result: dict[str, dict[str, int]] = {}
    for node in found.inventory.nodes:
        result.setdefault(node.pool, {})[node.id] = node.weight
    return result


def leads(found: SharedRoutes) -> dict[str, list[tuple[str, float]]]:
    assert found.routes is not None
    return {
        route.host + route.path: [(variant.pool, variant.share) for variant in route.variants]
        for route in found.routes
    }


@pytest.mark.parametrize("routes", [None, ()])
def test_without_routes_nothing_changes(routes: tuple[Route, ...] | None) -> None:
    inventory = Inventory(nodes=(), index=1, read_at=Instant(0.0), routes=routes)
    assert assign_route_pools(inventory, FleetHealth(), Memo()) == SharedRoutes(
        inventory=inventory, routes=routes and ()
    )


def test_a_node_of_another_pool_that_has_a_targets_name_is_another_one() -> None:
    target = Target(node_id="web-1", pool="web", kind="http")
    node = Node(id="web-1", url="http://192.0.2.1", kind="http", pool="other")
    inventory = Inventory(
        nodes=(node,), index=1, read_at=Instant(0.0), routes=(Route(host="", path="/", targets=(target,)),)
    )
    assert assign_route_pools(inventory, FleetHealth(), Memo()).routes == ()


@pytest.mark.parametrize(("length", "is_whole"), [(22, True), (23, False)])
def test_a_pool_of_two_services_is_named_after_both_unless_the_name_is_too_long(
    length: int, is_whole: bool
) -> None:
    first = "a" * 40
    second = "b" * length
    found = plan({f"{first}-1": ["urlprefix-/ weight=0.2"], f"{second}-1": ["urlprefix-/"]})
    (name,) = set(pools(found)) - {first, second}
    assert (name == f"{first}.{second}") is is_whole
    assert len(name) <= 63


def test_a_service_is_one_pool_whatever_its_routes() -> None:
    found = plan(
        {
            "web-1": ["urlprefix-/a", "urlprefix-/b strip=/b"],
            "web-2": ["urlprefix-/a", "urlprefix-/b strip=/b"],
        }
    )
    assert pools(found) == {"web": {"web-1": 100, "web-2": 100}}
    assert leads(found) == {"/a": [("web", 1.0)], "/b": [("web", 1.0)]}


def test_a_canary_is_a_guest_beside_its_own_pool() -> None:
    found = plan({"web-1": ["urlprefix-/"], "web-2": ["urlprefix-/"], "canary-1": ["urlprefix-/ weight=0.2"]})
    assert pools(found) == {
        "web": {"web-1": 100, "web-2": 100},
        "canary": {"canary-1": 100},
        "canary.web": {"web-1": 200, "web-2": 200, "canary-1": 100},
    }
    assert leads(found) == {"/": [("canary.web", 1.0)]}


def test_shares_follow_who_serves_but_pools_do_not() -> None:
    tags = {"web-1": ["urlprefix-/ weight=0.2"], "web-2": ["urlprefix-/"], "web-3": ["urlprefix-/"]}
    assert pools(plan(tags)) == {"web": {"web-1": 100, "web-2": 200, "web-3": 200}}
    found = plan(tags, ["web-3"])
    assert set(pools(found)) == {"web"}
    assert pools(found)["web"]["web-2"] == 4 * pools(found)["web"]["web-1"]


def test_a_route_to_some_instances_only_has_a_pool_that_keeps_its_name() -> None:
    tags = {"web-1": ["urlprefix-/"], "web-2": ["urlprefix-/", "urlprefix-/new"]}
    names = set(pools(plan(tags))) - {"web"}
    assert len(names) == 1
    assert next(iter(names)).startswith("web.")
    assert names == set(pools(plan(tags | {"web-3": ["urlprefix-/", "urlprefix-/new"]}))) - {"web"}


def test_variants_that_are_treated_differently_split_the_route() -> None:
    found = plan({"a-1": ["urlprefix-/ strip=/x"], "b-1": ["urlprefix-/ weight=0.25"]})
    assert leads(found) == {"/": [("b", 0.25), ("a", 0.75)]} or leads(found) == {
        "/": [("a", 0.75), ("b", 0.25)]
    }
    assert leads(plan({"a-1": ["urlprefix-/ strip=/x"], "b-1": ["urlprefix-/ weight=0.25"]}, ["b-1"])) == {
        "/": [("a", 1.0)]
    }
    both = leads(plan({"a-1": ["urlprefix-/ strip=/x"], "b-1": ["urlprefix-/ weight=0.25"]}, ["a-1", "b-1"]))
    assert len(both["/"]) == 2


def test_two_weights_of_one_service_on_two_routes_take_two_pools() -> None:
    found = plan(
        {"web-1": ["urlprefix-/a weight=0.2", "urlprefix-/b"], "web-2": ["urlprefix-/a", "urlprefix-/b"]}
    )
    assert leads(found)["/a"] == [("web", 1.0)]
    assert leads(found)["/b"][0][0].startswith("web.")
