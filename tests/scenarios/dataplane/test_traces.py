"""W3C Trace Context on whole gateways: which nodes get it, and how the access log and `why` show it."""

from __future__ import annotations

import asyncio
import json
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any

import aiohttp
import pytest
from multidict import CIMultiDict

from nodegate.model import Node as NodeRecord
from support import until
from support.clients.keys import add_key, post
from support.dataplane.dataplane_support import Node, Request, http
from support.dataplane.rpc_nodes import ADDRESS, NONCE, responding, rpc
from support.gateway import QUICK, Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario

MARK = "0x" + "77" * 19
"""The start of an address that only the test's calls have, unlike the gateway's probes."""
POLICY = 'kind = "evm"\n[methods.eth_sendRawTransaction]\nnodes = 2\n'
POOLS = """
[pools.paid]
kind = "evm"
paths = ["/paid"]

[pools.open]
kind = "http"
paths = ["/open"]

[[nodes]]
id = "provider"
kind = "evm"
pool = "paid"
url = "{url}"
provider = { requests_per_day = 1000000 }

[[nodes]]
id = "plain"
kind = "http"
pool = "open"
url = "{url}"
"""


def chain(call: dict[str, Any]) -> dict[str, Any]:
    """A chain that stands at block 5000."""
    head = {"number": "0x1388", "hash": "0x" + "ab" * 32, "parentHash": "0x" + "aa" * 32, "timestamp": "0x1"}
    results = {"eth_syncing": False, "eth_blockNumber": "0x1388", "eth_getBlockByNumber": head}
    return {"result": results.get(call["method"], "0x1")}


def address(number: int) -> str:
    """Marks the calls of one trace: the copies of a broadcast may arrive during the next one."""
    return f"{MARK}{number:02x}"


def read(number: int) -> dict[str, Any]:
    return rpc("eth_getTransactionCount", address(number), "latest")


def write(number: int) -> dict[str, Any]:
    return rpc("eth_sendRawTransaction", address(number), call_id=2)


def trace_id(number: int) -> str:
    return f"{number:032x}"


def traceparent(number: int) -> str:
    return f"00-{trace_id(number)}-00f067aa0ba902b7-01"


def context(number: int) -> CIMultiDict[str]:
    return CIMultiDict([("traceparent", traceparent(number)), ("tracestate", "a=1"), ("tracestate", "b=2")])


async def logged(gateway: Gateway, request_id: str) -> list[dict[str, Any]]:
    """The request's lines in the access log, once it has any."""

    def lines() -> list[dict[str, Any]]:
        *whole, _ = (gateway.state / "access.log").read_text().split("\n")
        return [json.loads(line) for line in whole if request_id in line]

    await until(lines, what="the request is logged")
    return lines()


@dataclass
class Stage:
    """A gateway with two own nodes. A third one is both a provider, and the node of a pool without a policy."""

    gateway: Gateway
    session: aiohttp.ClientSession
    nodes: list[Node]
    failures: int = 0
    """How many of the test's next calls the nodes fail."""

    def respond(self, request: Request) -> bytes:
        if self.failures and MARK.encode() in request.body:
            self.failures -= 1
            return http(status=503)
        return responding(chain)(request) if request.body else http()

    def received(self, number: int) -> list[Request]:
        mark = address(number).encode()
        return [each for node in self.nodes for each in node.requests if mark in each.body]

    async def assert_received(self, number: int, calls: int) -> None:
        await until(lambda: len(self.received(number)) >= calls, what=f"trace {number} has reached nodes")
        for request in self.received(number):
            assert request.headers.get("traceparent") == traceparent(number)
            assert request.headers["tracestate"].replace(" ", "") == "a=1,b=2"

    async def assert_logged(self, number: int, request_id: str) -> None:
        async def traces() -> set[str | None]:
            lines = await logged(self.gateway, request_id)
            return {line.get("trace") for line in lines if line["status"] == 200}

        await until(traces, what=f"a call of trace {number} is logged")
        assert await traces() == {trace_id(number)}


async def test_own_nodes_get_the_trace_context_on_every_path_and_providers_never() -> None:
    async with AsyncExitStack() as stack:
        stack.push_async_callback(asyncio.sleep, 0)  # the nodes' connections end
        nodes = [await Node(name).start() for name in ("one", "two", "other")]
        for node in nodes:
            stack.push_async_callback(node.stop)
        records = [
            NodeRecord(id=each.name, url=f"http://127.0.0.1:{each.port}", kind="evm") for each in nodes
        ]
        toml = QUICK + POOLS.replace("{url}", records[2].url)
        gateway = Gateway(records[:2], toml=toml, policy=POLICY)
        stage = Stage(gateway, await stack.enter_async_context(aiohttp.ClientSession()), nodes)
        for node in nodes:
            node.answer = stage.respond
        await stack.enter_async_context(gateway)
        await gateway.until_serving("one", "two", "provider", "plain")

        await every_path_is_traced(stage)
        await a_provider_gets_none(stage)
        await a_malformed_header_is_ignored(stage)
        await traces_share_the_cache(stage)
        await why_finds_a_trace(stage)


