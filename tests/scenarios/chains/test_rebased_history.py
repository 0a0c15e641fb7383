"""A pool of ordinary IOTA Rebased nodes serves like its best node: whether they are pruned, restored from a snapshot,
without indexes, behind or dying."""

from __future__ import annotations

import asyncio
from collections import Counter
from itertools import product
from typing import Any

import psutil
import pytest
from aiohttp import ClientSession, TCPConnector

from nodegate.lab.outcomes import rpc_error_response, rpc_response
from nodegate.model import Instant
from support import until
from support.gateway import Gateway, ids, quick_lab
from support.nodes.rebased_pool import (
    CHANGES,
    EFFECTS,
    KEPT,
    RECIPIENT,
    WALLET,
    Client,
    by_name,
    clients_of,
    coin_at,
    directly,
    extend,
    history,
    intercept,
    pay,
    rpc,
    stake,
    still_lab,
    unequal_pool,
    until_known,
)

pytestmark = pytest.mark.scenario


def relays(gateway: Gateway) -> list[psutil.Process]:
    found = psutil.process_iter(["cmdline"])
    lines = ((each, " ".join(each.info["cmdline"] or ())) for each in found)
    return [each for each, line in lines if "nodegate.relay" in line and str(gateway.state) in line]


async def test_every_client_gets_what_the_best_node_has_in_every_form_of_a_call() -> None:
    async with still_lab() as lab:
        nodes, calls = await unequal_pool(lab)
        archive = nodes[0]
        async with Gateway(nodes, trusted=True) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, nodes) as clients:
                # The forms take turns, so that each call is made by every client, and in every form.
                for (turn, client), (number, call) in product(enumerate(clients), enumerate(calls)):
                    expected = directly(archive, call)
                    forms = ((call, expected), (by_name(call), expected), ([call], [expected]))
                    sent, response = forms[(turn + number) % len(forms)]
                    assert await client.send(sent) == response, sent

                # Recent reads stay at the clients' own nodes.
                newest = directly(archive, history(None, newest_first=True))["result"]["data"]
                head = archive.simulated.height(lab.now())
                recent = (
                    rpc("iota_getTransactionBlock", newest[0]["digest"], CHANGES),
                    history(CHANGES, newest_first=True, limit=10),
                    history(CHANGES, newest[5]["digest"], newest_first=False),
                    rpc("iota_getCheckpoints", str(head - 5), 100, False),
                    rpc("iota_getCheckpoints", None, 10, True),
                    rpc("iota_getObject", coin_at(archive)["coinObjectId"], {"showDisplay": True}),
                )
                for client, node in zip(clients[1:3], nodes[1:3], strict=True):
                    for call in recent:
                        assert (await client.send(call), client.node) == (directly(archive, call), node.id), (
                            call
                        )

                # Without the archive node, the one that has most is the best.
                for node in (archive, nodes[3]):
                    await gateway.intend(node.id, "drain")
                await gateway.until_history(nodes[1].id)
                for call in (calls[0], calls[1], history(EFFECTS, newest_first=True)):
                    assert await clients[2].send(call) == directly(nodes[1], call), call
            shown = (await gateway.cli("nodes", "show", nodes[2].id)).out
            assert all(f"{name} since" in shown for name in ("blocks", "objects", "indexes"))


async def test_a_result_that_the_relay_cannot_read_comes_from_the_least_pruned_nodes() -> None:
    async with still_lab() as lab:
        nodes, calls = await unequal_pool(lab)
        pool = nodes[:2]
        # Such a client's requests are not held in the relay.
        async with Gateway(pool, policy='kind = "rebased"\n[client]\nmax_concurrent = 10\n') as gateway:
            await until_known(gateway, pool)
            lists = [each for each in calls if "query" in each["method"] or "multiGet" in each["method"]]
            async with clients_of(gateway, pool[1:]) as (client,):
                for call in lists:
                    assert await client.send(call) == directly(pool[0], call), call
                await gateway.kill()
                for relay in relays(gateway):
                    relay.kill()
            async with ClientSession(connector=TCPConnector(local_addr=("127.0.8.1", 0))) as session:
                for call in lists:
                    assert await Client(session, gateway.url).send(call) == directly(pool[0], call), call


