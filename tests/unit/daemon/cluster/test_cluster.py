"""Two gateways as the daemon has them: what one does or knows, the other shows, shares and obeys."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import cast
from unittest.mock import AsyncMock

import pytest

from nodegate.base.documents import parse
from nodegate.daemon.cluster.cluster import PARTITIONED_RANK, Cluster
from nodegate.daemon.cluster.lease import Lease
from nodegate.daemon.cluster.members import Member, member_of, meta_of
from nodegate.daemon.pool_chains import ChainMemory
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.standings import StandingsTable
from nodegate.model import (
    Failure,
    FailureKind,
    FleetHealth,
    Inventory,
    Observation,
    Reading,
    Seconds,
    Snapshot,
    Status,
    Usage,
)
from nodegate.nodes.registry.make import make_client
from nodegate.settings.sections import Settings
from nodegate.store.recovery.keys import RecoveringKeys
from nodegate.store.sqlite import SqliteKeys
from nodegate.views.cluster import GatewayRow
from support import free_port, running, until
from support.daemon.daemon_double import T0, DaemonDouble, MemoryPolicies, SetClock, a_verdict, an_iri

NODES = tuple(an_iri(f"n{number}", url=f"http://192.0.2.{number}:1") for number in range(1, 9))


class SharedKeys(SqliteKeys):
    """Stands in for the keys in Consul."""

    faults = ()


class Gateway:
    """One gateway and what its cluster asks of the rest of it. All nodes are up there but those that are `down`."""

    def __init__(self, name: str, folder: Path, keys: SharedKeys, *down: str) -> None:
        self.clock = SetClock()
        self.policies = MemoryPolicies("iri")
        self.seen = list[Observation]()
        self.to_probe = list[str]()
        (folder / "secret").write_text("s")
        (folder / name).mkdir()
        cluster = {
            "name": name,
            "address": "127.0.0.1",
            "exchange": f"127.0.0.1:{free_port()}",
            "peers": "*:7",
            "secret_file": str(folder / "secret"),
        }
        registry = {"url": f"consul://127.0.0.1:{free_port()}"}
        verdicts = {
            node.id: a_verdict(node.id, Status.DOWN if node.id in down else Status.UP) for node in NODES
        }
        self.snapshot = Snapshot(
            at=T0,
            started_at=T0,
            ready=True,
            health=FleetHealth(nodes=verdicts),
            inventory=Inventory(nodes=NODES, index=1, read_at=T0),
        )
        settings = Settings.model_validate({"cluster": cluster, "registry": registry})
        daemon = DaemonDouble(settings, self.clock, policies=self.policies, directory=folder / name)
        self.firewall = daemon.firewall
        context = daemon.context()
        context.snapshot = lambda: self.snapshot
        self.cluster = Cluster(
            context=context,
            store=make_client(settings.registry, {}),
            shared=cast(RecoveringKeys, keys),
            add_observation=self.seen.append,
            probe_soon=self.to_probe.append,
            own_usage=lambda: {"paid": Usage(day=1, today=2, this_month=3)},
            own_alerts=name.encode,
            chains=ChainMemory(folder / name / "chains.json"),
            stage_policy=AsyncMock(),
            standings=StandingsTable(Paths(directory=folder / name)),
        )

    def row(self, name: str) -> GatewayRow:
        return next(row for row in self.cluster.document().gateways if row.name == name)

    def probed(self, *, ok: bool = True) -> None:
        """Each node was probed from here now."""
        outcome = Reading(height=1) if ok else Failure(kind=FailureKind.REFUSED, text="refused")
        assert self.cluster.shared_probes is not None
        for node in NODES:
            seen = Observation(node_id=node.id, at=self.clock.now(), duration=Seconds(0.1), outcome=outcome)
            self.cluster.shared_probes.record_own(node, seen)


def listed(gateway: Gateway) -> Member:
    """The gateway as Consul would list it."""
    member = gateway.cluster.membership.describe()
    return member_of(meta_of(member), address=member.address, port=member.port, why="")


@pytest.fixture
async def pair(tmp_path: Path) -> AsyncIterator[tuple[Gateway, Gateway]]:
    keys = SharedKeys(tmp_path / "shared.db", SetClock())
    yield Gateway("a", tmp_path, keys), Gateway("b", tmp_path, keys, "n1")
    await keys.close()


async def test_a_gateway_without_others_leads_everything(pair: tuple[Gateway, Gateway]) -> None:
    cluster = pair[0].cluster
    (row,) = cluster.document().gateways
    assert (row.name, row.this, row.alive, row.why) == ("a", True, False, "not registered yet")
    assert (cluster.live_gateways(), cluster.leads("x"), cluster.rank("x")) == ({"a"}, True, 0)
    assert cluster.sharing().others == ()


async def test_gateways_know_each_other_and_share_what_they_do(pair: tuple[Gateway, Gateway]) -> None:
    one, two = pair
    for each in pair:
        await each.cluster.start()
        await each.cluster.first_sync.finish()
    jobs = []
    for each in pair:
        # The list of gateways is given by hand, in place of the jobs that talk to Consul.
        membership = each.cluster.membership
        await membership.gateways.update(map(listed, pair))
        jobs += [job() for name, job in each.cluster.jobs().items() if name not in membership.jobs()]
    async with running(*jobs):
        await until(
            lambda: all(each.cluster.live_gateways() == {"a", "b"} for each in pair), what="both live"
        )
        assert [one.row(name).this for name in "ab"] == [True, False]
        tasks = [str(number) for number in range(20)]
        for task in tasks:
            assert one.cluster.leads(task) is not two.cluster.leads(task)
            assert {one.cluster.rank(task), two.cluster.rank(task)} == {0, 1}
        (other,) = one.cluster.sharing().others
        assert (other.name, other.address, other.tls) == ("b", "127.0.0.1:7", True)

        await until(lambda: one.row("b").disagrees, what="b has published its nodes' health")
        assert one.row("b").disagrees == {"n1": "up here, down there"}
        assert (one.row("a").disagrees, one.row("b").differs) == (None, ())

        await one.cluster.policies.put("iri", parse('kind = "iri"\n', file="mine.toml"))
        await until(lambda: two.policies.documents["iri"], what="b obeys the policy of a")
        await one.cluster.firewall.ban("192.0.2.99", 60)
        await until(lambda: two.firewall.counts.bans, what="b refuses the client, too")
        await until(lambda: one.cluster.shared_usage().others, what="a knows what b has asked")
        assert one.cluster.shared_usage().gateways == 2
        await until(lambda: one.cluster.alerts.others == {"b": b"b"}, what="a knows b's alerts")

        one.probed()
        for is_up in (True, False):
            one.clock.forward(1)
            two.clock.forward(1)
            two.probed(ok=is_up)
            await until(lambda is_up=is_up: one.seen if is_up else one.to_probe, what="a has heard of it")
        assert {each.node_id for each in one.seen} == set(one.to_probe) < {node.id for node in NODES}
        assert one.cluster.document().probes_left_to_others == 0
        assert not one.cluster.faults


async def test_dead_gateways_keep_their_slot_in_haproxy_and_lead_nothing(
    pair: tuple[Gateway, Gateway],
) -> None:
    cluster = pair[0].cluster
    await cluster.membership.gateways.update(
        [
            Member(id="a", address="192.0.2.1", port=1, peers="192.0.2.1:7"),
            Member(
                id="b", address="192.0.2.2", port=1, peers="192.0.2.2:7", alive=False, policies={"iri": "x"}
            ),
            Member(id="c", address="192.0.2.3", port=1, peers="host:7", fault="it cannot"),
        ]
    )
    assert cluster.live_gateways() == {"a", "c"}
    assert not cluster.sharing().listen  # never without a certificate
    await cluster.start()
    assert [(each.name, each.tls) for each in cluster.sharing().others] == [("b", False)]
    rows = {row.name: row for row in cluster.document().gateways}
    assert (rows["b"].differs, rows["b"].fault, rows["c"].fault) == (("iri",), None, "it cannot")
    for holder, leads, turn in (("a", True, 0), ("c", False, 1), ("b", False, PARTITIONED_RANK)):
        cluster._lease = cast(Lease, SimpleNamespace(holder=holder))
        assert (cluster.leads("x"), cluster.rank("x")) == (leads, turn)
    assert PARTITIONED_RANK > 1
