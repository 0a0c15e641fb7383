"""The Python client library of IRI's time, PyOTA, through the gateway."""

from __future__ import annotations

import pytest

from support.gateway import Gateway, calm_lab, ids
from support.programs import needs_pyota, told_by

pytestmark = [pytest.mark.scenario, needs_pyota]

WITH_POW = """
kind = "iri"
[methods.attachToTangle]
deny = false
"""


async def test_pyota_reads_under_the_shipped_policy_and_is_told_that_nodes_do_no_proof_of_work() -> None:
    async with calm_lab(pow=True) as lab:
        await lab.start(3)
        async with Gateway(lab.nodes, strict=True) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            told = await told_by("wallet_pyota.py", gateway.url)
    assert told["info"]["appName"] == "IRI"
    assert len(told["addresses"]) == 2
    assert told["account"]["balance"] == 0
    assert told["balances"] == [0]
    assert told["spent"] == [False]
    assert told["before"] == []
    assert "attachToTangle" in told["refused"]
    assert "is not available" in told["refused"]


async def test_pyota_sends_through_nodes_that_do_proof_of_work() -> None:
    async with calm_lab(pow=True) as lab:
        await lab.start(3)
        async with Gateway(lab.nodes, strict=True, policy=WITH_POW) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            told = await told_by("wallet_pyota.py", gateway.url)
    assert told["found"] == told["objects"] == [told["sent"]]
    assert len(told["trytes"]) == len(told["states"]) == 1
    assert told["consistent"] is True
    assert told["promoted"] == 1
