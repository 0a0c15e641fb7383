"""A beacon node that keeps too few data columns lacks blobs, whichever status its software has for that."""

from __future__ import annotations

from typing import Any

import aiohttp
import pytest

from nodegate.lab.http1 import Request
from nodegate.lab.lab import Lab, LabOptions
from nodegate.lab.outcomes import Reply
from nodegate.lab.server import NodeServer
from nodegate.model import Instant
from support import until
from support.gateway import Gateway, ids

pytestmark = pytest.mark.scenario

LIGHTHOUSE = "Insufficient data columns to reconstruct blobs: required 64, but only 4 were found."
LODESTAR = "Custody group count of 4 is not sufficient to serve blobs, must custody at least 64 data columns"
PRYSM = "Not found: the node does not custody enough data columns to reconstruct blobs"
LACKS = [
    (500, f"INTERNAL_SERVER_ERROR: {LIGHTHOUSE}"),
    (400, f"BAD_REQUEST: {LIGHTHOUSE}"),
    (503, LODESTAR),
    (404, PRYSM),
]


def serve_blobs(node: NodeServer, status: int, document: object) -> None:
    dispatch = node.simulated.dispatch

    def changed(request: Request, now: Instant) -> Any:
        if "/blob" in request.target:
            return "blobs", Reply(status=status, document=document)
        return dispatch(request, now)

    node.simulated.dispatch = changed


async def statuses(gateway: Gateway) -> set[int]:
    """Those that 20 clients get on both routes."""
    found = set()
    for client in range(1, 21):
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(local_addr=(f"127.0.1.{client}", 0))
        ) as own:
            for route in ("blobs", "blob_sidecars"):
                async with own.get(f"{gateway.url}/eth/v1/beacon/{route}/head") as response:
                    found.add(response.status)
    return found


@pytest.mark.parametrize(("status", "message"), LACKS, ids=[str(status) for status, _ in LACKS])
async def test_blobs_come_from_the_one_node_that_has_them_and_the_others_stay_up(
    status: int, message: str
) -> None:
    async with Lab(LabOptions()) as lab:
        *lacking, complete = await lab.start(5, "beacon")
        serve_blobs(complete, 200, {"data": ["0x00"] * 9})
        for node in lacking:
            serve_blobs(node, status, {"code": status, "message": message})
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            assert await statuses(gateway) == {200}
            serve_blobs(complete, status, {"code": status, "message": message})
            assert await statuses(gateway) == {status}
            assert {row["status"] for row in (await gateway.nodes()).values()} == {"up"}
            if status == 500:

                async def outcomes() -> str:
                    shown = (await gateway.cli("nodes", "show", lacking[0].id)).out
                    return shown if "blobs" in shown else ""

                shown = await until(outcomes, what="the node's calls are counted")
                assert "pruned" in shown
                assert "internal" not in shown
