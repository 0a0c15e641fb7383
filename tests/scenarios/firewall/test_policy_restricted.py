"""Restricted methods in a real HAProxy: the same decision for a single call, a batch, a large body and a WebSocket."""

from __future__ import annotations

import json
from typing import Any

import pytest
from aiohttp import ClientSession

from nodegate.policy.values import key_hash
from support.dataplane.dataplane_support import Request, http
from support.dataplane.policy_rig import PolicyRig, rule

pytestmark = pytest.mark.scenario

KEY = f'[client]\nlocal = ["127.0.0.0/8"]\n[keys.validator]\nhash = "{key_hash(b"secret")}"\n'
PAGE = {"Origin": "https://example.org"}
ALLOWED = ({}, {"Sec-Fetch-Mode": "cors"}, {**PAGE, "X-Api-Key": "secret"})
REFUSED = (
    PAGE,
    {"X-Forwarded-For": "10.0.0.7"},
    {"Forwarded": "for=192.0.2.1"},
    {"X-Real-IP": "192.0.2.1"},
    {"CF-Connecting-IP": "192.0.2.1"},
)


async def test_only_a_local_validator_or_one_with_a_key_sets_fee_recipients() -> None:
    path = "/eth/v1/validator/prepare_beacon_proposer"
    entry = {"validator_index": "1", "fee_recipient": "0x" + "ee" * 20}
    async with PolicyRig(KEY, kind="beacon") as rig:
        node = await rig.serve()
        for body in (json.dumps([entry] * count).encode() for count in (1, 2000)):
            for headers in REFUSED:
                async with rig.client() as client:
                    # A refusal does not wait for the rest of a large body.
                    sized = {**headers, "Content-Length": str(len(body))}
                    refused = await client.send("POST", path, body[:100_000], sized)
                assert (refused.status, rule(refused)) == (403, "method-restricted"), headers
                assert refused.json["code"] == 403
                assert "X-Api-Key" in refused.json["message"] == refused.json["error"]
            assert node.requests == []
            for headers in ALLOWED:
                async with rig.client() as client:
                    assert (await client.send("POST", path, body, headers)).status == 200, headers
            node.requests.clear()
        assert (await rig.ask(b"", path=path, method="OPTIONS", **PAGE)).status == 204
        assert node.requests == []


def _result(request: Request) -> bytes:
    calls = json.loads(request.body)
    if isinstance(calls, dict):
        return http(json.dumps({"jsonrpc": "2.0", "id": calls["id"], "result": "0x"}).encode())
    return http(json.dumps([{"jsonrpc": "2.0", "id": each["id"], "result": "0x"} for each in calls]).encode())


def _call(method: str, *params: Any) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": method, "method": method, "params": params}


async def test_a_restricted_json_rpc_method_is_decided_alike_on_every_path() -> None:
    small, large = (_call("eth_call", {"data": "0x" + "ab" * size}) for size in (1, 20_000))
    other = _call("eth_syncing")
    alone = _call("eth_sendRawTransaction", "0x02f8")
    async with (
        PolicyRig(KEY + "[methods.eth_call]\nrestricted = true\n", kind="evm") as rig,
        ClientSession(f"http://127.0.0.1:{rig.port}") as session,
    ):
        node = await rig.serve(answer=_result)
        for headers in (*REFUSED, *ALLOWED):
            responses = []
            for body in (small, large, [small, other], [large, other], [small, alone]):
                async with session.post("/", json=body, headers=headers) as response:
                    content = await response.json(content_type=None)
                responses += content if isinstance(content, list) else [content]
            async with session.ws_connect("/", headers=headers) as socket:
                for body in (small, large):
                    await socket.send_json(body)
                    responses.append(await socket.receive_json())
            refused = [each["id"] for each in responses if "method-restricted" in str(each.get("error"))]
            assert refused == ["eth_call"] * (7 if headers in REFUSED else 0), headers
            assert sum("result" in each for each in responses) == 10 - len(refused)
            assert any(b"eth_call" in each.body for each in node.requests) == (headers in ALLOWED)
