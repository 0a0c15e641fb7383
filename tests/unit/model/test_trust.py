"""The rule of trust. `with_owners` explains the letters; L is the liar."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.model import Intent, Node
from nodegate.model.trust import Trust, is_on_probation, owner_of
from support.daemon.volunteers import nodes_of


@pytest.mark.parametrize(
    ("owners", "values", "winner"),
    [
        ("---", "xxy", "x"),
        ("--", "xy", None),
        ("-ABC", "xyyy", "x"),
        ("--AB", "xyyy", "y"),
        ("--AB", "xyzz", None),
        ("--ab", "xyyy", None),
        ("-AB", ".yy", "y"),
        ("-AA", ".yy", None),
        ("-abc", ".yyy", None),
        ("ABcde", "xxyyy", "x"),
        ("abccc", "xxyyy", "x"),
        ("Abc", "yxx", "x"),
        ("aaa", "xxy", "x"),
    ],
)
def test_elections(owners, values, winner):
    nodes = nodes_of(owners)
    returned = {name: value for name, value in zip(nodes, values, strict=True) if value != "."}
    assert Trust.of(nodes.values()).elect(returned, nodes) == winner


@given(
    st.text("-ABab", min_size=1, max_size=5),
    st.text("Ll", min_size=1, max_size=12),
    st.sets(st.integers(0, 4)),
)
def test_one_owner_confirms_and_wins_nothing_whoever_is_silent(honest, lying, silent):
    nodes = nodes_of(honest + lying)
    trust = Trust.of(nodes.values())
    liars = list(nodes)[len(honest) :]
    claims = {f"n{number}": 1 for number in range(len(honest)) if number not in silent} | dict.fromkeys(
        liars, 2
    )
    assert not trust.confirms(liars)
    assert trust.elect(claims) != 2
    assert trust.greatest_confirmed(claims) != 2


def test_a_drained_node_confirms_nothing():
    nodes = nodes_of("--AB")
    for name in ("n0", "n2"):
        nodes[name] = replace(nodes[name], intent=Intent.DRAIN)
    assert not Trust.of(nodes.values()).confirms(["n0", "n2", "n3"])


def test_a_registered_node_without_labels_is_on_probation_and_owned_by_its_network():
    node = Node(id="a", url="http://a.example", kind="iri", address="2001:db8::1")
    assert (is_on_probation(node), owner_of(node)) == (True, "2001:db8::/64")
