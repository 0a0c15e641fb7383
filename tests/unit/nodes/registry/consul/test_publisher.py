"""What the publisher registers beside records and verdicts: further names of the gateway, and what was left behind."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.model import (
    FleetHealth,
    Instant,
    Inventory,
    Node,
    NodeHealth,
    Observation,
    Reading,
    Seconds,
    Snapshot,
    Source,
    Status,
)
from nodegate.nodes.records.node import StoredNode
from nodegate.nodes.registry.consul.publisher import Publisher, sync_interval
from nodegate.nodes.registry.consul.registry import ConsulRegistry
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import Settings
from nodegate.store.consul.client import ConsulClient
from nodegate.store.recovery.store import NODES_PREFIX
from support import until
from support.cluster.consul import ConsulAgent, consul_binary

SETTINGS = Settings.model_validate(
    {"gateway": {"listen": ["0.0.0.0:14267"]}, "cluster": {"address": "10.0.0.9"}}
)


class Clock:
    """Time that a test moves."""

    def __init__(self) -> None:
        self.at = 1000.0

    def now(self) -> Instant:
        return Instant(self.at)


@pytest.fixture(scope="module")
def consul() -> Iterator[ConsulAgent]:
    consul_binary()
    with ConsulAgent() as agent:
        yield agent


@pytest.fixture
def agent(consul: ConsulAgent) -> Iterator[ConsulAgent]:
    yield consul
    consul.clear(NODES_PREFIX)


@pytest.fixture
def clock() -> Clock:
    return Clock()


Make = Callable[..., tuple[ConsulRegistry, Publisher]]


@pytest.fixture
async def make(agent: ConsulAgent, clock: Clock) -> AsyncIterator[Make]:
    opened: list[ConsulRegistry] = []

    def made(name: str = "") -> tuple[ConsulRegistry, Publisher]:
        registry = ConsulRegistry(
            ConsulClient((agent.url,)), clock, RegistrySettings(), FabioSettings(strict=True)
        )
        registry.agent = name
        opened.append(registry)
        snapshot = Snapshot(at=Instant(0.0), started_at=Instant(0.0))
        return registry, Publisher(registry, SETTINGS, lambda: snapshot)

    yield made
    for registry in opened:
        await registry.close()


def web(agent: ConsulAgent, *tags: str, number: int = 1) -> None:
    check = {"CheckID": f"web-{number}-ttl", "TTL": "600s", "Status": "passing"}
    agent.register("web", f"web-{number}", Address="10.0.0.2", Port=80, Tags=list(tags), Check=check)


def lives(agent: ConsulAgent) -> None:
    """The gateway's own service, as the cluster registers it."""
    check = {"CheckID": "nodegate-g1:ready", "TTL": "600s", "Status": "passing"}
    agent.register("nodegate", "nodegate-g1", Port=14267, Check=check)


async def test_a_name_that_a_route_registers_points_to_the_gateway_while_the_route_exists(
    agent: ConsulAgent, make: Make, clock: Clock
) -> None:
    lives(agent)
    web(agent, "urlprefix-/shop register=shop", "urlprefix-/x register=other")
    registry, loop = make()
    loop.gateway = "g1"
    await registry.read()
    assert await loop.sync() == ()
    (found,) = agent.instances("shop")
    assert (found["ServiceAddress"], found["ServicePort"], found["ServiceTags"]) == ("10.0.0.9", 14267, [])
    assert len(agent.instances("other")) == 1
    index = found["ModifyIndex"]
    await loop.sync()
    assert agent.instances("shop")[0]["ModifyIndex"] == index  # nothing to do, nothing done
    web(agent, "urlprefix-/shop register=shop")
    await registry.read()
    assert await loop.sync() == ()
    assert agent.instances("other") == []
    agent.deregister("web-1")
    await registry.read()
    clock.at += 31  # a service that vanishes is held for a while
    await registry.read()
    assert await loop.sync() == ()
    assert agent.instances("shop") == []


async def test_its_check_follows_the_gateways_own(agent: ConsulAgent, make: Make) -> None:
    lives(agent)
    web(agent, "urlprefix-/shop register=shop")
    registry, loop = make()
    loop.gateway = "g1"
    await registry.read()
    await loop.sync()

    def status() -> str:
        return str(agent.checks().get("shop-g1:alias", {}).get("Status"))

    await until(lambda: status() == "passing", what="the name leads to a living gateway")
    agent.say("nodegate-g1:ready", "critical", "not ready")
    await until(lambda: status() == "critical", what="the name follows the gateway")
    agent.say("nodegate-g1:ready", "passing")
    await until(lambda: status() == "passing", what="and back")


