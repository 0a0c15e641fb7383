"""No spelling, export, import or change makes a third party's node trusted by accident."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from nodegate.errors import BadDocument
from nodegate.model import Instant, Intent, Inventory, Node, Ownership
from nodegate.model.trust import is_on_probation, owner_of
from nodegate.nodes.catalog import Instance
from nodegate.nodes.records.importing import (
    FORMATS,
    Format,
    ImportStatus,
    format_nodes,
    import_steps,
)
from nodegate.nodes.records.lists.read import read_list
from nodegate.nodes.records.node import document_of, new_node, revise
from nodegate.nodes.registry.consul.convert import import_services
from nodegate.nodes.registry.consul.services import definition
from nodegate.nodes.sources.kubernetes.slices import nodes_of
from nodegate.nodes.sources.watch import SourceList, update_list
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.registry import RegistrySettings, SourceSettings
from nodegate.settings.sections import ProbeSettings, Settings
from nodegate.views.nodes import node_rows
from nodegate.views.trust import trust_notes
from support.daemon.daemon_double import DaemonDouble

URL = "http://192.0.2.1:8545"
OWN = Node(id="a", url=URL, kind="evm")
PINNED = replace(OWN, address="192.0.2.1")
REGISTERED = replace(PINNED, labels={"volunteer": "Ann #1"})
STATED = replace(OWN, ownership=Ownership.THIRD_PARTY)
SPELLINGS = [
    "Third-Party", "third party", " third_party", "THIRDPARTY", "3rd party", "Volunteer", "third\u2011party",
    "third\u00a0party", "third \u2013 party", "third-party\u200b",
]  # fmt: skip


def read(text: str, file: str = "nodes.csv") -> list[Node]:
    return [node.node() for node in read_list(text, file, kind="evm").nodes]


def discovered(entries: list[dict[str, object]]) -> SourceList:
    settings = SourceSettings(url="file:///nodes", kind="evm")
    return update_list(SourceList(name="source"), entries, Instant(0), settings)


def pods(*labels: dict[str, str]) -> SourceList:
    """One pod, which a Service with each of these labels selects."""
    endpoints = {"ports": [{"port": 8545}], "endpoints": [{"addresses": ["192.0.2.1"]}]}
    slices = [{"metadata": {"name": str(n), "labels": each}, **endpoints} for n, each in enumerate(labels)]
    return discovered([dict(each) for each in nodes_of(slices, port="", kind="evm")])


def services(meta: dict[str, str], *tags: str) -> tuple[Node, ...]:
    meta = {"nodegate-kind": "evm", **meta}
    instance = Instance(service="s", id="a", node="n", address="192.0.2.1", port=8545, meta=meta, tags=tags)
    return import_services([instance], FabioSettings()).nodes


@pytest.mark.parametrize("text", SPELLINGS)
def test_every_spelling_is_read_alike_in_every_source(text: str) -> None:
    found = [
        *read(f"url;Ownership \n{URL};{text}\n"),
        *read(json.dumps([{"url": URL, "OWNERSHIP": text}]), "nodes.json"),
        *read(f"- url: {URL}\n  ownership: {text}\n", "nodes.yaml"),
        *read(f"evm {URL} {text}\n", "nodes.txt"),
        *pods({"nodegate.ownership": text}).nodes,
        *services({"nodegate-ownership": text}),
    ]
    assert [node.ownership for node in found] == [Ownership.THIRD_PARTY] * 6


@pytest.mark.parametrize(
    ("columns", "cells", "key", "owner"),
    [
        ("ownership", "thrid-party", "ownership", None),
        ("ownership", "community", "ownership", None),
        ("ownership", "Not ours", "ownership", None),
        ("ownership", "NotOurs", "ownership", None),
        ("ownership", "public", "ownership", None),
        ("ownership", "volunteer (Ann)", "ownership", None),
        ("ownership", "community team", "ownership", None),
        ("ownership,label_volunteer", "external,no", "ownership", "no"),
        ("ownershp", "somebody else", "ownershp", None),
        ("owner", "Third Party", "owner", None),
        ("third-party", "yes", "third-party", None),
        ("volunteer", "Y", "volunteer", None),
        ("tags", "eu;volunteer", "tags", None),
        ("", "third-party", "column 2", None),
        ("label_ownershp", "third-party", "labels", None),
        ("volunteer", "ann", "volunteer", "ann"),
        ("ownership,volunteer", "third-party,ann", "volunteer", "ann"),
        ("ownership,labels", "third-party,volunteer=ann;eu", "labels", "ann"),
        ("ownership,label_volunter", "third-party,ann", "labels", "ann"),
    ],
)
def test_a_doubtful_row_is_untrusted_with_a_note_and_costs_no_other_row(
    columns: str, cells: str, key: str, owner: str | None
) -> None:
    found = read_list(f"url,{columns}\nhttp://192.0.2.9:1\n{URL},{cells}\n", "nodes.csv", kind="evm")
    other, doubtful = discovered([document_of(each.node()) for each in found.nodes]).nodes
    assert (other.is_third_party, is_on_probation(doubtful)) == (False, True)
    assert doubtful.labels.get("volunteer") == owner
    [note] = found.notes
    assert (note.file, note.line, note.key.removeprefix("nodes[1].").strip('"')) == ("nodes.csv", 3, key)
    if doubtful.ownership is None:
        [advice] = trust_notes([other, doubtful], Settings().cluster)
        assert f"{doubtful.id}; state the ownership with `nodegate nodes set" in advice


def test_a_doubtful_row_keeps_a_nodes_labels_and_its_stated_ownership() -> None:
    listed = read_list(f"url,ownership\n{URL},external\n", "nodes.csv", kind="evm").nodes
    for ownership in (None, Ownership.OWN):
        known = replace(OWN, ownership=ownership, labels={"region": "eu"})
        inventory = Inventory(nodes=(known,), index=1, read_at=Instant(0))
        [step] = import_steps(listed, inventory, Settings(), update=True)
        assert (step.node.is_third_party, step.node.labels["region"]) == (ownership is None, "eu")


def test_a_second_column_for_the_ownership_is_refused() -> None:
    with pytest.raises(BadDocument, match=r"nodes\.csv:1: Ownership: this column appears twice"):
        read(f"url,ownership,Ownership\n{URL},third-party,\n")


@pytest.mark.parametrize(
    "document",
    [
        {"ownership": "third-party", "nodes": [URL]},
        {"nodegate.third_party": True, "nodes": [URL]},
        [{"url": URL, "meta": {"ownership": "third-party"}}],
    ],
)
def test_an_ownership_at_another_level_makes_a_node_untrusted(document: object) -> None:
    assert [node.is_third_party for node in read(json.dumps(document), "nodes.json")] == [True]


def test_columns_about_the_operators_own_machines_are_still_ignored() -> None:
    text = f"url,ownership,owner,volunteer,provider,membership\n{URL},Platform team,ann,no,thirdweb,gold\n"
    assert [node.effective_ownership for node in read(text)] == [Ownership.OWN]


def test_a_workload_with_a_misplaced_ownership_is_untrusted() -> None:
    nodes = [*services({}, "ownership=third-party"), *services({}, "third-party")]
    for name in ("ownership", "Nodegate.Ownership", "nodegate_ownership"):
        nodes += [*pods({name: "third-party"}).nodes, *services({name: "third-party"})]
    assert [node.is_third_party for node in nodes] == [True] * 8
    assert "nodegate.io/ownership" in pods({"nodegate.io/ownership": "third-party"}).faults[0]
    assert all(node.is_third_party for node in services({"nodegate-ownershp": "third-party"}))
    for labels in ({"ownership": "payments"}, {"volunteers": "3"}, {"third-party": "N"}):
        assert [node.is_third_party for node in (*pods(labels).nodes, *services(labels))] == [False] * 2


def test_a_second_service_does_not_make_a_pod_trusted() -> None:
    [node] = pods({"nodegate.ownership": "own"}, {"nodegate.ownership": "third-party"}).nodes
    assert node.is_third_party


@pytest.mark.parametrize("label", ['volunteer = "ann"', 'probation = "passed"', 'ownership = "third-party"'])
def test_a_third_partys_labels_imply_the_ownership_and_status_says_so(label: str) -> None:
    [node] = read(f'[[nodes]]\nurl = "{URL}"\n[nodes.labels]\n{label}\n', "nodes.toml")
    assert node.is_third_party
    assert "only their labels" in next(trust_notes([node], Settings().cluster))
    assert not replace(node, ownership=Ownership.OWN).is_third_party


def test_two_spellings_of_an_owner_are_one_owner() -> None:
    nodes = read(f"url,label_volunteer\n{URL},ann\nhttp://192.0.2.2:1,Ann\n")
    assert list(map(owner_of, nodes)) == ["ann", "ann"]
    listed = read_list("url,label_volunteer\nhttp://192.0.2.2:1,ann#1\n", "nodes.csv", kind="evm").nodes
    inventory = Inventory(nodes=(REGISTERED,), index=1, read_at=Instant(0))
    [step] = import_steps(listed, inventory, Settings(), update=False)
    assert owner_of(step.node) == "Ann #1"


@pytest.mark.parametrize("node", [PINNED, REGISTERED, STATED])
@pytest.mark.parametrize("form", FORMATS)
def test_an_export_keeps_a_third_party_and_its_owner_in_a_source(node: Node, form: Format) -> None:
    entries = [document_of(each) for each in read(format_nodes([node], form), f"nodes.{form}")]
    [found] = discovered(entries).nodes
    assert (is_on_probation(found), owner_of(found)) == (True, owner_of(node))


def test_a_third_party_survives_a_listing_and_its_service_in_consul() -> None:
    daemon = DaemonDouble()
    daemon.registry.nodes["a"] = PINNED
    daemon.refresh()
    [listed] = read(json.dumps(node_rows(daemon.snapshot), default=str), "nodes.json")
    [service] = services(definition(REGISTERED, None, RegistrySettings(), ProbeSettings())["Meta"])
    assert listed.ownership is service.ownership is Ownership.THIRD_PARTY
    assert owner_of(service) == "Ann #1"


@pytest.mark.parametrize("node", [PINNED, REGISTERED, STATED])
@pytest.mark.parametrize("form", ["json", "toml"])
def test_an_older_list_neither_trusts_a_third_party_nor_ends_its_suspension(node: Node, form: Format) -> None:
    inventory = Inventory(nodes=(replace(node, intent=Intent.DRAIN),), index=1, read_at=Instant(0))
    sibling = replace(node, id="b", url="http://192.0.2.1:1")
    listed = read_list(format_nodes([OWN, sibling], form), f"nodes.{form}").nodes
    for step in import_steps(listed, inventory, Settings(), update=True, suspended={owner_of(node)}):
        assert (step.node.is_third_party, step.node.intent) == (True, Intent.DRAIN)
        assert owner_of(step.node) == owner_of(node)


def test_a_gateways_own_export_changes_nothing() -> None:
    inventory = Inventory(nodes=(REGISTERED,), index=1, read_at=Instant(0))
    listed = read_list(format_nodes([REGISTERED], "json"), "nodes.json").nodes
    [step] = import_steps(listed, inventory, Settings(), update=True)
    assert step.outcome is ImportStatus.UNCHANGED


def test_only_a_statement_makes_a_third_party_trusted() -> None:
    labelled = new_node({"url": URL, "kind": "evm", "labels": {"volunteer": "ann"}})
    assert revise(PINNED, {"url": "http://192.0.2.2:1"}).is_third_party
    assert revise(PINNED, {"address": None}).is_third_party
    assert revise(labelled, {"labels": {}}).is_third_party
    with pytest.raises(BadDocument, match="set it to own"):
        revise(STATED, {"ownership": None})
    assert not revise(revise(STATED, {"ownership": "own"}), {"ownership": None}).is_third_party


TEAMS = (
    "payments",
    "Platform Engineering",
    "leased",
    "Kelsey",
    "Notifications",
    "Public RPC team",
    "Counterparty",
    "Providers",
)


@pytest.mark.parametrize(
    ("column", "cell"),
    [
        *(("ownership", team) for team in TEAMS),
        *(("third_party", word) for word in ("N", "FALSCH", "off", "-", "n/a", "0.0")),
        ("volunteers", "3"),
        ("label_volunteers", "3"),
    ],
)
def test_an_inventory_of_own_machines_stays_trusted(column: str, cell: str) -> None:
    [node] = read(f"url,{column}\n{URL},{cell}\n")
    assert (node.ownership, node.is_third_party) == (None, False)
    assert list(trust_notes([node], Settings().cluster)) == []


def test_a_spreadsheets_exponents_and_spaces_are_read() -> None:
    [node] = read("host;port;weight;tier;label_site\n192.0.2.1;8.545E+03;2.0E+01;2,0;Rack\u00a07\n")
    assert (node.url, node.weight, node.tier, node.labels) == (URL, 20, 2, {"site": "Rack 7"})
