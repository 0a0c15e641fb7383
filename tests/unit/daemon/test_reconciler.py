"""Which changes of the registry trigger a reconciliation, and what it does with them."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from contract.memory_registry import MemoryRegistry
from nodegate.daemon.clock import SteadyClock
from nodegate.daemon.histories import HistoryMemory
from nodegate.daemon.pool_chains import ChainMemory
from nodegate.daemon.pools import MAX_NODES_UNTIL_RELOAD, MAX_NODES_WITH_LANES, pools_of
from nodegate.daemon.reconciler import Reconciler, only_adds
from nodegate.daemon.relay_control.cache_service import CacheService
from nodegate.daemon.relay_control.members import MembersPublisher
from nodegate.errors import Unavailable
from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.static_config import StaticConfig, build_static_config
from nodegate.haproxy.contract.paths import Paths
from nodegate.health.outliers import after_test
from nodegate.model import (
    ChangeKind,
    Failure,
    FailureKind,
    FleetHealth,
    Heights,
    Instant,
    Intent,
    Inventory,
    Node,
    Observation,
    Plan,
    ProviderState,
    Reading,
    Routing,
    Running,
    Seconds,
    Server,
    SourceState,
    Status,
)
from nodegate.model.routes import Route
from nodegate.monitoring.telemetry.events import Kind
from nodegate.nodes.probe import worker
from nodegate.settings.cache import CacheSettings
from nodegate.settings.sections import Settings
from support.daemon.daemon_double import DaemonDouble


def node(name: str, **fields: Any) -> Node:
    return replace(Node(id=name, url=f"http://{name}.example", kind="iri"), **fields)


def inventory(*nodes: Node, routes: tuple[Route, ...] | None = None) -> Inventory:
    return Inventory(nodes=nodes, index=1, read_at=Instant(0.0), routes=routes)


def test_an_inventory_that_only_adds_nodes_needs_no_reconciliation_before_their_probes() -> None:
    before = inventory(node("a"), node("c"))
    assert only_adds(before, before)
    assert only_adds(before, inventory(node("a"), node("b"), node("c"), node("d")))
    assert only_adds(inventory(), inventory(node("a")))


def test_whatever_else_changes_needs_one() -> None:
    before = inventory(node("a"), node("b"), routes=())
    for after in (
        inventory(node("a"), routes=()),
        inventory(node("a"), node("c"), routes=()),
        inventory(node("a"), node("b", intent=Intent.DRAIN), routes=()),
        inventory(node("a"), node("b", failing="its check is critical"), node("c"), routes=()),
        inventory(node("a"), node("b"), routes=(Route(host="", path="/", targets=()),)),
    ):
        assert not only_adds(before, after)


class Data:
    """A driver with policies that applies every change; no node has a quota."""

    def __init__(self) -> None:
        self.crowded: list[str] = []
        self.streams = self
        self.lost = 0  # how often HAProxy does not respond
        self.bare = build_static_config(Settings(), (), {}, Paths(directory=Path("/nowhere")))
        self.routing = Routing(config_hash=self.bare.config_hash, maps=self.bare.maps)

    async def running(self) -> Running:
        if self.lost:
            self.lost -= 1
            raise Unavailable("no answer")
        return Running(routing=self.routing, pid=1, uptime=1.0)

    async def ensure(self) -> str | None:
        return "started HAProxy"

    async def apply(self, plan: Plan, wanted: Routing, static: StaticConfig) -> tuple[str, ...]:
        self.routing = wanted
        return ()

    def guarded(self, pools: Mapping[str, str], crowded: Set[str]) -> GuardedPools:
        self.crowded = sorted(crowded)
        return GuardedPools()

    def static_config(self, *asked: Any) -> StaticConfig:
        self.asked = asked
        return replace(self.bare, config_hash=" ".join([self.bare.config_hash, *self.crowded]))

    def set_nodes(self, nodes: object) -> None:
        pass

    def needs_second_trip(self, *, http2: bool) -> bool:
        return False

    async def set_heights(self, heights: Mapping[str, Heights]) -> None:
        pass

    async def set_trust(self, pools: object, routing: object) -> None:
        pass

    async def set_preferences(self, entries: object) -> None:
        pass

    async def set_node_heights(self, pools: object) -> None:
        pass

    async def set_pools(self, pools: Mapping[str, PoolSnapshot], trust: object) -> None:
        pass

    async def update(self, inventory: Inventory, running: Running, now: Instant) -> ProviderState:
        return ProviderState()

    def count_calls(self, node_id: str, calls: int) -> None:
        pass

    def observed(self, observation: Observation) -> None:
        pass

    async def run(
        self, routing: Routing, fleet_health: FleetHealth, topology: object, now: Instant
    ) -> Mapping[str, int]:
        return {}

    def server(self, name: str) -> Server:
        return self.routing.servers["pool_main", name]


class Bed:
    """Passes by hand: nodes are declared, observations are heard, nothing runs by itself."""

    def __init__(self) -> None:
        self.clock = SteadyClock()
        self.data = Data()
        self.registry = MemoryRegistry(self.clock)
        context = DaemonDouble(clock=self.clock).context()
        context.registry = self.registry
        chains = ChainMemory(Path("/nowhere/chains.json"))
        cache = CacheService(CacheSettings(enabled=False), Path("/nowhere"), tuple)
        self.control = Reconciler(
            context=context,
            driver=self.data,
            policies=self.data,
            quotas=self.data,
            chains=chains,
            histories=HistoryMemory(Path("/nowhere/histories.json")),
            cache=cache,
            members=MembersPublisher(Path("/nowhere/members.json")),
        )

    async def declare(self, node: Node) -> Node:
        stored = await self.registry.put(node)
        await self.control.read_registry()
        return stored

    def observe(self, name: str, address: str, outcome: Reading | Failure) -> None:
        seen = Observation(
            node_id=name,
            at=self.clock.now(),
            duration=Seconds(0.01),
            latency=Seconds(0.01),
            outcome=outcome,
            address=address,
        )
        self.control.prober.add_observation(seen)


async def test_a_moved_node_is_reevaluated_and_keeps_its_server_until_the_new_address_is_healthy() -> None:
    bed = Bed()
    stored = await bed.declare(node("a", url="http://192.0.2.1:14265"))
    bed.observe("a", "192.0.2.1", Reading(height=5, claimed_tip=5, peers=3))
    await bed.control.reconcile()
    assert (bed.data.server("a").address, bed.data.server("a").port) == ("192.0.2.1", 14265)

    await bed.declare(replace(stored, url="http://192.0.2.2:9"))
    bed.observe("a", "192.0.2.2", Failure(kind=FailureKind.REFUSED, text="connection refused"))
    await bed.control.reconcile()
    assert bed.control.snapshot.health.nodes["a"].status is Status.DOWN
    assert (bed.data.server("a").address, bed.data.server("a").port) == ("192.0.2.1", 14265)

    bed.observe("a", "192.0.2.2", Reading(height=6, claimed_tip=6, peers=3))
    bed.observe("a", "192.0.2.2", Reading(height=6, claimed_tip=6, peers=3))
    await bed.control.reconcile()
    bed.observe("a", "192.0.2.2", Reading(height=7, claimed_tip=7, peers=3))
    await bed.control.reconcile()
    assert (bed.data.server("a").address, bed.data.server("a").port) == ("192.0.2.2", 9)


@pytest.mark.parametrize("is_large", [False, True])
async def test_only_a_large_fleet_rechecks_a_failing_node_and_only_until_it_is_down(
    monkeypatch: pytest.MonkeyPatch, is_large: bool
) -> None:
    monkeypatch.setattr(worker, "MAX_NODES_IN_PROCESS", 0 if is_large else 1)
    bed = Bed()
    await bed.declare(node("a"))
    delays: list[float] = []
    prober = bed.control.prober
    monkeypatch.setattr(
        prober._schedule, "soon", lambda name, at: delays.append(at - prober.observations[name].at)
    )
    refused = Failure(kind=FailureKind.REFUSED, text="connection refused")
    for outcome in (Reading(height=5, claimed_tip=5, peers=3), refused, refused, refused, refused):
        bed.observe("a", "192.0.2.1", outcome)
        await bed.control.reconcile()
    assert bed.control.snapshot.health.nodes["a"].status is Status.DOWN
    assert len(delays) == (2 if is_large else 0)
    assert all(delay >= worker.RECHECK_DELAY - 0.001 for delay in delays)


async def test_a_dead_node_triggers_reconciliation_until_it_is_down_and_again_when_it_responds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bed = Bed()
    woken = []
    await bed.declare(node("a"))
    refused = Failure(kind=FailureKind.REFUSED, text="connection refused")
    monkeypatch.setattr(bed.control, "wake", lambda: woken.append(len(woken)))
    while bed.control.snapshot.health.nodes.get("a") is None or woken:
        woken.clear()
        bed.observe("a", "192.0.2.1", refused)
        await bed.control.reconcile()
    assert bed.control.snapshot.health.nodes["a"].status is Status.DOWN
    for _ in range(2):
        woken.clear()
        bed.observe("a", "192.0.2.1", Reading(height=5, claimed_tip=5, peers=3))
        assert woken


async def test_a_node_whose_connections_fail_haproxy_is_probed_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bed = Bed()
    soon = list[str]()
    for name in ("a", "b"):
        await bed.declare(node(name))
        bed.observe(name, "192.0.2.1", Reading(height=5, claimed_tip=5, peers=3))
    await bed.control.reconcile()
    monkeypatch.setattr(bed.control.prober, "probe_soon", soon.append)
    failing = replace(bed.data.server("a"), marked_down=True)
    servers = {**bed.data.routing.servers, ("pool_main", "a"): failing}
    bed.data.routing = replace(bed.data.routing, servers=servers)
    await bed.control.reconcile()
    assert soon == ["a"]


async def test_a_node_of_another_kind_does_not_turn_its_pool_into_something_else() -> None:
    bed = Bed()
    await bed.declare(node("z", url="http://192.0.2.1:14265"))
    unknown_kind = await bed.declare(node("a", url="http://192.0.2.2:8545", kind="nokind"))
    inventory = bed.control.snapshot.inventory
    assert inventory is not None
    assert [one.id for one in inventory.nodes] == ["z"]
    assert "pool 'main' holds iri nodes, this one is nokind" in inventory.faults[0]
    await bed.declare(replace(unknown_kind, intent=Intent.REMOVE))
    inventory = bed.control.snapshot.inventory
    assert inventory is not None
    assert [one.id for one in inventory.nodes] == ["a", "z"]
    assert pools_of(Settings(), inventory) == {"main": "iri"}


async def test_a_new_node_needs_two_reconciliations_one_to_add_it_and_one_to_observe_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bed = Bed()
    woken = []
    await bed.declare(node("a"))
    await bed.control.reconcile()
    monkeypatch.setattr(bed.control, "wake", lambda: woken.append("pass"))
    await bed.declare(node("b"))
    assert not woken
    bed.observe("b", "192.0.2.2", Reading(height=5, claimed_tip=5, peers=3))
    passes = 0
    while woken:
        woken.clear()
        passes += 1
        await bed.control.reconcile()
    assert passes == 2
    assert bed.data.server("b").address == "192.0.2.2"


async def test_crossing_the_limit_for_lanes_causes_no_reload_and_a_reload_reassigns_them() -> None:
    bed = Bed()

    async def reloads() -> list[str]:
        await bed.control.read_registry()
        await bed.control.reconcile()
        return [one.why for one in bed.control.snapshot.plan.changes if one.kind is ChangeKind.RELOAD]

    await bed.registry.put_all([node(f"n{number}") for number in range(MAX_NODES_WITH_LANES)])
    shape = bed.data.static_config()
    bed.data.routing = Routing(config_hash=shape.config_hash, maps=shape.maps)
    await bed.registry.put(node("one-more"))
    assert not await reloads()
    bed.data.routing = replace(bed.data.routing, config_hash="another")
    assert await reloads()
    assert bed.data.crowded == ["main"]
    await bed.registry.delete("n0", 1)
    assert not await reloads()


async def test_a_pool_that_grows_far_beyond_the_limit_loses_its_lanes_at_once() -> None:
    bed = Bed()
    shape = bed.data.static_config()
    bed.data.routing = Routing(config_hash=shape.config_hash, maps=shape.maps)
    await bed.registry.put_all([node(f"n{number}") for number in range(MAX_NODES_UNTIL_RELOAD + 1)])
    await bed.control.read_registry()
    await bed.control.reconcile()
    assert bed.data.crowded == ["main"]
    assert ChangeKind.RELOAD in {one.kind for one in bed.control.snapshot.plan.changes}


async def test_a_gateway_without_nodes_is_not_ready_before_its_sources_were_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It may take the place of one that serves."""
    bed = Bed()
    source = SourceState(url="kubernetes://default", nodes=0, read_at=None, error="no answer")

    async def read() -> Inventory:
        return replace(inventory(), sources=(source,))

    monkeypatch.setattr(bed.registry, "read", read)
    await bed.control.read_registry()
    await bed.control.reconcile()
    assert not bed.control.snapshot.ready
    source = replace(source, read_at=Instant(1.0), error="")
    await bed.control.read_registry()
    await bed.control.reconcile()
    assert bed.control.snapshot.ready


