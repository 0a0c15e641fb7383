"""What the portal writes to the registry."""

from __future__ import annotations

from dataclasses import replace

import pytest

from contract.memory_registry import MemoryRegistry
from contract.registry_contract import FixedClock
from nodegate.errors import BadDocument, Conflict
from nodegate.model import Instant, Intent, Node
from nodegate.settings.sections import Settings
from nodegate.web.portal.nodes import Nodes
from nodegate.web.portal.records import Registration, State

MINE = Registration(
    id="0123456789",
    email="ann@example.org",
    url="http://a.example:14265",
    address="192.0.2.1",
    counted_as="192.0.2.1",
    kind="iri",
    pool="main",
    state=State.APPROVED,
    created_at=Instant(1.0),
)


@pytest.fixture
def nodes() -> Nodes:
    return Nodes(MemoryRegistry(FixedClock()), Settings())


async def test_a_node_joins_once_and_beside_others_of_its_name(nodes: Nodes) -> None:
    first = await nodes.join(MINE, 10, "ann")
    assert (first.url, first.address, first.weight) == (MINE.url, MINE.address, 10)
    assert await nodes.join(MINE, 20, "ann") == first
    moved = await nodes.join(replace(MINE, address="192.0.2.2"), 10, "ann")
    assert moved.id == f"{first.id}-01234567"
    with pytest.raises(BadDocument, match="holds iri nodes, this one is hornet"):
        await nodes.join(replace(MINE, url="http://b.example:1", kind="hornet"), 10, "ann")
    await nodes.remove(first.id, by_owner=True)
    with pytest.raises(Conflict, match="still being removed"):
        await nodes.join(MINE, 10, "ann")


async def test_a_node_that_is_gone_needs_no_removal(nodes: Nodes) -> None:
    await nodes.remove("gone")
    await nodes.remove(None)
    node = await nodes.join(MINE, 10, "ann")
    await nodes.remove(node.id)
    (left,) = (await nodes.registry.read()).nodes
    assert (left.intent, left.by_owner) == (Intent.REMOVE, False)


async def test_an_address_is_known_by_what_operators_did_there(nodes: Nodes) -> None:
    assert (await nodes.drained_at(MINE), await nodes.is_foreign(MINE)) == ("", False)
    node = await nodes.join(MINE, 10, "ann")
    assert (await nodes.drained_at(MINE), await nodes.is_foreign(MINE)) == ("", False)
    await nodes.change(node.id, lambda each: replace(each, intent=Intent.DRAIN, by_owner=True))
    assert await nodes.drained_at(MINE) == ""
    await nodes.change(node.id, lambda each: replace(each, by_owner=False))
    assert await nodes.drained_at(MINE) == "an operator has drained a node at this address"
    assert await nodes.drained_at(replace(MINE, counted_as="192.0.2.2")) == ""
    for url, foreign in (("http://192.0.2.1:1", False), ("http://192.0.2.1:14265", True), (MINE.url, True)):
        declared = await nodes.registry.put(Node(id="own", url=url, kind="iri"))
        assert await nodes.is_foreign(MINE) is foreign
        await nodes.registry.delete("own", declared.version)