async def test_a_gateway_that_stops_takes_its_further_names_along_and_leaves_those_of_others(
    agent: ConsulAgent, make: Make
) -> None:
    lives(agent)
    web(agent, "urlprefix-/shop register=shop")
    registry, loop = make()
    loop.gateway = "g1"
    await registry.read()
    await loop.sync()
    agent.register("shop", "shop-g2", Port=1, Meta={"nodegate-alias": "g2"})
    await loop.sync()
    assert len(agent.instances("shop")) == 2
    await loop.leave()
    assert [one["ServiceID"] for one in agent.instances("shop")] == ["shop-g2"]


@pytest.mark.parametrize(("name", "gateway"), [("nodegate", "g1"), ("Consul", "g1"), ("shop", None)])
async def test_a_name_that_cannot_be_registered_is_a_fault(
    agent: ConsulAgent, make: Make, name: str, gateway: str | None
) -> None:
    web(agent, f"urlprefix-/shop register={name}")
    registry, loop = make()
    loop.gateway = gateway
    await registry.read()
    (fault,) = await loop.sync()
    assert fault.startswith(f"register={name}: ")
    assert agent.get("/v1/agent/services").keys() == {"web-1"}


async def test_ineffective_fabio_keys_in_consul_are_a_fault_until_they_are_removed(
    agent: ConsulAgent, make: Make, clock: Clock
) -> None:
    agent.put(
        "/v1/kv/fabio/config", "# ours\nroute add web /x http://10.0.0.1:80/\n\n// old\nroute del shop\n"
    )
    agent.put("/v1/kv/fabio/config/empty", "# nothing")
    agent.put("/v1/kv/fabio/noroute.html", "<h1>gone</h1>")
    registry, loop = make()
    await registry.read()
    commands, page = await loop.sync()
    assert commands.startswith("Consul's key fabio/config has 2 route commands")
    assert "noroute.html" in page
    agent.call("DELETE", "/v1/kv/fabio/?recurse")
    clock.at += 31
    assert await loop.sync() == ()


async def a_record_of(make: Make, machine: str) -> None:
    registry, _ = make(machine)
    await registry.put(Node(id="n1", url="http://10.0.0.1:14265", kind="iri"))


def machine(agent: ConsulAgent, name: str, status: str) -> None:
    """Another machine with a Consul agent, and what the others think of it."""
    serf: dict[str, Any] = {"Node": name, "CheckID": "serfHealth", "Name": "Serf", "Status": status}
    agent.put("/v1/catalog/register", {"Node": name, "Address": "10.9.9.9", "Check": serf})


async def test_services_of_a_machine_that_is_lost_for_long_are_taken_over_by_the_one_gateway_that_leads(
    agent: ConsulAgent, make: Make, clock: Clock
) -> None:
    await a_record_of(make, "gone")
    registry, loop = make()
    await registry.read()
    loop.leads = lambda task: task == "service/n2"
    await loop.sync()
    clock.at += 61
    await loop.sync()
    await registry.read()
    assert registry.stored["n1"].agent == "gone"  # another gateway's business
    loop.leads = lambda task: task == "service/n1"
    assert await loop.sync() == ()
    await registry.read()
    assert registry.stored["n1"].agent == agent.node
    assert await loop.sync() == ()
    assert len(agent.instances("nodegate-iri")) == 1


async def test_a_machine_that_is_back_in_time_keeps_its_services(
    agent: ConsulAgent, make: Make, clock: Clock
) -> None:
    try:
        machine(agent, "shaky", "critical")
        await a_record_of(make, "shaky")
        registry, loop = make()
        for status in ("critical", "passing", "critical"):
            machine(agent, "shaky", status)
            await registry.read()
            await loop.sync()
            clock.at += 40
        await loop.sync()
        await registry.read()
        assert registry.stored["n1"].agent == "shaky"
        clock.at += 61
        await loop.sync()
        await registry.read()
        assert registry.stored["n1"].agent == agent.node
    finally:
        agent.put("/v1/catalog/deregister", {"Node": "shaky"})