async def test_without_its_registry_a_gateway_starts_with_its_last_inventory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bed = Bed()
    await bed.registry.put(node("a"))
    known = await bed.registry.read()

    async def fail() -> Inventory:
        raise Unavailable("Consul is away")

    monkeypatch.setattr(bed.registry, "read", fail)
    with pytest.raises(Unavailable):
        await bed.control.read_registry()
    bed.control.cached_inventory = lambda: known
    await bed.control.read_registry()
    snapshot = bed.control.snapshot
    assert (snapshot.registry_error, [each.id for each in snapshot.nodes]) == ("Consul is away", ["a"])


async def test_a_removed_node_is_deleted_once_it_no_longer_serves(monkeypatch: pytest.MonkeyPatch) -> None:
    bed = Bed()
    stored = await bed.declare(node("a", url="http://192.0.2.1:14265"))
    bed.observe("a", "192.0.2.1", Reading(height=5, claimed_tip=5, peers=3))
    await bed.control.reconcile()
    await bed.declare(replace(stored, intent=Intent.REMOVE))
    left = []
    for _ in range(4):
        await bed.control.reconcile()
        left.append([each.id for each in (await bed.registry.read()).nodes])
    assert (left[0], left[-1]) == (["a"], [])
    assert bed.data.routing.servers == {}


