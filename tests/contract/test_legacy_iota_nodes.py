"""The simulated IRI and HORNET nodes against what IRI 1.8.6 and HORNET 2.0.1 have returned on private tangles."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from aiohttp import ClientSession

from nodegate.lab.hornet.node import issued_by
from nodegate.lab.hornet.peers_api import HornetNode
from support.gateway import calm_lab

RECORDED = Path(__file__).parent / "recorded"

NO_TOKEN = {
    "error": {
        "code": "400",
        "message": "missing or malformed jwt, error: code=400, message=missing or malformed jwt",
    }
}


def shape(value: Any) -> Any:
    """The fields and their types, at any depth."""
    if isinstance(value, dict):
        return {name: shape(each) for name, each in value.items()}
    return [shape(value[0])] if isinstance(value, list) else type(value).__name__


async def get(url: str, token: str = "") -> tuple[int, Any]:
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    async with ClientSession() as session, session.get(url, headers=headers) as response:
        return response.status, await response.json()


async def command(url: str, name: str, **arguments: object) -> tuple[int, Any]:
    body = {"command": name, **arguments}
    async with (
        ClientSession() as session,
        session.post(url, json=body, headers={"X-IOTA-API-Version": "1"}) as response,
    ):
        return response.status, await response.json()


async def test_iri_lists_its_neighbours_as_recorded_also_one_whose_name_does_not_resolve() -> None:
    recorded = json.loads((RECORDED / "iri-1.8.6-neighbors.json").read_text())
    async with calm_lab(trust_loopback=True) as lab:
        node = await lab.add("iri")
        await command(node.url, "addNeighbors", uris=["tcp://gone.invalid:15600"])
        _, listed = await command(node.url, "getNeighbors")
    assert shape(listed) == shape(recorded)
    assert listed["neighbors"][-1] == recorded["neighbors"][-1] | {"domain": "gone.invalid"}


async def test_iri_refuses_to_check_a_transaction_that_it_lacks() -> None:
    async with calm_lab() as lab:
        node = await lab.add("iri")
        status, response = await command(node.url, "checkConsistency", tails=["A" * 81])
    assert (status, response["error"]) == (400, f"Invalid transaction, missing: {'A' * 81}")


async def test_iri_without_a_milestone_since_its_snapshot_looks_level_but_selects_no_tips() -> None:
    async with calm_lab() as lab:
        node = await lab.add("iri")
        await lab.fault(node.id, "snapshot")
        _, info = await command(node.url, "getNodeInfo")
        status, response = await command(node.url, "getTransactionsToApprove", depth=3)
    assert info["latestSolidSubtangleMilestoneIndex"] == info["lastSnapshottedMilestoneIndex"]
    assert (status, "The subtangle has not been updated yet" in response["error"]) == (400, True)


async def test_hornet_lists_a_peer_as_recorded() -> None:
    recorded = json.loads((RECORDED / "hornet-2.0.1-peers.json").read_text())
    async with HornetNode(0, generation=2) as node:
        node.accept(f"{recorded[0]['multiAddresses'][0]}/p2p/{recorded[0]['id']}")
        _, listed = await get(f"{node.url}/api/core/v2/peers")
    assert shape(listed) == shape(recorded)


async def test_hornet_wants_its_own_token_unless_the_uri_ends_like_a_public_route() -> None:
    async with calm_lab() as lab:
        node, other = await lab.start(2, "hornet")
        peers = f"{node.url}/api/core/v2/peers"
        assert await get(peers) == await get(f"{node.url}/api/v1/peers") == (400, NO_TOKEN)
        assert (await get(peers, issued_by(other.id)))[0] == 401
        assert (await get(peers, issued_by(node.id)))[0] == (await get(f"{peers}?/health"))[0] == 200
