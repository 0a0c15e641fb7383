"""Every request has one line in the access log, or is counted as lost."""

from __future__ import annotations

import asyncio
import json

import pytest

from nodegate.haproxy.runtime import logpipe
from support import until
from support.dataplane.dataplane_support import Rig, call, server
from support.gateway import Gateway, flowing, quick_lab

pytestmark = pytest.mark.scenario

CLIENTS = 8
REQUESTS = 15


async def send_requests(rig: Rig, path: str, count: int) -> None:
    async with rig.client() as client:
        for _ in range(count):
            await client.send("GET", path)


async def test_a_full_pipe_stalls_no_request_and_its_lost_lines_are_counted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(logpipe, "PIPE_BYTES", 4096)
    async with Rig() as rig:
        await rig.driver.running()
        await asyncio.gather(*(send_requests(rig, "/more", REQUESTS) for _ in range(CLIENTS)))

        async def is_accounted_for() -> bool:
            await rig.driver.running()
            return len(rig.lines()) + rig.driver.access_log.lost_lines() == CLIENTS * REQUESTS

        await until(is_accounted_for, what="each line is written or counted")
        lost = rig.driver.access_log.lost_lines()
        assert any(f"dropped {lost} lines" in note for note in rig.driver.notes())


async def test_a_replaced_worker_logs_its_last_requests() -> None:
    async with Rig() as rig, rig.client() as client:
        node = await rig.node("one")
        await rig.add(server(node))
        node.gate.clear()
        pending = asyncio.create_task(client.send("POST", "/slow", call("getNodeInfo")))
        await until(lambda: node.requests, what="the request reaches the node")
        assert await rig.reload() == ()
        node.gate.set()
        assert (await pending).status == 200
        (line,) = await until(rig.lines, what="the request is logged")
        assert line["path"] == "/slow"


async def test_status_says_how_far_back_the_log_reaches() -> None:
    async with quick_lab() as lab, Gateway(await lab.start(1), trusted=True) as gateway:
        await gateway.until_serving("iri-1")
        async with gateway.load() as stream:
            await flowing(stream)
        status = await gateway.until_status(lambda status: status["access_log"], "knows the log")
        assert 0 < status["access_log"]["reach_seconds"] <= status["uptime_seconds"] + 1

        line = json.loads((gateway.state / "access.log").read_text().partition("\n")[0])
        (gateway.state / "access.log.1").write_text(
            json.dumps({**line, "time": "2020-01-01T00:00:00.000Z"}) + "\n"
        )
        reach = (await gateway.cli("status", "--json")).json["access_log"]
        assert reach["since"].startswith("2020-01-01T00:00:00")
        assert reach["text"] in (await gateway.cli("status")).out
