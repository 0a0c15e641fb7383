"""Nodes that have all blocks, but have pruned their index of transactions, their state or their blobs."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from typing import Any

import aiohttp
import pytest

from nodegate.chains.beacon.blobs import BLOB_BYTES
from nodegate.lab.beacon.node import versioned_hash
from nodegate.lab.evm import node as evm
from nodegate.lab.evm.node import LOGS_PER_BLOCK
from nodegate.lab.server import NodeServer
from support import until
from support.daemon.relay_outage import cut_off_relay
from support.dataplane.rpc_nodes import rpc
from support.gateway import QUICK, Gateway, calm_lab, declared, ids, poll
from support.nodes.cometbft import call, response_to

pytestmark = pytest.mark.scenario

Clients = Sequence[aiohttp.ClientSession]

NO_CACHE = {"Cache-Control": "no-cache"}


@pytest.fixture(autouse=True)
def without_capabilities(monkeypatch: pytest.MonkeyPatch) -> None:
    """The EVM nodes do not report their limits, like most software but geth, so that samples must find them."""
    monkeypatch.delitem(evm.METHODS, "eth_capabilities")


@asynccontextmanager
async def clients_of(gateway: Gateway) -> AsyncIterator[Clients]:
    """Clients with so many addresses that each node is the sticky node of some."""
    connectors = (aiohttp.TCPConnector(local_addr=(f"127.0.1.{number}", 0)) for number in range(1, 13))
    sessions = (aiohttp.ClientSession(gateway.url, connector=each) for each in connectors)
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(each) for each in sessions]


async def one_per_node(clients: Clients, nodes: Sequence[NodeServer]) -> Clients:
    """Select a client of each EVM node. More would only repeat their requests."""
    found = {}
    for client in clients:
        async with client.post("/", json=rpc("net_peerCount"), headers=NO_CACHE) as response:
            found.setdefault(response.headers["x-nodegate-node"], client)
    assert found.keys() == set(ids(nodes))
    return list(found.values())


@asynccontextmanager
async def serving(
    nodes: Sequence[NodeServer], field: str, **options: Any
) -> AsyncIterator[tuple[Gateway, Clients]]:
    """A gateway that has found where the data of the `nodes` begins, apart from the first, and clients of all nodes."""
    async with Gateway(nodes, **options) as gateway, clients_of(gateway) as clients:
        await gateway.until_serving(*ids(nodes))

        async def knows_pruning() -> bool:
            rows = await gateway.nodes()
            return all(0 < (rows[node.id][field] or 0) < rows[node.id]["height"] for node in nodes[1:])

        await poll(knows_pruning, what=f"the pruned nodes have a {field}")
        yield gateway, clients


async def posted(clients: Clients, body: object) -> list[Any]:
    async def post(client: aiohttp.ClientSession) -> Any:
        async with client.post("/", json=body, headers=NO_CACHE) as response:
            return await response.json(content_type=None)

    return await asyncio.gather(*map(post, clients))


def receipt_at(height: int, call_id: int = 1) -> dict[str, object]:
    """The call for the receipt of a block's first transaction."""
    return rpc("eth_getTransactionReceipt", f"0x{height * LOGS_PER_BLOCK:064x}", call_id=call_id)


async def test_an_old_transaction_comes_from_the_node_with_the_whole_index() -> None:
    async with calm_lab() as lab:
        complete, *pruned = nodes = await lab.start(3, "evm")
        for node in pruned:
            await lab.fault(node.id, "pruned-index", milestones=30)
        old = complete.simulated.height(lab.now()) - 60
        digest = f"0x{old * LOGS_PER_BLOCK:064x}"
        async with serving(nodes, "first_indexed") as (gateway, candidates):
            await gateway.until_history(complete.id, lane="receipts")
            clients = await one_per_node(candidates, nodes)
            assert "indexes since" in (await gateway.cli("nodes", "show", pruned[0].id)).out
            for method in ("eth_getTransactionByHash", "eth_getTransactionReceipt"):
                found = await posted(clients, rpc(method, digest))
                assert {each["result"]["blockNumber"] for each in found} == {hex(old)}

            await lab.fault(complete.id, "refuse")
            await gateway.until_out(complete.id)
            assert all("error" in each for each in await posted(clients, rpc(method, digest)))
            recent = f"0x{(old + 55) * LOGS_PER_BLOCK:064x}"
            assert all(each["result"] for each in await posted(clients, rpc(method, recent)))
            calls = [rpc(method, recent), {**rpc("eth_getTransactionByHash", recent), "id": 2}]
            assert all(each["result"] for batch in await posted(clients, calls) for each in batch)
            for _ in range(4):  # such small batches then bypass the relay
                await posted(clients, calls)
            calls = [rpc(method, recent), {**rpc(method, digest), "id": 2}]
            assert all(
                batch[0].get("result") and "error" in batch[1] for batch in await posted(clients, calls)
            )
            block = (await posted(clients[:1], rpc("eth_getBlockByNumber", hex(old), False)))[0]["result"]
            for query in ({"fromBlock": hex(old), "toBlock": hex(old)}, {"blockHash": block["hash"]}):
                found = await posted(clients, rpc("eth_getLogs", query))
                assert all(each.get("result") for each in found), found[0]


