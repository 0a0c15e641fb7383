"""IOTA's indexers behind a gateway: their own ways to lack data are retried, and count against none of them."""

from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.kinds.probe_errors import classify
from nodegate.model import Seconds
from nodegate.model.node_errors import ErrorClass
from support.daemon.relay_outage import cut_off_relay
from support.gateway import Gateway
from support.nodes.rebased_pool import (
    CHANGES,
    KEPT,
    RECIPIENT,
    UNKNOWN,
    WALLET,
    by_name,
    clients_of,
    coin_at,
    directly,
    extend,
    history,
    pay,
    rpc,
    stake,
    still_lab,
    until_known,
)

pytestmark = pytest.mark.scenario


def content(response: Any) -> Any:
    """A response without an indexer's note on its own history, and without the cursor of an empty page."""
    page = response.get("result")
    if not isinstance(page, dict) or "data" not in page:
        return response
    ignored = {"oldestAvailableCheckpoint", *(() if page["data"] else ("nextCursor",))}
    return {name: value for name, value in page.items() if name not in ignored}


@pytest.mark.parametrize("archive_habit", ["indexer", ""], ids=["indexers", "mixed"])
async def test_the_client_of_a_pruned_indexer_gets_what_the_archive_has(archive_habit: str) -> None:
    async with still_lab() as lab:
        archive, pruned = nodes = [
            await lab.add("rebased", habit=each) for each in (archive_habit, "indexer")
        ]
        for node in nodes:
            node.simulated.delay = Seconds(0)
        old, old_stake = pay(archive), stake(archive)
        extend(archive, 2 * KEPT)
        new = pay(archive)
        extend(archive)
        await lab.fault(pruned.id, "pruned", milestones=KEPT)
        head = archive.simulated.height(lab.now())
        calls = [
            rpc("iota_getCheckpoint", "1"),
            rpc("iota_getCheckpoints", None, 3, False),
            rpc("iota_getCheckpoints", str(head - KEPT + 3), 10, True),
            rpc("iota_getCheckpoints", str(head - KEPT - 20), 10, True),
            rpc("iota_getTransactionBlock", old, CHANGES),
            *(rpc("iota_multiGetTransactionBlocks", each, CHANGES) for each in ([old], [new, old])),
            rpc("iota_getEvents", old_stake),
            rpc("iotax_queryTransactionBlocks", {"filter": {"Checkpoint": "7"}}),
            rpc("iotax_queryEvents", {"Transaction": old_stake}),
            *(
                history(CHANGES, cursor, newest_first=order)
                for cursor in (None, old, new)
                for order in (False, True)
            ),
            rpc("iotax_getBalance", WALLET.address),
        ]
        async with Gateway(nodes, trusted=True) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, nodes) as (full_nodes_client, client):
                wrong = [
                    call
                    for call in (*calls, *map(by_name, calls))
                    if content(await client.send(call)) != content(directly(archive, call))
                ]
                assert wrong == []
                # A full node would repeat its last checkpoint, which is no better.
                after_the_head = await client.send(rpc("iota_getCheckpoints", str(head), 10, False))
                assert after_the_head["result"]["data"] == []
                await gateway.until_node(
                    pruned.id, lambda row: "indexer" in row["features"], "is known as an indexer"
                )
                assert (await full_nodes_client.send(rpc("iotax_getCurrentEpoch")))["result"]["epoch"]
                for each in (full_nodes_client, client):
                    for options in (None, {"showEvents": True}):
                        known = await each.send(
                            rpc("iota_multiGetTransactionBlocks", [UNKNOWN, old, new], options)
                        )
                        assert [item["digest"] for item in known["result"] if "checkpoint" in item] == [
                            old,
                            new,
                        ]
                        known = await each.send(
                            rpc("iota_multiGetTransactionBlocks", [UNKNOWN, new], options)
                        )
                        assert known["result"][-1]["digest"] == new


async def test_a_page_is_continued_by_the_kind_of_node_that_issued_its_cursor() -> None:
    async with still_lab() as lab:
        nodes = [await lab.add("rebased", habit=each) for each in ("", "indexer")]
        async with Gateway(nodes, trusted=True) as gateway:
            await gateway.until_serving(*(node.id for node in nodes))
            async with clients_of(gateway, nodes) as clients:
                for issuer, other, client in zip(nodes, reversed(nodes), reversed(clients), strict=True):
                    first = directly(issuer, rpc("iotax_getAllCoins", WALLET.address, None, 1))["result"]
                    call = rpc("iotax_getAllCoins", WALLET.address, first["nextCursor"], 2)
                    assert directly(other, call)["error"]["code"] == -32602
                    assert (await client.send(call))["result"] == directly(issuer, call)["result"]


async def test_a_transaction_that_an_indexer_leaves_out_is_found_while_the_relay_is_down() -> None:
    async with still_lab() as lab:
        full, indexer = nodes = [await lab.add("rebased", habit=each) for each in ("", "indexer")]
        for node in nodes:
            node.simulated.delay = Seconds(0)
        old = pay(full)
        extend(full, 2)
        async with Gateway(nodes, trusted=True) as gateway:
            await gateway.until_serving(full.id, indexer.id)
            async with clients_of(gateway, nodes) as (payer, client):
                await cut_off_relay(gateway)
                indexer.simulated.delay = Seconds(3600 * 24)
                new = pay(full)
                extend(full)
                assert (await payer.send(rpc("iota_getTransactionBlock", new)))["result"]["digest"] == new
                call = rpc("iota_multiGetTransactionBlocks", [old, new])
                assert len(directly(indexer, call)["result"]) < 2
                assert [item["digest"] for item in (await client.send(call))["result"]] == [old, new]


async def test_no_error_that_a_client_can_cause_is_an_indexers_fault() -> None:
    async with still_lab() as lab:
        node = await lab.add("rebased", habit="indexer")
        spent = coin_at(node)
        pay(node)
        head = str(node.simulated.height(lab.now()))
        beyond = {"filter": {"Checkpoint": "9" * 12}}
        for call in (
            rpc("iota_getCheckpoints", head, 10, False),
            rpc("iotax_queryTransactionBlocks", beyond),
        ):
            assert directly(node, call)["result"]["data"] == []
        expected = [
            (rpc("iota_getEvents", UNKNOWN), ErrorClass.NOT_FOUND),
            (history(None, UNKNOWN, newest_first=True), ErrorClass.NOT_FOUND),
            (rpc("iota_executeTransactionBlock", *WALLET.pay(spent, RECIPIENT, 6)), ErrorClass.CLIENT),
        ]
        for call, error_class in expected:
            body = json.dumps(directly(node, call)).encode()
            assert classify("rebased", 200, body).error_class is error_class, body
