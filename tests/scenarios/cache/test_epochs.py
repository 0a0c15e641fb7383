"""What IOTA's wallets share comes from the cache, but never from an earlier epoch or from the wrong node."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from typing import Any

import pytest

from nodegate.lab.outcomes import rpc_response
from nodegate.lab.rebased.checkpoints import APY
from nodegate.lab.server import NodeServer
from support import until
from support.gateway import QUICK, Gateway, declared, ids
from support.nodes.rebased_pool import (
    RECIPIENT,
    WALLET,
    Client,
    clients_of,
    coin_at,
    directly,
    extend,
    intercept,
    rpc,
    still_lab,
)

pytestmark = pytest.mark.scenario

APYS = rpc("iotax_getValidatorsApy")
PRICE = rpc("iotax_getReferenceGasPrice")
STATE = rpc("iotax_getLatestIotaSystemState")
WITH_STATE = QUICK.replace("[pools.main]\n", "[pools.main]\ncache_changing_state = true\n")


def next_epoch(node: NodeServer) -> None:
    """It begins now, and is due in the ledger's `epoch_seconds`."""
    ledger = node.simulated.ledger
    extend(node, ledger.epoch_length - ledger.height(node.now()) % ledger.epoch_length)


def start_epochs(node: NodeServer, seconds: float) -> None:
    node.simulated.ledger.epoch_length = 4
    node.simulated.ledger.epoch_seconds = seconds
    next_epoch(node)


async def is_hit(client: Client, call: Any) -> bool:
    async with client.session.post(client.url, json=call) as response:
        await response.read()
        return response.headers.get("X-Cache") in {"hit", "stale"}


async def until_cached(client: Client, call: Any) -> None:
    await until(lambda: is_hit(client, call), what=f"{call['method']} is cached")


def count_calls(nodes: Sequence[NodeServer]) -> Counter[str]:
    calls: Counter[str] = Counter()
    for node in nodes:
        intercept(node, lambda call: calls.update([call["method"]]))
    return calls


async def test_an_entry_serves_its_nodes_clients_until_its_epoch_is_due() -> None:
    async with still_lab() as lab:
        nodes = await lab.start(3, "rebased")
        start_epochs(nodes[0], 3600)
        calls = count_calls(nodes)
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            async with clients_of(gateway, nodes) as clients:
                for client in clients:
                    await until_cached(client, APYS)
                calls.clear()
                for client in clients:
                    extend(nodes[0])
                    await client.send(rpc("iota_getLatestCheckpointSequenceNumber"))
                    assert await client.send(APYS) == directly(nodes[0], APYS)
                    assert await client.send([APYS]) == [directly(nodes[0], APYS)]
                assert calls[APYS["method"]] == 2 * len(clients)  # those of `directly`

                # The validators may also end an epoch early.
                start_epochs(nodes[0], 12)
                due = time.time() + 12
                expected = directly(nodes[0], APYS)

                async def is_new() -> bool:
                    return await clients[0].send(APYS) == expected and await is_hit(clients[0], APYS)

                await until(is_new, what="the next epoch is cached")
                await gateway.kill()
                await until(lambda: time.time() >= due, what="the epoch is due")
                next_epoch(nodes[0])
                for client in clients:
                    assert await client.send(APYS) == directly(nodes[0], APYS) != expected


async def test_a_large_system_state_is_shared_but_not_with_the_sender_of_a_transaction() -> None:
    async with still_lab() as lab:
        nodes = await lab.start(2, "rebased")
        start_epochs(nodes[0], 3600)
        state = directly(nodes[0], STATE)["result"] | {"padding": "x" * 200_000}
        for node in nodes:
            intercept(
                node,
                lambda call: (
                    rpc_response(call["id"], result=state) if call["method"] == STATE["method"] else None
                ),
            )
        async with Gateway(nodes, toml=WITH_STATE) as gateway:
            await gateway.until_serving(*ids(nodes))
            async with clients_of(gateway, nodes) as (reader, sender):
                await until_cached(sender, STATE)
                await sender.send(
                    rpc("iota_executeTransactionBlock", *WALLET.pay(coin_at(nodes[0]), RECIPIENT, 5))
                )
                state["pendingStake"] = "5"
                assert (await sender.send(STATE))["result"] == state
                assert (await sender.send([STATE]))[0]["result"] == state
                await until_cached(reader, STATE)
                assert not await is_hit(sender, STATE)


async def test_a_volunteers_entry_serves_only_its_own_clients() -> None:
    async with still_lab() as lab:
        own, volunteer = nodes = await lab.start(2, "rebased")
        start_epochs(own, 3600)
        intercept(
            volunteer,
            lambda call: rpc_response(call["id"], result="1") if call["method"] == PRICE["method"] else None,
        )
        toml = WITH_STATE + declared([volunteer]) + 'labels = { volunteer = "anna", probation = "passed" }\n'
        async with Gateway([own], toml=toml) as gateway:
            await gateway.until_serving(*ids(nodes))
            async with clients_of(gateway, nodes) as (honest, deceived):
                await until_cached(deceived, PRICE)
                assert await honest.send(PRICE) == directly(own, PRICE)
                await until_cached(honest, PRICE)
                assert await honest.send(PRICE) == directly(own, PRICE)


async def test_the_apys_of_a_node_without_old_exchange_rates_are_neither_served_nor_cached() -> None:
    async with still_lab() as lab:
        _, restored = nodes = await lab.start(2, "rebased")
        start_epochs(restored, 3600)
        await lab.fault(restored.id, "restored-bare", milestones=30)
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            await gateway.until_node(restored.id, lambda row: row["first_block"], "has its history known")
            async with clients_of(gateway, nodes) as clients:
                await until_cached(clients[1], PRICE)
                for client in (*reversed(clients), *clients):
                    assert (await client.send(APYS))["result"]["apys"][0]["apy"] == APY