async def test_a_node_with_fewer_blocks_serves_its_longer_index_while_the_complete_node_is_down() -> None:
    async with calm_lab() as lab:
        complete, short_index, few_blocks = nodes = await lab.start(3, "evm")
        await lab.fault(short_index.id, "pruned-index", milestones=30)
        await lab.fault(few_blocks.id, "pruned", milestones=75)
        async with serving(nodes[:2], "first_indexed", toml=QUICK + declared([few_blocks])) as (
            gateway,
            candidates,
        ):
            await gateway.until_serving(few_blocks.id)
            await gateway.until_history(complete.id, lane="receipts")
            await gateway.until_history(complete.id, short_index.id, lane="blocks")
            clients = await one_per_node(candidates, nodes)
            await lab.fault(complete.id, "refuse")
            await gateway.until_out(complete.id)
            head = short_index.simulated.height(lab.now())
            batch = [receipt_at(head - depth, depth) for depth in (3, 50, 90)]
            expected = [True, True, False]
            for body, is_kept in zip(batch, expected, strict=True):
                for each in await posted(clients, body):
                    assert each.get("result") if is_kept else "error" in each, each
            for _ in range(5):  # such small batches then bypass the relay
                for found in await posted(clients, batch):
                    assert [bool(each.get("result")) for each in found] == expected
                    assert "error" in found[-1]


@asynccontextmanager
async def with_longer_index(lab: Any, **options: Any) -> AsyncIterator[tuple[Gateway, Clients, NodeServer]]:
    """Two nodes have all blocks and index 30. The node that is returned has only 88 blocks, and indexes them all."""
    *short, longer = nodes = await lab.start(3, "evm")
    for node in short:
        await lab.fault(node.id, "pruned-index", milestones=30)
    await lab.fault(longer.id, "pruned", milestones=88)
    async with Gateway(nodes, **options) as gateway, clients_of(gateway) as candidates:
        await gateway.until_serving(*ids(nodes))
        await gateway.until_history(*ids(short), lane="receipts")
        clients = await one_per_node(candidates, nodes)
        old = receipt_at(longer.simulated.height(lab.now()) - 70)

        async def is_reviewed() -> bool:
            return all(each.get("result", True) for each in await posted(clients, old))

        await poll(is_reviewed, what="the gateway has found the longer index")
        yield gateway, clients, longer


def outcome_of(response: Any) -> str:
    return "error" if "error" in response else "found" if response["result"] else "null"


