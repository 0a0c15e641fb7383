"""Import and export."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from contract.nodes import AnyOptions, installed, nodes, same
from nodegate.errors import BadDocument, Fault
from nodegate.model import Instant, Intent, Inventory, Node, Ownership, Secret, Source
from nodegate.nodes.records.importing import (
    FORMATS,
    Format,
    ImportStatus,
    format_nodes,
    format_of,
    import_steps,
)
from nodegate.nodes.records.lists.read import read_list
from nodegate.nodes.records.node import NodeDocument, portable
from nodegate.settings.nodes import NodeSettings, default_id
from nodegate.settings.sections import Settings


def parse_nodes(text: str, format: Format, file: str) -> list[Node]:
    return [node.node() for node in read_list(text, file, form=format).nodes]


TWO = [
    Node(id="a", url="http://192.0.2.1:14265", kind="iri"),
    Node(
        id="b",
        url="https://node.example/evm",
        kind="evm",
        pool="evm",
        weight=7,
        maxconn=3,
        intent=Intent.DRAIN,
        tls_verify=False,
        options={"status": 200, 'quoted "name"': "two\nlines"},
    ),
]

unique_nodes = st.lists(nodes(), max_size=4, unique_by=lambda node: node.id)


@given(listed=unique_nodes, format=st.sampled_from(["json", "toml"]))
@settings(max_examples=150)
def test_export_and_import_round_trip(listed: list[Node], format: Format) -> None:
    listed = list(map(portable, listed))
    text = format_nodes([replace(node, version=9, source=Source.FILE) for node in listed], format)
    with installed(*map(AnyOptions, {node.kind for node in listed})):
        back = parse_nodes(text, format, "export")
    assert len(back) == len(listed)
    assert all(same(one, other) for one, other in zip(back, listed, strict=True))
    assert format_nodes(back, format) == text


@given(listed=st.lists(nodes(), max_size=4, unique_by=lambda node: default_id(node.url)))
@settings(max_examples=50)
def test_the_plain_format_keeps_kind_url_and_a_third_partys_ownership(listed: list[Node]) -> None:
    with installed(*map(AnyOptions, {node.kind for node in listed})):
        back = parse_nodes(format_nodes(listed, "plain"), "plain", "export")
    assert back == [
        Node(
            id=default_id(node.url),
            url=node.url,
            kind=node.kind,
            ownership=Ownership.THIRD_PARTY if node.is_third_party else None,
        )
        for node in listed
    ]


@given(text=st.text(max_size=80), format=st.sampled_from(FORMATS))
@settings(max_examples=150)
def test_any_text_is_a_list_of_nodes_or_a_bad_document(text: str, format: Format) -> None:
    found: Sequence[Fault] = ()
    try:
        parse_nodes(text, format, "f")
    except BadDocument as error:
        found = error.faults or [Fault(file="", line=None, key="", message="a bad document without a fault")]
    assert all(fault.file == "f" for fault in found)


@pytest.mark.parametrize("format", FORMATS)
def test_an_empty_list_is_a_list(format: Format) -> None:
    assert parse_nodes(format_nodes([], format), format, "f") == []


def test_json_shows_every_field_and_letters_as_they_are() -> None:
    shown = json.loads(format_nodes(TWO, "json"))["nodes"]
    assert shown[0] == {
        "id": "a",
        "url": "http://192.0.2.1:14265",
        "kind": "iri",
        "pool": "main",
        "weight": 100,
        "maxconn": None,
        "intent": "serve",
        "tls_verify": True,
        "options": {},
        "address": None,
        "tier": 1,
        "ownership": None,
        "provider": None,
        "labels": {},
        "headers": {},
        "key": None,
    }
    assert "ä" in format_nodes([replace(TWO[0], options={"x": "ä"})], "json")


def test_exported_toml_can_be_put_into_nodegate_toml() -> None:
    text = format_nodes([TWO[0], replace(TWO[1], intent=Intent.SERVE)], "toml")
    declared = [NodeSettings.model_validate(entry) for entry in tomllib.loads(text)["nodes"]]
    assert [(node.node_id, node.url, node.weight) for node in declared] == [
        ("a", TWO[0].url, 100),
        ("b", TWO[1].url, 7),
    ]


def test_toml_leaves_out_what_has_its_default() -> None:
    assert format_nodes(TWO[:1], "toml") == (
        '[[nodes]]\nid = "a"\nurl = "http://192.0.2.1:14265"\nkind = "iri"\npool = "main"\n'
    )


PLAIN = """# our nodes
iri  http://192.0.2.1:14265   # the old one

