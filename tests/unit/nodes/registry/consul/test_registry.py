"""What the Consul registry does beyond the contract: blind tokens, lost data, what is kept, services of others."""

from __future__ import annotations

import asyncio
import json
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from nodegate.daemon.clock import SteadyClock
from nodegate.errors import Conflict, Malformed, Refused, Unavailable
from nodegate.model import (
    FleetHealth,
    Intent,
    Inventory,
    Node,
    NodeHealth,
    Seconds,
    Snapshot,
    Source,
    Status,
)
from nodegate.nodes.registry.consul.publisher import Publisher
from nodegate.nodes.registry.consul.registry import ConsulRegistry
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import Settings
from nodegate.store.consul.client import ConsulClient
from nodegate.store.consul.keys import KeyValues
from nodegate.store.recovery.store import MARKER_KEY, NODES_PREFIX
from support import free_port, until
from support.cluster.consul import ConsulAgent, consul_binary

Open = Callable[..., ConsulRegistry]


@pytest.fixture(scope="module")
def secured() -> Iterator[ConsulAgent]:
    consul_binary()
    with ConsulAgent(acl=str(uuid.uuid4())) as agent:
        yield agent


@pytest.fixture
def agent(secured: ConsulAgent) -> Iterator[ConsulAgent]:
    yield secured
    secured.clear("nodegate/")


@pytest.fixture
async def open_(agent: ConsulAgent, tmp_path: Path) -> AsyncIterator[Open]:
    opened: list[ConsulRegistry] = []

    def make(
        token: str | None = None,
        *,
        url: str | None = None,
        memory: str | None = "inventory.json",
        **settings: Any,
    ) -> ConsulRegistry:
        client = ConsulClient(
            (url or agent.url,), agent.acl if token is None else token, timeout=Seconds(5.0)
        )
        opened.append(
            ConsulRegistry(
                client,
                SteadyClock(),
                RegistrySettings(**settings),
                FabioSettings(),
                cache_file=tmp_path / memory if memory else None,
                copy_file=tmp_path / f"{memory}.db" if memory else None,
            )
        )
        return opened[-1]

    yield make
    for registry in opened:
        await registry.close()


def a_node(name: str = "n1", **fields: Any) -> Node:
    return Node(**{"id": name, "url": "http://10.0.0.1:14265", "kind": "iri", **fields})


def register(agent: ConsulAgent, name: str = "theirs") -> None:
    agent.register("iri", name, Address="10.0.0.2", Port=14265, Meta={"nodegate-kind": "iri"})


async def test_a_token_that_cannot_read_the_keys_is_refused(agent: ConsulAgent, open_: Open) -> None:
    await open_(memory=None).put(a_node())
    await open_(memory=None).read()
    rules = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
    for keys in ("", 'key_prefix "other/" { policy = "write" }'):
        token = agent.new_token(f"half-{uuid.uuid4().hex}", f"{rules} {keys}")
        with pytest.raises(Refused, match="key_prefix"):
            await open_(token, memory=None).read()


async def test_an_out_of_order_listing_does_not_indicate_lost_data(open_: Open) -> None:
    registry = open_()
    await registry.read()
    late = await registry._store.list_nodes()
    await registry.put(a_node("new"))
    await registry.read()
    await registry._use_records(late)
    assert set(registry.stored) == {"new"}
    assert registry.shared.report.current is None


def lose_data(agent: ConsulAgent) -> None:
    """As servers that start on empty disks: no key of ours and no service."""
    agent.clear(NODES_PREFIX)


def lost(inventory: Inventory) -> tuple[str, ...]:
    return inventory.loss.nodes if inventory.loss is not None else ()


async def read_with_report(registry: ConsulRegistry) -> Inventory:
    """A daemon calls `maintain` every second."""
    await registry.read()
    await registry.shared.maintain()
    return await registry.read()


async def test_all_gateways_retain_nodes_that_consul_lost_across_restarts_until_one_confirms(
    agent: ConsulAgent, open_: Open
) -> None:
    register(agent)
    here = open_(memory="here.json")
    there = open_(memory="there.json")
    away = open_(memory="away.json")
    node = await here.put(a_node())
    for registry in (here, there, away):
        assert len((await read_with_report(registry)).nodes) == 2
    await away.close()
    lose_data(agent)
    for registry in (here, there):
        found = await read_with_report(registry)
        assert lost(found) == ("n1", "theirs")
        assert replace(found.nodes[0], version=node.version) == node
    await here.close()
    here = open_(memory="here.json", vanish_hold=0)
    assert lost(await read_with_report(here)) == ("n1", "theirs")
    await here.put(a_node("new"))
    assert lost(await there.read()) == ("n1", "theirs")
    assert await there.confirm() == ("n1", "theirs")
    for registry in (here, there):
        found = await read_with_report(registry)
        assert ([one.id for one in found.nodes], found.loss) == (["new"], None)
    returned = open_(memory="away.json")
    for registry in (returned, there, returned):
        found = await read_with_report(registry)
    assert [one.id for one in found.nodes] == ["new"]


