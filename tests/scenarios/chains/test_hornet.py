"""HORNET nodes behind a gateway with the default policy: a wallet library works, the admin routes are closed, and
stalled or unhealthy nodes lose their clients."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from json import JSONDecodeError

import pytest
from aiohttp import ClientSession

from nodegate.lab.hornet.node import issued_by, peer_id_of
from nodegate.lab.server import NodeServer
from support import until
from support.clients.programs import needs_iota_sdk, needs_npm, output_of, running
from support.gateway import QUICK, ROUND_ROBIN, Gateway, calm_lab, declared, ids, quick_lab

pytestmark = pytest.mark.scenario


@needs_iota_sdk
async def test_iota_sdk_reads_and_sends_under_the_shipped_policy() -> None:
    async with calm_lab() as lab:
        nodes = await lab.start(3, "hornet")
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            output = await output_of("wallet_iota_sdk.py", gateway.url)
    assert output["info"]["name"] == "HORNET"
    assert output["info"]["protocol"]["networkName"] == "nodegate-lab"
    assert output["milestone"] == output["info"]["status"]["confirmedMilestone"]["index"]
    assert (output["healthy"], output["same"], output["solid"], output["data"]) == (True, True, True, "Hello")
    assert output["sent"] in output["tips"]
    assert output["outputs"] == []
    assert [sum(node.requests[name] for node in nodes) for name in ("submit", "outputs")] == [1, 1]


OPENED = """
kind = "hornet"
[methods.poi]
path = "/api/poi/v1/**"
feature = "poi/v1"
"""


@needs_npm("mqtt")
async def test_plug_ins_are_reached_on_the_nodes_that_have_them() -> None:
    async with (
        running("broker.mjs") as plugin,
        ClientSession() as session,
        calm_lab(plugins={"mqtt/v1": plugin["url"], "poi/v1": plugin["url"]}) as lab,
    ):
        nodes = await lab.start(2, "hornet")
        async with Gateway(nodes, policy=OPENED, toml=ROUND_ROBIN) as gateway:
            await gateway.until_serving(*ids(nodes))

            async def answered_by(node: NodeServer) -> bool:
                before = node.requests["poi/v1"]
                async with session.get(f"{gateway.url}/api/poi/v1/create/7") as answer:
                    return answer.status == 200 and node.requests["poi/v1"] > before

            async def message() -> object:
                with suppress(JSONDecodeError):  # it hears nothing where the node has no broker
                    return await output_of("listener.mjs", f"{gateway.url.replace('http', 'ws')}/api/mqtt/v1")

            for able, bare in (nodes, reversed(nodes)):
                await lab.heal(able.id)
                await lab.fault(bare.id, "unplugged")
                await until(partial(answered_by, able), what=f"{able.id} gets what only it can answer")
                heard = await until(message, what="the lane of the broker has changed, too")
                assert heard == {"topic": "milestone-info/latest", "index": 7}
                assert able.requests["mqtt/v1"] == 1


async def test_data_that_one_node_has_pruned_comes_from_another() -> None:
    async with calm_lab() as lab, ClientSession() as session:
        nodes = await lab.start(2, "hornet")
        newest = nodes[0].document()["height"]
        async with Gateway(nodes, toml=ROUND_ROBIN) as gateway:
            await gateway.until_serving(*ids(nodes))

            async def milestone(index: int) -> tuple[int, int | None]:
                path = f"/api/core/v2/milestones/by-index/{index}"
                async with session.get(gateway.url + path) as answer:
                    return answer.status, (await answer.json()).get("index")

            for pruned, full in (nodes, reversed(nodes)):
                await lab.heal(full.id)
                await lab.fault(pruned.id, "pruned", milestones=5)

                await gateway.until_history(full.id)
                assert [await milestone(newest - 50) for _ in range(5)] == [(200, newest - 50)] * 5
                assert await milestone(newest + 1_000_000) == (404, None)
            assert all(node.requests["milestone"] for node in nodes)


MANAGED = 'kind = "hornet"\n[methods.peers]\ndeny = false\n'


async def test_a_token_leads_to_the_node_that_issued_it() -> None:
    async with calm_lab() as lab, ClientSession() as session:
        nodes = await lab.start(3, "hornet")
        tables = [f'{declared([node])}options = {{ peer_id = "{peer_id_of(node.id)}" }}\n' for node in nodes]
        async with Gateway(toml=QUICK + "".join(tables), policy=MANAGED) as gateway:
            await gateway.until_serving(*ids(nodes))

            async def peers(token: str | None, path: str = "peers") -> tuple[int, str]:
                headers = {} if token is None else {"Authorization": f"Bearer {token}"}
                async with session.get(f"{gateway.url}/api/core/v2/{path}", headers=headers) as answer:
                    return answer.status, answer.headers.get(
                        "X-Nodegate-Node", answer.headers.get("X-Nodegate-Rule", "")
                    )

            assert [await peers(issued_by(node.id)) for node in nodes] == [(200, node.id) for node in nodes]
            for token in (None, "", "x.y.z", issued_by("elsewhere")):
                assert await peers(token) == (401, "token")
            assert await peers(issued_by(nodes[0].id), "control/database/prune") == (403, "method-denied")
            await lab.fault(nodes[1].id, "error")
            await gateway.until_out(nodes[1].id)
            assert await peers(issued_by(nodes[1].id)) == (503, "no-node")


async def test_admin_routes_are_blocked_although_the_node_itself_would_allow_them() -> None:
    requests = [
        ("GET", "/api/core/v2/peers?/health", "peers"),
        ("POST", "/api/core/v2/control/database/prune?/health", "prune"),
    ]
    async with calm_lab() as lab, ClientSession() as session:
        (node,) = await lab.start(1, "hornet")
        async with Gateway([node]) as gateway:
            await gateway.until_serving(node.id)
            for method, target, counted in requests:
                async with session.request(method, gateway.url + target, json={"index": 1}) as refused:
                    assert refused.status == 403
                    assert "method-denied" in await refused.text()
                assert node.requests[counted] == 0
                async with session.request(method, node.url + target, json={"index": 1}) as open_:
                    assert open_.status == 200


async def test_a_node_that_differs_from_the_others_loses_its_clients_and_says_why() -> None:
    faults = {
        "lag": "milestones behind",
        "frozen": "behind the pool",
        "unhealthy": "reports that it is not healthy",
        "wrong-chain": "on chain 'another-network'",
    }
    async with quick_lab() as lab:
        nodes = await lab.start(11, "hornet")
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            for node, fault in zip(nodes, faults, strict=False):
                await lab.fault(node.id, fault)
            for node, reason in zip(nodes, faults.values(), strict=False):
                await gateway.until_out(node.id, reason)
            for node, _ in zip(nodes, faults, strict=False):
                await lab.heal(node.id)
            await gateway.until_serving(*ids(nodes))


async def test_a_pool_keeps_serving_while_the_coordinator_is_stalled() -> None:
    async with calm_lab() as lab, ClientSession() as session:
        nodes = await lab.start(3, "hornet")
        for node in nodes:
            await lab.fault(node.id, "frozen", seconds=600)
        async with Gateway(nodes) as gateway:
            for node in nodes:
                row = await gateway.until_node(node.id, lambda row: row["serving"], "serves")
                assert row["status"] == "degraded"
                assert "reports that it is not healthy; latest block is" in row["reasons"][0]
            async with session.get(f"{gateway.url}/api/core/v2/info") as answer:
                assert (await answer.json())["status"]["isHealthy"] is False
