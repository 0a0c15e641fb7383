"""The nodes of nodegate.toml over a registry."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from contract.memory_registry import Memory, MemoryRegistry
from contract.registry_contract import FixedClock, a_node, by_id
from nodegate.errors import Conflict, NotFound, Refused, Unavailable
from nodegate.model import Intent, Node, Source
from nodegate.nodes.sources.registry import SourcedRegistry
from nodegate.nodes.sources.watch import SourceList

FILE = a_node("file", weight=7, source=Source.FILE)


def gateway(memory: Memory, *declared: Node) -> SourcedRegistry:
    """A nodegate that was started with these nodes in its file."""
    return SourcedRegistry(MemoryRegistry(FixedClock(), memory), declared)


@pytest.fixture
def memory() -> Memory:
    return Memory()


@pytest.fixture
def inner(memory: Memory) -> MemoryRegistry:
    return MemoryRegistry(FixedClock(), memory)


@pytest.fixture
def registry(memory: Memory) -> SourcedRegistry:
    return gateway(memory, FILE)


async def test_declared_nodes_stand_beside_the_registrys_in_order_of_id(registry: SourcedRegistry) -> None:
    before = await registry.put(a_node("a"))
    after = await registry.put(a_node("z"))
    inventory = await registry.read()
    assert inventory.nodes == (before, FILE, after)
    assert [node.source for node in inventory.nodes] == [Source.REGISTRY, Source.FILE, Source.REGISTRY]
    assert inventory.faults == ()


async def test_an_unreachable_registry_is_not_an_inventory_of_declared_nodes_alone(
    registry: SourcedRegistry, memory: Memory
) -> None:
    memory.broken = "out of reach"
    with pytest.raises(Unavailable, match="out of reach"):
        await registry.read()


async def test_the_intent_of_a_declared_node_can_be_changed_and_outlives_a_restart(
    registry: SourcedRegistry, memory: Memory
) -> None:
    drained = await registry.put(replace(FILE, intent=Intent.DRAIN))
    assert (drained.intent, drained.source, drained.version) == (Intent.DRAIN, Source.FILE, 1)
    for reader in (registry, gateway(memory, FILE)):
        assert (await reader.read()).nodes == (drained,)
    serving = await registry.put(replace(drained, intent=Intent.SERVE))
    assert (await registry.read()).nodes == (serving,)
    assert serving.version > drained.version


async def test_intents_of_declared_nodes_are_compared_and_set(registry: SourcedRegistry) -> None:
    drained = await registry.put(replace(FILE, intent=Intent.DRAIN))
    for version in (0, drained.version + 1):
        with pytest.raises(Conflict):
            await registry.put(replace(FILE, version=version))
    assert (await registry.read()).nodes == (drained,)


@pytest.mark.parametrize(
    "change",
    [
        {"weight": 8},
        {"url": "http://192.0.2.2:1"},
        {"kind": "evm"},
        {"pool": "other"},
        {"maxconn": 1},
        {"tls_verify": False},
        {"options": {"x": 1}},
        {"weight": 8, "intent": Intent.DRAIN},
    ],
    ids="+".join,
)
async def test_anything_else_of_a_declared_node_is_refused_with_what_to_do(
    registry: SourcedRegistry, memory: Memory, change: dict[str, Any]
) -> None:
    with pytest.raises(
        Refused, match=r"declared in nodegate\.toml or by `up --node`: change \w+ there and restart"
    ) as raised:
        await registry.put(replace(FILE, **change))
    assert "'file'" in str(raised.value)
    assert next(iter(change)) in str(raised.value)
    assert memory.index == 0


async def test_a_declared_node_cannot_be_removed(registry: SourcedRegistry, memory: Memory) -> None:
    drained = await registry.put(replace(FILE, intent=Intent.DRAIN))
    for version in (0, drained.version):
        with pytest.raises(Refused, match=r"declared in nodegate\.toml or by `up --node`: remove it there"):
            await registry.delete("file", version)
    with pytest.raises(Refused, match=r"declared in nodegate\.toml or by `up --node`: remove it there"):
        await registry.put(replace(drained, intent=Intent.REMOVE))
    assert (await registry.read()).nodes == (drained,)


async def test_the_file_is_the_truth_for_all_but_the_intent(
    registry: SourcedRegistry, memory: Memory
) -> None:
    drained = await registry.put(replace(FILE, intent=Intent.DRAIN))
    edited = replace(FILE, url="http://192.0.2.9:1", weight=1)
    assert (await gateway(memory, edited).read()).nodes == (
        replace(edited, intent=Intent.DRAIN, version=drained.version),
    )


async def test_the_intent_of_a_node_that_left_the_file_waits_for_its_return(
    registry: SourcedRegistry, memory: Memory
) -> None:
    drained = await registry.put(replace(FILE, intent=Intent.DRAIN))
    without = await gateway(memory).read()
    assert (without.nodes, without.faults) == ((), ())
    assert (await gateway(memory, FILE).read()).nodes == (drained,)


async def test_a_node_that_left_the_file_can_be_added_as_one_of_the_registry(
    registry: SourcedRegistry, memory: Memory
) -> None:
    await registry.put(replace(FILE, intent=Intent.DRAIN))
    later = gateway(memory)
    added = await later.put(a_node("file", weight=1))
    assert (await later.read()).nodes == (added,)
    await later.delete("file", added.version)
    assert (await later.read()).nodes == ()


async def test_an_old_view_of_a_node_that_left_the_file_is_refused(
    registry: SourcedRegistry, memory: Memory
) -> None:
    drained = await registry.put(replace(FILE, intent=Intent.DRAIN))
    later = gateway(memory)
    with pytest.raises(Refused, match=r"not declared in nodegate\.toml or by `up --node` any more"):
        await later.put(replace(drained, intent=Intent.SERVE))
    assert (await registry.read()).nodes == (drained,)


async def test_a_registry_node_with_a_declared_id_is_a_fault_and_the_file_takes_precedence(
    registry: SourcedRegistry, inner: MemoryRegistry, memory: Memory
) -> None:
    own = await inner.put(a_node("file", url="http://192.0.2.3:1", intent=Intent.DRAIN))
    inventory = await registry.read()
    assert inventory.nodes == (FILE,)
    (fault,) = inventory.faults
    for words in ("'file'", FILE.url, own.url, "intent drain", "the file's is active"):
        assert words in fault
    with pytest.raises(Conflict, match="the file's is active"):
        await registry.put(replace(FILE, intent=Intent.DRAIN))
    assert by_id(await inner.read()) == {"file": own}
    assert (await gateway(memory).read()).nodes == (own,)  # it is there again once the file lets go


async def test_an_overlay_with_the_intent_remove_drains_and_is_a_fault(
    registry: SourcedRegistry, inner: MemoryRegistry
) -> None:
    written = await inner.put(replace(FILE, intent=Intent.REMOVE))
    inventory = await registry.read()
    assert inventory.nodes == (replace(FILE, intent=Intent.DRAIN, version=written.version),)
    assert "'file'" in inventory.faults[0]


async def test_faults_of_the_registry_are_preserved(inner: MemoryRegistry) -> None:
    class Faulty(MemoryRegistry):
        async def read(self) -> Any:
            return replace(await super().read(), faults=("record x: odd",))

    assert (await SourcedRegistry(Faulty(FixedClock()), [FILE]).read()).faults == ("record x: odd",)


async def test_undeclared_nodes_are_handled_by_the_registry_alone(
    registry: SourcedRegistry, inner: MemoryRegistry
) -> None:
    put = await registry.put(a_node("own"))
    assert by_id(await inner.read()) == {"own": put}
    with pytest.raises(Conflict):
        await registry.put(a_node("own"))
    await registry.delete("own", put.version)
    with pytest.raises(NotFound):
        await registry.delete("own", put.version)


def listing(name: str, *nodes: Node) -> SourceList:
    return SourceList(name=name, nodes=tuple(replace(node, source=Source.DISCOVERED) for node in nodes))


class Listing:
    """A source that lists what a test says."""

    def __init__(self, listed: SourceList) -> None:
        self.listed = listed
        self.changed = lambda: None

    async def start(self) -> None: ...

    def confirm(self) -> tuple[str, ...]:
        gone = tuple(node.id for node in self.listed.nodes) if self.listed.emptied else ()
        self.listed = replace(self.listed, nodes=(), emptied=False) if gone else self.listed
        return gone


async def discovered(memory: Memory, *lists: SourceList, declared: tuple[Node, ...] = ()) -> SourcedRegistry:
    registry = SourcedRegistry(
        MemoryRegistry(FixedClock(), memory), declared, [Listing(listed) for listed in lists]
    )
    await registry.start()
    return registry


async def test_an_operator_drains_and_weights_a_discovered_node_and_the_source_says_the_rest(
    memory: Memory,
) -> None:
    registry = await discovered(memory, listing("s", a_node("x", weight=10)))
    (node,) = (await registry.read()).nodes
    drained = await registry.put(replace(node, intent=Intent.DRAIN))
    later = await discovered(memory, listing("s", a_node("x", weight=20, tier=2)))
    (now,) = (await later.read()).nodes
    assert (now.intent, now.weight, now.tier, now.version) == (Intent.DRAIN, 20, 2, drained.version)
    weighted = await later.put(replace(now, intent=Intent.SERVE, weight=5))
    assert (await later.read()).nodes == (weighted,)
    assert (weighted.intent, weighted.weight, weighted.source) == (Intent.SERVE, 5, Source.DISCOVERED)
    with pytest.raises(Refused, match="change tier there"):
        await later.put(replace(weighted, tier=1))
    with pytest.raises(Refused, match="comes from one of the sources"):
        await later.delete("x", weighted.version)


async def test_a_node_that_its_source_drains_serves_again_when_the_source_says_so(memory: Memory) -> None:
    leaving = listing("s", a_node("x", intent=Intent.DRAIN))
    registry = await discovered(memory, leaving)
    (node,) = (await registry.read()).nodes
    assert (await registry.put(replace(node, weight=5))).intent is Intent.DRAIN
    (back,) = (await (await discovered(memory, listing("s", a_node("x")))).read()).nodes
    assert (back.intent, back.weight) == (Intent.SERVE, 5)


async def test_the_first_source_wins_a_duplicate_node_and_the_other_nodes_stay(memory: Memory) -> None:
    x, y = (a_node(name, url=f"http://192.0.2.{number}:1") for name, number in (("x", 7), ("y", 8)))
    again = (replace(x, url="http://192.0.2.9:1"), replace(y, id="z"), replace(FILE, url=f"{FILE.url}/other"))
    inventory = await (
        await discovered(memory, listing("one", x), listing("two", y, *again), declared=(FILE,))
    ).read()
    assert {node.id: node.url for node in inventory.nodes} == {"file": FILE.url, "x": x.url, "y": y.url}
    assert inventory.faults == (
        "two: node 'x' (http://192.0.2.9:1) is ignored: one has 'x' (http://192.0.2.7:1) already",
        "two: node 'z' (http://192.0.2.8:1) is ignored: two has 'y' (http://192.0.2.8:1) already",
        f"two: node 'file' ({FILE.url}/other) is ignored: nodegate.toml has 'file' ({FILE.url}) already",
    )


async def test_only_the_first_few_duplicate_nodes_are_named(memory: Memory) -> None:
    nodes = [a_node(f"n{number}", url=f"http://192.0.2.{number}:1") for number in range(9)]
    inventory = await (await discovered(memory, listing("one", *nodes), listing("two", *nodes))).read()
    assert (len(inventory.faults), inventory.faults[-1]) == (4, "two: 6 more nodes cannot be used")


async def test_a_node_that_the_registry_has_under_another_name_gets_no_second_share_of_requests(
    memory: Memory, inner: MemoryRegistry
) -> None:
    typed = await inner.put(a_node("typed", url="http://192.0.2.7:1"))
    registry = await discovered(memory, listing("s", replace(typed, id="pod"), a_node("x")))
    inventory = await registry.read()
    assert [node.id for node in inventory.nodes] == ["typed", "x"]
    assert inventory.faults == (
        "node 'pod' of a source is ignored: the registry has http://192.0.2.7:1 as 'typed'; remove that one to serve this",
    )
    await registry.delete("typed", typed.version)
    assert [node.id for node in (await registry.read()).nodes] == ["pod", "x"]


async def test_a_source_that_is_away_or_empty_takes_no_node_out_and_says_so(memory: Memory) -> None:
    away = replace(listing("away", a_node("x")), error="no route")
    emptied = replace(listing("empty", a_node("y", url="http://192.0.2.7:1")), emptied=True)
    registry = await discovered(memory, away, emptied)
    inventory = await registry.read()
    assert [node.id for node in inventory.nodes] == ["x", "y"]
    assert [source.error for source in inventory.sources] == ["no route", ""]
    assert inventory.loss is not None
    assert inventory.loss.nodes == ("y",)
    assert inventory.loss.text.startswith("empty no longer lists any node")


async def test_a_change_of_a_source_ends_the_wait_for_changes(memory: Memory) -> None:
    source = Listing(listing("s"))
    registry = SourcedRegistry(MemoryRegistry(FixedClock(), memory), (), [source])
    before = await registry.read()
    waiting = asyncio.create_task(registry.changed(before.index))
    await asyncio.sleep(0)
    source.listed = listing("s", a_node("x"))
    source.changed()
    assert await waiting == (await registry.read()).index
    assert await registry.changed(before.index) != before.index


async def test_after_the_start_a_reader_waits_until_something_changes() -> None:
    memory = Memory()
    registry = SourcedRegistry(MemoryRegistry(FixedClock(), memory), (FILE,))
    await registry.start()
    index = (await registry.read()).index
    waiting = asyncio.create_task(registry.changed(index))
    await asyncio.sleep(0.05)
    assert not waiting.done()
    await registry.put(a_node("new"))
    assert await waiting == (await registry.read()).index


async def test_an_operator_lets_go_what_sources_and_the_registry_have_lost(memory: Memory) -> None:
    class Losing(MemoryRegistry):
        async def confirm(self) -> tuple[str, ...]:
            return ("lost",)

        async def restore(self) -> tuple[str, ...]:
            return ("back",)

    emptied = Listing(replace(listing("empty", a_node("x")), emptied=True))
    registry = SourcedRegistry(Losing(FixedClock(), memory), (), [emptied])
    assert await registry.confirm() == ("x", "lost")
    assert await registry.restore() == ("back",)


async def test_an_old_view_of_a_node_that_no_source_lists_any_more_is_refused(memory: Memory) -> None:
    with pytest.raises(Refused, match="is not listed by any source any more: add it as a new node"):
        await gateway(memory).put(a_node("gone", source=Source.DISCOVERED))