async def test_records_that_consul_has_lost_are_written_back_and_services_return_by_themselves(
    agent: ConsulAgent, open_: Open
) -> None:
    register(agent)
    here = open_(memory="here.json")
    there = open_(memory="there.json")
    await here.put(a_node(weight=7, intent=Intent.DRAIN))
    before = (await here.read()).nodes
    await there.read()
    lose_data(agent)
    await there.read()
    assert [node.intent for node in (await open_(memory=None).read()).nodes] == [Intent.DRAIN]
    assert lost(await read_with_report(here)) == ("n1", "theirs")
    assert await here.restore() == ("n1",)
    assert lost(await read_with_report(there)) == ("theirs",)
    register(agent)
    for registry in (here, there):
        found = await registry.read()
        assert found.loss is None
        assert [replace(one, version=0) for one in found.nodes] == [replace(one, version=0) for one in before]


async def test_nodes_that_are_changed_after_a_loss_no_longer_count_as_lost(
    agent: ConsulAgent, open_: Open
) -> None:
    registry = open_()
    for name in ("a", "b", "c"):
        await registry.put(a_node(name))
    await registry.read()
    lose_data(agent)
    a, b, _ = (await registry.read()).nodes
    await registry.put(replace(a, intent=Intent.DRAIN))
    await registry.delete("b", b.version)
    assert lost(await registry.read()) == ("c",)
    assert await registry.confirm() == ("c",)
    assert [node.id for node in (await registry.read()).nodes] == ["a"]


async def test_without_a_copy_as_after_a_restore_the_cached_nodes_are_written_back(
    agent: ConsulAgent, open_: Open, tmp_path: Path
) -> None:
    first = open_()
    await first.put(a_node())
    await first.read()
    await first.close()
    (tmp_path / "inventory.json.db").unlink()
    agent.clear("nodegate/")
    assert lost(await open_().read()) == ("n1",)
    assert [node.id for node in (await open_(memory=None).read()).nodes] == ["n1"]


async def test_an_intentional_removal_is_not_a_loss_on_any_gateway(agent: ConsulAgent, open_: Open) -> None:
    here = open_(memory="here.json")
    there = open_(memory="there.json")
    nodes = [await here.put(a_node(f"n{number}")) for number in range(4)]
    await there.read()
    for node in nodes:
        await here.delete(node.id, node.version)
    for registry in (here, there):
        found = await registry.read()
        assert (found.nodes, found.loss, found.faults) == ((), None, ())


async def test_an_old_snapshot_of_consul_takes_nothing_newer_away(tmp_path: Path) -> None:
    consul_binary()
    with ConsulAgent(durable=True) as agent:
        client = ConsulClient((agent.url,))
        registry = ConsulRegistry(client, SteadyClock(), RegistrySettings(), FabioSettings())
        await registry.put(a_node("old"))
        await registry.read()
        snapshot = agent.snapshot()
        await registry.put(a_node("new"))
        register(agent, "service")
        assert len((await registry.read()).nodes) == 3
        agent.restore(snapshot)
        found = await registry.read()
        assert [node.id for node in found.nodes] == ["new", "old", "service"]
        # The service's own agent may have registered it again by now.
        assert set(lost(found)) - {"service"} == {"new"}
        await registry.close()


async def test_a_different_consul_does_not_replace_the_known_one_until_an_operator_confirms(
    agent: ConsulAgent, open_: Open, tmp_path: Path
) -> None:
    first = open_()
    node = await first.put(a_node())
    await first.read()
    await first.close()
    document = json.loads((tmp_path / "inventory.json").read_text())
    (tmp_path / "inventory.json").write_text(json.dumps({**document, "origin": ["http://10.0.0.1:8500"]}))
    agent.clear("nodegate/")
    other_registry = open_(memory=None)
    await other_registry.read()
    await other_registry.put(a_node("strange"))
    registry = open_()
    with pytest.raises(Refused, match="has other data than the one at http://10"):
        await registry.read()
    with pytest.raises(Refused, match="has other data"):
        await registry.shared.maintain()
    assert [one.id for one in (await other_registry.read()).nodes] == ["strange"]
    kept = registry.cached()
    assert kept is not None
    assert kept.nodes == (node,)
    assert await registry.confirm() == ("n1",)
    assert [one.id for one in (await registry.read()).nodes] == ["strange"]


