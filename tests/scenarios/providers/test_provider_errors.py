"""Only a provider's own limits pause it, whatever a client makes it say."""

from __future__ import annotations

import json
from functools import partial
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from eth_utils import keccak

from nodegate.lab.evm.rpc_provider import LabProvider
from nodegate.lab.lab import Lab
from support import until
from support.dataplane.rpc_nodes import ADDRESS, rpc
from support.gateway import ROUND_ROBIN, Gateway

pytestmark = pytest.mark.scenario

MARK = "0x02bad0"
"""The data of the calls that get `ScriptedProvider.script`."""


class ScriptedProvider(LabProvider):
    """Marked calls get the next response of `script`; None closes the connection."""

    script: list[web.Response | None]

    async def _handle(self, request: web.BaseRequest) -> web.Response:
        if MARK.encode() not in await request.read():
            return await super()._handle(request)
        response = self.script.pop(0)
        if response is None and request.transport is not None:
            request.transport.abort()
        return web.Response() if response is None else response


def reply(status: int = 200, **fields: Any) -> web.Response:
    return web.json_response(
        {"jsonrpc": "2.0", "id": 1, **fields}, status=status, headers={"Retry-After": "600"}
    )


def error(code: int, message: str, status: int = 200) -> web.Response:
    return reply(status, error={"code": code, "message": message})


def page(status: int) -> web.Response:
    return web.Response(
        status=status, text="<html></html>", content_type="text/html", headers={"Retry-After": "600"}
    )


@pytest.mark.parametrize("policy", ["on", "off"])
async def test_only_throttling_pauses_a_provider(policy: str) -> None:
    limit = "project ID request rate exceeded"
    provoked = [
        error(3, f"execution reverted: {limit}"),
        error(-32000, f'"error":{{"code":429}} {limit}'),
        error(-32005, "query timeout exceeded"),
        error(-32017, "sender is over rate limit", 429),
        reply(result={"calls": [{"error": {"code": -32005, "message": limit}}]}),
        *map(page, (413, 504)),
    ]
    denied = [
        partial(page, 403),
        partial(error, -32600, "the app acme is inactive", 403),
        partial(error, -32002, "the account acme has no credit", 402),
        partial(reply, 401, error="acme is unknown"),
    ]
    toml = (
        ROUND_ROBIN.replace("[pools.main]\n", '[pools.main]\npolicy = "off"\n')
        if policy == "off"
        else ROUND_ROBIN
    )
    async with Lab() as lab, aiohttp.ClientSession() as session:
        (node,) = await lab.start(1, "evm")
        async with ScriptedProvider(node.url) as provider, Gateway(toml=toml) as gateway:

            async def send(call: object, *script: web.Response | None) -> tuple[str, bytes]:
                """The gateway's rule, if the response is its own, and the body."""
                provider.script = list(script)
                async with session.post(gateway.url, json=call) as response:
                    return response.headers.get("X-Nodegate-Rule", ""), await response.read()

            declared = {
                "id": "paid",
                "kind": "evm",
                "url": provider.url,
                "provider": {"requests_per_second": 1000},
            }
            await gateway.api("POST", "/api/v1/nodes", declared)
            await gateway.until_serving("paid")
            call = rpc("eth_estimateGas", {"to": ADDRESS, "data": MARK})
            for response in provoked:
                assert (await send(call, response))[0] == ""
                assert provider.script == []
            for refusal in denied:
                rule, body = await send(call, *(refusal() for _ in range(10)))  # the call is retried
                assert (rule, b"acme" in body) == ("provider-denied", False)

            if policy == "on":
                transaction = rpc("eth_sendRawTransaction", MARK)
                _, body = await send(transaction, None, error(-32000, "already known"))
                assert json.loads(body)["result"] == "0x" + keccak(hexstr=MARK).hex()

                await send(call, error(-32000, "Slot 7 has gone"))

                async def is_listed() -> bool:
                    return "slot {number} has gone" in (await gateway.cli("nodes", "errors", "paid")).out

                await until(is_listed, what="the unmatched error is listed", every=0.5)

            assert (await send(call, error(-32005, limit)))[0] != ""
            assert (await send(call, reply(result="0x1")))[0] != ""
            assert provider.script != []


async def test_a_refusal_with_status_200_is_replaced_in_json_rpc_even_if_the_provider_has_no_limits() -> None:
    async with Lab() as lab, aiohttp.ClientSession() as session:
        (node,) = await lab.start(1, "evm")
        async with ScriptedProvider(node.url) as provider, Gateway() as gateway:
            declared = {"id": "paid", "kind": "evm", "url": provider.url, "ownership": "provider"}
            await gateway.api("POST", "/api/v1/nodes", declared)
            await gateway.until_serving("paid")
            provider.script = [
                error(-32000, "Unauthorized: acme must authenticate with an API key") for _ in range(10)
            ]
            call = rpc("eth_estimateGas", {"to": ADDRESS, "data": MARK})
            async with session.post(gateway.url, json=call) as response:
                body = await response.json()
    assert (body["error"]["code"], "acme" in str(body)) == (-32603, False)