async def every_path_is_traced(stage: Stage) -> None:
    url = stage.gateway.url
    large = rpc("eth_call", {"to": address(3), "data": "0x" + "00" * 20_000}, "latest")
    paths = (
        (url, read(1), 1, 0),
        (url, read(2), 2, 1),  # retried
        (url, large, 1, 0),  # relayed
        (url, [read(4), write(4)], 3, 0),  # split
        (await add_key(stage.gateway, "careful", quorum=2), read(5), 2, 0),
        (f"{url}/open", read(6), 1, 0),
    )
    for number, (target, body, calls, failures) in enumerate(paths, 1):
        stage.failures = failures
        response = await post(stage.session, target, body, context(number))
        assert response.status == 200
        await stage.assert_received(number, calls)
        await stage.assert_logged(number, response.headers["x-request-id"])

    await post(stage.session, url, write(10), context(10))  # broadcast
    await stage.assert_received(10, 2)

    async with stage.session.ws_connect(url, headers=context(20)) as socket:
        await socket.send_json(read(20))
        assert "result" in await socket.receive_json()
        await stage.assert_received(20, 1)
        await stage.assert_logged(20, trace_id(20))


async def a_provider_gets_none(stage: Stage) -> None:
    response = await post(stage.session, f"{stage.gateway.url}/paid", read(30), context(30))
    assert stage.received(30)
    assert not any(each.headers.keys() & {"traceparent", "tracestate"} for each in stage.received(30))
    await stage.assert_logged(30, response.headers["x-request-id"])


async def a_malformed_header_is_ignored(stage: Stage) -> None:
    valid = traceparent(0xAB)
    malformed = (
        ['"}<b>{{7*7}}%[src]\\'],
        [valid.upper()],
        [f"ff{valid[2:]}"],
        [f"{valid}-more"],
        [traceparent(0)],
        [valid.replace("00f067aa0ba902b7", "0" * 16)],
        [valid, valid],
    )
    for path in ("/", "/open"):
        for values in malformed:
            headers = CIMultiDict(("traceparent", value) for value in values)
            response = await post(stage.session, stage.gateway.url + path, NONCE, headers)
            assert response.status == 200
            [line] = await logged(stage.gateway, response.headers["x-request-id"])
            assert "trace" not in line, (path, values)
            assert line["method"] in {"-", NONCE["method"]}


async def traces_share_the_cache(stage: Stage) -> None:
    numbers = iter(range(100, 100_000))

    async def is_hit() -> bool:
        number = next(numbers)
        response = await post(stage.session, stage.gateway.url, rpc("eth_chainId"), context(number))
        [line] = await logged(stage.gateway, response.headers["x-request-id"])
        assert line["trace"] == trace_id(number)
        return response.headers.get("x-cache") == "hit"

    await until(is_hit, what="a call of another trace is a cache hit")


async def why_finds_a_trace(stage: Stage) -> None:
    request_ids = []
    for body in (rpc("admin_peers"), rpc("eth_getBalance", ADDRESS, "latest")):
        response = await post(stage.session, stage.gateway.url, body, context(40))
        request_ids.append(response.headers["x-request-id"])
        await logged(stage.gateway, request_ids[-1])
    found = (await stage.gateway.cli("why", trace_id(40), "--json")).json
    assert found["id"] == request_ids[0]
    assert [text.split()[0] for text in found["same_trace"]] == request_ids[1:]


async def test_a_grpc_call_keeps_its_trace_context_through_the_relay() -> None:
    async with quick_lab() as lab, aiohttp.ClientSession() as session:
        nodes = await lab.start(1, "rebased-grpc")
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            url = f"{gateway.url}/iota.grpc.v1.ledger_service.LedgerService/GetHealth"
            headers = context(1)
            headers["content-type"] = "application/grpc-web+proto"
            async with session.post(url, data=bytes(5), headers=headers) as response:
                assert b"grpc-status: 0" in await response.read()
            # The line is that of the call which has returned from the relay, and gone to the node.
            [line] = await logged(gateway, response.headers["x-request-id"])
            assert line["node"] == nodes[0].id
            assert line["traceparent"] == traceparent(1)


async def test_a_gateway_without_any_policy_logs_the_trace_id_and_a_hostile_method_as_text() -> None:
    hostile = '"}\n{"key":"acme'
    toml = QUICK.replace("[pools.main]\n", '[pools.main]\npolicy = "off"\n')
    async with quick_lab() as lab, aiohttp.ClientSession() as session:
        nodes = await lab.start(1, "evm")
        async with Gateway(nodes, toml=toml) as gateway:
            await gateway.until_serving(*ids(nodes))
            for headers, trace in ((context(1), trace_id(1)), ({}, "-")):
                response = await post(session, gateway.url, rpc(hostile), headers)
                [line] = await logged(gateway, response.headers["x-request-id"])
                assert line["trace"] == trace
                assert line["method"] == hostile
