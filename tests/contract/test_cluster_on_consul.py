"""The cluster's parts against a real Consul: what one gateway writes, the other obeys."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from nodegate.base.documents import Document, parse
from nodegate.daemon.cluster.bans import SharedBans
from nodegate.daemon.cluster.exchange import Exchange, shared_secret
from nodegate.daemon.cluster.link import Link
from nodegate.daemon.cluster.members import Member, instance_id
from nodegate.daemon.cluster.membership import KnownGateways, Membership
from nodegate.daemon.cluster.policies import SharedPolicies
from nodegate.daemon.cluster.shared_probes import ProbeReport, SharedProbes
from nodegate.errors import Conflict, Refused, Unavailable
from nodegate.model import Instant, Node, Observation, Reading, Seconds
from nodegate.settings.sections import ClusterSettings
from nodegate.store.consul.client import ConsulClient
from nodegate.store.consul.keys import KeyValues
from support import free_port, until
from support.cluster.consul import ConsulAgent
from support.daemon.daemon_double import MemoryFirewall, MemoryPolicies, SetClock

Job = Callable[[], Awaitable[None]]


@pytest.fixture(scope="module")
def consul() -> Iterator[ConsulAgent]:
    with ConsulAgent() as agent:
        yield agent


@pytest.fixture
async def client(consul: ConsulAgent) -> AsyncIterator[ConsulClient]:
    consul.call("DELETE", "/v1/kv/nodegate/?recurse")
    async with ConsulClient((consul.url,)) as found:
        yield found


@asynccontextmanager
async def running(*jobs: Job) -> AsyncIterator[None]:
    tasks = [asyncio.ensure_future(job()) for job in jobs]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


# ---- policies ------------------------------------------------------------------------------------------


def document(text: str = "[methods.getTips]\ndeny = true\n") -> Document:
    return parse(f'kind = "iri"\n{text}', file="mine.toml")


def shared(client: ConsulClient, me: str, *kinds: str) -> tuple[SharedPolicies, MemoryPolicies]:
    local = MemoryPolicies(*(kinds or ("iri",)))
    return SharedPolicies(local, KeyValues(client), me=me, clock=SetClock(), changed=lambda: None), local


def held(local: MemoryPolicies) -> Document:
    """The operator's active document."""
    own = local.documents["iri"]
    assert own is not None
    return own


async def until_has(local: MemoryPolicies, text: str | None) -> None:
    def holds() -> bool:
        own = local.documents["iri"]
        return (own.text if own is not None else None) == text

    await until(holds, what="the document is active")


async def test_a_document_applied_on_one_gateway_reaches_the_others(client: ConsulClient) -> None:
    (one, first) = shared(client, "a")
    (two, second) = shared(client, "b")
    async with running(one.follow, two.follow):
        await one.put("iri", document())
        await until_has(second, document().text)
        assert held(second).file == "mine.toml"
        await two.put("iri", None)
        await until_has(first, None)


async def test_a_gateway_that_starts_later_adopts_the_active_policy(client: ConsulClient) -> None:
    one, _ = shared(client, "a")
    async with running(one.follow):
        await one.put("iri", document())
    late, local = shared(client, "b")
    async with running(late.follow):
        await until_has(local, document().text)


async def test_a_gateway_cannot_replace_a_document_that_it_has_not_seen(client: ConsulClient) -> None:
    (one, _) = shared(client, "a")
    (two, second) = shared(client, "b")
    await one.put("iri", document())
    with pytest.raises(Conflict, match="on gateway a"):
        await two.put("iri", document("[methods.getPeers]\ndeny = true\n"))
    assert held(second).text == document().text
    await two.put("iri", document("[methods.getNeighbors]\ndeny = true\n"))
    with pytest.raises(Conflict, match="on gateway b"):
        await one.put("iri", None)


async def test_a_policy_that_haproxy_refuses_is_not_published(client: ConsulClient) -> None:
    one, local = shared(client, "a")
    local.refusal = "no"
    with pytest.raises(Refused):
        await one.put("iri", document())
    assert await KeyValues(client).get("nodegate/policies/iri") is None