@pytest.mark.parametrize("garbage", [b"garbage", b"[]", b"{}", b'{"store": ""}', b"\xff"])
async def test_the_error_for_a_damaged_marker_shows_how_to_restore_it(
    agent: ConsulAgent, open_: Open, garbage: bytes
) -> None:
    registry = open_()
    await registry.put(a_node())
    await registry.read()
    keys = KeyValues(registry.client)
    marker = await keys.get(MARKER_KEY)
    assert marker is not None
    await keys.put(MARKER_KEY, garbage)
    with pytest.raises(Malformed, match="restore it") as raised:
        await registry.read()
    assert str(raised.value).endswith(f"consul kv put {MARKER_KEY} '{marker.value.decode()}'")
    await keys.put(MARKER_KEY, marker.value)
    assert [node.id for node in (await registry.read()).nodes] == ["n1"]


async def test_the_cached_inventory_is_available_without_consul_but_read_still_fails(
    agent: ConsulAgent, open_: Open
) -> None:
    register(agent)
    first = open_()
    await first.put(a_node())
    was = await first.read()
    await first.close()
    away = open_(url=f"http://127.0.0.1:{free_port()}")
    kept = away.cached()
    assert kept is not None
    assert kept.nodes == was.nodes
    assert abs(kept.read_at - was.read_at) < 60
    with pytest.raises(Unavailable):
        await away.read()
    assert away.cached() == kept
    assert open_(url=f"http://127.0.0.1:{free_port()}", memory="none.json").cached() is None


async def test_instances_that_vanished_while_nodegate_was_down_are_held_too(
    agent: ConsulAgent, open_: Open
) -> None:
    for number in range(4):
        register(agent, f"s{number}")
    first = open_()
    assert len((await first.read()).nodes) == 4
    await first.close()
    for number in range(1, 4):
        agent.deregister(f"s{number}")
    found = await open_(vanish_hold=600).read()
    assert len(found.nodes) == 4
    assert "vanished" in found.faults[0]
    assert len((await open_(vanish_hold=0).read()).nodes) == 1


async def test_a_service_of_others_takes_an_intent_and_nothing_else(agent: ConsulAgent, open_: Open) -> None:
    register(agent)
    registry = open_()
    (node,) = (await registry.read()).nodes
    assert (node.source, node.version) == (Source.SERVICE, 0)
    drained = await registry.put(replace(node, intent=Intent.DRAIN))
    assert (await open_(memory=None).read()).nodes == (drained,)
    await registry.read()
    changes: tuple[dict[str, Any], ...] = (
        {"weight": 1},
        {"url": "http://10.0.0.9:1"},
        {"intent": Intent.REMOVE},
    )
    for change in changes:
        with pytest.raises(Refused, match="theirs"):
            await registry.put(replace(drained, **change))
    with pytest.raises(Refused, match="deregister it there"):
        await registry.delete("theirs", drained.version)
    with pytest.raises(Conflict):
        await registry.put(replace(node, intent=Intent.DRAIN))


async def test_a_record_that_cannot_be_understood_is_a_fault_and_hides_no_other(
    agent: ConsulAgent, open_: Open
) -> None:
    registry = open_()
    good = await registry.put(a_node("good"))
    agent.put(f"/v1/kv/{NODES_PREFIX}bad", "{")
    found = await registry.read()
    assert found.nodes == (good,)
    assert "'bad'" in found.faults[0]
    assert len(found.faults) == 1  # the marker is no record


# Publishing


def snapshot_with(*nodes: Node, status: Status = Status.UP) -> Callable[[], Snapshot]:
    from nodegate.model import Instant

    verdicts = {node.id: NodeHealth(node_id=node.id, status=status, since=Instant(0.0)) for node in nodes}
    inventory = Inventory(nodes=nodes, index=1, read_at=Instant(0.0))
    return lambda: Snapshot(
        at=Instant(0.0),
        started_at=Instant(0.0),
        inventory=inventory,
        health=FleetHealth(nodes=verdicts),
    )


def publisher(
    registry: ConsulRegistry, snapshot: Callable[[], Snapshot] | None = None, **settings: Any
) -> Publisher:
    return Publisher(registry, Settings(registry=RegistrySettings(**settings)), snapshot or snapshot_with())


