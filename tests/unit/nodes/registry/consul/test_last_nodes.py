"""A pool's last nodes when their services vanish from a real Consul."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass

import pytest

from contract.registry_contract import FixedClock
from nodegate.model import Instant, Intent, Node, Status
from nodegate.nodes.records.pools import LAST_NODE_GRACE_SECONDS
from nodegate.nodes.registry.consul.registry import ConsulRegistry
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.registry import RegistrySettings
from nodegate.store.consul.client import ConsulClient
from support.cluster.consul import ConsulAgent

SERVICES = {
    "meta": {"Meta": {"nodegate-kind": "evm"}},
    "tags": {"Tags": ["urlprefix-/shop"]},
}


@dataclass
class Bed:
    """Writes to the catalogue what Consul's servers write for an agent named `host`."""

    agent: ConsulAgent
    registry: ConsulRegistry
    clock: FixedClock

    def register(self, name: str, sort: str = "meta", *, host: str = "host", status: str = "passing") -> None:
        output = "connected" if status == "passing" else ""
        checks = [
            {"CheckID": "serfHealth", "Name": "serf", "Status": "passing"},
            {
                "CheckID": name,
                "Name": name,
                "ServiceID": name,
                "Status": status,
                "Output": output,
                "Type": "tcp",
            },
        ]
        service = {"ID": name, "Service": sort, "Port": 8000 + ord(name), **SERVICES[sort]}
        self.agent.put(
            "/v1/catalog/register",
            {"Node": host, "Address": "192.0.2.1", "Service": service, "Checks": checks},
        )

    def remove(self, **what: str) -> None:
        self.agent.put("/v1/catalog/deregister", {"Node": "host", **what})

    async def after(self, seconds: float) -> dict[str, Node]:
        """The nodes after that time, once a removal's short delay has passed too."""
        for step in (0, seconds, 2):
            self.clock.at = Instant(self.clock.at + step)
            inventory = await self.registry.read()
        return {node.id: node for node in inventory.nodes}


@pytest.fixture
def agent() -> Iterator[ConsulAgent]:
    """A new one for each test, because its leader removes made-up agents after a minute."""
    with ConsulAgent() as agent:
        yield agent


@pytest.fixture
async def bed(agent: ConsulAgent) -> AsyncIterator[Bed]:
    clock = FixedClock(1000.0)
    registry = ConsulRegistry(ConsulClient((agent.url,), ""), clock, RegistrySettings(), FabioSettings())
    registry.status_of = lambda node: Status.UP
    yield Bed(agent, registry, clock)
    await registry.close()


@pytest.mark.parametrize("sort", SERVICES)
async def test_nodes_outlast_the_restart_of_their_agent(bed: Bed, sort: str) -> None:
    bed.register("a", sort)
    before = await bed.after(0)
    bed.remove()
    assert await bed.after(300) == before
    inventory = await bed.registry.read()
    assert "no other healthy node" in inventory.faults[0]
    assert bool(inventory.routes) is (sort == "tags")
    bed.register("a", sort, status="critical")  # its check has not run yet
    assert await bed.after(0) == before


@pytest.mark.parametrize("end", ["time", "down", "replacement", "confirm"])
async def test_a_kept_node_leaves(bed: Bed, end: str) -> None:
    bed.register("a")
    await bed.after(0)
    bed.remove()
    assert "a" in await bed.after(60)
    if end == "down":
        bed.registry.status_of = lambda node: Status.DOWN
    elif end == "replacement":
        bed.register("b", host="other")
    elif end == "confirm":
        assert await bed.registry.confirm() == ("a",)
    assert "a" not in await bed.after(LAST_NODE_GRACE_SECONDS if end == "time" else 1)


@pytest.mark.parametrize(("sort", "waits"), [("meta", True), ("tags", False)])
async def test_a_deregistration_takes_effect(bed: Bed, sort: str, waits: bool) -> None:
    bed.register("a", sort)
    bed.register("b", sort)
    await bed.after(0)
    bed.remove(ServiceID="a")
    assert list(await bed.after(0)) == ["b"]
    bed.remove(ServiceID="b")
    assert bool(await bed.after(0)) is waits
    assert not await bed.after(RegistrySettings().vanish_hold)


async def test_maintenance_drains_the_last_node(bed: Bed) -> None:
    bed.register("a")
    await bed.after(0)
    check = {"CheckID": "_node_maintenance", "Name": "maintenance", "Status": "critical"}
    bed.agent.put("/v1/catalog/register", {"Node": "host", "Address": "192.0.2.1", "Check": check})
    assert (await bed.after(0))["a"].intent is Intent.DRAIN
    bed.remove()
    assert not await bed.after(0)