async def test_without_consul_nothing_is_changed_here_either() -> None:
    async with ConsulClient((f"http://127.0.0.1:{free_port()}",)) as nowhere:
        one, local = shared(nowhere, "a")
        with pytest.raises(Unavailable):
            await one.put("iri", document())
        assert local.documents["iri"] is None


async def test_a_gateway_that_cannot_take_over_goes_on_and_tries_again(client: ConsulClient) -> None:
    (one, _) = shared(client, "a")
    (two, second) = shared(client, "b")
    second.refusal = "HAProxy is not in the mood"
    async with running(two.follow):
        await one.put("iri", document())
        await until(lambda: any("mood" in fault for fault in two.faults), what="it says so")
        assert second.documents["iri"] is None
        second.refusal = None
        await until_has(second, document().text)
        await until(lambda: not two.shared_faults, what="it is well again")


async def test_a_kind_that_comes_later_gets_its_policy(client: ConsulClient) -> None:
    (one, _) = shared(client, "a")
    (two, second) = shared(client, "b", "evm")
    async with running(two.follow):
        await one.put("iri", document())
        second.documents["iri"] = None
        await until_has(second, document().text)
        assert two.shared_faults == ()


async def test_a_damaged_record_is_reported_and_can_be_replaced(client: ConsulClient) -> None:
    one, local = shared(client, "a")
    async with running(one.follow):
        await KeyValues(client).put("nodegate/policies/iri", b"\xff nonsense")
        await until(lambda: one.shared_faults, what="the fault is reported")
        await one.put("iri", document())
        # What it read just before may still be on its way.
        await until(lambda: one.shared_faults == (), what="it is well again")
        assert local.documents["iri"] is not None


# ---- bans ----------------------------------------------------------------------------------------------


class Wall:
    """One gateway's bans; `boot` stands for HAProxy's incarnation."""

    def __init__(self, client: ConsulClient, me: str, clock: SetClock) -> None:
        self.local = MemoryFirewall(clock)
        self.boot = 1
        self.bans = SharedBans(
            self.local,
            KeyValues(client),
            me=me,
            living=lambda: ("a", "b"),
            incarnation=lambda: self.boot,
            clock=clock,
        )

    def banned(self) -> set[str]:
        return {ban.client for ban in self.local.counts.bans}

    async def until_banned(self, *clients: str) -> None:
        await until(lambda: self.banned() == set(clients), what=f"banned are {clients}")


async def test_a_ban_and_its_end_reach_the_others(client: ConsulClient) -> None:
    clock = SetClock()
    one = Wall(client, "a", clock)
    two = Wall(client, "b", clock)
    async with running(one.bans.follow, two.bans.follow):
        await one.bans.ban("192.0.2.7", 600)
        await one.bans.ban("2001:db8::1", 600)
        await two.until_banned("192.0.2.7", "2001:db8::")
        assert await two.bans.unban("192.0.2.7")
        await one.until_banned("2001:db8::")
        assert not await two.bans.unban("192.0.2.99")


async def test_bans_come_back_when_haproxy_lost_them_and_not_when_they_are_over(client: ConsulClient) -> None:
    clock = SetClock()
    one = Wall(client, "a", clock)
    async with running(one.bans.follow):
        await one.bans.ban("192.0.2.7", 600)
        await one.bans.ban("192.0.2.8", 60)
        clock.forward(120)
        one.local.counts = MemoryFirewall(clock).counts
        one.boot = 2
        await one.until_banned("192.0.2.7")


async def test_a_ban_holds_here_at_once_and_is_written_when_consul_is_back(consul: ConsulAgent) -> None:
    clock = SetClock()
    async with ConsulClient((consul.url,), timeout=Seconds(1.0)) as client:
        one = Wall(client, "a", clock)
        two = Wall(client, "b", clock)
        consul.pause()
        try:
            await one.bans.ban("192.0.2.9", 600)
            assert one.banned() == {"192.0.2.9"}
            assert "not in the registry yet" in one.bans.faults[0]
        finally:
            consul.resume()
        async with running(one.bans.follow, two.bans.follow):
            await until(lambda: "192.0.2.9" in two.banned(), what="the other has heard")
            await until(lambda: not one.bans.faults, what="nothing is left to write")


