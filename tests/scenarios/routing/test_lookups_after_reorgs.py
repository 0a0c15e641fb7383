"""What one client has seen on a new branch, another can look up, however the gateway has learned of the reorg."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest

from nodegate.haproxy.config.backend.server_names import server_ids
from nodegate.relay.announcements import announce_block
from nodegate.relay.jsonrpc import hash_prefix
from scenarios.routing.test_lookups import HEAD, LATEST, OWN_CLIENT, client_of, receipt, set_heights
from support.dataplane.dataplane_support import Request
from support.dataplane.rpc_nodes import ADDRESS, NONCE, RpcPool, encoded, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario

FIRST = HEAD - 2
LOGS = rpc("eth_getLogs", {"fromBlock": hex(FIRST), "toBlock": hex(HEAD)}, call_id="logs")
LONG_RESULT = rpc("eth_getCode", ADDRESS, "latest", call_id="long")
"""The guard cannot see what follows its result in a batch."""


def hash_on(branch: str, height: int) -> str:
    return "0x" + f"{branch}{height}".ljust(64, "0")


def transaction_in(branch: str, height: int) -> dict[str, Any]:
    """The call for the receipt of a transaction that only this block has."""
    return receipt(int(hash_on(branch, height), 16), call_id="lookup")


def chain(branches: str) -> Callable[[Request], bytes]:
    """A node. Each hexadecimal digit of `branches` stands for one block, from the height FIRST on."""
    hashes = {height: hash_on(branch, height) for height, branch in enumerate(branches, FIRST)}
    head = max(hashes)

    def result(method: str, params: list[Any]) -> object:
        if method == "eth_getBlockByNumber":
            height = head if params[0] == "latest" else int(params[0], 16)
            return {"hash": hashes[height], "number": hex(height)} if height in hashes else None
        in_blocks = [{"blockHash": hashes[height], "blockNumber": hex(height)} for height in hashes]
        if method == "eth_getTransactionReceipt":
            return next((each for each in in_blocks if each["blockHash"] == params[0]), None)
        if method == "eth_getLogs":
            return in_blocks
        if method == "eth_getCode":
            return "0x" + "00" * 20_000
        return hex(head) if method == "eth_blockNumber" else "0x0"

    return responding(lambda call: {"result": result(call["method"], call["params"])})


@dataclass
class Clients:
    """One client for each of two nodes."""

    pool: RpcPool
    other_address: str

    def set_chains(self, own: str, other: str) -> None:
        self.pool.reset(chain(own), chain(other))

    async def own(self, document: object) -> Any:
        return await self._call(document, OWN_CLIENT)

    async def other(self, document: object) -> Any:
        return await self._call(document, self.other_address)

    async def _call(self, document: object, address: str) -> Any:
        await asyncio.sleep(0.003)  # what the guard learns in a request's millisecond does not precede it
        return await self.pool.call(document, by=address, Cache_Control="no-cache")

    async def assert_found(self, branch: str, height: int) -> None:
        response = await self.own(transaction_in(branch, height))
        assert response["result"] == {"blockHash": hash_on(branch, height), "blockNumber": hex(height)}


@asynccontextmanager
async def two_clients() -> AsyncIterator[Clients]:
    """Both nodes are known to have the blocks `aaa`, up to HEAD."""
    async with rpc_pool(size=2) as pool:
        await set_heights(pool, FIRST, FIRST)
        clients = Clients(pool, await client_of(pool, 1, encoded(rpc("net_peerCount"))))
        for branches in ("a", "aa", "aaa"):
            clients.set_chains(branches, branches)
            await clients.own(LATEST)
            await clients.other(LATEST)
        yield clients


async def show_new_height_before_its_reorg(clients: Clients) -> None:
    """The other node shows the height HEAD + 1, and only then that branch `b` has replaced the block below."""
    clients.set_chains("aab", "aabb")
    await clients.other(rpc("eth_blockNumber"))
    await clients.other(transaction_in("b", HEAD))
    await clients.own(LATEST)


async def test_a_reorg_that_is_noticed_late_does_not_hide_the_higher_blocks_of_the_new_branch() -> None:
    async with two_clients() as clients:
        await show_new_height_before_its_reorg(clients)
        await clients.assert_found("b", HEAD + 1)


async def test_a_node_that_goes_through_old_reorgs_late_does_not_make_their_blocks_win() -> None:
    async with two_clients() as clients:
        for own, other in (("aaa", "aaac"), ("aaa", "aaad"), ("aaab", "aaad"), ("aaac", "aaad")):
            clients.set_chains(own, other)
            await clients.other(LATEST)
            await clients.own(LATEST)
        await clients.assert_found("d", HEAD + 1)


async def test_an_orphan_stays_one_after_a_second_reorg_at_its_height() -> None:
    async with two_clients() as clients:
        for other in ("aab", "aac"):
            clients.set_chains("aaa", other)
            await clients.other(LATEST)
        await clients.own(LATEST)
        await clients.assert_found("c", HEAD)


async def test_an_old_block_does_not_erase_what_is_known_about_a_recent_fork() -> None:
    old_height = HEAD - 64
    async with two_clients() as clients:
        clients.set_chains("aaa", "aab")
        await clients.other(LATEST)
        node = clients.pool.nodes[1].name
        await announce_block(
            clients.pool.rig.driver.paths.reads_socket,
            "main",
            height=old_height,
            hashes=hash_prefix(hash_on("a", old_height)),
            clients=[],
            server=f"{server_ids(each.name for each in clients.pool.nodes)[node]} {node}",
        )
        await clients.own(LATEST)
        await clients.assert_found("b", HEAD)


@pytest.mark.parametrize(
    "request_",
    [
        pytest.param([NONCE, LOGS], id="logs in a batch"),
        pytest.param([NONCE, {**LATEST, "id": 2}], id="block in a batch"),
        pytest.param(LOGS, id="range of logs"),
    ],
)
async def test_a_reorg_counts_if_a_response_with_several_results_has_shown_it(request_: object) -> None:
    async with two_clients() as clients:
        clients.set_chains("aaa", "aab")
        await clients.other(request_)
        await clients.assert_found("b", HEAD)


async def skip_a_height(clients: Clients) -> None:
    """Both nodes show the block HEAD + 2, and nobody has seen the one before it."""
    clients.set_chains("aaaaa", "aaaaa")
    await clients.own(LATEST)
    await clients.other(LATEST)


@pytest.mark.parametrize("is_batch", [False, True])
async def test_a_reorg_counts_if_the_replaced_block_was_never_seen(is_batch: bool) -> None:
    async with two_clients() as clients:
        await skip_a_height(clients)
        clients.set_chains("aaaaa", "aaabbb")
        block = rpc("eth_getBlockByNumber", hex(HEAD + 1), False, call_id="block")
        await clients.other([NONCE, block] if is_batch else block)
        await clients.assert_found("b", HEAD + 1)


async def test_a_block_at_an_unseen_height_causes_retries_only_until_its_node_shows_its_head() -> None:
    async with two_clients() as clients:
        await skip_a_height(clients)
        await clients.other(transaction_in("a", HEAD + 1))
        await clients.other(LATEST)
        clients.set_chains("aaaaa", "aaaaa")
        await clients.own(transaction_in("f", HEAD))
        assert clients.pool.reached == [1, 0]


async def test_a_long_batch_goes_to_the_node_whose_new_block_a_late_reorg_has_hidden() -> None:
    async with two_clients() as clients:
        await show_new_height_before_its_reorg(clients)
        _, lookup = await clients.own([LONG_RESULT, transaction_in("b", HEAD + 1)])
        assert lookup["result"] is not None


@pytest.mark.parametrize("branch", ["a", "b"])
async def test_a_long_batch_finds_a_transaction_of_either_branch_while_neither_has_won(branch: str) -> None:
    async with two_clients() as clients:
        clients.set_chains("aaaa", "aaab")
        await clients.other(LATEST)
        await clients.own(LATEST)
        clients.set_chains("aaaaa" if branch == "a" else "aaaa", "aaabb" if branch == "b" else "aaab")
        _, lookup = await clients.own([LONG_RESULT, transaction_in(branch, HEAD + 1)])
        assert lookup["result"] is not None


async def test_a_batch_is_not_split_once_all_nodes_have_gone_through_a_reorg() -> None:
    async with two_clients() as clients:
        clients.set_chains("aabb", "aabb")
        await clients.other(LATEST)
        await clients.other(transaction_in("b", HEAD))
        await clients.own(LATEST)
        clients.set_chains("aabb", "aabb")
        await clients.own([NONCE, transaction_in("b", HEAD)])
        assert clients.pool.reached == [1, 0]


@pytest.mark.parametrize("dead", [1, 2])
async def test_a_long_batch_whose_node_has_died_goes_to_another_one_with_the_newest_block(dead: int) -> None:
    async with rpc_pool() as pool:
        await set_heights(pool, FIRST, FIRST, FIRST)
        others = [await client_of(pool, index, encoded(rpc("net_peerCount"))) for index in (1, 2)]
        pool.reset(chain("a"), chain("aa"), chain("aa"))
        for address in others:
            await pool.call(LATEST, by=address, Cache_Control="no-cache")
        await pool.nodes[dead].stop()
        _, lookup = await pool.call([LONG_RESULT, transaction_in("a", FIRST + 1)])
        assert lookup["result"] is not None


async def test_blocks_that_a_client_has_made_up_in_a_batch_attract_no_other_clients_batches() -> None:
    simulated = [{"hash": hash_on("f", HEAD), "number": hex(HEAD)}, {"number": hex(HEAD + 5)}]
    async with two_clients() as clients:
        clients.pool.reset(chain("aaa"), responding({"result": simulated}))
        await clients.other([NONCE, {**NONCE, "id": 2}])
        clients.set_chains("aaa", "aaa")
        await clients.own([NONCE, transaction_in("a", HEAD)])
        assert clients.pool.reached == [1, 0]


async def test_a_batch_with_a_null_is_not_retried_on_a_node_that_is_behind_on_the_same_branch() -> None:
    async with two_clients() as clients:
        clients.set_chains("aaa", "aab")
        await clients.other(LATEST)
        clients.set_chains("aabb", "aab")
        await clients.own(LATEST)
        await clients.own([transaction_in("f", HEAD), NONCE])
        assert not any(b"Receipt" in each.body for each in clients.pool.nodes[1].requests)


async def test_a_long_batch_goes_to_the_newest_node_although_its_client_has_left_its_own() -> None:
    async with rpc_pool() as pool:
        await set_heights(pool, FIRST, FIRST, FIRST)
        second, third = [await client_of(pool, index, encoded(rpc("net_peerCount"))) for index in (1, 2)]
        pool.reset(chain("a"), chain("aa"), chain("a"))
        await pool.call(LATEST, by=second)
        await pool.call(transaction_in("a", FIRST + 1))
        await pool.call(NONCE)
        pool.reset(chain("a"), chain("aa"), chain("aaa"))
        await pool.call(LATEST, by=third, Cache_Control="no-cache")
        _, lookup = await pool.call([LONG_RESULT, transaction_in("a", HEAD)])
        assert lookup["result"] is not None


async def test_a_null_beside_a_fresh_transaction_is_replaced_by_a_better_response_of_any_size() -> None:
    sent = "0x" + "5" * 64
    large = {"extraData": "0x" + "00" * 200_000}

    def node(block: object) -> Callable[[Request], bytes]:
        results = {
            "eth_sendRawTransaction": sent,
            "eth_getTransactionByHash": {},
            "eth_getBlockByHash": block,
        }
        return responding(lambda call: {"result": results.get(call["method"])})

    async with rpc_pool(size=2) as pool:
        await set_heights(pool, HEAD, HEAD + 1)
        pool.reset(node(None), node(large))
        await pool.call(rpc("eth_sendRawTransaction", "0x02f8"))
        block = rpc("eth_getBlockByHash", hash_on("a", HEAD + 1), False, call_id=2)
        _, lookup = await pool.call([rpc("eth_getTransactionByHash", sent), block])
        assert lookup["result"] == large


def receipt_in(branch: str, height: int) -> dict[str, str]:
    return {"blockHash": hash_on(branch, height), "blockNumber": hex(height), "cumulativeGasUsed": "0x1"}


def with_receipt(branches: str, result: object) -> Callable[[Request], bytes]:
    """Like `chain`, with this result for any receipt."""

    def respond(request: Request) -> bytes:
        behaviour = responding({"result": result}) if b"Receipt" in request.body else chain(branches)
        return behaviour(request)

    return respond


async def test_a_preconfirmed_receipt_is_replaced_by_the_real_one_from_a_newer_branch() -> None:
    real = receipt_in("b", HEAD)
    async with two_clients() as clients:
        clients.pool.reset(with_receipt("aaa", receipt_in("f", HEAD + 1)), with_receipt("aabb", real))
        await clients.other(LATEST)
        assert (await clients.own(receipt(1)))["result"] == real


async def test_a_preconfirmed_receipt_is_not_replaced_by_another_while_a_third_node_has_the_real_one() -> (
    None
):
    preconfirming = with_receipt("aaa", receipt_in("f", HEAD + 1))
    real = receipt_in("a", HEAD + 1)
    async with rpc_pool() as pool:
        await set_heights(pool, HEAD, HEAD, HEAD)
        second, third = [await client_of(pool, index, encoded(rpc("net_peerCount"))) for index in (1, 2)]
        pool.reset(preconfirming, with_receipt("aaa", receipt_in("f", HEAD + 2)), with_receipt("aaaa", real))
        await pool.call(receipt(2), by=second)
        await pool.call([NONCE, rpc("eth_blockNumber", call_id=2)], by=third)
        assert (await pool.call(receipt(1)))["result"] == real


async def test_a_long_batch_goes_to_the_newest_node_after_a_rewind_below_a_fork() -> None:
    async with two_clients() as clients:
        for other in ("aaaaaa", "aaaaab"):
            clients.set_chains("aaa", other)
            await clients.other(LATEST)
        clients.set_chains("aaa", "aacc")
        await clients.other(transaction_in("c", HEAD))
        await clients.other(LATEST)
        await clients.own(LATEST)
        _, lookup = await clients.own([LONG_RESULT, transaction_in("c", HEAD + 1)])
        assert lookup["result"]["blockHash"] == hash_on("c", HEAD + 1)


async def test_a_block_that_a_client_has_seen_in_a_batch_still_counts_after_its_node_has_died() -> None:
    async with two_clients() as clients:
        clients.set_chains("aaaa", "aaa")
        seen_before = time.monotonic()
        await clients.own([NONCE, rpc("eth_blockNumber", call_id=2)])
        await clients.pool.nodes[0].stop()
        response = await clients.own(rpc("eth_blockNumber"))
        has_floor_expired = time.monotonic() - seen_before > 4.9
        assert response.get("result") != hex(HEAD) or has_floor_expired


async def test_a_write_is_found_on_its_node_although_many_others_are_on_a_newer_branch() -> None:
    sent = hash_on("f", 0)
    async with rpc_pool(size=5) as pool:
        await set_heights(pool, *[FIRST] * 5)
        clients = [await client_of(pool, index, encoded(rpc("net_peerCount"))) for index in range(5)]
        for branches in (["aaa"] * 5, ["aaa"] + ["aab"] * 4):
            pool.reset(*map(chain, branches))
            for client in clients:
                await asyncio.sleep(0.003)
                await pool.call(LATEST, by=client, Cache_Control="no-cache")
        pool.nodes[0].answer = responding({"result": sent})
        await pool.call(rpc("eth_sendRawTransaction", "0x02f8"), by=clients[0])
        pool.reset(
            responding({"result": {"hash": sent, "blockHash": None}}), *[responding({"result": None})] * 4
        )
        await set_heights(pool, HEAD, HEAD, HEAD + 1, HEAD + 1, HEAD + 1)
        response = await pool.call(rpc("eth_getTransactionByHash", sent), by=clients[1])
        assert response["result"] == {"hash": sent, "blockHash": None}


async def test_a_long_batch_goes_to_the_newest_node_although_it_also_names_a_block_that_none_has() -> None:
    async with two_clients() as clients:
        clients.set_chains("aaa", "aaaa")
        await clients.other(LATEST)
        blocks = [rpc("eth_getBlockByNumber", hex(HEAD + lead), False, call_id=lead) for lead in (5, 1)]
        responses = await clients.own([LONG_RESULT, *blocks])
        assert [each["result"] is None for each in responses] == [False, True, False]
