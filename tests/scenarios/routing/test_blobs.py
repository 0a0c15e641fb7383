"""A beacon node that keeps too few data columns lacks blobs, whichever status its software has for that."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Any

import pytest

from nodegate.lab.http1 import Request
from nodegate.lab.lab import Lab, LabOptions
from nodegate.lab.outcomes import Reply
from nodegate.lab.server import NodeServer
from nodegate.model import Instant
from support import until
from support.gateway import QUICK, ids, poll
from support.sharing import ON_FILE_LOOP, per_file
from support.site import Client, Site, site

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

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


@per_file
async def shared() -> AsyncIterator[Site]:
    async with site(Lab(LabOptions()), toml=QUICK + 'kind = "beacon"\n') as started:
        yield started


async def statuses(clients: Sequence[Client]) -> set[int]:
    """Those that the clients get on both routes."""
    paths = [f"/eth/v1/beacon/{route}/head" for route in ("blobs", "blob_sidecars")]
    return {(await client.request("GET", path)).status for client in clients for path in paths}


async def one_per_node(case: Site) -> list[Client]:
    found: dict[str, Client] = {}

    async def has_all() -> bool:
        client = case.client()
        await client.request("GET", "/eth/v1/node/version", headers={"Cache-Control": "no-cache"})
        found.setdefault(client.node, client)
        return found.keys() == set(ids(case.nodes))

    await until(has_all, what="each node has a client", every=0)
    return list(found.values())


@pytest.mark.parametrize(("status", "message"), LACKS, ids=[str(status) for status, _ in LACKS])
async def test_blobs_come_from_the_one_node_that_has_them_and_the_others_stay_up(
    shared: Site, status: int, message: str
) -> None:
    async with shared.case() as case:
        *lacking, complete = nodes = await case.lab.start(5, "beacon")
        serve_blobs(complete, 200, {"data": ["0x00"] * 9})
        for node in lacking:
            serve_blobs(node, status, {"code": status, "message": message})
        gateway = case.gateway
        await case.register(nodes)
        await gateway.until_serving(*ids(nodes))
        clients = await one_per_node(case)
        assert await statuses(clients) == {200}
        serve_blobs(complete, status, {"code": status, "message": message})
        assert await statuses(clients) == {status}
        assert {row["status"] for row in (await gateway.nodes()).values()} == {"up"}
        if status == 500:

            async def outcomes() -> str:
                shown = (await gateway.cli("nodes", "show", lacking[0].id)).out
                return shown if "blobs" in shown else ""

            shown = await poll(outcomes, what="the node's calls are counted")
            assert "pruned" in shown
            assert "internal" not in shown