async def test_long_expired_bans_are_removed_from_consul(client: ConsulClient) -> None:
    clock = SetClock()
    walls = Wall(client, "a", clock), Wall(client, "b", clock)
    await walls[0].bans.ban("192.0.2.7", 60)
    clock.forward(5000)
    keys = KeyValues(client)

    async def empty() -> bool:
        return not (await keys.below("nodegate/bans/")).entries

    async with running(*(wall.bans.follow for wall in walls)):
        await until(empty, what="the record is gone")
    assert walls[1].banned() == set()


# ---- membership ----------------------------------------------------------------------------------------


def known_by(name: str, folder: Path) -> KnownGateways:
    return KnownGateways(
        folder / f"{name}.json", me=name, forget_after=Seconds(3600.0), clock=SetClock(), changed=lambda: None
    )


def membership(client: ConsulClient, name: str, service: str, folder: Path, **changes: Any) -> Membership:
    member = Member(id=name, address="", port=1, version="1", started_at=Instant(1.0), **changes)
    return Membership(
        client,
        ClusterSettings(service=service, address="192.0.2.1"),
        None,
        describe=lambda: member,
        health=lambda: "",
        gateways=known_by(name, folder),
    )


async def until_alive(membership: Membership, *names: str) -> None:
    await until(
        lambda: {name for name, known in membership.gateways.members.items() if known.alive} == set(names),
        what=f"{names} live",
    )


async def test_gateways_find_each_other_and_one_that_leaves_is_remembered_as_gone(
    client: ConsulClient, tmp_path: Path
) -> None:
    service = f"gw{free_port()}"
    one, two = (membership(client, name, service, tmp_path, peers=":7") for name in "ab")
    async with running(one.watch, one.register), running(two.watch, two.register):
        await until_alive(one, "a", "b")
        await until_alive(two, "a", "b")
        assert one.gateways.members["b"].peers == "192.0.2.1:7"
        await two.leave()
        # Not only dead: Consul takes a gateway for that, too, which has said nothing for three seconds.
        await until(lambda: one.gateways.members["b"].why == "not registered any more", what="b has left")
        await until_alive(one, "a")
    assert set(known_by("a", tmp_path).members) == {"a", "b"}


async def test_a_registration_that_is_lost_is_written_again(
    client: ConsulClient, consul: ConsulAgent, tmp_path: Path
) -> None:
    service = f"gw{free_port()}"
    one = membership(client, "a", service, tmp_path)
    async with running(one.watch, one.register):
        await until_alive(one, "a")
        for _ in range(2):
            consul.deregister(instance_id(service, "a"))

            def back() -> bool:
                return bool(consul.get(f"/v1/health/service/{service}?passing"))

            await until(back, what="it is registered again")


async def test_a_list_that_cannot_be_read_leaves_everybody_known(
    client: ConsulClient, consul: ConsulAgent, tmp_path: Path
) -> None:
    service = f"gw{free_port()}"
    one, two = (membership(client, name, service, tmp_path) for name in "ab")
    async with running(one.watch, one.register, two.watch, two.register):
        await until_alive(one, "a", "b")

        def written() -> bool:
            again = known_by("a", tmp_path).members
            return {name for name, known in again.items() if known.alive} == {"a", "b"}

        await until(written, what="both stand in the file")
    async with ConsulClient((f"http://127.0.0.1:{free_port()}",)) as nowhere:
        broken = membership(nowhere, "a", service, tmp_path)
        async with running(broken.watch, broken.register):
            await until(lambda: len(broken.faults) == 2, what="both halves say so")
            await until_alive(broken, "a", "b")


# ---- shared probes--------------------------------------------------------------------------------------


