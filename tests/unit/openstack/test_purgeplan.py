from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.errors import Malformed
from nodegate.model import Instant, Seconds
from nodegate.openstack.purgeplan import (
    SHARED_BY_POLICY,
    Key,
    Kind,
    PurgePlan,
    Resource,
    Selection,
    levels,
    plan,
    to_json,
    with_dependencies,
)
from nodegate.openstack.review import from_saved, rechecked, to_saved

NOW = Instant(1_800_000_000.0)  # 2027-01-15T08:00:00Z


def made(
    kind: Kind,
    name: str,
    *,
    uses: tuple[Resource, ...] = (),
    part_of: Resource | None = None,
    project: str = "p",
    spared: str = "",
    created_at: str = "2027-01-01T00:00:00Z",
) -> Resource:
    keys: frozenset[Key] = frozenset(each.key for each in uses)
    return Resource(
        kind=kind,
        id=f"id-{name}",
        name=name,
        project_id=project,
        uses=keys,
        protection=spared,
        created_at=created_at,
        part_of=part_of.key if part_of else None,
        cascades=part_of is not None,
    )


NETWORK = made(Kind.NETWORK, "net")
SUBNET = made(Kind.SUBNET, "sub", part_of=NETWORK)
GROUP = made(Kind.SECURITY_GROUP, "web")
PORT = made(Kind.PORT, "port", uses=(NETWORK, SUBNET, GROUP))
COMMON = made(Kind.NETWORK, "common", spared="shared")
COMMON_SUBNET = made(Kind.SUBNET, "common-sub", part_of=COMMON)
OTHERS = made(Kind.ROUTER, "others-router", project="other")
ALL = (NETWORK, SUBNET, GROUP, PORT, COMMON, COMMON_SUBNET, OTHERS)


def decide(*resources: Resource, **selection: Any) -> PurgePlan:
    chosen = Selection(**selection)
    return plan(resources or ALL, chosen, project_id="p", project="demo", now=NOW)


def names(made_plan: PurgePlan) -> set[str]:
    return {each.name for each in made_plan.to_delete}


def why(made_plan: PurgePlan, name: str) -> str:
    return next(reason for each, reason in made_plan.to_keep if each.name == name)


def test_everything_of_the_project_goes_but_what_is_shared_and_what_is_others() -> None:
    found = decide()
    assert names(found) == {"net", "sub", "web", "port"}
    assert why(found, "others-router") == "belongs to another project"
    assert why(found, "common") == "shared; name it with --include to have it deleted"
    assert why(found, "common-sub") == "part of network common, which is kept"


def test_a_spared_thing_goes_when_it_is_named_but_others_things_never_do() -> None:
    assert names(decide(include=frozenset({"common", "others-router"}))) == names(decide()) | {
        "common",
        "common-sub",
    }


def test_a_kept_resource_keeps_its_dependencies() -> None:
    found = decide(keep=("po*",))
    assert names(found) == set()
    assert why(found, "port") == "kept by --keep po*"
    assert why(found, "web") == "used by port port, which is kept"


def test_a_kept_network_keeps_its_subnet_but_not_the_ports_on_it() -> None:
    assert names(decide(keep=("net",))) == {"port", "web"}


def test_only_some_kinds_do_not_take_away_what_others_still_use() -> None:
    found = decide(only=frozenset({Kind.SECURITY_GROUP}))
    assert names(found) == set()
    assert why(found, "web") == "used by port port, which is kept"
    assert names(decide(only=frozenset({Kind.PORT}))) == {"port"}
    assert names(decide(SUBNET, NETWORK, only=frozenset({Kind.SUBNET}))) == {"sub"}


def test_young_things_and_those_without_an_age_stay() -> None:
    young = made(Kind.PORT, "young", created_at="2027-01-15T07:30:00")
    ageless = made(Kind.PORT, "ageless", created_at="")
    hour = made(Kind.PORT, "hour", created_at="2027-01-15T07:00:00Z")
    found = decide(young, ageless, hour, made(Kind.PORT, "old"), older_than=Seconds(3600.0))
    assert names(found) == {"hour", "old"}
    assert why(found, "ageless") == "its age is not known"


def test_the_digest_names_the_set_whatever_the_order_and_the_project() -> None:
    assert decide(*ALL).digest == decide(*reversed(ALL)).digest
    assert decide(*ALL).digest != decide(*ALL, keep=("web",)).digest
    elsewhere = plan((), Selection(), project_id="q", project="demo", now=NOW)
    assert elsewhere.digest != plan((), Selection(), project_id="p", project="demo", now=NOW).digest


