from __future__ import annotations

import pytest

from nodegate.cli.nodes.naming import emptied_pools, no_such_nodes
from nodegate.views.models import NodeRow, NodesDocument
from nodegate.views.nodes import node_rows
from support.daemon.daemon_double import DaemonDouble, a_verdict, an_iri
from support.daemon.planning import a_server


@pytest.fixture
def rows() -> tuple[NodeRow, ...]:
    daemon = DaemonDouble()
    daemon.add(an_iri("eu-1"), a_verdict("eu-1"), a_server("eu-1"))
    daemon.add(an_iri("eu-2", url="http://192.0.2.2:14265"), a_verdict("eu-2"), a_server("eu-2"))
    daemon.add(an_iri("spare", url="http://192.0.2.2:14266", pool="old"), a_verdict("spare"))
    eu_1, *others = NodesDocument(nodes=node_rows(daemon.snapshot)).nodes
    return (eu_1.model_copy(update={"alias": "node-1f0c93ab27"}), *others)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("EU-1", "eu-1"),
        ("eu1", "eu-1"),
        ("http://192.0.2.2:14265/", "eu-2"),
        ("192.0.2.2:14266", "spare"),
        ("192.0.2.1", "eu-1"),
        ("node-1f0c93ab27", "eu-1"),
        ("192.0.2.2", None),  # two nodes are there
        ("xyz", None),
    ],
)
def test_an_unknown_id_is_answered_with_the_node_that_was_meant(
    rows: tuple[NodeRow, ...], typed: str, meant: str | None
) -> None:
    hint = "" if meant is None else f"; did you mean {meant!r}?"
    assert str(no_such_nodes([typed], rows)) == f"there is no node {typed!r}{hint}"


def test_a_pool_is_emptied_when_all_go_that_serve(rows: tuple[NodeRow, ...]) -> None:
    assert emptied_pools(rows, {"eu-1"}) == ()
    assert emptied_pools(rows, {"eu-1", "eu-2"}) == ("main",)
    assert emptied_pools(rows, {"spare"}) == ()  # it does not serve