async def test_the_first_gateway_makes_the_secret_and_all_have_the_same(
    client: ConsulClient, tmp_path: Path
) -> None:
    keys = KeyValues(client)
    made = await asyncio.gather(*(shared_secret(None, keys, tmp_path / f"s{n}") for n in range(4)))
    assert len(set(made)) == 1
    async with ConsulClient((f"http://127.0.0.1:{free_port()}",)) as nowhere:
        assert await shared_secret(None, KeyValues(nowhere), tmp_path / "s1") == made[0]
        with pytest.raises(Unavailable):
            await shared_secret(None, KeyValues(nowhere), tmp_path / "none")


async def test_a_secret_file_counts_before_consul(client: ConsulClient, tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_text("mine\n")
    assert await shared_secret(file, KeyValues(client), tmp_path / "s") == b"mine"
    file.write_text("\n")
    with pytest.raises(Unavailable, match=r"secret_file"):
        await shared_secret(file, KeyValues(client), tmp_path / "s")


class ExchangingGateway:
    """One gateway's exchange; `shared` are the words it heard."""

    def __init__(self, me: str, secret: bytes, address: str, others: dict[str, str]) -> None:
        self.shared_probes = SharedProbes(me=me, living=others.keys, max_age=Seconds(1e6))
        self.reports: list[ProbeReport] = []

        async def own() -> bytes:
            return secret

        self.link = Link(address, own)
        self.exchange = Exchange(
            self.shared_probes,
            link=self.link,
            addresses=lambda: others,
            on_report=lambda name, report: self.reports.append(report),
            statuses=lambda: ({f"down-at-{me}": "down"}, me),
            clock=SetClock(),
        )

    @property
    def nodes(self) -> set[str]:
        return {result.observation.node_id for report in self.reports for result in report.observations}


def pair(one: bytes, two: bytes) -> tuple[ExchangingGateway, ExchangingGateway]:
    addresses = {name: f"127.0.0.1:{free_port()}" for name in "ab"}
    return (
        ExchangingGateway("a", one, addresses["a"], {"b": addresses["b"]}),
        ExchangingGateway("b", two, addresses["b"], {"a": addresses["a"]}),
    )


def share_probes(gateway: ExchangingGateway) -> set[str]:
    """Probe many nodes at this gateway; returns the ids of those whose results it shares."""
    before = gateway.shared_probes.newest
    for number in range(1, 20):
        node = Node(id=f"n{number}", url=f"http://192.0.2.{number}:1", kind="iri")
        seen = Observation(
            node_id=node.id, at=SetClock().now(), duration=Seconds(0.1), outcome=Reading(height=number)
        )
        gateway.shared_probes.record_own(node, seen)
    assert gateway.shared_probes.newest > before
    return {
        result.observation.node_id
        for result in gateway.shared_probes.report("", SetClock().now(), None).observations
    }


async def test_two_gateways_share_their_probes() -> None:
    one, two = pair(b"s", b"s")
    async with running(
        one.exchange.serve, one.exchange.poll_others, two.exchange.serve, two.exchange.poll_others
    ):
        shared = share_probes(one)
        await until(lambda: two.nodes == shared, what="all results arrive")
        shared_back = share_probes(two)
        await until(lambda: one.nodes == shared_back, what="and back")
        assert shared | shared_back == {f"n{number}" for number in range(1, 20)}
        assert two.reports[0].not_up == {"down-at-a": "down"}
        assert all(report.not_up is None for report in two.reports[1:])


async def test_gateways_with_different_secrets_share_nothing_and_report_it() -> None:
    one, two = pair(b"s", b"other")
    async with running(
        one.exchange.serve, one.exchange.poll_others, two.exchange.serve, two.exchange.poll_others
    ):
        share_probes(one)
        for gateway, other in ((one, "b"), (two, "a")):
            await until(
                lambda e=gateway, o=other: "secret" in e.exchange.errors.get(o, ""),
                what="both say so",
            )
        assert (one.reports, two.reports) == ([], [])


async def test_a_gateway_shares_its_probes_again_when_it_is_back() -> None:
    one, two = pair(b"s", b"s")
    async with running(two.exchange.poll_others):
        await until(lambda: "a" in two.exchange.errors, what="it cannot be reached")
        async with running(one.exchange.serve):
            shared = share_probes(one)
            await until(lambda: two.nodes == shared, what="its results arrive")
            assert two.exchange.errors == {}