def test_a_reviewed_plan_comes_back_and_takes_nothing_new_along() -> None:
    reviewed = from_saved(to_saved(decide()))
    assert reviewed.digest == decide().digest
    newcomer = made(Kind.PORT, "newcomer")
    left = rechecked(reviewed, (newcomer, *(each for each in ALL if each is not PORT)), NOW)
    assert names(left) == {"net", "sub", "web"}


@pytest.mark.parametrize(
    "text", ["", "{}", '{"project_id": "p", "project": "x", "layers": [[{"kind": "moon"}]]}']
)
def test_a_damaged_plan_is_refused(text: str) -> None:
    with pytest.raises(Malformed, match="not a saved dry run"):
        from_saved(text)


def thing(
    number: int, *, uses: tuple[int, ...] = (), part_of: int | None = None, along: bool = False
) -> Resource:
    return Resource(
        kind=Kind.PORT,
        id=str(number),
        name=f"p{number}",
        project_id="p",
        uses=frozenset((Kind.PORT.value, str(each)) for each in uses),
        part_of=None if part_of is None else (Kind.PORT.value, str(part_of)),
        cascades=along,
    )


def numbers(layers: tuple[tuple[Resource, ...], ...]) -> list[list[int]]:
    return [[int(each.id) for each in layer] for layer in layers]


@st.composite
def graphs(draw: st.DrawFn) -> list[Resource]:
    """Any graph without cycles: a thing uses only things with a higher number."""
    count = draw(st.integers(1, 12))
    made = []
    for number in range(count):
        part = draw(st.none() | st.integers(number + 1, count))
        along = draw(st.booleans())
        least = part if along and part is not None else number + 1
        uses = draw(st.sets(st.integers(least, count), max_size=4))
        made.append(thing(number, uses=tuple(uses), part_of=part, along=along))
    return draw(st.permutations(made))


def test_independent_things_go_side_by_side() -> None:
    assert numbers(levels([thing(2), thing(1)])) == [[1, 2]]


def test_a_resource_is_deleted_after_its_users() -> None:
    assert numbers(levels([thing(3), thing(1, uses=(3,)), thing(2, uses=(1,))])) == [[2], [1], [3]]


def test_a_dependency_of_a_child_resource_waits_for_the_parents_deletion() -> None:
    """A subnet (2) vanishes with its network (1), which a router (0) still uses: its pool (3) comes last."""
    router = thing(0, uses=(1,))
    network = thing(1)
    subnet = thing(2, uses=(3,), part_of=1, along=True)
    pool = thing(3)
    assert numbers(levels([pool, subnet, network, router]))[-1] == [3]


def test_a_cycle_is_left_to_the_server_instead_of_running_for_ever() -> None:
    assert numbers(levels([thing(1, uses=(2,)), thing(2, uses=(1,)), thing(3)])) == [[3], [1, 2]]


@given(graphs())
@settings(max_examples=200)
def test_everything_comes_once_and_after_all_of_its_users(graph: list[Resource]) -> None:
    layers = levels(graph)
    place = {each.key: number for number, layer in enumerate(layers) for each in layer}
    assert sorted(place) == sorted(each.key for each in graph)
    for each in graph:
        for used in each.uses & place.keys():
            assert place[used] > place[each.key]


@given(graphs(), st.data())
@settings(max_examples=200)
def test_nothing_that_goes_is_needed_by_anything_that_stays(
    graph: list[Resource], data: st.DataObject
) -> None:
    resources: dict[Key, Resource] = {each.key: each for each in graph}
    kept = data.draw(st.sets(st.sampled_from(sorted(resources))))
    stay = with_dependencies(resources, dict.fromkeys(kept, "kept"))
    assert kept <= stay.keys() <= resources.keys()
    for key in stay:
        needs = resources[key].uses | ({resources[key].part_of} - {None})
        assert needs & resources.keys() <= stay.keys()


def test_the_reason_names_who_holds_it() -> None:
    resources = {each.key: each for each in (thing(1, uses=(2,)), thing(2))}
    assert (
        with_dependencies(resources, {("port", "1"): "kept"})["port", "2"] == "used by port p1, which is kept"
    )


def test_routes_that_changed_since_the_review_stay() -> None:
    routes = replace(made(Kind.ROUTE, "routes"), note="a via b")
    reviewed = from_saved(to_saved(decide(routes)))
    assert names(rechecked(reviewed, [routes], NOW)) == {"routes"}
    assert rechecked(reviewed, [replace(routes, note="a via c")], NOW).blocked == {routes.key}


def test_a_dry_run_of_an_earlier_release_still_applies() -> None:
    routes = replace(made(Kind.ROUTE, "routes"), note="a via b")
    rule = replace(made(Kind.SECURITY_GROUP_RULE, "egress", part_of=GROUP), implicit=True)
    saved = json.dumps(to_json(decide(GROUP, COMMON, routes, include=frozenset({"common"}))))
    found = rechecked(from_saved(saved), [GROUP, COMMON, routes, rule, NETWORK], NOW)
    assert names(found) == {"web", "egress", "common", "routes"}


