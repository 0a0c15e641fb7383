"""Full nodes of IOTA Rebased behind a gateway with the default policy: the official library works with its defaults, a client
reads its own writes, and nodes that lag, are pruned or are on another network are detected."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

import pytest
from aiohttp import ClientSession

from support import TEST_TIMEOUT
from support.clients.programs import needs_npm, output_of, running
from support.gateway import QUICK, ROUND_ROBIN, Gateway, calm_lab, declared, ids, quick_lab
from support.nodes.grpcnode import EXECUTION, MESSAGES, SERVICE, GrpcNode, grpc

pytestmark = pytest.mark.scenario

NewCertificate = Callable[[str], bytes]


@pytest.mark.npm
@needs_npm("@iota/iota-sdk")
async def test_the_library_pays_and_finds_its_payments_at_once_under_the_shipped_policy() -> None:
    """Other nodes know of a transaction only with the next checkpoint, which takes long here."""
    async with calm_lab() as lab:
        nodes = await lab.start(3, "rebased")
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            output = await output_of("iota-sdk.mjs", gateway.url)
    assert output["payments"] == [{"same": True, "status": "success", "received": 10**9}] * 11
    assert sum(node.requests["iota_executeTransactionBlock"] for node in nodes) == 12
    assert (output["dry"], output["waited"]) == ("success", "success")
    assert (output["checkpoint"], output["page"]) == (True, 3)
    assert output["objects"] == output["coins"]
    assert [answer["result"] for answer in output["batch"][:2]] == [output["chain"], "1000"]
    assert output["batch"][2]["error"]["code"] == -32601
    assert "Unexpected status code: 404" in output["astray"]
    assert "the method unsafe_payIota does not exist" in output["closed"]
    assert sum(node.requests["batch"] for node in nodes) == 0


async def test_nodes_that_are_behind_stale_or_elsewhere_lose_their_clients_and_pruned_ones_keep_them() -> (
    None
):
    async with quick_lab() as lab, ClientSession() as session:
        nodes = await lab.start(7, "rebased")
        for node in nodes[3:6]:
            await lab.fault(node.id, "pruned")
        async with Gateway(nodes, toml=ROUND_ROBIN + "max_lag = 10\n") as gateway:
            await gateway.until_serving(*ids(nodes))
            for node, fault in zip(nodes, ("lag", "frozen", "wrong-chain"), strict=False):
                await lab.fault(node.id, fault)
            for node, why in zip(nodes, ("behind the pool", "behind the pool", "chain"), strict=False):
                await gateway.until_out(node.id, why)
            await gateway.until_serving(*ids(nodes[3:]))

            async def asked(checkpoint: str) -> Any:
                call = {"jsonrpc": "2.0", "id": 1, "method": "iota_getCheckpoint", "params": [checkpoint]}
                async with session.post(gateway.url, json=call) as response:
                    return await response.json()

            await gateway.until_history(nodes[6].id)
            assert [(await asked("1"))["result"]["sequenceNumber"] for _ in range(8)] == ["1"] * 8
            assert "not found" in (await asked("1000000000"))["error"]["message"]


SERVICES = (
    QUICK
    + """
[pools.graphql]
affinity = false

[pools.grpc]
hosts = ["grpc.example"]
affinity = false
"""
)


@dataclass(frozen=True)
class Service:
    """A GraphQL service as a node."""

    id: str
    url: str
    kind: str = "rebased-graphql"


@pytest.mark.npm
@needs_npm("@iota/iota-sdk")
async def test_graphql_and_grpc_have_pools_with_health_of_their_own(new_certificate: NewCertificate) -> None:
    """The last node of each pool is behind the others. Those with gRPC speak TLS, but for the first."""
    with ExitStack() as stack:
        pems = {0: None, 1: new_certificate("one"), 200: new_certificate("behind")}
        grpcs = [
            stack.enter_context(GrpcNode(f"grpc-{behind}", behind=behind, pem=pem))
            for behind, pem in pems.items()
        ]
        async with running("graphql-services.mjs", "0", "1", "200") as urls:
            graphqls = [Service(f"graphql-{number}", url) for number, url in enumerate(urls)]
            verified = (declared([node], "grpc") + "tls_verify = false\n" for node in grpcs)
            nodes = declared(graphqls, "graphql") + "".join(verified)
            async with Gateway(toml=SERVICES + nodes) as gateway:
                for services in (graphqls, grpcs):
                    await gateway.until_serving(*ids(services[:2]))
                    await gateway.until_out(services[2].id, "behind the pool")
                await gateway.until_history(graphqls[0].id, pool="graphql")
                output = await output_of("iota-graphql.mjs", f"{gateway.url}/graphql")
                for path in ("/graphql", "/graphql/stable") * 2:
                    assert await oldest_checkpoint(gateway.url + path) == 1000
                began = time.time()
                answers = await asyncio.to_thread(called, gateway.listen)
    assert output["chainIdentifier"] == "6364aad5"
    assert output["old"] == [2000] * 4
    assert output["errors"] == ['Cannot query field "everything" on type "Query".']
    assert min(answers["heights"]) > began * 5 - 100
    assert answers["nodes"] == {"grpc-0", "grpc-1"}
    assert answers["stream"] == [b"one", b"two", b"three"]
    assert answers["execute"] == LARGEST
    assert answers["closed"] is grpc.StatusCode.UNIMPLEMENTED
    assert sorted(call for node in grpcs for call in node.calls) == ["execute", "stream"]


async def oldest_checkpoint(url: str) -> int:
    """A pruned service begins this list later, without a sign."""
    query = {"query": "{checkpoints(first: 1) {nodes {sequenceNumber}}}"}
    async with ClientSession() as session, session.post(url, json=query) as response:
        return (await response.json())["data"]["checkpoints"]["nodes"][0]["sequenceNumber"]


LARGEST = b"\0transaction" * 10_000
"""As long as a transaction may be, and longer than HAProxy's buffers."""


def called(place: str) -> dict[str, Any]:
    """What a gRPC client gets of each call."""
    mask = MESSAGES["Mask"](paths=["executed_checkpoint_height"])
    question = MESSAGES["Request"](read_mask=mask).SerializeToString()
    with grpc.insecure_channel(place, [("grpc.default_authority", "grpc.example")]) as channel:
        ask = channel.unary_unary(f"/{SERVICE}/GetServiceInfo")
        infos = [ask.with_call(question, timeout=TEST_TIMEOUT) for _ in range(6)]
        stream = channel.unary_stream(f"/{SERVICE}/StreamCheckpoints")(b"", timeout=TEST_TIMEOUT)
        with pytest.raises(grpc.RpcError) as closed:
            channel.unary_unary("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")(
                b"", timeout=TEST_TIMEOUT
            )
        return {
            "heights": [MESSAGES["Info"].FromString(info).executed_checkpoint_height for info, _ in infos],
            "nodes": {dict(call.initial_metadata())["x-nodegate-node"] for _, call in infos},
            "stream": list(stream),
            "execute": channel.unary_unary(f"/{EXECUTION}/ExecuteTransactions")(
                LARGEST, timeout=TEST_TIMEOUT
            ),
            "closed": closed.value.code(),
        }