async def test_a_dead_haproxy_is_restarted_with_an_event_and_a_failed_restart_is_a_fault() -> None:
    bed = Bed()
    await bed.declare(node("a"))
    bed.data.lost = 1
    await bed.control.reconcile()
    assert bed.control.snapshot.haproxy_error is None
    events = bed.control.context.alerting.emitted
    assert [(each.kind, each.text) for each in events] == [(Kind.HAPROXY_RESTARTED, "started HAProxy")]
    bed.data.lost = 2
    await bed.control.reconcile()
    assert bed.control.snapshot.haproxy_error == "no answer"
    bed.control.haproxy_hangs("it hangs")
    assert bed.control.snapshot.haproxy_error == "it hangs"


async def test_after_a_restart_nodes_keep_their_previous_status_until_they_are_probed() -> None:
    bed = Bed()
    await bed.declare(node("a"))
    await bed.declare(node("b"))
    bed.control.resume({"a": (Status.DOWN, Instant(5.0)), "b": (Status.UP, Instant(6.0))})
    bed.observe("b", "192.0.2.2", Reading(height=5, claimed_tip=5, peers=3))
    await bed.control.reconcile()
    verdicts = bed.control.snapshot.health.nodes
    assert (verdicts["b"].status, verdicts["b"].since) == (Status.UP, 6.0)
    assert not bed.control.snapshot.ready, "a was not asked yet"
    bed.observe("a", "192.0.2.1", Reading(height=5, claimed_tip=5, peers=3))
    await bed.control.reconcile()
    assert bed.control.snapshot.ready