async def test_what_one_node_has_shown_is_found_by_the_clients_of_nodes_that_are_behind() -> None:
    async with still_lab() as lab:
        nodes = await lab.start(3, "rebased")
        first = nodes[0]
        await lab.fault(nodes[2].id, "pruned", milestones=KEPT)
        # No probe tells the gateway which node is ahead.
        async with Gateway(nodes, toml="[probe]\ninterval = 30\n[pools.main]\n", trusted=True) as gateway:
            await gateway.until_serving(*ids(nodes))
            async with clients_of(gateway, nodes[1:]) as clients:
                for node in nodes[1:]:
                    await lab.fault(node.id, "frozen")
                await asyncio.sleep(0.01)  # the next checkpoint must be later
                events = ("iotax_queryEvents", {"Sender": WALLET.address})
                for make in (
                    lambda digest: rpc(*events, {"txDigest": digest, "eventSeq": "0"}),
                    lambda digest: history(CHANGES, digest, newest_first=True),
                    lambda digest: rpc("iota_getEvents", digest),
                    lambda _: rpc("iota_getCheckpoint", str(first.simulated.height(lab.now()) + 1)),
                    lambda digest: rpc("iota_getTransactionBlock", digest, CHANGES),
                    lambda digest: rpc("iota_multiGetTransactionBlocks", [digest], EFFECTS),
                    lambda _: rpc("iota_dryRunTransactionBlock", WALLET.pay(coin_at(first), RECIPIENT, 1)[0]),
                    lambda _: rpc(
                        "iota_tryGetPastObject",
                        coin_at(first)["coinObjectId"],
                        int(coin_at(first)["version"]),
                    ),
                ):
                    for client in clients:
                        call = make(stake(first))
                        extend(first)
                        assert await client.send(call) == directly(first, call), call


@pytest.mark.parametrize("is_ejected", [False, True])
async def test_what_a_dead_node_has_shown_is_found_once_another_one_has_it(is_ejected: bool) -> None:
    async with still_lab() as lab:
        nodes = await lab.start(3, "rebased")
        first = nodes[0]
        await lab.fault(nodes[2].id, "pruned", milestones=KEPT)
        async with Gateway(nodes, trusted=True) as gateway:
            await gateway.until_serving(*ids(nodes))
            async with clients_of(gateway, [first]) as (client,):
                # While the newest checkpoint is younger than the delay, the fault would rewind the nodes.
                chain = first.simulated.chain
                await until(lambda: chain.height(Instant(lab.now() - 3)) == chain.height(lab.now()))
                for node in nodes[1:]:
                    await lab.fault(node.id, "late", seconds=3)
                call = rpc("iota_getTransactionBlock", pay(first))
                extend(first)
                expected = directly(first, call)
                await client.send(rpc("iota_getCheckpoints", None, 1, True))
                await lab.fault(first.id, "refuse")
                if is_ejected:
                    await gateway.until_out(first.id, "refused")
                assert await client.send(call) == expected


async def test_old_data_is_found_while_a_pruned_node_is_the_highest() -> None:
    async with still_lab() as lab:
        nodes, calls = await unequal_pool(lab)
        archive = nodes[0]
        async with Gateway(nodes, trusted=True) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, nodes[1:3]) as clients:
                await lab.fault(archive.id, "frozen")
                await asyncio.sleep(0.01)  # the next checkpoint must be later
                extend(nodes[1])
                methods = {"iota_getEvents", "iota_tryGetPastObject", "iota_dryRunTransactionBlock"}
                old = [calls[0], *(each for each in calls if each["method"] in methods)]
                for client in clients:
                    for call in old:
                        assert await client.send(call) == directly(archive, call), call


async def test_a_list_of_old_and_new_transactions_waits_for_an_archive_node_that_is_behind() -> None:
    async with still_lab() as lab:
        archive, pruned = nodes = await lab.start(2, "rebased")
        old = pay(archive)
        extend(archive, KEPT + 10)
        await lab.fault(pruned.id, "pruned", milestones=KEPT)
        async with Gateway(nodes, trusted=True) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, [pruned]) as (client,):
                await lab.fault(archive.id, "late", seconds=1)
                new = pay(pruned)
                extend(pruned)
                listed = await client.send(rpc("iota_multiGetTransactionBlocks", [old, new], EFFECTS))
                assert ["effects" in each for each in listed["result"]] == [True, True]
                newer = pay(pruned)
                extend(pruned)
                await client.send(rpc("iota_getLatestCheckpointSequenceNumber"))
                page = (await client.send(history(EFFECTS, newest_first=True)))["result"]["data"]
                assert [(each["digest"], "effects" in each) for each in page] == [
                    (newer, True),
                    (new, True),
                    (old, True),
                ]


