"""The client library of IRI's time, @iota/core, through the gateway."""

from __future__ import annotations

import pytest
from aiohttp import ClientSession

from nodegate.lab.iri.transaction import TRANSACTION_TRYTES, with_fields
from nodegate.lab.lab import Lab
from support.clients.programs import needs_npm, output_of
from support.gateway import ROUND_ROBIN, Gateway, calm_lab, ids

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_npm("@iota/core")]

WITH_POW = """
kind = "iri"
[methods.attachToTangle]
deny = false
"""
"""The wallet leaves proof of work to the nodes, which the shipped policy does not open."""


async def check_story(lab: Lab, gateway: Gateway) -> None:
    output = await output_of("iota.cjs", gateway.url)
    assert output["info"]["appName"] == "IRI"
    assert output["balances"]["balances"] == [0]
    assert output["spent"] == [False]
    assert output["before"] == []
    assert len(output["attached"]) == len(output["prepared"]) == len(output["after"]) == 1
    assert output["trytes"] == output["attached"]
    (transaction,) = output["objects"]
    assert transaction["hash"] == output["after"][0]
    assert transaction["trunkTransaction"] == output["tips"]["trunkTransaction"]
    assert transaction["branchTransaction"] == output["tips"]["branchTransaction"]
    assert output["consistent"] is True
    assert len(output["states"]) == 1
    assert "getNeighbors" in output["refused"]
    assert lab.tangle is not None
    assert lab.tangle.get(output["after"][0]) is not None


async def check_unsent(lab: Lab, gateway: Gateway) -> None:
    """Each node has a transaction that no other one has."""
    assert lab.tangle is not None
    empty = "9" * TRANSACTION_TRYTES
    own = [
        lab.tangle.add(with_fields(empty, address=letter * 81), node.id)
        for letter, node in zip("ABC", lab.nodes, strict=True)
    ]
    async with ClientSession(headers={"X-IOTA-API-Version": "1"}) as session:
        for times in 1, 5, 100:  # HAProxy's buffers fit the response, only the call, or neither
            hashes = ["A" * 81, *(each.hash for each in own)] * times
            async with session.post(gateway.url, json={"command": "getTrytes", "hashes": hashes}) as response:
                assert (await response.json())["trytes"] == [empty, *(each.trytes for each in own)] * times


async def test_a_wallet_reads_attaches_and_broadcasts_through_the_gateway() -> None:
    async with calm_lab(pow=True) as lab:
        await lab.start(3)
        async with Gateway(lab.nodes, policy=WITH_POW) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            await check_story(lab, gateway)
            await check_unsent(lab, gateway)


async def test_a_wallet_does_not_notice_that_nodes_are_dead_and_lag() -> None:
    async with calm_lab(pow=True) as lab:
        await lab.start(5)
        async with Gateway(lab.nodes, policy=WITH_POW, toml=ROUND_ROBIN) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            await lab.fault("iri-4", "lag", milestones=20)
            await gateway.until_out("iri-4")
            await lab.fault("iri-1", "refuse")  # not noticed by anybody when the wallet begins
            await check_story(lab, gateway)
