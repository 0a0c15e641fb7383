"""A pool of ordinary IOTA Rebased nodes serves like its best node: whether they are pruned, restored from a snapshot,
without indexes, behind, dying, or behind the official proxy."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import psutil
import pytest
from aiohttp import ClientSession, TCPConnector

from nodegate.common.model import Instant, Seconds
from nodegate.tools.lab.http1 import Request
from nodegate.tools.lab.lab import Lab
from nodegate.tools.lab.outcomes import Reply, rpc_error_response, rpc_response
from nodegate.tools.lab.rebased import METHODS
from nodegate.tools.lab.rebased_checkpoints import VALIDATOR
from nodegate.tools.lab.server import NodeServer
from support import until
from support.gateway import Gateway, ids, quick_lab
from support.nodes.iota_wallet import Wallet

pytestmark = pytest.mark.scenario

WALLET = Wallet(bytes(32))
RECIPIENT = "0x" + "5e" * 32
UNKNOWN = "1" * 32
CHANGES = {"showEffects": True, "showInput": True, "showBalanceChanges": True, "showObjectChanges": True}
EFFECTS = {"showEffects": True, "showInput": True}
KEPT = 200


def rpc(method: str, *params: object) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


def history(
    options: Any, cursor: str | None = None, *, newest_first: bool, limit: int = 50
) -> dict[str, Any]:
    query = {"filter": {"FromAddress": WALLET.address}, "options": options}
    return rpc("iotax_queryTransactionBlocks", query, cursor, limit, newest_first)


def by_name(call: dict[str, Any]) -> dict[str, Any]:
    return call | {"params": dict(zip(METHODS[call["method"]].names.split(), call["params"], strict=False))}


def directly(node: NodeServer, call: Any) -> Any:
    headers = {"content-type": "application/json"}
    request = Request(
        method="POST", target="/", headers=headers, body=json.dumps(call).encode(), keep_alive=True
    )
    return json.loads(json.dumps(node.simulated.dispatch(request, node.now())[1].document))


def coin_at(node: NodeServer) -> Any:
    return max(
        directly(node, rpc("iotax_getCoins", WALLET.address))["result"]["data"],
        key=lambda each: int(each["balance"]),
    )


def pay(node: NodeServer) -> str:
    return directly(node, rpc("iota_executeTransactionBlock", *WALLET.pay(coin_at(node), RECIPIENT, 5)))[
        "result"
    ]["digest"]


def stake(node: NodeServer) -> str:
    transaction = WALLET.stake(coin_at(node), VALIDATOR, 5)
    return directly(node, rpc("iota_executeTransactionBlock", *transaction))["result"]["digest"]


def extend(node: NodeServer, checkpoints: int = 1) -> None:
    for _ in range(checkpoints):
        node.simulated.chain.extend(node.now())


def intercept(node: NodeServer, reply: Callable[[Any], Any]) -> None:
    """`reply` gets each call, and may return the response."""
    dispatch = node.simulated.dispatch

    def changed(request: Request, now: Instant) -> Any:
        call = json.loads(request.body)
        document = reply(call)
        return dispatch(request, now) if document is None else (call["method"], Reply(document=document))

    node.simulated.dispatch = changed


@dataclass
class Client:
    session: ClientSession
    url: str
    node: str = ""
    """That of the last response."""

    async def send(self, body: Any) -> Any:
        async with self.session.post(self.url, json=body) as response:
            self.node = response.headers.get("X-Nodegate-Node", "")
            return await response.json(content_type=None)


@asynccontextmanager
async def clients_of(gateway: Gateway, nodes: Sequence[NodeServer]) -> AsyncIterator[list[Client]]:
    """One for each node, which is its own."""
    async with AsyncExitStack() as stack:
        found: dict[str, Client] = {}
        for number in range(2, 250):
            session = ClientSession(connector=TCPConnector(local_addr=(f"127.0.9.{number}", 0)))
            client = Client(await stack.enter_async_context(session), gateway.url)
            await client.send(rpc("iota_getChainIdentifier"))
            found.setdefault(client.node, client)
            if found.keys() >= set(ids(nodes)):
                break
        yield [found[node.id] for node in nodes]


def still_lab() -> Lab:
    """Its tests make the checkpoints, and all nodes get them at once."""
    return quick_lab(interval=Seconds(3600), spread=Seconds(0))


async def unequal_pool(lab: Lab) -> tuple[Sequence[NodeServer], list[dict[str, Any]]]:
    """An archive node, a pruned one, a restored one and one without indexes; and calls for old and new data."""
    nodes = await lab.start(4, "rebased")
    archive = nodes[0]
    coin = coin_at(archive)
    old, old_stake = pay(archive), stake(archive)
    extend(archive, KEPT // 2)
    middle = pay(archive)
    extend(archive, KEPT * 3 // 4)
    new = [pay(archive) for _ in range(12)]  # they fill HAProxy's buffer, so that it sees no gap behind them
    stake(archive)
    extend(archive)
    await lab.fault(nodes[1].id, "pruned", milestones=KEPT)
    await lab.fault(nodes[2].id, "restored", milestones=30)
    await lab.fault(nodes[3].id, "no-indexes")
    head = archive.simulated.height(lab.now())
    events = ("iotax_queryEvents", {"Sender": WALLET.address})
    return nodes, [
        *(rpc("iota_getCheckpoint", str(number)) for number in (1, head - 100, head)),
        *(
            rpc("iota_getCheckpoints", cursor, 10, False)
            for cursor in (None, "7", str(head - KEPT - 1), str(head - 5))
        ),
        *(rpc("iota_getCheckpoints", str(head - back), 100, True) for back in (0, KEPT - 5)),
        *(
            rpc("iota_getTransactionBlock", each, options)
            for each in (old, middle, new[0])
            for options in (None, CHANGES)
        ),
        *(rpc("iota_multiGetTransactionBlocks", [*new, each], CHANGES) for each in (old, middle)),
        rpc("iota_multiGetTransactionBlocks", [*new, old, UNKNOWN], EFFECTS),
        rpc("iota_multiGetTransactionBlocks", [old], {"showEvents": True}),
        rpc("iota_getEvents", old_stake),
        rpc("iota_isTransactionIndexedOnNode", old),
        rpc("iota_getTotalTransactionBlocks"),
        rpc("iota_tryGetPastObject", coin["coinObjectId"], 1),
        rpc("iota_dryRunTransactionBlock", WALLET.pay(coin, RECIPIENT, 1)[0]),
        *(
            history(options, newest_first=order)
            for options in (None, EFFECTS, CHANGES)
            for order in (False, True)
        ),
        history(EFFECTS, old, newest_first=False),
        history(EFFECTS, new[1], newest_first=True),
        *(rpc(*events, None, 50, order) for order in (False, True)),
        rpc(*events, {"txDigest": old_stake, "eventSeq": "0"}),
        rpc("iotax_getBalance", WALLET.address),
        rpc("iotax_getStakes", WALLET.address),
        rpc("iota_getTransactionBlock", UNKNOWN, CHANGES),
    ]


async def until_known(gateway: Gateway, nodes: Sequence[NodeServer]) -> None:
    """Until the gateway knows exactly what each node has."""
    await gateway.until_serving(*ids(nodes))
    for node in nodes:
        state = node.simulated.state(node.now())
        starts = (state.lowest, state.first_object)
        await gateway.until_node(
            node.id,
            lambda row, starts=starts: (row["first_block"], row["first_object"]) == starts,
            "knows its history",
        )
    await gateway.until_history(*(node.id for node in nodes if not node.simulated.lowest(node.now())))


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
                for client in clients:
                    for call in calls:
                        expected = directly(archive, call)
                        assert await client.send(call) == expected, call
                        assert await client.send(by_name(call)) == expected, call
                        assert await client.send([call]) == [expected], call

                # Recent reads stay at the clients' own nodes.
                newest = directly(archive, history(None, newest_first=True))["result"]["data"]
                head = archive.simulated.height(lab.now())
                recent = (
                    rpc("iota_getTransactionBlock", newest[0]["digest"], CHANGES),
                    history(CHANGES, newest_first=True, limit=10),
                    history(CHANGES, newest[5]["digest"], newest_first=False),
                    rpc("iota_getCheckpoints", str(head - 5), 100, False),
                    rpc("iota_getCheckpoints", None, 10, True),
                    rpc("iotax_getCoins", WALLET.address),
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


async def test_the_official_set_up_works_with_its_proxy_an_indexer_and_a_monitor() -> None:
    async with quick_lab() as lab:
        *full, indexer = nodes = await lab.start(5, "rebased")
        either = {"filter": {"FromOrToAddress": {"addr": RECIPIENT}}}
        page = rpc_response(1, result={"data": [], "nextCursor": None, "hasNextPage": False})
        intercept(
            indexer,
            lambda call: page if call["method"] == "iotax_getEpochs" or either in call["params"] else None,
        )
        away = rpc_error_response(1, -32009, "The node is not available")
        for node in full[:2]:
            intercept(node, lambda call: away if call["method"] == "iotax_getBalance" else None)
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