async def test_a_node_with_fewer_blocks_serves_what_only_its_index_has_in_every_form() -> None:
    async with calm_lab() as lab, with_longer_index(lab) as (gateway, clients, longer):
        head = longer.simulated.height(lab.now())
        logs = rpc("eth_getLogs", {"fromBlock": hex(head - 95), "toBlock": hex(head - 95)})
        no_block = rpc("eth_getBlockByHash", "0x" + "ab" * 32, False) | {"id": 2}
        uncached_depths = count(60)

        async def check(*expected: str) -> None:
            depths = (3, next(uncached_depths), -500)
            calls = [*(receipt_at(head - depth, depth) for depth in depths), logs, no_block]
            for body, outcome in zip(calls, expected, strict=True):
                responses = await posted(clients, body)
                assert set(map(outcome_of, responses)) == {outcome}, responses
                async with clients[0].ws_connect("/") as socket:
                    await socket.send_json(body)
                    assert outcome_of(await socket.receive_json()) == outcome, body
            for size in (3, 3, 3, 3, 3, 5):  # small batches soon bypass the relay
                for found in await posted(clients, calls[:size]):
                    assert tuple(map(outcome_of, found)) == expected[:size]

        await check("found", "found", "null", "found", "null")
        many = [receipt_at(head - depth, depth) for depth in (*range(3, 60), *range(66, 80))]
        assert {outcome_of(each) for found in await posted(clients, many) for each in found} == {"found"}

        await lab.fault(longer.id, "lag", milestones=1)
        await posted(clients, rpc("eth_blockNumber"))
        await check("found", "found", "null", "found", "null")

        await lab.fault(longer.id, "refuse")
        await check("found", "error", "error", "found", "null")
        await gateway.until_out(longer.id)
        await check("found", "error", "error", "found", "null")

        sent = (await posted(clients[:1], rpc("eth_sendRawTransaction", "0x02" + "ab" * 60)))[0]["result"]
        polls = [rpc("eth_getTransactionReceipt", sent), receipt_at(head - 3, 2)]
        assert {tuple(map(outcome_of, found)) for found in await posted(clients, polls)} == {
            ("null", "found")
        }

        # A batch's calls may have gone to both nodes. Neither can then serve its client until the other's head is known.
        await posted(clients, rpc("eth_blockNumber"))
        await cut_off_relay(gateway)
        for depth, outcome in ((3, "found"), (next(uncached_depths), "error")):
            responses = await posted(clients, receipt_at(head - depth))
            assert set(map(outcome_of, responses)) == {outcome}, responses


async def test_a_receipt_from_a_longer_index_is_never_ahead_of_the_clients_next_head() -> None:
    async with calm_lab() as lab, with_longer_index(lab) as (_, clients, longer):
        for node in ("evm-1", "evm-2"):
            await lab.fault(node, "lag", milestones=1)
        newest = longer.simulated.height(lab.now())
        receipts = await posted(clients, receipt_at(newest))
        for receipt, head in zip(receipts, await posted(clients, rpc("eth_blockNumber")), strict=True):
            assert receipt["result"] is None or int(head["result"], 16) >= newest


async def test_a_quorums_null_needs_the_node_with_fewer_blocks_and_a_longer_index() -> None:
    policy = 'kind = "evm"\n[methods.eth_getTransactionReceipt]\nquorum = 2\n'
    async with calm_lab() as lab, with_longer_index(lab, policy=policy) as (_, clients, longer):
        head = longer.simulated.height(lab.now())
        for depth, outcome in ((3, "found"), (70, "error"), (-500, "null")):
            assert set(map(outcome_of, await posted(clients, receipt_at(head - depth)))) == {outcome}


async def test_a_lagging_node_with_the_whole_index_serves_batches_of_old_receipts() -> None:
    async with calm_lab() as lab:
        complete, *pruned = nodes = await lab.start(3, "evm")
        for node in pruned:
            await lab.fault(node.id, "pruned-index", milestones=30)
        async with serving(nodes, "first_indexed") as (gateway, candidates):
            await gateway.until_history(complete.id, lane="receipts")
            clients = await one_per_node(candidates, nodes)
            await lab.fault(complete.id, "lag", milestones=1)
            seen = await posted(clients, rpc("eth_blockNumber"))
            head = complete.simulated.height(lab.now())
            for depths in (range(50, 52), range(50, 90), (50, 3, 4), (3, 4, 50)):
                batches = await posted(clients, [receipt_at(head - depth, depth) for depth in depths])
                assert all(each.get("result") for found in batches for each in found), batches

            batches = await posted(clients, [receipt_at(head - 60, 2), rpc("eth_blockNumber")])
            for before, (old, after) in zip(seen, batches, strict=True):
                assert old.get("result"), old
                assert int(after["result"], 16) >= int(before["result"], 16)


