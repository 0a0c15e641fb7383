"""The catalogue as it changes: on a real agent, and on a server whose index falls."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest
from aiohttp import web

from nodegate.daemon.clock import SteadyClock
from nodegate.errors import Unavailable
from nodegate.model import Seconds
from nodegate.nodes.catalog import Catalog, Instance
from nodegate.nodes.consul import damper
from nodegate.nodes.consul.budget import BURST_SECONDS, CPU_SHARE, MIN_COST_SECONDS
from nodegate.nodes.consul.damper import Damper
from nodegate.nodes.consul.watch import CatalogWatch
from nodegate.store.consul.client import ConsulClient
from support import TEST_TIMEOUT, until
from support.cluster.consul import ConsulAgent, consul_binary


@pytest.fixture(scope="module")
def agent() -> Iterator[ConsulAgent]:
    consul_binary()
    with ConsulAgent() as agent:
        yield agent


@pytest.fixture
async def watch(agent: ConsulAgent) -> AsyncIterator[CatalogWatch]:
    for service_id in agent.get("/v1/agent/services"):
        agent.deregister(service_id)
    async with ConsulClient((agent.url,)) as client:
        watch = CatalogWatch(client, SteadyClock(), damper=Damper(client, hold=Seconds(0.0)))
        yield watch
        await watch.close()


def ttl(name: str, status: str = "passing") -> dict[str, str]:
    return {"CheckID": name, "TTL": "600s", "Status": status}


async def seen(watch: CatalogWatch, condition: Callable[[Catalog], object]) -> Catalog:
    """The catalogue, once `condition` holds of it; `changed` brings every step."""
    async with asyncio.timeout(TEST_TIMEOUT):
        catalog = watch.catalog or await watch.read()
        while not condition(catalog):
            catalog = await watch.changed()
        return catalog


def by_id(catalog: Catalog) -> dict[str, Instance]:
    return {one.id: one for one in catalog.instances}


async def test_a_registered_instance_is_read_with_all_relevant_fields(
    agent: ConsulAgent, watch: CatalogWatch
) -> None:
    agent.register(
        "iri",
        "i1",
        Address="10.1.2.3",
        Port=14265,
        Tags=["urlprefix-/"],
        Meta={"k": "v"},
        Weights={"Passing": 9, "Warning": 2},
        Check=ttl("c1", "warning"),
    )
    one = by_id(await watch.read())["i1"]
    assert (one.service, one.address, one.port, one.tags, one.meta) == (
        "iri",
        "10.1.2.3",
        14265,
        ("urlprefix-/",),
        {"k": "v"},
    )
    assert (one.weights_passing, one.node, one.datacenter) == (9, agent.node, "dc1")
    assert [(check.id, check.status) for check in one.checks] == [("c1", "warning")]
    assert [check.id for check in one.node_checks] == ["serfHealth"]


async def test_every_kind_of_change_is_seen(agent: ConsulAgent, watch: CatalogWatch) -> None:
    agent.register("a", "a1", Port=1, Check=ttl("ca"))
    agent.register("b", "b1", Port=1)
    await seen(watch, lambda catalog: len(catalog.instances) == 2)
    agent.say("ca", "critical", "lost")
    changed = by_id(await seen(watch, lambda catalog: by_id(catalog)["a1"].checks[0].status == "critical"))
    assert changed["a1"].checks[0].output == "lost"
    agent.register("b", "b1", Port=1, Meta={"new": "meta"})
    await seen(watch, lambda catalog: by_id(catalog)["b1"].meta)
    agent.register("b", "b1", Port=2)
    await seen(watch, lambda catalog: by_id(catalog)["b1"].port == 2)
    agent.register("b", "b1", Port=2, Tags=["t"])
    await seen(watch, lambda catalog: by_id(catalog)["b1"].tags == ("t",))
    agent.register("b", "b2", Port=3)
    await seen(watch, lambda catalog: "b2" in by_id(catalog))
    agent.put("/v1/agent/service/maintenance/b2?enable=true&reason=x")
    await seen(watch, lambda catalog: by_id(catalog)["b2"].checks)
    agent.deregister("a1")
    assert by_id(await seen(watch, lambda catalog: "a1" not in by_id(catalog))).keys() == {"b1", "b2"}
    agent.deregister("b2")
    await seen(watch, lambda catalog: by_id(catalog).keys() == {"b1"})


async def test_a_change_of_one_check_leaves_all_other_instances_the_same_objects(
    agent: ConsulAgent, watch: CatalogWatch
) -> None:
    for number in range(5):
        agent.register(f"s{number}", Port=1, Check=ttl(f"c{number}"))
    before = by_id(await seen(watch, lambda catalog: len(catalog.instances) == 5))
    agent.say("c3", "warning")
    after = by_id(await seen(watch, lambda catalog: by_id(catalog)["s3"].checks[0].status == "warning"))
    assert [name for name in before if after[name] is not before[name]] == ["s3"]


async def test_hundreds_of_services_at_once_are_all_seen(agent: ConsulAgent, watch: CatalogWatch) -> None:
    await watch.read()
    seeing = asyncio.create_task(seen(watch, lambda catalog: len(catalog.instances) == 200))
    await asyncio.to_thread(
        lambda: [
            agent.register(f"many{number}", Port=number, Check=ttl(f"m{number}")) for number in range(200)
        ]
    )
    assert {one.port for one in (await seeing).instances} == set(range(200))


async def test_services_that_vanish_in_succession_are_held_with_their_checks_by_every_gateway(
    agent: ConsulAgent, watch: CatalogWatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("GROUP_WINDOW", "MAX_GROUP_WAIT"):  # a busy machine may take longer from one to the next
        monkeypatch.setattr(damper, name, Seconds(TEST_TIMEOUT))
    count = 30
    for number in range(count):
        agent.register(f"s{number}", Port=1, Check=ttl(f"c{number}"))
    agent.register("gateway", Port=1, Check=ttl("g"))  # it is none of what may vanish
    seen: list[int] = []
    async with ConsulClient((agent.url,)) as client:

        def is_counted(one: Instance) -> bool:
            return one.service != "gateway"

        watches = [
            CatalogWatch(client, SteadyClock(), damper=Damper(client, hold=Seconds(600.0), counts=is_counted))
            for _ in range(5)
        ]

        async def follow(one: CatalogWatch) -> None:
            catalog = await one.read()
            while True:
                seen.append(sum(bool(each.checks) for each in catalog.instances if each.id != "gateway"))
                catalog = await one.changed()

        def keeps_all(one: CatalogWatch) -> bool:
            return f"{count} of {count} service" in " ".join(one.notes)

        following = [asyncio.create_task(follow(one)) for one in watches]
        await until(lambda: seen.count(count) >= len(watches), what="all know all services")
        await asyncio.to_thread(lambda: [agent.deregister(f"s{number}") for number in range(count)])
        for one in watches:
            await until(
                partial(keeps_all, one),
                what="all are kept",
            )
        for task in following:
            task.cancel()
        await asyncio.gather(*following, return_exceptions=True)
        for one in watches:
            await one.close()
    assert set(seen) == {count}


async def test_services_that_are_taken_out_one_by_one_go_each_within_seconds(
    agent: ConsulAgent, watch: CatalogWatch
) -> None:
    for number in range(4):
        agent.register(f"s{number}", Port=1, Check=ttl(f"c{number}"))
    async with ConsulClient((agent.url,)) as client:
        careful = CatalogWatch(client, SteadyClock(), damper=Damper(client, hold=Seconds(600.0)))
        await careful.read()
        for number in range(4):
            agent.deregister(f"s{number}")
            await seen(careful, lambda catalog, number=number: len(catalog.instances) == 3 - number)
            assert careful.notes == ()
        await careful.close()


async def test_instances_missing_after_consul_lost_data_stay_until_they_return_or_are_confirmed(
    agent: ConsulAgent, watch: CatalogWatch
) -> None:
    for number in range(2):
        agent.register(f"s{number}", Port=1, Check=ttl(f"c{number}"))
    sound = True

    async def intact() -> bool:
        return sound

    async with ConsulClient((agent.url,)) as client:
        careful = CatalogWatch(client, SteadyClock(), damper=Damper(client, hold=Seconds(0.0), intact=intact))
        await careful.read()
        sound = False
        agent.deregister("s0")
        agent.deregister("s1")
        await until(lambda: _lost(careful, {"s0", "s1"}), what="both are lost")
        agent.register("s0", Port=1, Check=ttl("c0"))
        await until(lambda: _lost(careful, {"s1"}), what="one is back")
        assert by_id(await careful.read()).keys() == {"s0", "s1"}
        await careful.confirm()
        assert by_id(await careful.read()).keys() == {"s0"}
        await careful.close()


async def _lost(watch: CatalogWatch, names: set[str]) -> bool:
    await watch.read()
    return {name for _, name in watch.damper.lost} == names


async def test_waiting_can_be_cancelled_and_goes_on(agent: ConsulAgent, watch: CatalogWatch) -> None:
    await watch.read()
    for _ in range(3):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(watch.changed(), 0.1)
    agent.register("late", Port=1)
    await seen(watch, lambda catalog: "late" in by_id(catalog))


async def test_only_wanted_services_are_fetched(agent: ConsulAgent, watch: CatalogWatch) -> None:
    agent.register("mine", Port=1)
    agent.register("theirs", Port=1, Check=ttl("t"))
    async with ConsulClient((agent.url,)) as client:
        only = CatalogWatch(client, SteadyClock(), lambda name: name == "mine")
        assert by_id(await only.read()).keys() == {"mine"}
        await only.close()


class FakeConsul:
    """One service with one check, whose index a test may set back; blocks as Consul does."""

    def __init__(self) -> None:
        self.index = 100
        self.status = "passing"
        self.port = 1
        self.news = asyncio.Condition()
        self.asked: list[str] = []
        self.broken = False
        self.gone = False
        self.overtaken: int | None = None  # what answers say that were long on their way

    async def answer(self, request: web.Request) -> web.Response:
        self.asked.append(request.path)
        after = int(parse_qs(urlsplit(str(request.rel_url)).query).get("index", ["0"])[0])
        async with self.news:
            # As Consul: an index beyond its own waits too, until the next change.
            await self.news.wait_for(lambda: self.broken or self.index > after or after == 0 or self.reset)
        if self.broken:
            return web.Response(status=500, text="No cluster leader")
        late = self.overtaken is not None and "consistent" not in request.query
        return web.Response(
            text=json.dumps(self.body(request.path)),
            headers={
                "X-Consul-Index": str(self.overtaken if late else self.index),
                "X-Consul-KnownLeader": "true",
                "X-Consul-LastContact": "0",
            },
        )

    reset = False

    async def change(self, **values: Any) -> None:
        async with self.news:
            for name, value in values.items():
                setattr(self, name, value)
            self.news.notify_all()

    def body(self, path: str) -> Any:
        if path.startswith("/v1/health"):
            common = {"Node": "n", "Output": "", "ModifyIndex": 5, "CreateIndex": 5}
            own = {"CheckID": "c", "Name": "c", "Status": self.status, "ServiceID": "a", "ServiceName": "a"}
            return [
                *([] if self.gone else [{**common, **own}]),
                {
                    **common,
                    "CheckID": "serfHealth",
                    "Name": "s",
                    "Status": "passing",
                    "ServiceID": "",
                    "ServiceName": "",
                },
            ]
        if path == "/v1/catalog/services":
            return {"consul": []} if self.gone else {"consul": [], "a": []}
        if path == "/v1/catalog/nodes":
            return [{"Node": "n"}]
        if self.gone:
            return []
        service = {
            "ServiceID": "a",
            "ServiceName": "a",
            "ServiceTags": [],
            "ServiceAddress": "",
            "ServicePort": self.port,
        }
        return [{"Node": "n", "Address": "10.0.0.1", "ServiceMeta": {}, "ModifyIndex": 5, **service}]


@pytest.fixture
async def fake() -> AsyncIterator[tuple[FakeConsul, CatalogWatch]]:
    consul = FakeConsul()
    app = web.Application()
    app.router.add_get("/{path:.*}", consul.answer)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    host, port = runner.addresses[0][:2]
    async with ConsulClient((f"http://{host}:{port}",)) as client:
        watch = CatalogWatch(client, SteadyClock())
        yield consul, watch
        await watch.close()
    await runner.cleanup()


async def test_an_index_that_falls_is_taken_for_another_history(
    fake: tuple[FakeConsul, CatalogWatch],
) -> None:
    consul, watch = fake
    await watch.read()
    waiting = asyncio.create_task(watch.changed())
    await until(lambda: len(consul.asked) >= 5, what="it waits")
    await consul.change(index=3, status="critical", port=2, reset=True)
    found = by_id(await asyncio.wait_for(waiting, TEST_TIMEOUT))["a"]
    while found.port != 2:
        found = by_id(await asyncio.wait_for(watch.changed(), TEST_TIMEOUT))["a"]
    assert (found.checks[0].status, found.port) == ("critical", 2)
    await consul.change(index=4, status="warning", reset=False)
    assert by_id(await asyncio.wait_for(watch.changed(), TEST_TIMEOUT))["a"].checks[0].status == "warning"


async def test_an_out_of_order_response_does_not_indicate_lost_data(
    fake: tuple[FakeConsul, CatalogWatch],
) -> None:
    consul, watch = fake
    await watch.read()
    await consul.change(index=102, gone=True, overtaken=99)
    await watch.read()
    assert watch.damper.lost == frozenset()

    async def is_gone() -> bool:
        return not (await watch.read()).instances

    await until(is_gone, what="the service counts as gone")


async def test_a_leader_that_is_lost_raises_and_leaves_what_was_known(
    fake: tuple[FakeConsul, CatalogWatch],
) -> None:
    consul, watch = fake
    before = await watch.read()
    await consul.change(broken=True)
    for call in (watch.read, watch.changed):
        with pytest.raises(Unavailable, match="No cluster leader"):
            await call()
    assert watch.catalog == before
    await consul.change(broken=False, index=101, port=9)
    assert by_id(await watch.read())["a"].port == 9


async def test_an_index_that_moves_without_a_change_does_not_spin(
    fake: tuple[FakeConsul, CatalogWatch],
) -> None:
    consul, watch = fake
    await watch.read()
    began = time.monotonic()
    waiting = asyncio.create_task(watch.changed())

    async def moving() -> bool:
        await consul.change(index=consul.index + 1)
        return consul.index > 100 + moves

    moves = 1500
    await until(moving, every=0.001, what=f"the index has moved {moves} times")
    rounds = (BURST_SECONDS + CPU_SHARE * (time.monotonic() - began)) / MIN_COST_SECONDS
    assert len(consul.asked) < 4 * rounds + 10  # two reads that wait, and two that look what has changed
    assert not waiting.done()
    waiting.cancel()
