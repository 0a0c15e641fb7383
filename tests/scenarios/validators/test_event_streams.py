"""A client's beacon event stream outlives its node, but not its permission."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import aiohttp
import pytest
from aiohttp import web

from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.haproxy.contract.paths import Paths
from nodegate.lab.beacon.node import EVENTS_PATH, BeaconNode
from nodegate.lab.lab import Lab
from nodegate.lab.loopback import LoopbackServer
from support import until
from support.clients.keys import add_key, calls_by_method
from support.gateway import QUICK, Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario

HEADS = f"{EVENTS_PATH}?topics=head"


class Events(LoopbackServer):
    """One node's stream: an event with its `name`, and half of another. It ends once the node `fails`."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self.name = name
        self.fails = asyncio.Event()
        self.received = ""

    def _runner(self) -> web.BaseRunner:
        return web.ServerRunner(web.Server(self._handle, handler_cancellation=True), shutdown_timeout=0.1)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        self.received += f"{request.raw_path} {request.headers}"
        if self.fails.is_set() or not request.query:
            return web.Response(status=400, text="unknown topic")
        response = web.StreamResponse(headers={"content-type": "text/event-stream"})
        await response.prepare(request)
        await response.write(f"data: {self.name}\n\ndata: half\n".encode())
        await self.fails.wait()
        return response


@asynccontextmanager
async def fleet() -> AsyncIterator[tuple[Lab, Gateway, dict[str, Events]]]:
    async with quick_lab(interval=2.0) as lab, AsyncExitStack() as stack:
        nodes = await lab.start(4, "beacon")
        streams = {node.id: await stack.enter_async_context(Events(node.id)) for node in nodes}
        for node in nodes:
            assert isinstance(node.simulated, BeaconNode)
            node.simulated.events = streams[node.id].url
        async with Gateway(nodes, toml=QUICK + "max_lag = 1000\ndrain_timeout = 0\n") as gateway:
            await gateway.until_serving(*ids(nodes))
            yield lab, gateway, streams


async def next_node(stream: aiohttp.ClientResponse) -> str:
    return (await stream.content.readuntil(b"\n\n")).decode().removeprefix("data: ").strip()


async def apply(gateway: Gateway, text: str) -> None:
    policy = gateway.home / "new.toml"
    policy.write_text(f'kind = "beacon"\n{text}')
    result = await gateway.cli("policy", "apply", str(policy))
    assert result.code == 0, result.err


async def test_a_stream_leaves_drained_dead_and_failing_nodes_and_is_billed_once() -> None:
    async with fleet() as (lab, gateway, streams), aiohttp.ClientSession() as session:
        url = await add_key(gateway, "validator")
        async with session.get(url + HEADS) as stream:
            assert [name for name in map(str.lower, stream.headers) if "nodegate" in name] == [
                "x-nodegate-node"
            ]
            visited = [await next_node(stream)]
            gateway.config.write_text(gateway.config.read_text() + '[pools.other]\nkind = "evm"\n')
            assert (await gateway.cli("reload")).code == 0
            log = gateway.state / "access.log"
            await until(lambda: '"status":204' in log.read_text(), what="the new worker admits the stream")

            await gateway.intend(visited[-1], "drain")
            visited.append(await next_node(stream))
            await lab.fault(visited[-1], "refuse")
            visited.append(await next_node(stream))
            streams[visited[-1]].fails.set()  # its probes still pass
            visited.append(await next_node(stream))
        assert sorted(visited) == sorted(streams)
        assert not any(url.rpartition("/")[2] in each.received for each in streams.values())
        assert await until(lambda: calls_by_method(gateway)) == {"events": 1}


async def test_a_stream_of_more_than_heads_ends_with_a_failed_node() -> None:
    async with fleet() as (lab, gateway, _), aiohttp.request("GET", f"{gateway.url}{HEADS},block") as stream:
        await lab.fault(await next_node(stream), "refuse")
        with pytest.raises(aiohttp.ClientPayloadError):
            await stream.content.read()


async def test_a_stream_counts_once_obeys_a_new_policy_and_opens_without_the_relay() -> None:
    async with fleet() as (_, gateway, streams), aiohttp.ClientSession() as session:
        async with session.get(gateway.url + HEADS) as stream:
            (client,) = (await gateway.api("GET", "/api/v1/clients"))["clients"]
            assert (client["concurrent"], client["cost_1m"]) == (1, 20)
            async with session.get(gateway.url + EVENTS_PATH) as refused:
                assert (refused.status, await refused.text()) == (400, "unknown topic")
            await apply(gateway, "[methods.events]\ndeny = true\n")
            with pytest.raises(aiohttp.ClientError):
                await stream.read()
        await apply(gateway, "")

        relay = await RelayProcess(Paths(directory=gateway.state / "haproxy"), lambda: True).state()
        await gateway.kill()  # or it would restart the relay
        os.kill(relay["pid"], signal.SIGKILL)
        async with aiohttp.ClientSession() as later, later.get(gateway.url + HEADS) as stream:
            assert await next_node(stream) in streams
