from __future__ import annotations

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from nodegate.errors import BadDocument, Conflict
from nodegate.openstack.hostsfile import (
    BEGIN,
    END,
    CloudServer,
    Entries,
    Entry,
    block,
    entries_of,
    friendly_name,
    is_host_name,
    parse_rule,
    updated,
    without_collisions,
)

HAND = "127.0.0.1\tlocalhost\n192.0.2.1  printer  # upstairs\n"
CONTROLLER = Entry(address="192.168.24.10", names=("controller0", "overcloud-controller-0"))
COMPUTE = Entry(address="192.168.24.20", names=("compute0",))


def server(name: str, *addresses: str) -> CloudServer:
    return CloudServer(name=name, addresses=addresses)


def test_servers_stand_in_natural_order_with_both_their_names() -> None:
    found = entries_of(
        [
            server("overcloud-novacompute-10", "192.168.24.30"),
            server("overcloud-novacompute-2", "192.168.24.22"),
            server("overcloud-controller-0", "fd00::10", "192.168.24.10"),
            server("web", "192.168.24.9"),
        ],
        "ctlplane",
    )
    assert [str(entry) for entry in found.entries] == [
        "192.168.24.22 compute2 overcloud-novacompute-2",
        "192.168.24.30 compute10 overcloud-novacompute-10",
        "192.168.24.10 controller0 overcloud-controller-0",
        "fd00::10 controller0 overcloud-controller-0",
        "192.168.24.9 web",
    ]
    assert found.problems == ()


@pytest.mark.parametrize(
    ("servers", "problem"),
    [
        ([server("overcloud-controller-0")], "no address on network 'ctlplane'"),
        ([server("bad_name", "192.0.2.1")], "'bad_name' cannot be a host name"),
        ([server("overcloud-a b-0", "192.0.2.1")], "'a b0' (from 'overcloud-a b-0') cannot be a host name"),
        ([server("x", "not-an-ip")], "'not-an-ip' is not an IP address"),
        (
            [server("overcloud-controller-0", "192.0.2.1"), server("controller0", "192.0.2.2")],
            "2 servers would be called 'controller0'",
        ),
    ],
)
def test_a_server_that_cannot_be_written_to_the_file_is_skipped_and_reported(
    servers: list[CloudServer], problem: str
) -> None:
    found = entries_of([*servers, server("good", "192.0.2.9")], "ctlplane")
    assert [entry.names for entry in found.entries] == [("good",)]
    assert problem in " ".join(found.problems)


@pytest.mark.parametrize("namesake", ["overcloud-controller-0", "Controller0"])
def test_a_namesake_on_another_network_is_ignored(namesake: str) -> None:
    found = entries_of([server(namesake), server("overcloud-controller-0", "192.0.2.1")], "ctlplane")
    assert list(map(str, found.entries)) == ["192.0.2.1 controller0 overcloud-controller-0"]
    assert found.problems == ()


def test_the_block_goes_to_the_end_and_is_updated_where_it_stands() -> None:
    first = updated(HAND, (CONTROLLER,), "lab")
    assert first == HAND + block((CONTROLLER,), "lab")
    with_more = first + "192.0.2.7 later\n"
    second = updated(with_more, (CONTROLLER, COMPUTE), "lab")
    assert second == HAND + block((CONTROLLER, COMPUTE), "lab") + "192.0.2.7 later\n"


def test_a_file_without_a_last_newline_gets_one_before_the_block() -> None:
    assert updated("127.0.0.1 localhost", (COMPUTE,), "lab") == "127.0.0.1 localhost\n" + block(
        (COMPUTE,), "lab"
    )


def test_blocks_of_several_clouds_do_not_touch_each_other() -> None:
    text = updated(updated(HAND, (CONTROLLER,), "a"), (COMPUTE,), "b")
    assert updated(text, (), "a") == HAND + block((COMPUTE,), "b")


def test_other_tools_blocks_stay() -> None:
    other = (
        "# START_HOST_ENTRIES_FOR_STACK: overcloud\n192.0.2.3 x\n# END_HOST_ENTRIES_FOR_STACK: overcloud\n"
    )
    assert updated(other, (COMPUTE,), "lab").startswith(other)


@pytest.mark.parametrize(
    "text",
    [
        f"{BEGIN} lab\n192.0.2.1 x\n",
        f"192.0.2.1 x\n{END} lab\n",
        f"{END} lab\n{BEGIN} lab\n",
        f"{BEGIN} lab\n{BEGIN} lab\n{END} lab\n",
    ],
)
def test_unpaired_marks_are_refused_with_their_lines(text: str) -> None:
    with pytest.raises(Conflict, match=r"not one pair \(lines"):
        updated(text, (COMPUTE,), "lab")


