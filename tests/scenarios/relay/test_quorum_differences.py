"""Quorum reads from correct nodes that differ in the known ways, through a real HAProxy and relay."""

from __future__ import annotations

import json
from typing import Any

import aiohttp
import pytest

from nodegate.policy.values import key_hash
from support.dataplane.policy_rig import PolicyRig
from support.dataplane.rpc_nodes import BEHIND, RpcPool, responding, rpc

pytestmark = pytest.mark.scenario

SECRET = "k" * 40
KEY = f'[keys.bridge]\nhash = "{key_hash(SECRET.encode())}"\nquorum = 2\n'
WEBSOCKET = {
    "rebased": "[head]\nwebsocket = true\n[methods.iotax_subscribeEvent]\ndeny = false\nsubscription = true\n"
}
DIGEST = "1" * 32
CHANGES = [{"amount": "5"}, {"amount": "-5"}]
CHECKPOINT = {"digest": DIGEST, "sequenceNumber": "7", "transactions": [DIGEST], "validatorSignature": "a"}
PAYMENT = {"digest": DIGEST, "checkpoint": "7", "balanceChanges": CHANGES, "events": [{"timestampMs": "1"}]}


def events(time: str) -> dict[str, Any]:
    return {"data": [{"id": {"txDigest": DIGEST}, "timestampMs": time}], "hasNextPage": True}


def block_results(*, index: bool) -> dict[str, Any]:
    return {"height": "7", "finalize_block_events": [{"attributes": [{"key": "a", "index": index}]}]}


READS = {
    "rebased": [
        (rpc("iota_getCheckpoint", "7"), CHECKPOINT, {"validatorSignature": "b"}),
        (
            rpc("iota_getTransactionBlock", DIGEST),
            PAYMENT,
            {"balanceChanges": CHANGES[::-1], "events": [{"timestampMs": "2"}]},
        ),
        (rpc("iotax_queryEvents", {"Transaction": DIGEST}), events("1"), events("2")),
    ],
    "cometbft": [(rpc("block_results", "7"), block_results(index=True), block_results(index=False))],
}
"""By kind: a call, one node's result, and the fields in which the other's differs."""


@pytest.mark.parametrize("kind", READS)
@pytest.mark.parametrize("has_key", [False, True])
async def test_known_differences_make_a_quorum_but_a_further_field_does_not(kind: str, has_key: bool) -> None:
    policy = (
        KEY if has_key else "".join(f"[methods.{call['method']}]\nquorum = 2\n" for call, *_ in READS[kind])
    )
    headers = {"X-Forwarded-For": "192.0.2.1"} | ({"X-Api-Key": SECRET} if has_key else {})
    async with (
        PolicyRig(BEHIND + WEBSOCKET.get(kind, "") + policy, kind=kind) as rig,
        aiohttp.ClientSession(headers=headers) as session,
    ):
        pool = RpcPool(rig, [await rig.serve(name) for name in ("one", "two")])

        async def in_each_form(call: dict[str, Any]) -> list[Any]:
            url = f"http://127.0.0.1:{rig.port}"
            single, batch = [await (await session.post(url, json=body)).json() for body in (call, [call])]
            async with session.ws_connect(url) as socket:
                await socket.send_json(call)
                return [single, *batch, await socket.receive_json()]

        for call, result, change in READS[kind]:
            pool.reset(responding({"result": result}), responding({"result": result | change}))
            for response in await in_each_form(call):
                assert response.get("result") in (result, result | change), response
            assert pool.reached == [3, 3]
        pool.reset(responding({"result": result}), responding({"result": result | {"further": "1"}}))
        assert all("no quorum" in json.dumps(each) for each in await in_each_form(call))


async def test_the_client_gets_a_trusted_nodes_signature() -> None:
    async with PolicyRig(BEHIND + KEY, kind="rebased") as rig:
        pool = RpcPool(rig, [await rig.serve(name) for name in ("own", "other")])
        await rig.set_owners(other="eve")
        forged = CHECKPOINT | {"validatorSignature": "forged"}
        pool.reset(responding({"result": CHECKPOINT}), responding({"result": forged}))
        for _ in range(20):
            assert (await pool.call(rpc("iota_getCheckpoint", "7"), X_Api_Key=SECRET))["result"] == CHECKPOINT
