from __future__ import annotations

import pytest

from nodegate.model import Intent, Node, Source
from nodegate.store.losses import format_ids, is_worth_keeping, loss_of


def test_a_loss_names_its_evidence_some_nodes_and_both_ways_out() -> None:
    assert loss_of([], "why") is None
    one = loss_of(["a"], "why")
    assert one is not None
    assert one.text.startswith("why: a node that nobody removed is missing from it and still in use (a). ")
    many = loss_of([f"n{number}" for number in reversed(range(7))], "why")
    assert many is not None
    assert many.nodes == tuple(f"n{number}" for number in range(7))
    assert (
        "7 nodes that nobody removed are missing from it and still in use (n0, n1, n2, n3, n4 and 2 more)"
        in many.text
    )
    assert "`nodegate registry restore`" in many.text
    assert "`nodegate registry confirm`" in many.text


def test_no_more_nodes_than_are_named_need_no_count() -> None:
    assert format_ids("abcde") == "a, b, c, d, e"


@pytest.mark.parametrize(
    ("source", "intent", "is_lost"),
    [
        (Source.REGISTRY, Intent.SERVE, True),
        (Source.DISCOVERED, Intent.SERVE, True),
        (Source.FILE, Intent.SERVE, False),
        (Source.SERVICE, Intent.DRAIN, True),
    ],
)
def test_a_record_matters_by_what_only_it_has(source: Source, intent: Intent, is_lost: bool) -> None:
    assert (
        is_worth_keeping(Node(id="n", url="http://h:1", kind="iri", source=source, intent=intent)) is is_lost
    )