async def test_a_round_registers_changes_and_drops_services_and_leaves_those_of_others_alone(
    agent: ConsulAgent, open_: Open
) -> None:
    register(agent)
    registry = open_()
    loop = publisher(registry)
    agent.register("nodegate-iri", "nodegate-old", Meta={"nodegate-record": "old"})
    await loop.sync()  # nothing was read yet: nothing is dropped
    assert agent.instances("nodegate-iri") != []
    node = await registry.put(a_node())
    await registry.read()
    assert await loop.sync() == ()
    (one,) = agent.instances("nodegate-iri")
    index = one["ModifyIndex"]
    await loop.sync()
    assert agent.instances("nodegate-iri")[0]["ModifyIndex"] == index  # nothing to do, nothing done
    node = await registry.put(replace(node, weight=7))
    await registry.read()
    await loop.sync()
    assert agent.instances("nodegate-iri")[0]["ServiceWeights"]["Passing"] == 7
    await registry.delete(node.id, node.version)
    await registry.read()
    assert await loop.sync() == ()
    assert agent.instances("nodegate-iri") == []
    assert agent.instances("iri") != []


async def test_nodes_that_another_agent_has_are_not_registered_here(agent: ConsulAgent, open_: Open) -> None:
    registry = open_()
    registry.agent = "another"
    await registry.put(a_node())
    await registry.read()
    registry.agent = ""
    assert await publisher(registry).sync() == ()
    assert agent.instances("nodegate-iri") == []


async def test_a_node_that_was_added_while_its_agent_was_away_is_adopted(
    agent: ConsulAgent, open_: Open
) -> None:
    away = ConsulClient((f"http://127.0.0.1:{free_port()}", agent.url), agent.acl)
    registry = ConsulRegistry(away, SteadyClock(), RegistrySettings(), FabioSettings())
    await registry.put(a_node())
    await registry.close()
    here = open_(memory=None)
    await here.read()
    assert here.stored["n1"].agent == ""
    loop = publisher(here)
    assert await loop.sync() == ()
    await here.read()
    assert here.stored["n1"].agent == agent.node
    assert await loop.sync() == ()
    assert len(agent.instances("nodegate-iri")) == 1


async def test_a_registration_that_the_agent_refuses_is_a_clear_fault(
    agent: ConsulAgent, open_: Open
) -> None:
    token = agent.new_token(
        f"readonly-{uuid.uuid4().hex}",
        'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" } agent_prefix "" { policy = "read" } '
        'key_prefix "nodegate/" { policy = "write" }',
    )
    registry = open_(token)
    loop = publisher(registry)
    await registry.put(a_node())
    await registry.read()
    (fault,) = await loop.sync()
    assert "service_prefix" in fault


async def test_an_extra_name_that_the_token_may_not_register_is_reported_with_the_needed_permission(
    agent: ConsulAgent, open_: Open
) -> None:
    check = {"CheckID": "web-ttl", "TTL": "600s", "Status": "passing"}
    agent.register("web", Address="10.0.0.2", Port=80, Tags=["urlprefix-/ register=shop"], Check=check)
    token = agent.new_token(
        f"half-{uuid.uuid4().hex}",
        'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" } agent_prefix "" { policy = "read" } '
        'key_prefix "nodegate/" { policy = "write" } service_prefix "nodegate" { policy = "write" }',
    )
    registry = open_(token)
    loop = publisher(registry)
    loop.gateway = "g1"
    await registry.read()
    (fault,) = await loop.sync()
    assert "register=shop" in fault
    assert 'service "shop" { policy = "write" }' in fault
    assert agent.instances("shop") == []


async def test_verdicts_are_published_republished_after_a_loss_and_withdrawn(
    agent: ConsulAgent, open_: Open
) -> None:
    register(agent)
    registry = open_()
    loop = publisher(registry)
    await registry.read()
    await loop.sync()
    own = await registry.put(a_node())
    nodes = (await registry.read()).nodes
    loop = publisher(
        registry, snapshot_with(*nodes, status=Status.DEGRADED), publish_verdict=True, check="none"
    )
    assert await loop.sync() == ()
    assert await loop.sync() == ()
    names = {f"_nodegate_verdict:nodegate-{own.id}", "_nodegate_verdict:theirs"}
    checks = agent.get("/v1/agent/checks")
    assert {name: checks[name]["Status"] for name in names} == dict.fromkeys(names, "warning")
    await loop.leave()
    assert not names & agent.get("/v1/agent/checks").keys()


async def test_blocking_queries_that_failed_in_an_outage_are_not_errors_once_consul_is_back(
    open_: Open,
) -> None:
    with ConsulAgent() as own:
        registry = open_("", url=own.url)

        async def notices(name: str) -> None:
            index = (await registry.read()).index
            change = asyncio.create_task(registry.changed(index))
            await asyncio.to_thread(
                own.register, "iri", name, Address="127.0.0.1", Port=14265, Meta={"nodegate-kind": "iri"}
            )
            await change

        await notices("before")
        kept = registry._waiting
        assert kept is not None
        own.kill()
        await until(lambda: all(task.done() for task in (kept, *registry._watch._waiting.values())))
        own.start()
        await registry._read_now()
        await notices("after")
