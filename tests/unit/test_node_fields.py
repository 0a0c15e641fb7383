"""Whatever carries a node carries all of it: a new field that is forgotten somewhere fails here."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields, replace
from decimal import Decimal
from typing import Any

import pytest

from nodegate.model import Intent, Node, Ownership, Provider, Source
from nodegate.nodes.catalog import Instance
from nodegate.nodes.records.importing import Format, format_nodes
from nodegate.nodes.records.lists.read import read_list
from nodegate.nodes.records.node import (
    NodeDocument,
    document_of,
    new_node,
    read_record,
    revise,
    write_record,
)
from nodegate.nodes.registry.consul.convert import import_services, service_definitions
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import ProbeSettings
from nodegate.views.models import NodeRow
from nodegate.views.nodes import node_rows, record_of
from nodegate.web.api.bodies import NodeChanges
from support.daemon.daemon_double import DaemonDouble

NODE = Node(
    id="eu-7",
    url="https://node.example.org:14267/api?network=eu",
    kind="iri",
    pool="eu",
    weight=7,
    maxconn=3,
    intent=Intent.DRAIN,
    tls_verify=False,
    options={"pow": True},
    address="192.0.2.7",
    tier=2,
    ownership=Ownership.PROVIDER,
    labels={"rack": "4", "region": "eu west"},
    headers={"Authorization": "Bearer {key}", "X-Chain": "eth"},
    key="env:EXAMPLE_KEY",
    provider=Provider(
        requests_per_second=25,
        requests_per_day=100_000,
        requests_per_month=2_000_000,
        methods=("eth_*", "net_version"),
        max_block_range=1000,
        max_batch=50,
        price=Decimal("0.45"),
        currency="EUR",
    ),
)
NOT_DECLARED = {"source", "version", "failing", "secret", "by_owner"}
"""What a registry knows of its record, and no operator writes."""


def record(node: Node) -> Node:
    return read_record(write_record(node), node_id=node.id, version=0)


def listed(form: Format) -> Callable[[Node], Node]:
    def carry(node: Node) -> Node:
        (found,) = read_list(format_nodes([node], form), f"x.{form}").nodes
        return found.node()

    return carry


def row(node: Node) -> Node:
    daemon = DaemonDouble()
    daemon.registry.nodes[node.id] = node
    daemon.refresh()
    return record_of(NodeRow(**node_rows(daemon.snapshot)[0]))


def redeclared(node: Node) -> Node:
    """As the dashboard does to take a removal back."""
    return new_node(document_of(node))


def consul(node: Node) -> Node:
    """Exported for Consul, registered, and read there."""
    (service,) = service_definitions([node], "", RegistrySettings(), ProbeSettings(), "urlprefix-")[
        "services"
    ]
    instance = Instance(
        service=service["name"],
        id=service["id"],
        node="agent",
        address=service["address"],
        port=service["port"],
        meta=service["meta"],
        weights_passing=service["weights"]["passing"],
    )
    (found,) = import_services([instance], FabioSettings()).nodes
    assert found.intent is Intent.SERVE  # Consul has no word for another one, which the command says
    return replace(found, intent=node.intent)


CARRIERS: dict[str, Callable[[Node], Node]] = {
    "record": record, "JSON list": listed("json"), "TOML list": listed("toml"), "row": row,
    "redeclared": redeclared, "Consul": consul,
}  # fmt: skip


def test_the_sample_has_no_default_in_any_declared_field() -> None:
    plain = Node(id="", url="", kind="")
    same = {field.name for field in fields(Node) if getattr(NODE, field.name) == getattr(plain, field.name)}
    assert same == NOT_DECLARED, "give the sample a value for the new field"


@pytest.mark.parametrize("carrier", CARRIERS)
def test_a_node_comes_back_whole(carrier: str) -> None:
    assert CARRIERS[carrier](NODE) == NODE


@pytest.mark.parametrize("carry", [record, row])
def test_whose_intent_it_is_comes_back_and_any_intent_of_an_operator_ends_it(
    carry: Callable[[Node], Node],
) -> None:
    paused = replace(NODE, by_owner=True)
    assert carry(paused) == paused
    assert revise(paused, {"weight": 8}).by_owner
    assert revise(paused, {"intent": "drain"}) == NODE


def test_a_plain_node_comes_back_plain() -> None:
    node = Node(id="a", url="http://192.0.2.1:14265", kind="iri", source=Source.REGISTRY)
    assert {name: carry(node) for name, carry in CARRIERS.items() if name != "Consul"} == dict.fromkeys(
        CARRIERS.keys() - {"Consul"}, node
    )


def test_every_declared_field_can_be_written_and_changed() -> None:
    declared = {field.name for field in fields(Node)} - NOT_DECLARED
    assert set(NodeDocument.model_fields) == declared
    assert set(NodeChanges.model_fields) == declared


def test_a_key_can_be_changed_alone() -> None:
    assert NodeChanges.model_validate({"key": "env:A"}).given() == {"key": "env:A"}


def test_every_declared_field_is_exported() -> None:
    data: dict[str, Any] = document_of(NODE)
    assert set(data) == set(NodeDocument.model_fields)
