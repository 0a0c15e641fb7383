"""The Python client library of IRI's time, PyOTA, through the gateway."""

from __future__ import annotations

import pytest

from support.clients.programs import needs_pyota, output_of
from support.gateway import Gateway, calm_lab, ids

pytestmark = [pytest.mark.scenario, needs_pyota]

WITH_POW = """
kind = "iri"
[methods.attachToTangle]
deny = false
"""


async def test_pyota_reads_under_the_default_policy_and_is_refused_remote_proof_of_work() -> None:
    async with calm_lab(pow=True) as lab:
        await lab.start(3)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            output = await output_of("wallet_pyota.py", gateway.url)
    assert output["info"]["appName"] == "IRI"
    assert len(output["addresses"]) == 2
    assert output["account"]["balance"] == 0
    assert output["balances"] == [0]
    assert output["spent"] == [False]
    assert output["before"] == []
    assert "attachToTangle" in output["refused"]
    assert "is not available" in output["refused"]


async def test_pyota_sends_through_nodes_that_do_proof_of_work() -> None:
    async with calm_lab(pow=True) as lab:
        await lab.start(3)
        async with Gateway(lab.nodes, policy=WITH_POW) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            output = await output_of("wallet_pyota.py", gateway.url)
    assert output["found"] == output["objects"] == [output["sent"]]
    assert len(output["trytes"]) == len(output["states"]) == 1
    assert output["consistent"] is True
    assert output["promoted"] == 1