@pytest.mark.parametrize("failure", ["node", "proxy", "batch", "relay"])
async def test_a_transaction_is_resent_and_its_response_has_all_fields(failure: str) -> None:
    """The first node has executed it, so the next one returns no changes."""
    async with quick_lab() as lab:
        nodes = await lab.start(3, "rebased")
        own = nodes[0]
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            async with clients_of(gateway, [own]) as (client,):
                call = rpc("iota_executeTransactionBlock", *WALLET.pay(coin_at(own), RECIPIENT, 5), CHANGES)
                expected = directly(own, call)
                if failure in {"proxy", "batch"}:
                    error = rpc_error_response(1, -32050, "The node did not send a valid response")
                    intercept(own, lambda each: error if "execute" in each["method"] else None)
                else:
                    await lab.fault(own.id, "slow", seconds=1)
                sending = asyncio.create_task(client.send([call] if failure == "batch" else call))
                await until(lambda: own.requests["iota_executeTransactionBlock"])
                if failure == "node":
                    await lab.fault(own.id, "refuse")
                for relay in relays(gateway) if failure == "relay" else ():
                    relay.kill()
                response = await sending
    if failure == "relay":  # only the relay can fetch the changes
        assert response["result"]["effects"] == expected["result"]["effects"]
    else:
        assert response == ([expected] if failure == "batch" else expected)


async def test_a_pool_of_full_nodes_and_an_indexer_serves_the_methods_of_both_and_a_monitor() -> None:
    async with quick_lab() as lab:
        *full, indexer = nodes = await lab.start(5, "rebased")
        either = {"filter": {"FromOrToAddress": {"addr": RECIPIENT}}}
        page = rpc_response(1, result={"data": [], "nextCursor": None, "hasNextPage": False})
        intercept(
            indexer,
            lambda call: page if call["method"] == "iotax_getEpochs" or either in call["params"] else None,
        )
        async with Gateway(nodes, trusted=True) as gateway:
            await gateway.until_serving(*ids(nodes))
            await gateway.until_history(indexer.id, lane="heavy.indexer")
            async with clients_of(gateway, full) as clients:
                served = Counter[str]()
                for client in clients:
                    assert "result" in await client.send(rpc("iotax_getBalance", RECIPIENT))
                    for call in (
                        rpc("iotax_getEpochs", None, 5, True),
                        rpc("iotax_queryTransactionBlocks", either),
                    ):
                        assert await client.send(call) == page
                        served[client.node] += 1
                assert served.keys() == {indexer.id}
                async with clients[0].session.get(f"{gateway.url}/health?threshold_seconds=60") as response:
                    assert response.status == 200


@pytest.mark.parametrize(("form", "failures"), [("single", 3), ("batch", 3), ("unheld", 3), ("large", 100)])
async def test_an_executed_transaction_is_not_reported_as_failed(form: str, failures: int) -> None:
    """The node cannot derive a stake's changes until it has the shared object's version."""
    text = "Could not find the referenced object 0x5 as the asked version SequenceNumber(46) is higher than the latest SequenceNumber(44)"
    errors = iter([rpc_error_response(1, -32602, text)] * failures)
    policy = 'kind = "rebased"\n' + "[client]\nmax_concurrent = 10\n" * (form == "unheld")
    async with quick_lab() as lab:
        (node,) = await lab.start(1, "rebased")
        options = CHANGES | {"padding": "x" * 40_000 * (form == "large")}
        call = rpc("iota_executeTransactionBlock", *WALLET.pay(coin_at(node), RECIPIENT, 5), options)
        expected = directly(node, call)
        intercept(
            node,
            lambda each: (
                next(errors, None) if each["method"] == call["method"] and options in each["params"] else None
            ),
        )
        async with Gateway([node], policy=policy) as gateway:
            await gateway.until_serving(node.id)
            async with clients_of(gateway, [node]) as (client,):
                response = await client.send([call] if form == "batch" else call)
    assert response == ([expected] if form == "batch" else expected)


@pytest.mark.parametrize("keeps", ["pruned", "restored"])
async def test_wallets_recent_reads_give_the_archive_node_at_most_twice_its_share(keeps: str) -> None:
    async with still_lab() as lab:
        archive, *ordinary = nodes = await lab.start(4, "rebased")
        payments = [pay(archive) for _ in range(3)]
        extend(archive)
        for node in ordinary:
            await lab.fault(node.id, keeps, milestones=KEPT)
        shown = {"showType": True, "showDisplay": True}
        reads = [
            *(
                rpc(f"iotax_get{name}", WALLET.address)
                for name in ("Balance", "AllBalances", "Coins", "Stakes")
            ),
            rpc("iotax_getOwnedObjects", WALLET.address, {"options": shown}),
            rpc("iota_getObject", coin_at(archive)["coinObjectId"], shown),
            rpc("iota_getTransactionBlock", payments[-1], CHANGES),
            rpc("iota_getEvents", payments[-1]),
            history(CHANGES, newest_first=True, limit=2),
            history(CHANGES, newest_first=True),  # where a list ends, only the longest index knows
        ]
        received: list[Any] = []
        intercept(archive, lambda call: received.append(call) if call["id"] == "wallet" else None)
        async with Gateway(nodes, trusted=True) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, nodes) as clients:
                for client in clients:
                    for call in reads:
                        assert "result" in await client.send(call | {"id": "wallet"})
    assert len(reads) <= len(received) <= 2 * len(reads)
