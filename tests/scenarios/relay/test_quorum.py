"""Quorum reads, through a real HAProxy and relay."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import aiohttp
import pytest

from nodegate.model import Heights
from nodegate.policy.values import key_hash
from support.dataplane.dataplane_support import Answer, Request
from support.dataplane.rpc_nodes import ADDRESS, MISSING, NONCE, RpcPool, encoded, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario

TWO = "[methods.eth_getBalance]\nquorum = 2\n"
BALANCE = rpc("eth_getBalance", ADDRESS, "latest")
SECRET = "k" * 40


def returning(*results: object) -> list[Answer]:
    return [responding({"result": each}) for each in results]


def votes(pool: RpcPool) -> list[int]:
    """The balance reads that each node got; voters are also asked for their heads."""
    return [sum(b"eth_getBalance" in each.body for each in node.requests) for node in pool.nodes]


async def test_one_wrong_node_of_three_is_outvoted_and_reported() -> None:
    async with rpc_pool(TWO) as pool:
        for _ in range(5):
            pool.reset()
            response = await pool.rig.ask(encoded(BALANCE))
            assert response.json["result"] == "0x1"
            assert sorted(votes(pool)) == [0, 1, 1]  # and never from the cache
        pool.reset(*returning("0xbad"))
        for _ in range(20):
            response = await pool.rig.ask(encoded(BALANCE))
            assert response.json == {"jsonrpc": "2.0", "id": 1, "result": "0x1"}
            assert not {"x-nodegate-quorum", "x-nodegate-answered"} & response.headers.keys()
        wrong, *right = (node.name for node in pool.nodes)
        report = f"outvoted nodes disagree on eth_getBalance: {', '.join(sorted(right))} against {wrong}"
        assert (await pool.counts())[report] == votes(pool)[0] > 0


async def test_disagreement_and_too_few_nodes_are_clear_errors() -> None:
    async with rpc_pool(TWO) as pool:
        pool.reset(*returning("0x1", "0x2", "0x3"))
        problem = "no quorum for eth_getBalance: 2 nodes must agree, but 3 returned 3 different results"
        assert (await pool.call(BALANCE))["error"] == {"code": -32000, "message": problem}
        assert (await pool.counts())[f"failed {problem}: node0 against node1 against node2"] == 1
        pool.reset(responding(MISSING), responding(MISSING))  # faults are no votes
        assert (await pool.call(BALANCE))["error"]["message"].endswith("but only 1 returned a result")
        pool.reset()
        for node in pool.nodes[1:]:  # HAProxy redispatches to the last node, which must not vote twice
            await node.stop()
        assert (await pool.call(BALANCE))["error"]["message"].endswith("but only 1 returned a result")


async def test_two_nodes_make_a_quorum_at_the_moment_when_the_third_dies() -> None:
    async with rpc_pool(TWO) as pool:
        await pool.nodes[0].stop()
        responses = await asyncio.gather(*(pool.call(BALANCE) for _ in range(15)))
        assert [each.get("result") for each in responses] == ["0x1"] * 15


async def test_a_voter_that_closes_its_connection_is_asked_again_if_no_other_can_replace_it() -> None:
    def closing_once(_: Request) -> None:
        pool.nodes[0].answer = returning("0x1")[0]

    async with rpc_pool(TWO, size=2) as pool:
        pool.reset(closing_once)
        assert (await pool.call(BALANCE)).get("result") == "0x1"


async def test_a_node_that_fails_or_hangs_is_replaced_and_a_revert_is_a_result() -> None:
    async with rpc_pool(TWO) as pool:
        pool.reset(responding(MISSING))
        while not pool.reached[0]:
            assert (await pool.call(BALANCE))["result"] == "0x1"
        pool.reset()
        pool.nodes[0].gate.clear()
        while not pool.reached[0]:
            assert (await pool.call(BALANCE))["result"] == "0x1"
        pool.nodes[0].gate.set()
        errors = [
            {"code": 3, "message": f"execution reverted{end}", "data": "0x01"} for end in ("", ":", ".")
        ]
        pool.reset(*(responding({"error": each}) for each in errors))
        assert (await pool.call(BALANCE))["error"] in errors


@pytest.mark.parametrize(("is_forked", "result"), [(False, 101), (True, 100)])
async def test_nodes_at_different_heights_are_compared_at_the_newest_block_that_enough_of_them_have(
    is_forked: bool, result: int
) -> None:
    def at(height: int, error: int = 0) -> Answer:
        def respond(call: dict[str, Any]) -> dict[str, object]:
            if call["method"] == "eth_getBlockByNumber":
                return {"result": {"number": hex(height), "hash": f"0x{height:064x}"}}
            block = height if call["params"][1] == "latest" else int(call["params"][1], 16)
            return {"result": hex(block + error)} if block <= height else MISSING

        return responding(respond)

    async with rpc_pool(TWO) as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=90)})
        pool.reset(at(100), at(101), at(102, error=1000 * is_forked))
        assert (await pool.call(BALANCE))["result"] == hex(result)


async def test_nodes_on_rival_branches_are_compared_again_once_one_branch_has_won() -> None:
    def on(branch: int) -> Answer:
        def respond(call: dict[str, Any]) -> dict[str, object]:
            present = branch if sum(votes(pool)) <= 6 else 1  # after two rounds
            if call["method"] == "eth_getBlockByNumber":
                return {"result": {"number": hex(100), "hash": "0x" + f"{present}" * 64}}
            return {"result": hex(present)}

        return responding(respond)

    async with rpc_pool(TWO) as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=90)})
        pool.reset(on(1), on(2), on(3))
        assert (await pool.call(BALANCE)).get("result") == "0x1"


async def test_a_keys_quorum_covers_its_batches_and_websockets_but_no_transaction() -> None:
    def methods(requests: list[Request]) -> list[str]:
        return [json.loads(each.body)["method"] for each in requests]

    toml = f'[keys.bridge]\nhash = "{key_hash(SECRET.encode())}"\nquorum = 2\n'
    async with rpc_pool(toml) as pool, aiohttp.ClientSession() as session:
        pool.reset(*returning("0xbad"))
        assert (await pool.call(NONCE))["result"] == "0xbad"  # without the key
        large = rpc("eth_call", {"to": ADDRESS, "data": "0x" + "ab" * 30_000}, "latest", call_id=3)
        responses = await pool.call([NONCE, BALANCE | {"id": 2}, large], X_Api_Key=SECRET)
        assert [(each["id"], each["result"]) for each in responses] == [(1, "0x1"), (2, "0x1"), (3, "0x1")]
        headers = {"X-Forwarded-For": "192.0.2.1", "X-Api-Key": SECRET}
        async with session.ws_connect(f"ws://127.0.0.1:{pool.rig.port}", headers=headers) as socket:
            await socket.send_json(NONCE)
            assert (await socket.receive_json())["result"] == "0x1"
        assert not any("x-api-key" in each.headers for node in pool.nodes for each in node.requests)
        pool.reset()
        for call in (rpc("eth_sendRawTransaction", "0x02f8"), rpc("net_peerCount")):
            await pool.call(call, X_Api_Key=SECRET)
        assert [methods(node.requests) for node in pool.nodes] == [
            ["eth_sendRawTransaction", "net_peerCount"],
            [],
            [],
        ]