\tevm https://node.example
"""


def test_a_plain_list_takes_comments_and_blanks() -> None:
    assert parse_nodes(PLAIN, "plain", "f") == [
        Node(id="192.0.2.1-14265", url="http://192.0.2.1:14265", kind="iri"),
        Node(id="node.example-443", url="https://node.example", kind="evm"),
    ]


@pytest.mark.parametrize(
    ("format", "text", "expected"),
    [
        ("plain", "iri\n", "f:1: write KIND URL, such as `iri http://192.0.2.1:14265`, not 'iri'"),
        ("plain", "\niri ftp://x\n", "f:2: nodes[0].url: 'ftp://x' is not a URL such as"),
        ("plain", "iri http://h:1\niri http://h:1\n", "f:2: nodes[1].id: the id 'h-1' is taken by the node in line 1"),
        ("plain", "#\nnem http://h:1", "f:2: nodes[0].kind: 'nem' is not a kind of node; known: "),
        ("toml", "[[nodes]]\nurl = 'http://h:1'\n", "f:1: nodes[0].kind: is missing"),
        ("toml", "[[nodes]]\nurl = 'http://h:1'\nkind = 'iri'\nweigh = 1\n", "f:4: nodes[0].weigh: unknown key; did you mean 'weight'?"),
        ("toml", "[[nodes]]\nurl='http://h'\nkind='iri'\n[nodes.options]\nz = 1\n", "f:5: nodes[0].options.z: kind iri has no such option"),
        ("toml", "[gateway]\n", "f:1: gateway: unknown key"),
        ("toml", "x = [\n", "f:1: not valid TOML: "),
        ("json", '{"nodes":\n [}', "f:2: not valid JSON: Expecting value"),
        ("json", "5", "f: write a list of nodes, or one object: "),
        ("json", "{}", "f: nodes: is missing"),
        ("json", '{"nodes": {}}', "f: nodes: should be a list"),
        ("json", '{"nodes": [1]}', "f:1: nodes[0]: should be a node or its URL, not 1"),
        ("json", '{"nodes": [{"url": "http://h", "kind": "iri", "weight": 1.5}]}', "f:1: nodes[0].weight: should be an integer, not 1.5"),
        ("json", '{"nodes": [], "nodes": []}', "f: not valid JSON: the key 'nodes' appears twice"),
        ("json", '{"nodes": [{"url": "http://h", "kind": "iri"}, {"url": "http://h", "kind": "evm"}]}', "f:1: nodes[1].id: the id 'h-80' is taken by the node in line 1"),
        ("json", '{"nodes": ' + "[" * 100_000, "f: not valid JSON: nested too deeply"),
    ],
)  # fmt: skip
def test_a_fault_points_into_the_file(format: Format, text: str, expected: str) -> None:
    with pytest.raises(BadDocument) as raised:
        parse_nodes(text, format, "f")
    assert expected in str(raised.value)


@pytest.mark.parametrize(
    ("name", "format"),
    [("a.json", "json"), ("A.JSON", "json"), ("x.y.toml", "toml"), ("nodes", "plain"), ("nodes.txt", "plain"), ("json", "json")],
)  # fmt: skip
def test_the_format_is_detected_from_the_file_name(name: str, format: Format) -> None:
    assert format_of(name) == format


KNOWN = Node(id="a", url="http://192.0.2.1:14265", kind="iri", weight=7, version=3)


def steps(
    *given: dict[str, object], known: Sequence[Node] = (KNOWN,), update: bool = True, **pools: object
) -> list[tuple[ImportStatus, str, tuple[str, ...]]]:
    """What becomes of each node of a list: status, id, and the fields that differ."""
    inventory = Inventory(nodes=tuple(known), index=1, read_at=Instant(0.0))
    documents = [NodeDocument.model_validate({"kind": "iri", **each}) for each in given]
    found = import_steps(documents, inventory, Settings.model_validate({"pools": pools}), update=update)
    assert [step.writes for step in found] == [step.outcome in {"added", "updated"} for step in found]
    return [(step.outcome, step.node.id, step.changes) for step in found]


def faults(*given: dict[str, object], **more: Any) -> list[str]:
    with pytest.raises(BadDocument) as raised:
        steps(*given, **more)
    return [f"{fault.key}: {fault.message}" for fault in raised.value.faults]


def test_new_nodes_are_added_and_known_ones_changed_only_on_request() -> None:
    listed: list[dict[str, object]] = [
        {"id": "a", "url": KNOWN.url, "weight": 9, "tier": 1},
        {"id": "b", "url": "http://192.0.2.2:14265"},
    ]
    added = (ImportStatus.ADDED, "b", ())
    assert steps(*listed) == [(ImportStatus.UPDATED, "a", ("weight",)), added]
    assert steps(*listed, update=False) == [(ImportStatus.DIFFERS, "a", ("weight",)), added]


def test_omitted_fields_stay_unchanged_and_a_node_without_an_id_is_matched_by_its_url() -> None:
    named = replace(KNOWN, id="named")
    assert steps({"url": KNOWN.url}, known=[named]) == [(ImportStatus.UNCHANGED, "named", ())]
    assert steps({"url": KNOWN.url, "id": "new"}, known=[named]) == [(ImportStatus.ADDED, "new", ())]


def test_a_node_that_is_being_removed_comes_back_with_the_list() -> None:
    leaving = replace(KNOWN, intent=Intent.REMOVE)
    assert steps({"id": "a", "url": KNOWN.url}, known=[leaving]) == [(ImportStatus.UPDATED, "a", ("intent",))]


def test_the_same_key_given_again_is_not_a_change() -> None:
    url = "http://192.0.2.1:14265/{key}"
    keyed = replace(KNOWN, url=url, key="file:/keys/a", secret=Secret(value="0123456789abcdef"))
    assert steps({"id": "a", "url": url, "key": "0123456789abcdef"}, known=[keyed]) == [
        (ImportStatus.UNCHANGED, "a", ())
    ]


def test_an_import_can_change_only_the_intent_of_a_node_that_is_declared_elsewhere() -> None:
    declared = replace(KNOWN, source=Source.FILE)
    assert steps({"id": "a", "url": KNOWN.url, "intent": "drain"}, known=[declared]) == [
        (ImportStatus.UPDATED, "a", ("intent",))
    ]
    assert faults(
        {"id": "b", "url": "http://h:1"}, {"id": "a", "url": KNOWN.url, "weight": 8}, known=[declared]
    ) == ["nodes[1].weight: nodegate.toml declares this node: change it there"]


def test_every_rejected_node_is_named_by_its_index() -> None:
    found = faults(
        {"id": "b", "url": "http://h:1", "kind": "nem"}, {"id": "a", "url": KNOWN.url, "kind": "nem"}
    )
    assert [fault.partition(": ")[0] for fault in found] == [
        "nodes[0].kind",
        "nodes[1].kind",
        "nodes[0].kind",
    ]


def test_a_node_that_a_list_means_twice_is_a_fault() -> None:
    named = replace(KNOWN, id="named")
    again = [{"url": KNOWN.url, "weight": 1}, {"id": "named", "url": KNOWN.url, "weight": 2}]
    assert faults(*again, known=[named]) == ["nodes[1].id: the node 'named' is also matched by nodes[0]"]


def test_a_pool_has_one_kind_before_and_after_the_import() -> None:
    evm = {"id": "b", "url": "http://h:1", "kind": "evm"}
    (fault,) = faults(evm)
    assert fault.startswith("nodes[0].kind: pool 'main' holds iri nodes, this one is evm")
    new = [{"id": "b", "url": "http://h:1"}, {**evm, "id": "c"}, {**evm, "id": "d"}]
    assert [fault[:14] for fault in faults(*new, known=())] == ["nodes[0].kind:"]
    # The whole pool may change its kind at once.
    assert steps({"id": "a", "url": KNOWN.url, "kind": "evm"}) == [(ImportStatus.UPDATED, "a", ("kind",))]


@pytest.mark.parametrize(
    ("update", "source", "outcome"),
    [
        (False, Source.REGISTRY, ImportStatus.UNCHANGED),
        (True, Source.FILE, ImportStatus.UNCHANGED),
        (True, Source.REGISTRY, ImportStatus.UPDATED),
    ],
)
def test_a_final_slash_is_no_difference_but_an_update_stores_it(
    source: Source, outcome: ImportStatus, *, update: bool
) -> None:
    known = Node(id="a", url="https://node.example/rpc", kind="evm", source=source, version=1)
    inventory = Inventory(nodes=(known,), index=1, read_at=Instant(0))
    listed = read_list("evm https://node.example/rpc/\n", "nodes.txt", form="plain").nodes
    (step,) = import_steps(listed, inventory, Settings(), update=update)
    assert step.outcome is outcome
    assert step.node.url.endswith("/") == step.writes
