"""The HAProxies that people have, from the oldest that nodegate takes to the newest: all that matters works on each."""

from __future__ import annotations

import asyncio
import os
import subprocess
from pathlib import Path

import aiohttp
import pytest

from nodegate.haproxy.runtime.binary import Binary, find_haproxy
from nodegate.model import ChangeKind, FleetHealth, Instant, NodeHealth, Status
from support import until
from support.dataplane.dataplane_support import WEBSOCKET, Rig, call, drained, resting, server
from support.dataplane.haproxies import ALL_VERSIONS, haproxy
from support.gateway import QUICK, Gateway, flowing, quick_lab, served_by, unharmed

pytestmark = [pytest.mark.scenario, pytest.mark.timeout(900)]


def words_on(config: Path, binary: Binary) -> str:
    """What HAProxy says when it reads that configuration."""
    done = subprocess.run(
        [binary.path, "-c", "-f", config],
        env=binary.full_environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=True,
    )
    return done.stdout.strip()


@pytest.mark.parametrize("name", ALL_VERSIONS)
async def test_requests_the_guard_hot_changes_a_reload_and_a_crash(name: str) -> None:
    program = haproxy(name)
    chosen = f'[gateway]\nhaproxy = "{program}"\n'
    async with quick_lab() as lab:
        await lab.start(3)
        async with Gateway(lab.nodes[:1], toml=chosen + QUICK) as gateway:
            await gateway.until_serving("iri-1")
            binary = find_haproxy(program)
            assert binary.version.startswith(ALL_VERSIONS[name])
            assert f"started HAProxy {binary.version}" in gateway.log

            async with aiohttp.ClientSession() as client:
                body = {"command": "interruptAttachingToTangle"}
                async with client.post(
                    gateway.url, json=body, headers={"X-IOTA-API-Version": "1"}
                ) as response:
                    assert (response.status, response.headers["X-Nodegate-Rule"]) == (403, "method-denied")

            async with gateway.load() as stream:
                await flowing(stream)
                for node, pool in zip(lab.nodes[1:], ("main", "second"), strict=True):
                    document = {"id": node.id, "url": node.url, "kind": "iri", "pool": pool}
                    await gateway.api("POST", "/api/v1/nodes", document)
                    await gateway.until_serving(node.id)
                await served_by(stream, "iri-1", "iri-2")
            unharmed(stream.report())
            assert gateway.log.count("reloading HAProxy: ") == 1

            before = gateway.haproxy_pids
            gateway.kill_haproxy()
            await until(lambda: gateway.haproxy_pids and gateway.haproxy_pids != before)
            async with gateway.load() as stream:
                await served_by(stream, "iri-1", "iri-2")

            assert words_on(gateway.state / "haproxy" / "haproxy.cfg", binary) in {
                "",
                "Configuration file is valid",
            }
            assert "config :" not in (gateway.state / "haproxy" / "haproxy.log").read_text()


@pytest.mark.parametrize("name", ALL_VERSIONS)
async def test_clients_of_a_node_that_hangs_go_to_another_one_and_none_gets_an_error(name: str) -> None:
    program = haproxy(name)
    async with Rig({"gateway": {"haproxy": program}}) as rig:
        hangs = await rig.node("hangs")
        well = await rig.node("well")
        verdict = NodeHealth(node_id="hangs", status=Status.DOWN, since=Instant(0.0), rules=("timeout",))

        async def let_go(at: float) -> dict[str, int]:
            routing = (await rig.driver.running()).routing
            health = FleetHealth(nodes={"hangs": verdict})
            return dict(await rig.driver.streams.run(routing, health, rig.shape, Instant(at)))

        await rig.add(server(hangs))
        async with rig.client() as subscriber, rig.client() as reader, rig.client() as writer:
            assert (await subscriber.send(headers=WEBSOCKET)).status == 101
            hangs.gate.clear()
            read = asyncio.create_task(reader.send("POST", "/", call("getNodeInfo")))
            write = asyncio.create_task(writer.send("POST", "/", call("attachToTangle")))
            await until(lambda: len(hangs.requests) == 3, what="the node has all requests")
            await rig.add(server(well))
            assert await let_go(0.0) == {}

            await rig.do(ChangeKind.SET_STATE, resting(server(hangs)))
            assert await let_go(1.0) == {"hangs": 1}
            assert await subscriber.reader.read() == b""
            assert (await read).status == 200
            assert len(well.requests) == 1
            hangs.gate.set()  # what must not be sent twice has waited
            assert [(await each).status for each in (read, write)] == [200, 200]

        async with rig.client() as subscriber:
            assert (await subscriber.send(headers=WEBSOCKET)).status == 101
            await rig.do(ChangeKind.SET_STATE, drained(server(well)))
            timeout = rig.settings.pool("main").drain_timeout
            assert [await let_go(at) for at in (10.0, 9.0 + timeout)] == [{"well": 1}, {"well": 1}]
            subscriber.writer.write(b"x")
            assert await subscriber.reader.readexactly(1) == b"x"
            await let_go(10.0 + timeout)
            assert await subscriber.reader.read() == b""


@pytest.mark.parametrize("name", ["debian-13", "debian-experimental"])
async def test_a_running_haproxy_serves_on_when_nodegate_comes_to_prefer_another(
    monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """As after an upgrade: Debian's HAProxy checks the configuration, and the running 2.8 loads it."""
    debians = haproxy(name)
    version = ALL_VERSIONS[name]
    monkeypatch.setenv("PATH", str(haproxy("wheel").parent), prepend=os.pathsep)
    async with quick_lab() as lab:
        first, second = await lab.start(2)
        async with Gateway([first]) as gateway:
            await gateway.until_serving(first.id)
            master = gateway.haproxy_pids[0]
            monkeypatch.setenv("PATH", str(debians.parent), prepend=os.pathsep)
            async with gateway.load() as stream:
                await flowing(stream)
                await gateway.restart()
                document = {"id": second.id, "url": second.url, "kind": "iri", "pool": "second"}
                await gateway.api("POST", "/api/v1/nodes", document)
                await gateway.until_serving(second.id)
                await flowing(stream)
            unharmed(stream.report())
            assert "reloading HAProxy: " in gateway.log
            assert gateway.haproxy_pids[0] == master
            assert f"Restart it at a quiet time to switch to {version}" in gateway.log

            gateway.kill_haproxy()
            await until(
                lambda: f"started HAProxy {version}" in gateway.log, what="the next HAProxy is Debian's"
            )
            async with gateway.load() as stream:
                await served_by(stream, first.id)


async def test_haproxy_3_moves_a_request_from_a_suspected_node_before_the_verdict() -> None:
    async with Rig({"gateway": {"haproxy": haproxy("debian-13")}}) as rig:
        hangs = await rig.node("hangs")
        well = await rig.node("well")
        await rig.add(server(hangs))
        await rig.driver.streams.run(
            (await rig.driver.running()).routing, FleetHealth(), rig.shape, Instant(0.0)
        )
        await rig.driver.streams.suspect({"hangs"})
        hangs.gate.clear()
        async with rig.client() as reader:
            read = asyncio.create_task(reader.send("POST", "/", call("getNodeInfo")))
            await until(lambda: hangs.requests, what="the node has the request")
            await rig.add(server(well))
            assert (await read).status == 200
        assert (len(hangs.requests), len(well.requests)) == (1, 1)
        hangs.gate.set()