def quiet(**settings: Any) -> Publisher:
    """A publisher that no round is run of."""
    registry = SimpleNamespace(client=None, stored={}, lost_agents=frozenset, agent="here", clock=Clock())
    return Publisher(registry, Settings.model_validate(settings), snapshot_with)  # type: ignore[arg-type]


def snapshot_with(**statuses: Status) -> Snapshot:
    verdicts = {
        name: NodeHealth(node_id=name, status=status, since=Instant(0.0)) for name, status in statuses.items()
    }
    return Snapshot(at=Instant(0.0), started_at=Instant(0.0), health=FleetHealth(nodes=verdicts))


def test_a_round_begins_when_a_verdict_has_changed_and_verdicts_are_published() -> None:
    loop = quiet(registry={"publish_verdict": True})
    silent = quiet(registry={"publish_verdict": False})
    begins = []
    for snapshot in (
        snapshot_with(a=Status.UP),
        snapshot_with(a=Status.UP),
        snapshot_with(a=Status.DOWN),
        snapshot_with(),
    ):
        loop._changed.clear()
        loop.published(snapshot)
        silent.published(snapshot)
        begins.append(loop._changed.is_set())
    assert begins == [True, False, True, True]
    assert not silent._changed.is_set()


@pytest.mark.parametrize(
    ("settings", "usual", "soon"),
    [
        ({}, 10.0, 2.0),
        ({"verdict_ttl": 3.0}, 10.0, 2.0),
        ({"publish_verdict": True, "verdict_ttl": 60.0}, 10.0, 2.0),
        ({"publish_verdict": True, "verdict_ttl": 15.0}, 5.0, 2.0),
        ({"publish_verdict": True, "verdict_ttl": 3.0}, 1.0, 1.0),
    ],
)
def test_rounds_follow_each_other_before_verdicts_expire_and_soon_after_a_failure(
    settings: dict[str, Any], usual: float, soon: float
) -> None:
    registry = Settings.model_validate({"registry": settings}).registry
    assert [sync_interval(registry, soon=each) for each in (False, True)] == [usual, soon]


def test_a_fault_that_stays_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    loop = quiet()
    for faults in (("a",), ("a", "b"), ("b",), ("a",)):
        loop._log_errors(faults)
    assert [record.getMessage() for record in caplog.records] == ["a", "b", "a"]


def test_services_without_an_agent_are_taken_over_at_once_and_those_of_a_lost_one_after_a_while_by_one_gateway() -> (
    None
):
    loop = quiet(registry={"take_over_after": 60})
    registry: Any = loop._registry
    nodes = {name: Node(id=name, url="http://h:1", kind="iri") for name in ("new", "here", "lost")}
    foreign = replace(nodes["new"], id="theirs", source=Source.SERVICE)
    agents = {"new": "", "here": "here", "lost": "gone", "theirs": ""}
    registry.stored = {
        name: StoredNode(node=node, agent=agents[name])
        for name, node in (nodes | {"theirs": foreign}).items()
    }
    registry.lost_agents = lambda: frozenset({"gone"})
    assert [node.id for node in loop._adoptable()] == ["new"]
    registry.clock.at += 59.9
    assert [node.id for node in loop._adoptable()] == ["new"]
    registry.clock.at += 0.2
    assert [node.id for node in loop._adoptable()] == ["new", "lost"]
    loop.leads = lambda task: task != "service/lost"
    assert [node.id for node in loop._adoptable()] == ["new"]


@pytest.mark.parametrize("path", ["/rpc/", "/rpc"])
def test_the_check_follows_the_path_that_a_probe_has_found_also_across_a_restart(path: str) -> None:
    node = Node(id="e", url="http://10.0.0.1/rpc/", kind="evm")
    reading = Reading(final_slash=path.endswith("/"))
    probed = replace(
        snapshot_with(),
        inventory=Inventory(nodes=(node,), index=1, read_at=Instant(0.0)),
        observations={"e": Observation(node_id="e", at=Instant(0.0), duration=Seconds(0.0), outcome=reading)},
    )
    loop = quiet()
    assert loop._definition(node, {})["Checks"][0]["HTTP"] == node.url
    loop.published(probed)
    assert loop._changed.is_set()
    service = loop._definition(node, {})
    assert service["Checks"][0]["HTTP"] == f"http://10.0.0.1{path}"
    assert quiet()._definition(node, {service["ID"]: service}) == service