def test_a_share_ends_only_if_nothing_else_is_asked_for() -> None:
    network = made(Kind.NETWORK, "net", spared=SHARED_BY_POLICY)
    share = made(Kind.RBAC, "share", part_of=network)
    assert names(decide(network, share)) == set()
    assert names(decide(network, share, only=frozenset({Kind.RBAC}))) == {"share"}


def test_filters_apply_to_a_group_and_its_rules_follow() -> None:
    rule = replace(made(Kind.SECURITY_GROUP_RULE, "egress", part_of=GROUP), implicit=True)
    assert names(decide(GROUP, rule, only=frozenset({GROUP.kind}), keep=("e*",))) == {"web", "egress"}
    assert names(decide(GROUP, rule, only=frozenset({rule.kind}))) == set()
    assert names(decide(GROUP, rule, keep=(rule.id,))) == set()


def test_the_default_group_keeps_its_rules_only_if_it_is_kept_itself() -> None:
    group = replace(made(Kind.SECURITY_GROUP, "default"), permanent=True)
    rules = [made(Kind.SECURITY_GROUP_RULE, name, part_of=group) for name in ("ssh", "http")]
    assert names(decide(group, *rules, keep=("ssh",))) == {"http"}
    assert names(decide(group, *rules, keep=("default",))) == set()


KINDS = st.sampled_from([Kind.PORT, Kind.SUBNET, Kind.NETWORK])
RARELY = st.sampled_from([False] * 7 + [True])
SELECTIONS = st.builds(
    Selection,
    keep=st.lists(st.sampled_from("0123"), max_size=1).map(tuple),
    include=st.frozensets(st.sampled_from("0123")),
    only=st.just(frozenset()) | st.frozensets(KINDS),
)


@st.composite
def clouds(draw: st.DrawFn) -> list[Resource]:
    """Resources of two projects that use each other in any way, including cycles."""
    bare = [made(draw(KINDS), str(number)) for number in range(draw(st.integers(1, 12)))]
    keys = [each.key for each in bare]
    resources = []
    for place, each in enumerate(bare):
        parents = [other.key for other in resources if other.part_of is None]
        parent = draw(st.sampled_from([None] * (place + 1) + parents))
        cascades = parent is not None and draw(st.booleans())
        uses = draw(st.frozensets(st.sampled_from(keys), max_size=2))
        resources.append(
            replace(
                each,
                project_id="other" if draw(RARELY) else "p",
                protection="shared" if draw(RARELY) else "",
                uses=uses,
                alters=uses if not cascades and draw(RARELY) else frozenset(),
                part_of=parent,
                cascades=cascades,
                implicit=cascades and draw(st.booleans()),
            )
        )
    return resources


def assert_whole_effect(found: PurgePlan, cloud: list[Resource]) -> None:
    """Apply the plan to a cloud that refuses nothing, and cascades along every reference."""
    selection = found.selection
    gone = {each.key for each in found.to_delete if not each.implicit}
    for _ in cloud:
        gone |= {each.key for each in cloud if each.uses & gone or each.part_of in gone}
    assert sorted(gone) == sorted(each.key for each in found.to_delete)
    changed = {key for each in cloud if each.key in gone for key in (each.part_of, *each.alters) if key}
    for each in cloud:
        protected = each.protection and each.name not in selection.include
        named = each.name in selection.keep and not each.implicit
        if protected or named or each.project_id != "p":
            assert each.key not in gone | changed
    if not selection.only:
        assert changed <= gone


@given(clouds(), SELECTIONS)
@settings(max_examples=300)
def test_the_plan_is_the_whole_effect(cloud: list[Resource], selection: Selection) -> None:
    found = plan(cloud, selection, project_id="p", project="demo", now=NOW)
    assert_whole_effect(found, cloud)
    assert len(found.to_delete) + len(found.to_keep) == len(cloud)
    assert rechecked(from_saved(to_saved(found)), cloud, NOW) == found


@given(clouds(), SELECTIONS, st.integers(1, 12))
@settings(max_examples=300)
def test_a_reviewed_plan_has_no_further_effect_on_a_cloud_that_has_grown(
    cloud: list[Resource], selection: Selection, size: int
) -> None:
    reviewed = plan(cloud[:size], selection, project_id="p", project="demo", now=NOW)
    found = rechecked(reviewed, cloud, NOW)
    assert_whole_effect(found, cloud)
    assert set(found.to_delete) <= set(reviewed.to_delete)
    assert {each.key for each in set(reviewed.to_delete) - set(found.to_delete)} <= found.blocked
