"""Gateways as Consul lists them, and what is remembered of them."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.daemon.cluster import members
from nodegate.daemon.cluster.members import (
    GONE,
    MAX_DIFFERENCES,
    MAX_META_BYTES,
    Member,
    NodeStatuses,
    differing_digests,
    format_digests,
    from_json,
    member_of,
    merge_members,
    meta_of,
    parse_members,
    service_definition,
    to_json,
)
from nodegate.errors import Malformed
from nodegate.haproxy.config.firewall.identity import Comparison
from nodegate.model import FleetHealth, Instant, Inventory, Node, NodeHealth, Seconds, Snapshot, Status
from nodegate.settings.sections import ClusterSettings

HOUR = Seconds(3600.0)
NAMES = st.from_regex(r"[a-z0-9][a-z0-9._-]{0,20}", fullmatch=True)
PLAIN = st.text(st.characters(min_codepoint=33, max_codepoint=126), max_size=30)


def member(name: str = "a", **changes: Any) -> Member:
    return Member(**({"id": name, "address": "192.0.2.1", "port": 14267} | changes))


def entry(of: Member, *statuses: str, address: str = "192.0.2.1") -> dict[str, Any]:
    """What `/v1/health/service/…` says of one instance."""
    checks = [
        {"Name": f"check {n}", "Status": status, "Output": "said\nso"} for n, status in enumerate(statuses)
    ]
    return {
        "Node": {"Node": "host", "Address": address},
        "Service": {"Service": "nodegate", "Address": "", "Port": of.port, "Meta": meta_of(of)},
        "Checks": checks,
    }


@given(
    name=NAMES,
    version=PLAIN,
    port=st.integers(1, 65535),
    started=st.none() | st.integers(0, 2_000_000_000).map(lambda n: Instant(float(n))),
    policies=st.dictionaries(NAMES, PLAIN.filter(bool), max_size=3),
)
@settings(max_examples=100)
def test_a_members_data_round_trips_through_consul(
    name: str, version: str, port: int, started: Instant | None, policies: dict[str, str]
) -> None:
    published = member(
        name, version=version, port=port, started_at=started, policies=policies, admin="http://x:1"
    )
    assert parse_members([entry(published, "passing")]) == (published,)


def test_a_port_without_a_host_uses_the_gateways_own_address() -> None:
    published = member(peers=":14268", exchange="10.0.0.9:7")
    (found,) = parse_members([entry(published, address="2001:db8::1")])
    assert (found.peers, found.exchange) == ("[2001:db8::1]:14268", "10.0.0.9:7")


def test_a_gateway_lives_while_all_its_checks_pass() -> None:
    assert parse_members([entry(member(), "passing", "passing")])[0].alive
    (dead,) = parse_members([entry(member(), "passing", "critical")])
    assert (dead.alive, dead.why) == (False, "check 1: said so")


def test_a_foreign_service_is_not_a_gateway() -> None:
    other = entry(member())
    other["Service"]["Meta"] = None
    assert parse_members([other]) == ()


@pytest.mark.parametrize("document", [None, {}, "x", [1], [{}], [{"Service": {"Meta": {"name": "a"}}}]])
def test_an_invalid_list_of_gateways_is_malformed(document: object) -> None:
    with pytest.raises(Malformed):
        parse_members(document)


def test_a_fault_is_cut_to_what_consul_stores() -> None:
    meta = meta_of(member(fault="ä" * 1000))
    assert len(meta["fault"].encode()) <= MAX_META_BYTES
    assert set(meta["fault"]) == {"ä"}


def listed(before: dict[str, Member], now: float, *members: Member) -> dict[str, Member]:
    return merge_members(before, members, Instant(now), me="me", forget_after=HOUR)


def test_a_gateway_that_is_not_listed_any_more_is_remembered_as_gone() -> None:
    before = listed({}, 10.0, member("me"), member("b"))
    after = listed(before, 20.0, member("me"))
    assert (after["b"].alive, after["b"].why, after["b"].since) == (False, GONE, 20.0)


def test_a_gateway_is_forgotten_after_its_time_and_not_before() -> None:
    gone = listed(listed({}, 10.0, member("me"), member("b")), 20.0, member("me"))
    assert "b" in listed(gone, 20.0 + HOUR - 1, member("me"))
    assert "b" not in listed(gone, 20.0 + HOUR, member("me"))


def test_no_member_is_forgotten_because_consul_was_down_for_long() -> None:
    before = listed({}, 10.0, member("me"), member("b"))
    assert "b" in listed(before, 10.0 + 100 * HOUR, member("me"))


def test_a_list_without_this_gateway_removes_no_member() -> None:
    before = listed({}, 10.0, member("me"), member("b"), member("c", alive=False, why="x"))
    assert listed(before, 20.0) == before
    assert listed(before, 20.0, member("d")).keys() == {"b", "c", "d", "me"}


def test_since_records_when_a_gateway_died_and_when_it_came_back() -> None:
    one = listed({}, 1.0, member("me"), member("b"))
    two = listed(one, 2.0, member("me"), member("b", alive=False))
    three = listed(two, 3.0, member("me"), member("b", alive=False, why="still"))
    four = listed(three, 4.0, member("me"), member("b"))
    assert [known["b"].since for known in (one, two, three, four)] == [1.0, 2.0, 2.0, 4.0]


def test_known_members_round_trip_through_json() -> None:
    known = listed({}, 5.0, member("me", policies={"iri": "1"}, started_at=Instant(1.5)), member("b"))
    assert from_json(to_json(known)) == known


def test_members_stored_by_an_earlier_release_are_read() -> None:
    text = '{"members": [{"member": {"id": "a", "address": "192.0.2.1", "port": 14267}, "since": 5}]}'
    assert from_json(text) == {"a": member("a", since=5.0)}
    (written,) = json.loads(to_json(from_json(text)))["members"]
    assert (written["since"], written["member"]["id"], "since" in written["member"]) == (5.0, "a", False)


@pytest.mark.parametrize("text", ["", "{}", "[]", '{"members": [{"member": {"id": "a"}, "since": 1}]}', "\0"])
def test_a_broken_file_is_malformed(text: str) -> None:
    with pytest.raises(Malformed):
        from_json(text)


def test_the_agent_checks_the_control_plane_and_the_data_plane() -> None:
    asked = ("http://127.0.0.1:9780/readyz", "127.0.0.1:14267")
    document = service_definition(ClusterSettings(), asked, member("a"))
    assert document["ID"] == "nodegate-a"
    assert "Address" not in document
    ready, serves = document["Checks"]
    assert (ready["HTTP"], ready["DeregisterCriticalServiceAfter"]) == (asked[0], "3600s")
    assert serves["TCP"] == asked[1]


def test_an_agent_that_cannot_poll_the_gateway_gets_a_ttl_check() -> None:
    document = service_definition(ClusterSettings(address="192.0.2.7"), None, member("a"))
    assert document["Address"] == "192.0.2.7"
    assert [check["TTL"] for check in document["Checks"]] == ["3s"]


def assessments(**statuses: Status) -> NodeStatuses:
    nodes = tuple(
        Node(id=name, url=f"http://192.0.2.1:{n + 1}", kind="iri") for n, name in enumerate(statuses)
    )
    verdicts = {
        name: NodeHealth(node_id=name, status=status, since=Instant(0.0)) for name, status in statuses.items()
    }
    snapshot = Snapshot(
        at=Instant(0.0),
        started_at=Instant(0.0),
        health=FleetHealth(nodes=verdicts),
        inventory=Inventory(nodes=nodes, index=1, read_at=Instant(0.0)),
    )
    return NodeStatuses(lambda: snapshot)


def test_differences_between_gateways_are_described_from_the_local_side() -> None:
    here = assessments(a=Status.UP, b=Status.DOWN, c=Status.DOWN, d=Status.UP)
    assert here.differences({"a": "down", "b": "down", "gone": "down"}) == {
        "a": "up here, down there",
        "c": "down here, up there",
    }


def test_the_list_of_differences_is_bounded() -> None:
    here = assessments(**{f"n{number:03}": Status.DOWN for number in range(3 * MAX_DIFFERENCES)})
    assert len(here.differences({})) == MAX_DIFFERENCES


def test_the_digest_changes_with_the_statuses_only() -> None:
    assert assessments(a=Status.UP, b=Status.DOWN).not_up() == assessments(b=Status.DOWN).not_up()
    assert assessments(a=Status.DOWN).not_up()[1] != assessments(b=Status.DOWN).not_up()[1]


@pytest.mark.parametrize(
    ("own", "other", "expected"),
    [
        ({"near": "1"}, {"near": "1"}, ()),
        ({"near": "1", "neo": "2"}, {"near": "3", "neo": "2"}, ("near",)),
        ({"near": "1"}, {}, ("near",)),
        ({}, {"near": "1"}, ("near",)),
        ({f"kind-{number}": "1" for number in range(99)}, {"near": "1"}, ("*",)),
    ],
)
def test_differing_digests_are_named(
    own: dict[str, str], other: dict[str, str], expected: tuple[str, ...]
) -> None:
    member = Member(id="b", address="192.0.2.2", port=80, kind_files=format_digests(other))
    published = member_of(meta_of(member), address=member.address, port=80, why="")
    assert differing_digests(format_digests(own), published.kind_files) == expected
    assert differing_digests(format_digests(own), "") == ()


def with_policy(version: str, document: str, release: str = "0.9.0") -> Member:
    documents = members.format_digests({"evm": document})
    return Member(
        id=version, address="", port=1, version=release, policies={"evm": version}, documents=documents
    )


@pytest.mark.parametrize(
    ("other", "differs", "comparison"),
    [
        (with_policy("now", "same"), False, Comparison.VERSION),
        (with_policy("now", "reworded"), False, Comparison.VERSION),
        (with_policy("other", "other"), True, Comparison.VERSION),
        (with_policy("next", "same"), False, Comparison.DOCUMENT),
        (with_policy("next", "same", "0.10.0"), False, Comparison.DOCUMENT),
        (with_policy("next", "other", "0.10.0"), True, Comparison.DOCUMENT),
    ],
)
def test_the_same_document_is_the_same_policy_in_every_release(
    other: Member, comparison: Comparison, *, differs: bool
) -> None:
    own = with_policy("now", "same")
    assert members.differing_policies(own, other) == (("evm",) if differs else ())
    assert members.comparison_with(own, [other]) is comparison


def test_the_comparison_of_an_upgrade_begins_at_once_and_outlasts_the_last_old_worker() -> None:
    held = members.HeldComparison()
    for now, needed, used in [
        (1000, Comparison.VERSION, Comparison.VERSION),
        (1001, Comparison.DOCUMENT, Comparison.DOCUMENT),
        (2000, Comparison.DOCUMENT, Comparison.DOCUMENT),
        (2001, Comparison.VERSION, Comparison.DOCUMENT),
        (2059, Comparison.VERSION, Comparison.DOCUMENT),
        (2060, Comparison.VERSION, Comparison.VERSION),
    ]:
        held = held.updated(needed, Instant(now))
        assert held.comparison is used


def test_a_members_documents_are_published_and_remembered_where_older_releases_ignore_them() -> None:
    member = with_policy("now", "same")
    assert members.member_of(members.meta_of(member), address="", port=1, why="") == member
    text = members.to_json({member.id: member})
    assert members.from_json(text) == {member.id: member}
    assert "documents" not in json.loads(text)["members"][0]["member"]
