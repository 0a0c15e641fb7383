"""Whose node it is: the operator's statement in each declaration, and the defaults."""

from __future__ import annotations

import pytest

from nodegate.errors import BadDocument
from nodegate.model import Instant, Ownership
from nodegate.nodes.records.lists.read import read_list
from nodegate.nodes.records.node import new_node, write_record
from nodegate.nodes.sources.watch import SourceList, update_list
from nodegate.nodes.sources.workload import Port, node_at
from nodegate.settings.registry import SourceSettings

NODE = {"kind": "evm", "url": "http://192.0.2.1:8545"}
PASSWORD = {"url": "http://staker:secret@192.0.2.1:8545"}
LIMITS = {"provider": {"max_batch": 10}}


@pytest.mark.parametrize(
    ("fields", "ownership", "needs_precautions"),
    [
        ({}, "own", False),
        (PASSWORD, None, True),
        (LIMITS, "provider", True),
        ({"address": "192.0.2.1"}, "third-party", False),
        ({**PASSWORD, **LIMITS, "address": "192.0.2.1", "ownership": "own"}, "own", False),
        ({"ownership": "provider"}, "provider", True),
        ({**PASSWORD, "ownership": "third-party"}, "third-party", True),
    ],
)
def test_a_statement_decides_and_a_credential_does_not(
    fields: dict[str, object], ownership: str | None, needs_precautions: bool
) -> None:
    node = new_node({**NODE, **fields})
    assert (node.effective_ownership, node.is_provider) == (ownership, needs_precautions)
    assert ("ownership" in write_record(node)) == ("ownership" in fields), "earlier releases read the others"


def test_a_mistyped_ownership_is_an_error() -> None:
    with pytest.raises(BadDocument, match="ownership: should be 'own', 'provider' or 'third-party'"):
        new_node({**NODE, "ownership": "mine"})


def test_a_tables_column_of_that_name_may_mean_something_else() -> None:
    found = read_list("url,ownership\nhttp://a:1,provider\nhttp://b:1,leased\n", "nodes.csv", kind="evm")
    assert [node.ownership for node in found.nodes] == [Ownership.PROVIDER, None]
    assert found.ignored == ("ownership",)


@pytest.mark.parametrize("of_source", [None, Ownership.THIRD_PARTY])
def test_a_sources_setting_overrules_its_labels(of_source: Ownership | None) -> None:
    entry = node_at("geth", "192.0.2.1", [Port(8545)], {"ownership": "own"}, port="", kind="evm")
    settings = SourceSettings(url="kubernetes://chain", kind="evm", ownership=of_source)
    (node,) = update_list(SourceList(name="source"), [entry], Instant(0), settings).nodes
    assert node.ownership is (of_source or Ownership.OWN)
