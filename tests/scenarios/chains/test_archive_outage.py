"""While a trusted archive node is down, calls for old data fail instead of misleading, in every kind of pool."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from functools import partial
from itertools import cycle, product
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import RawTestServer

from nodegate.kinds.protobuf import GRPC_PREFIX_BYTES, number
from nodegate.lab.outcomes import rpc_response
from support import until
from support.gateway import QUICK, Gateway, declared, ids
from support.nodes.rebased_pool import (
    CHANGES,
    KEPT,
    RECIPIENT,
    UNKNOWN,
    VOLUNTEER_ARCHIVE,
    WALLET,
    clients_of,
    coin_at,
    directly,
    extend,
    intercept,
    pay,
    rpc,
    still_lab,
    until_known,
)

pytestmark = pytest.mark.scenario

FOUND, MISSING, REFUSED = "found", "missing", "refused"
LEDGER = "/iota.grpc.v1.ledger_service.LedgerService"


async def rebased_block(session: ClientSession, height: int) -> str:
    async with session.post("/", json=rpc("iota_getCheckpoint", str(height))) as response:
        if response.headers.get("X-Nodegate-Rule") == "block-unavailable":
            return REFUSED
        return FOUND if "result" in await response.json() else MISSING


async def hornet_block(session: ClientSession, height: int) -> str:
    async with session.get(f"/api/core/v2/milestones/by-index/{height}") as response:
        return {200: FOUND, 404: MISSING, 503: REFUSED}[response.status]


async def grpc_call(session: ClientSession, method: str, message: bytes) -> str:
    body = len(message).to_bytes(GRPC_PREFIX_BYTES) + message
    async with session.post(
        f"{LEDGER}/{method}", data=body, headers={"content-type": "application/grpc-web"}
    ) as response:
        await response.read()
        return {None: FOUND, "5": MISSING, "14": REFUSED}[response.headers.get("grpc-status")]


async def grpc_block(session: ClientSession, height: int) -> str:
    return await grpc_call(session, "GetCheckpoint", number(2, height))


async def cometbft_block(session: ClientSession, height: int) -> str:
    async with session.post("/", json=rpc("block", str(height))) as response:
        if response.headers.get("X-Nodegate-Rule") == "no-node":
            return REFUSED
        return FOUND if "result" in await response.json() else MISSING


READERS: dict[str, Callable[[ClientSession, int], Awaitable[str]]] = {
    "rebased": rebased_block,
    "hornet": hornet_block,
    "rebased-grpc": grpc_block,
    "cometbft": cometbft_block,
}


@pytest.mark.parametrize("is_trusted", [True, False], ids=["trusted", "volunteer"])
@pytest.mark.parametrize("kind", READERS)
async def test_old_data_is_refused_only_while_a_trusted_archive_node_is_down(
    kind: str, is_trusted: bool
) -> None:
    async with still_lab() as lab:
        archive, *pruned = await lab.start(3, kind)
        for node in pruned:
            await lab.fault(node.id, "pruned", milestones=10)
        head = archive.simulated.height(lab.now())
        toml = QUICK + declared([archive]) + ("" if is_trusted else VOLUNTEER_ARCHIVE)
        async with Gateway(pruned, toml=toml, trusted=True) as gateway, ClientSession(gateway.url) as session:
            unread = cycle(range(head - 20, head - 60, -1))  # a cache may have those that were found

            async def old_block_is(outcome: str) -> bool:
                return await READERS[kind](session, next(unread)) == outcome

            await gateway.until_serving(*ids(lab.nodes))
            await gateway.until_history(archive.id, lane="blocks" if kind == "cometbft" else "history")
            await until(lambda: old_block_is(FOUND))
            await lab.fault(archive.id, "refuse")
            await gateway.until_out(archive.id)
            assert [await READERS[kind](session, height) for height in (head, head + 500)] == [FOUND, MISSING]
            if is_trusted:
                await gateway.until_fault("refuses calls for old data", archive.id, "draining or removing")
                assert await old_block_is(REFUSED)
                await gateway.restart()
                await gateway.until_serving(*ids(pruned))
                assert await old_block_is(REFUSED)
                await gateway.down()
                await gateway.ended()
                await gateway.start()
                await gateway.until_serving(*ids(pruned))
                assert await old_block_is(REFUSED)
                await gateway.intend(archive.id, "drain")
            await until(lambda: old_block_is(MISSING))
            await gateway.until_status(lambda each: "old data" not in str(each["faults"]), "ends the alert")
            await gateway.until_status(lambda each: each["pools"][0]["lacks"], "knows what the pool lacks")
            assert "pool main cannot serve blocks before" in (await gateway.cli("status")).out


async def test_polling_for_a_transaction_that_was_just_sent_needs_no_archive_node() -> None:
    async with still_lab() as lab:
        archive, pruned = nodes = await lab.start(2, "rebased")
        await lab.fault(pruned.id, "pruned", milestones=KEPT)
        async with Gateway(nodes, trusted=True) as gateway:
            await until_known(gateway, nodes)
            await lab.fault(archive.id, "refuse")
            await gateway.until_out(archive.id)
            async with clients_of(gateway, [pruned]) as (client,):
                sent = await client.send(
                    rpc("iota_executeTransactionBlock", *WALLET.pay(coin_at(pruned), RECIPIENT, 5))
                )
                digest = sent["result"]["digest"]
                polls = [
                    *(rpc("iota_getTransactionBlock", digest, options) for options in (None, CHANGES)),
                    rpc("iota_isTransactionIndexedOnNode", digest),
                    rpc("iota_getEvents", digest),
                ]
                has_it = False
                intercept(
                    pruned,
                    lambda call: (
                        None
                        if has_it or digest not in call["params"]
                        else directly(archive, json.loads(json.dumps(call).replace(digest, UNKNOWN)))
                    ),
                )
                for stage in ("unknown", "executed", "in a checkpoint"):
                    has_it = stage != "unknown"
                    extend(pruned, stage == "in a checkpoint")
                    for call in polls:
                        assert await client.send(call) == directly(pruned, call), (stage, call)
                assert "oldest data" in str(await client.send(rpc("iota_getTransactionBlock", UNKNOWN)))


@pytest.mark.parametrize("is_archive_up", [True, False], ids=["up", "down"])
async def test_a_checkpoint_that_a_node_with_more_history_has_shown_counts_as_seen(
    is_archive_up: bool,
) -> None:
    async with still_lab() as lab:
        archive, pruned, own = nodes = await lab.start(3, "rebased")
        await lab.fault(pruned.id, "pruned", milestones=KEPT)
        await lab.fault(own.id, "no-indexes")
        async with Gateway(nodes, trusted=True) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, [own]) as (client,):
                await lab.fault(own.id, "late", seconds=0.7)
                if not is_archive_up:
                    await lab.fault(archive.id, "refuse")
                    await gateway.until_out(archive.id)
                await client.send(rpc("iota_getTransactionBlock", UNKNOWN))  # starts the relay
                for make in (
                    lambda digest: rpc("iota_getTransactionBlock", digest),
                    lambda digest: rpc("iota_getTransactionBlock", digest, CHANGES),
                    lambda digest: rpc("iota_multiGetTransactionBlocks", [digest], CHANGES),
                ):
                    payment = rpc("iota_executeTransactionBlock", *WALLET.pay(coin_at(own), RECIPIENT, 5))
                    digest = (await client.send(payment))["result"]["digest"]
                    extend(pruned)
                    head = str(pruned.simulated.height(lab.now()))
                    assert head in str(await client.send(make(digest)))
                    latest = await client.send(rpc("iota_getLatestCheckpointSequenceNumber"))
                    assert latest["result"] == head, make(digest)


async def test_a_pool_of_only_restored_nodes_refuses_its_wrong_balances() -> None:
    async with still_lab() as lab:
        (node,) = await lab.start(1, "rebased")
        await lab.fault(node.id, "restored-bare", milestones=KEPT)
        async with Gateway([node]) as gateway:
            await gateway.until_fault("refuses calls for balances")
            async with clients_of(gateway, [node]) as (client,):
                for method in (
                    "iotax_getBalance",
                    "iotax_getAllCoins",
                    "iotax_getOwnedObjects",
                    "iotax_getStakes",
                ):
                    refusal = (await client.send(rpc(method, WALLET.address)))["error"]
                    assert "complete index of coins and objects" in refusal["message"], method
                assert "result" in await client.send(rpc("iota_getLatestCheckpointSequenceNumber"))


async def test_a_call_for_trusted_nodes_only_fails_if_only_a_volunteer_has_its_data() -> None:
    async with still_lab() as lab:
        archive, own = nodes = await lab.start(2, "rebased")
        old = pay(archive)
        extend(archive, 2 * KEPT)
        await lab.fault(own.id, "restored-bare", milestones=KEPT)
        calls = [
            *(rpc("iota_getTransactionBlock", old, options) for options in (None, CHANGES)),
            rpc("iotax_getBalance", RECIPIENT),
        ]
        policy = 'kind = "rebased"\n' + "".join(
            f"[methods.{each['method']}]\ntrusted_only = true\n" for each in calls[1:]
        )
        async with Gateway(
            [own], toml=QUICK + declared([archive]) + VOLUNTEER_ARCHIVE, policy=policy
        ) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, nodes) as clients:
                for client, call in product(clients, calls):
                    assert "oldest data" in (await client.send(call))["error"]["message"]


async def test_a_display_comes_from_the_archive_node_which_is_asked_once_about_a_type_without_one() -> None:
    plain, shown = "0x" + "01" * 32, "0x" + "02" * 32
    asked: list[str] = []

    def reply(call: Any, *, is_archive: bool) -> Any:
        if call["method"] != "iota_getObject" or (wanted := call["params"][0]) not in {plain, shown}:
            return None
        asked.extend([wanted] * is_archive)
        display = {"data": {"name": "art"} if is_archive and wanted == shown else None, "error": None}
        kind = {"type": f"{wanted}::a::A"} if call["params"][1].get("showType") else {}
        return rpc_response(call["id"], result={"data": {"objectId": wanted, **kind, "display": display}})

    async with still_lab() as lab:
        archive, own = nodes = await lab.start(2, "rebased")
        await lab.fault(own.id, "restored", milestones=KEPT)
        for node in nodes:
            intercept(node, partial(reply, is_archive=node is archive))
        without, with_one = (rpc("iota_getObject", each, {"showDisplay": True}) for each in (plain, shown))
        async with Gateway(nodes) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, [own]) as (client,):
                for _ in range(3):
                    assert await client.send(without) == directly(own, without)
                assert asked == [plain]
                assert await client.send(with_one) == directly(archive, with_one)
                await lab.fault(archive.id, "refuse")  # before the gateway knows that, too
                assert await client.send(without) == directly(own, without)
                assert "oldest data" in str(await client.send(with_one))


async def test_graphql_refuses_lists_and_missing_items_while_its_archive_is_down() -> None:
    async def respond(first: int, request: web.Request) -> web.Response:
        query = (await request.json())["query"]
        newest = {"sequenceNumber": 9000, "timestamp": datetime.now(UTC).isoformat()}
        kept = {"nodes": [{"sequenceNumber": first}]}
        found = None if "id:" in query else newest
        return web.json_response(
            {"data": {"chainIdentifier": "6364aad5", "checkpoint": found, "checkpoints": kept}}
        )

    async with RawTestServer(partial(respond, 0)) as archive, RawTestServer(partial(respond, 8000)) as pruned:
        nodes = [
            SimpleNamespace(id=name, url=str(each.make_url("")), kind="rebased-graphql")
            for name, each in (("archive", archive), ("pruned", pruned))
        ]
        async with (
            Gateway(nodes, toml=QUICK + 'checks = "none"\n') as gateway,
            ClientSession(gateway.url) as session,
        ):

            async def status_of(query: str) -> int:
                async with session.post("/", json={"query": query}) as response:
                    return response.status

            queries = (
                "{checkpoint {digest}}",
                "{checkpoint(id: {sequenceNumber: 5}) {digest}}",
                "{checkpoints {nodes {digest}}}",
            )
            await gateway.until_serving("archive", "pruned")
            await gateway.until_history("archive")
            assert [await status_of(each) for each in queries] == [200, 200, 200]
            await archive.close()
            await gateway.until_fault("refuses calls for old data")
            assert [await status_of(each) for each in queries] == [200, 503, 503]
