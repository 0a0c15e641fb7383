from __future__ import annotations

import os
from collections.abc import AsyncIterator

import aiohttp
import pytest
from aiohttp import web

from nodegate.errors import BadDocument, Malformed, NotFound, Unavailable
from nodegate.lab.control import Control
from nodegate.lab.lab import Lab
from nodegate.lab.load import GET_NODE_INFO, IRI_HEADERS
from nodegate.lab.process import LabProcess, RemoteLab
from support import free_port


@pytest.fixture
async def remote(lab: Lab) -> AsyncIterator[RemoteLab]:
    await lab.start(1)
    control = Control(lab)
    yield RemoteLab(await control.start())
    await control.stop()


async def test_everything_that_a_lab_does_can_be_done_from_afar(remote: RemoteLab, lab: Lab) -> None:
    assert [node["id"] for node in await remote.nodes()] == ["iri-1"]
    assert (await remote.fault("iri-1", "slow", seconds=1.5))["fault"] == {"fault": "slow", "seconds": 1.5}
    assert (await remote.heal("iri-1"))["fault"] is None
    added = await remote.add("evm")
    assert (added.id, added.kind) == ("evm-2", "evm")
    assert (await remote.node(added.id))["url"] == added.url
    await remote.remove(added.id)
    assert len(lab.nodes) == 1


async def test_errors_come_back_as_they_were_raised(remote: RemoteLab) -> None:
    with pytest.raises(NotFound, match="no node 'x'"):
        await remote.heal("x")
    with pytest.raises(BadDocument):
        await remote.fault("iri-1", "lag", milestones=-1)


async def test_a_lab_that_is_not_there_is_unavailable() -> None:
    with pytest.raises(Unavailable, match="no lab responds at"):
        await RemoteLab(f"http://127.0.0.1:{free_port()}").nodes()


@pytest.mark.parametrize("body", ["hello", "[]"])
async def test_another_service_on_the_control_port_is_detected(body: str) -> None:
    async def answer(request: web.BaseRequest) -> web.Response:
        return web.Response(text=body, content_type="text/html" if body == "hello" else "application/json")

    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    with pytest.raises(Malformed, match="not a lab's control port"):
        await RemoteLab(f"http://127.0.0.1:{runner.addresses[0][1]}").nodes()
    await runner.cleanup()


async def test_a_lab_in_a_child_serves_is_switched_and_ends() -> None:
    async with (
        await LabProcess.start(2, arguments=["--interval", "0.2", "--seed", "child"]) as child,
        aiohttp.ClientSession(headers=IRI_HEADERS) as session,
    ):
        assert [node.id for node in child.nodes] == ["iri-1", "iri-2"]
        async with session.post(child.nodes[0].url, data=GET_NODE_INFO) as response:
            assert (await response.json(content_type=None))["appName"] == "IRI"
        await child.remote.fault("iri-2", "refuse")
        with pytest.raises(aiohttp.ClientConnectorError):
            await session.post(child.nodes[1].url, data=GET_NODE_INFO)
        await child.remote.heal("iri-2")
        async with session.post(child.nodes[1].url, data=GET_NODE_INFO) as response:
            assert response.status == 200
        assert (await child.remote.node("iri-1"))["requests"] == {"getNodeInfo": 1}
        pid = child.pid
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
    await child.stop()


async def test_a_child_that_cannot_start_says_why() -> None:
    with pytest.raises(Unavailable, match=r"release '9'"):
        await LabProcess.start(1, arguments=["--release", "9"])