async def test_a_node_that_returns_from_an_ejection_is_up_since_its_return() -> None:
    bed = Bed()
    await bed.declare(node("a"))
    bed.observe("a", "192.0.2.1", Reading(height=5, claimed_tip=5, peers=3))
    await bed.control.reconcile()
    ejection = after_test(None, ["getBalances"], "it fails", bed.clock.now())
    bed.control.ejections = lambda: {"a": ejection}
    await bed.control.reconcile()
    assert bed.control.snapshot.health.nodes["a"].status is Status.DOWN

    bed.control.ejections = dict
    await bed.control.reconcile()
    returned_at = bed.control.snapshot.at
    await bed.control.reconcile()
    health = bed.control.snapshot.health.nodes["a"]
    assert (health.status, health.since) == (Status.UP, returned_at)


async def test_haproxys_config_follows_the_installed_kinds() -> None:
    bed = Bed()
    for name, kind in (("main", "iri"), ("web", "http"), ("odd", "nokind")):
        await bed.declare(node(name, kind=kind, pool=name))
    bed.control.static_config()
    pools, traffic, guarded, _ = bed.data.asked
    assert pools == {"main": "iri", "web": "http", "odd": "nokind"}
    assert {name: each.method_key for name, each in traffic.items()} == {"main": "command", "web": None}
    assert guarded.plain == {"web"}