async def test_the_whole_index_gives_no_orphan_to_a_client_that_has_seen_the_reorg(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with calm_lab() as lab:
        complete, *pruned = nodes = await lab.start(3, "evm")
        for node in pruned:
            await lab.fault(node.id, "pruned-index", milestones=30)
        async with serving(nodes, "first_indexed", toml=QUICK.replace("0.25", "2.0")) as (gateway, clients):
            await gateway.until_history(complete.id, lane="receipts")
            stale, before = complete.simulated, lab.now()
            head = stale.height(before)
            monkeypatch.setattr(stale, "height", lambda _: head)
            monkeypatch.setattr(stale, "hash_of", lambda height, _: stale.chain.hash_at(height, before))
            orphan = rpc("eth_getTransactionReceipt", "0x" + "ab" * 32)
            log = evm.logs_of(head, stale.hash_of(head, before))[0]
            indexed_log = evm._indexed_log

            def with_orphan(node: Any, params: list[Any], now: Any) -> Any:
                is_orphan = node is stale and params == orphan["params"]
                return log if is_orphan else indexed_log(node, params, now)

            monkeypatch.setattr(evm, "_indexed_log", with_orphan)
            await until(lambda: lab.now() > before, what="the clock has advanced")
            stale.chain.reorg(1, lab.now())
            stale.chain.extend(lab.now())

            async def clients_ahead() -> Clients:
                heads = await posted(clients, rpc("eth_blockNumber"))
                return [
                    client for client, each in zip(clients, heads, strict=True) if each["result"] != hex(head)
                ]

            ahead = await poll(clients_ahead, what="a client has seen the new branch")
            for unknown, old in await posted(ahead, [orphan, receipt_at(head - 60, 2)]):
                assert (unknown.get("result", unknown), bool(old.get("result"))) == (None, True), old


async def test_a_backup_with_the_whole_index_gets_only_what_the_others_do_not_find() -> None:
    async with calm_lab() as lab:
        backup, *own = await lab.start(3, "evm")
        for node in own:
            await lab.fault(node.id, "pruned-index", milestones=30)
        toml = QUICK + declared([backup]) + "tier = 2\n"
        async with serving(own, "first_indexed", toml=toml) as (gateway, clients):
            await gateway.until_history(backup.id, lane="receipts")

            async def finders(depth: int) -> set[str]:
                height = backup.simulated.height(lab.now()) - depth
                body = receipt_at(height)
                found = set()
                for client in clients:
                    async with client.post("/", json=body, headers=NO_CACHE) as response:
                        assert (await response.json())["result"]["blockNumber"] == hex(height)
                        found.add(response.headers["x-nodegate-node"])
                return found

            assert backup.id not in await finders(3)
            assert await finders(60) == {backup.id}

            await lab.fault(backup.id, "lag", milestones=1)
            # Not a block: the lab's transaction hashes begin alike, so the guard would take them all for new.
            await posted(clients, rpc("eth_blockNumber"))
            old = f"0x{(own[0].simulated.height(lab.now()) - 60) * LOGS_PER_BLOCK:064x}"
            calls = [{**rpc("eth_getTransactionByHash", old), "id": number} for number in (1, 2)]
            responses = [each for batch in await posted(clients, calls) for each in batch]
            assert all(each.get("result") or "error" in each for each in responses), responses

            await lab.fault(backup.id, "hang")
            recent = f"0x{(own[0].simulated.height(lab.now()) - 3) * LOGS_PER_BLOCK:064x}"
            calls = [{**rpc("eth_getTransactionReceipt", recent), "id": number} for number in (1, 2)]
            fresh = aiohttp.TCPConnector(local_addr=("127.0.2.1", 0))
            async with aiohttp.ClientSession(gateway.url, connector=fresh) as client, asyncio.timeout(3):
                assert all(each.get("result") for each in (await posted([client], calls))[0])


async def test_recent_receipts_do_not_depend_on_the_node_with_the_whole_index() -> None:
    async with calm_lab() as lab:
        complete, *pruned = await lab.start(4, "evm")
        for node in pruned:
            await lab.fault(node.id, "pruned-index", milestones=30)
        toml = QUICK + declared([complete]) + "weight = 1\n"
        async with serving(pruned, "first_indexed", toml=toml) as (gateway, clients):
            await gateway.until_history(complete.id, lane="receipts")
            head = complete.simulated.height(lab.now())
            batch = [receipt_at(head - depth, depth) for depth in (3, 4, 60)]
            for _ in range(5):  # such small batches then bypass the relay
                assert all(each.get("result") for found in await posted(clients, batch) for each in found)

            await lab.fault(complete.id, "hang")
            async with asyncio.timeout(3):
                assert all(each.get("result") for found in await posted(clients, batch[:2]) for each in found)


async def test_old_receipts_are_found_while_the_relay_is_down() -> None:
    async with calm_lab() as lab:
        complete, *pruned = await lab.start(3, "evm")
        for node in pruned:
            await lab.fault(node.id, "pruned-index", milestones=30)
        async with serving([complete, *pruned], "first_indexed") as (gateway, clients):
            await gateway.until_history(complete.id, lane="receipts")
            await cut_off_relay(gateway)
            head = complete.simulated.height(lab.now())
            old, recent, unknown = (receipt_at(head - depth, depth) for depth in (60, 3, -500))
            assert all(each.get("result") for each in await posted(clients, old))
            assert all(each.get("result") for found in await posted(clients, [recent, old]) for each in found)
            assert [each.get("result", each) for each in await posted(clients, unknown)] == [None] * len(
                clients
            )

            await lab.fault(complete.id, "refuse")
            assert all("error" in each for each in await posted(clients, old))
            assert all(each.get("result") for each in await posted(clients, recent))


async def test_a_quorum_for_a_receipt_needs_the_whole_index_only_for_a_null() -> None:
    async with calm_lab() as lab:
        complete, *pruned = nodes = await lab.start(3, "evm")
        for node in pruned:
            await lab.fault(node.id, "pruned-index", milestones=30)
        policy = 'kind = "evm"\n[methods.eth_getTransactionReceipt]\nquorum = 2\n'
        async with serving(nodes, "first_indexed", policy=policy) as (gateway, clients):
            await gateway.until_history(complete.id, lane="receipts")

            async def outcomes(depth: int) -> set[str]:
                height = complete.simulated.height(lab.now()) - depth
                body = receipt_at(height)
                return set(map(outcome_of, await posted(clients, body)))

            assert (await outcomes(3), await outcomes(60), await outcomes(-500)) == (
                {"found"},
                {"error"},
                {"null"},
            )


def store_query(height: int, call_id: int = 1, **params: object) -> dict[str, object]:
    return call(
        "abci_query", call_id, **{"path": "/store/bank/key", "data": "01", "height": str(height), **params}
    )


def value_in(response: Any) -> object:
    return "error" if "error" in response else bool(response["result"]["response"]["value"])


async def test_old_cosmos_state_comes_from_a_node_that_keeps_it_in_every_form() -> None:
    async with calm_lab() as lab:
        archive, middle, *short = nodes = await lab.start(7, "cometbft")
        await lab.fault(middle.id, "pruned-state", milestones=5000)
        for node in short:
            await lab.fault(node.id, "pruned-state", milestones=100)
        head = archive.simulated.height(lab.now())
        async with serving(nodes, "first_state") as (gateway, clients):

            async def values(height: int, **params: object) -> set[object]:
                found = await posted(clients, store_query(height, **params))
                batch = [call("health", 2), store_query(height, **params), store_query(head - 5, 3)]
                for responses in await posted(clients, batch):
                    by_id = {each["id"]: each for each in responses}
                    assert value_in(by_id[3]) is True
                    found.append(by_id[1])
                for client in clients[:6]:
                    async with client.ws_connect("/websocket") as socket:
                        found.append(await response_to(socket, store_query(height, **params)))
                    if not params:
                        target = f'/abci_query?path="/store/bank/key"&data=0x01&height={height}'
                        async with client.get(target) as response:
                            found.append(json.loads(await response.read()))
                return set(map(value_in, found))

            await gateway.until_history(archive.id, lane="archive")
            for height in (500, head - 1000):
                assert await values(height) == await values(height, prove=True) == {True}
            assert await values(500, data="00") == {False}

            await lab.fault(archive.id, "refuse")
            await gateway.until_out(archive.id)
            assert await values(500) == {"error"}
            assert await values(head - 1000) == {True}
            assert await values(head - 5, data="00") == await values(head + 1000) == {False}

            await lab.fault(middle.id, "refuse")
            await gateway.until_out(middle.id)
            assert await values(head - 1000) == {"error"}


async def test_a_quorum_for_old_cosmos_state_comes_from_the_nodes_that_keep_it() -> None:
    async with calm_lab() as lab:
        first, *pruned = nodes = await lab.start(4, "cometbft")
        for node in pruned:
            await lab.fault(node.id, "pruned-state", milestones=100)
        (second,) = await lab.start(1, "cometbft")
        policy = 'kind = "cometbft"\n[methods.abci_query]\nquorum = 2\n'
        toml = QUICK + declared([second])
        async with serving(nodes, "first_state", toml=toml, policy=policy) as (gateway, clients):
            await gateway.until_history(first.id, second.id, lane="archive")
            assert set(map(value_in, await posted(clients, store_query(500)))) == {True}


async def blobs(clients: Clients, target: str, accept: str = "application/json") -> set[object]:
    """Whether the clients get any blob, or else the status of their error."""

    async def get(client: aiohttp.ClientSession) -> object:
        async with client.get(f"/eth/v1/beacon/{target}", headers={"Accept": accept}) as response:
            return len(await response.read()) > 100_000 if response.ok else response.status

    return set(await asyncio.gather(*map(get, clients)))


async def test_an_empty_list_of_blobs_counts_only_if_the_block_has_none() -> None:
    async with calm_lab() as lab:
        archive, *pruned = nodes = await lab.start(8, "beacon")
        chain = archive.simulated.chain
        head = archive.simulated.height(lab.now())
        old, blobless, empty, lost = head - 5000, head - 5001, head - 5002, head - 3
        chain.blobless_slots.add(blobless)
        chain.empty_slots.add(empty)
        for node in pruned:
            await lab.fault(node.id, "pruned-blobs", milestones=1000)
            node.simulated.lost_blobs.add(lost)
        async with serving(nodes, "first_blob") as (gateway, clients):
            assert "blobs since" in (await gateway.cli("nodes", "show", pruned[0].id)).out
            targets = [
                f"blob_sidecars/{old}?indices=1,9",
                f"blobs/{old}?versioned_hashes={versioned_hash(chain.commitments(old)[2])}",
                f"blobs/{chain.hash_of(lost)}?indices=0",
            ]
            for target in targets:
                assert await blobs(clients, target) == {True}
            assert await blobs(clients, targets[0], "application/octet-stream") == {True}

            await lab.fault(archive.id, "refuse")
            await gateway.until_out(archive.id)
            for target in targets:
                assert await blobs(clients, target) == {503}
            for target in (f"blobs/{blobless}", f"blob_sidecars/{old}?indices=6"):
                assert await blobs(clients, target) == {False}
            assert await blobs(clients, f"blobs/{empty}") == {404}
            assert await blobs(clients, "blob_sidecars/head?indices=0") == {True}


@pytest.mark.parametrize("accept", ["application/json", "application/octet-stream"])
async def test_a_list_that_lacks_one_blob_is_retried_or_refused(accept: str) -> None:
    async with calm_lab() as lab:
        whole, partial = nodes = await lab.start(2, "beacon")
        slot = whole.simulated.height(lab.now()) - 3
        indices = partial.simulated._blob_indices
        partial.simulated._blob_indices = lambda call: indices(call)[:-1]

        async def sizes(route: str) -> set[int]:
            async def get(client: aiohttp.ClientSession) -> int:
                async with client.get(
                    f"/eth/v1/beacon/{route}/{slot}", headers={"Accept": accept}
                ) as response:
                    return len(await response.read()) if response.ok else -response.status

            return set(await asyncio.gather(*map(get, clients)))

        async with Gateway(nodes) as gateway, clients_of(gateway) as clients:
            await gateway.until_serving(*ids(nodes))
            for route in ("blobs", "blob_sidecars"):
                (size,) = await sizes(route)
                assert size >= 6 * BLOB_BYTES
            await lab.fault(whole.id, "refuse")
            await gateway.until_out(whole.id)
            assert await sizes("blobs") == {-503}


async def test_a_lagging_node_serves_the_blobs_that_only_it_has_and_delays_no_others() -> None:
    async with calm_lab() as lab:
        keeper, *others = nodes = await lab.start(3, "beacon")
        slot = keeper.simulated.height(lab.now()) - 3
        for node in others:
            node.simulated.lost_blobs.add(slot)
        for node in nodes:
            node.simulated.lost_blobs.add(slot - 1)
        async with Gateway(nodes) as gateway, clients_of(gateway) as clients:
            await gateway.until_serving(*ids(nodes))
            await lab.fault(keeper.id, "lag", milestones=1)
            for client in clients:
                async with client.get("/eth/v1/beacon/headers/head") as response:
                    assert response.ok
            assert await blobs(clients, f"blobs/{slot}?indices=0") == {True}
            assert await blobs(clients, f"blobs/{slot - 1}?indices=0") == {503}


async def test_a_declared_volunteer_serves_the_blobs_that_no_trusted_node_has() -> None:
    async with calm_lab() as lab:
        volunteer, *own = await lab.start(4, "beacon")
        for node in own:
            await lab.fault(node.id, "pruned-blobs", milestones=1000)
        toml = QUICK + declared([volunteer]) + 'labels = { volunteer = "anna" }\n'
        toml += 'options = { features = "history", first_blob = 1 }\n'
        async with serving(own, "first_blob", toml=toml) as (gateway, clients):
            await gateway.until_serving(volunteer.id)
            target = f"blobs/{volunteer.simulated.height(lab.now()) - 5000}?indices=0"

            async def is_served() -> bool:
                return await blobs(clients, target) == {True}

            await poll(is_served, what="the volunteer's blobs reach all clients", within=20)