def test_a_name_that_a_hand_written_line_gives_to_another_address_is_left_out() -> None:
    text = HAND + "192.0.2.50 compute0 # old\n"
    found = without_collisions(text, Entries(entries=(CONTROLLER, COMPUTE)), "lab")
    assert found.entries == (CONTROLLER,)
    assert (
        "'compute0' is already in the file with 192.0.2.50, but the cloud has 192.168.24.20"
        in found.problems[0]
    )


def test_the_same_name_with_the_same_address_or_in_the_block_itself_is_not_a_collision() -> None:
    text = updated("192.168.24.20 compute0\n", (CONTROLLER,), "lab")
    moved = Entry(address="192.168.24.11", names=CONTROLLER.names)
    assert without_collisions(text, Entries(entries=(moved, COMPUTE)), "lab").problems == ()


NAMES = st.from_regex(r"[a-z][a-z0-9]{0,8}", fullmatch=True)
ENTRY = st.builds(
    lambda address, names: Entry(address=str(address), names=tuple(names)),
    st.ip_addresses(),
    st.lists(NAMES, min_size=1, max_size=3),
)


@given(st.text(max_size=200), st.lists(ENTRY, min_size=1, max_size=4), st.lists(ENTRY, max_size=4))
@settings(max_examples=200)
def test_any_file_survives_the_block_coming_changing_and_going(
    text: str, first: list[Entry], second: list[Entry]
) -> None:
    assume("nodegate openstack hosts" not in text)
    with_block = updated(text, first, "lab")
    assert updated(with_block, first, "lab") == with_block
    assert updated(with_block, second, "lab") == updated(updated(text, first, "lab"), second, "lab")
    without = updated(with_block, (), "lab")
    assert without == text or (without == text + "\n" and not text.endswith("\n"))


@pytest.mark.parametrize(
    ("name", "wanted"),
    [
        ("overcloud-controller-0", "controller0"),
        ("overcloud-novacompute-3", "compute3"),
        ("overcloud-novacompute-10", "compute10"),
        ("overcloud-ceph-storage-1", "cephstorage1"),
        ("Overcloud-Controller-0", "overcloud-controller-0"),
        ("undercloud", "undercloud"),
        ("web-1", "web-1"),
    ],
)
def test_the_default_rule_gives_short_names(name: str, wanted: str) -> None:
    assert friendly_name(name) == wanted


@pytest.mark.parametrize(
    ("rule", "name", "wanted"),
    [
        (r"s/^mystack-(.+)$/\1/", "mystack-db-1", "db-1"),
        (r"s/^mystack-(.+)$/\1/d", "mystack-db-1", "db1"),
        (r"s/^MYSTACK-//i", "mystack-db-1", "db-1"),
        ("s|-|.|g", "a-b-c", "a.b.c"),
        ("s/-/./", "a-b-c", "a.b-c"),
        (r"s/a\/b/c/", "a/b", "c"),
        (r"s/(?P<role>db)-(\d)/\g<role>\2/", "db-1", "db1"),
        ("s/zzz/y/", "plain", "plain"),
    ],
)
def test_a_rule_is_a_substitution_as_in_sed(rule: str, name: str, wanted: str) -> None:
    assert friendly_name(name, (parse_rule(rule),)) == wanted


def test_the_first_rule_that_matches_counts() -> None:
    rules = (parse_rule("s/^a/x/"), parse_rule("s/^./y/"))
    assert [friendly_name(name, rules) for name in ("abc", "bcd")] == ["xbc", "ycd"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "should look like"),
        ("y/a/b/", "should look like"),
        ("s/a/b", "three '/'"),
        ("s/a/b/c/", "three '/'"),
        ("s/a/b/x", "unknown flag 'x'"),
        ("s/(/b/", "not a regular expression"),
        (r"s/a/\1/", "not a regular expression"),
        (r"s/a/\g<who>/", "not a regular expression"),
    ],
)
def test_a_wrong_rule_says_what_is_wrong(text: str, message: str) -> None:
    with pytest.raises(BadDocument, match="--rename") as caught:
        parse_rule(text)
    assert message in str(caught.value)


@given(st.text(max_size=40))
@settings(max_examples=200)
def test_any_text_is_a_rule_or_a_clear_error(text: str) -> None:
    try:
        rule = parse_rule(text)
    except BadDocument:
        return
    rule.apply("overcloud-controller-0")


@pytest.mark.parametrize(
    ("name", "good"),
    [
        ("controller0", True),
        ("a.b-c.d", True),
        ("a" * 63, True),
        ("a" * 64, False),
        ("", False),
        ("-a", False),
        ("a-", False),
        ("a..b", False),
        ("a_b", False),
        ("a b", False),
        ("a\nb", False),
        ("a\n", False),
        ("ü", False),
    ],
)
def test_host_names_follow_rfc_1123(name: str, good: bool) -> None:
    assert is_host_name(name) is good
