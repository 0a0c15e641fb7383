"""What a third party returns stays with its own clients, through a real HAProxy and relay."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from nodegate.model import ChangeKind, Heights, Server, ServerState
from support import until
from support.dataplane.dataplane_support import Request, drained, http
from support.dataplane.rpc_nodes import ADDRESS, MISSING, RpcPool, encoded, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario

BALANCE = rpc("eth_getBalance", ADDRESS, "latest")
RIGHT = responding({"result": "0x1"})
FALSE = responding({"result": "0xbad"})
UNAVAILABLE = responding(MISSING, lambda body: http(body, status=503))


@asynccontextmanager
async def numbered_pool(toml: str = "", size: int = 3) -> AsyncIterator[RpcPool]:
    """A pool whose nodes are in the order of their names. The hash ring's order depends on HAProxy's version."""
    async with rpc_pool(toml, size) as pool:
        pool.nodes.sort(key=lambda node: node.name)
        yield pool


async def test_a_failed_call_is_retried_only_on_a_trusted_node() -> None:
    async with numbered_pool() as pool:
        await pool.rig.set_owners(node0="alice", node2="eve")
        retried = 0
        for number in range(1, 31):
            pool.reset(responding(MISSING), RIGHT, FALSE)
            response = await pool.rig.ask(encoded(BALANCE), by=f"192.0.2.{number}")
            if pool.reached[0]:
                retried += 1
                assert (response.json["result"], pool.reached[2]) == ("0x1", 0)
        assert retried


async def test_an_owners_nodes_make_no_quorum_but_add_to_that_of_a_trusted_node() -> None:
    async with numbered_pool("[methods.eth_getBalance]\nquorum = 2\n") as pool:
        await pool.rig.set_owners(node1="eve", node2="eve")
        pool.reset(RIGHT, FALSE, FALSE)
        assert (await pool.call(BALANCE))["error"]["message"].startswith("no quorum")
        pool.reset(RIGHT, FALSE, RIGHT)
        assert (await pool.call(BALANCE))["result"] == "0x1"


async def test_a_quorum_read_is_charged_even_if_its_lane_lacks_the_first_voter() -> None:
    async with numbered_pool("[methods.eth_getBalance]\nquorum = 2\n", size=4) as pool:
        await pool.rig.set_owners(node1="alice", node2="bob", node3="carol")
        await pool.rig.do(ChangeKind.SET_STATE, drained(pool.rig.wanted["pool_main", "node0"]))
        assert (await pool.call(BALANCE))["result"] == "0x1"

        def costs() -> list[int]:
            return [line["cost"] for line in pool.rig.lines() if line["method"] == BALANCE["method"]]

        await until(lambda: len(costs()) == sum(pool.reached), what="all votes are logged")
        assert len([cost for cost in costs() if cost]) == 1


async def client_of(pool: RpcPool, index: int) -> str:
    """An address that load balancing gives to this node."""
    for number in range(1, 200):
        pool.reset()
        await pool.rig.ask(encoded(BALANCE), by=f"192.0.2.{number}")
        if pool.reached[index]:
            return f"192.0.2.{number}"
    raise AssertionError("the node has no clients")


async def test_status_503_takes_no_client_to_a_third_party() -> None:
    async with numbered_pool() as pool:
        await pool.rig.set_owners(node0="alice", node2="eve")
        client = await client_of(pool, 0)
        pool.reset(UNAVAILABLE, RIGHT, FALSE)
        assert (await pool.rig.ask(encoded(BALANCE), by=client)).json["result"] == "0x1"
        assert not pool.reached[2]


@pytest.mark.parametrize("has_relay", [True, False])
@pytest.mark.parametrize("failure", [responding(MISSING), UNAVAILABLE], ids=["error", "503"])
async def test_an_error_fails_over_to_a_third_party_only_while_no_trusted_node_serves(
    failure: Callable[[Request], bytes | None], has_relay: bool
) -> None:
    async with numbered_pool() as pool:
        await pool.rig.set_owners(node0="alice", node2="bob")
        client = await client_of(pool, 0)
        if not has_relay:
            await pool.rig.stop_relay()
        pool.reset(failure, failure, RIGHT)
        assert "error" in (await pool.rig.ask(encoded(BALANCE), by=client)).json
        assert not pool.reached[2]

        await pool.rig.do(ChangeKind.SET_STATE, *map(drained, servers_of(pool, "node1")))
        pool.reset(failure, failure, RIGHT)
        assert (await pool.rig.ask(encoded(BALANCE), by=client)).json["result"] == "0x1"
        assert pool.reached == [1, 0, 1]


@pytest.mark.parametrize("form", ["single", "batch", "late in a batch"])
async def test_an_error_that_correct_nodes_return_never_fails_over_to_a_third_party(form: str) -> None:
    """They lack old state, and future blocks."""
    head = 5000

    def respond(request: Request, *, has_state: bool) -> bytes:
        def response(call: dict[str, Any]) -> dict[str, Any]:
            if call["id"] == "first":
                return {"jsonrpc": "2.0", "id": "first", "result": "0x" + "1" * padding}
            return {"jsonrpc": "2.0", "id": call["id"], **({"result": "0x1"} if has_state else MISSING)}

        calls = json.loads(request.body)
        return http(encoded(list(map(response, calls)) if isinstance(calls, list) else response(calls)))

    async def is_served(block: int) -> bool:
        call = rpc("eth_getProof", ADDRESS, [], hex(block))
        batch = [rpc("eth_getProof", ADDRESS, [], "latest") | {"id": "first"}, call]
        document = (await pool.rig.ask(encoded(call if form == "single" else batch), by=client)).json
        return "result" in (document if form == "single" else document[1])

    padding = 200_000 if form == "late in a batch" else 1
    async with numbered_pool() as pool:
        await pool.rig.set_owners(node0="alice", node1="bob", node2="eve")
        await pool.rig.driver.set_heights({"main": Heights(head=head)})
        client = await client_of(pool, 0)
        pool.reset(*(partial(respond, has_state=has_state) for has_state in (False, True, True)))
        assert [await is_served(block) for block in (head, head - 100, head - 1000, head + 50)] == [
            True,
            True,
            False,
            False,
        ]


def servers_of(pool: RpcPool, node: str) -> list[Server]:
    return [server for server in pool.rig.wanted.values() if server.name == node]


async def test_a_not_found_never_fails_over_to_a_third_party() -> None:
    async with numbered_pool() as pool:
        await pool.rig.set_owners(node0="alice", node1="bob", node2="eve")
        client = await client_of(pool, 0)
        pool.reset(responding({"result": None}), FALSE, FALSE)
        receipt = rpc("eth_getTransactionReceipt", "0x" + "ab" * 32)
        assert (await pool.rig.ask(encoded(receipt), by=client)).json["result"] is None


@pytest.mark.parametrize("own", [0, 1])
async def test_a_third_party_gets_no_client_by_failing_a_retry_that_was_meant_for_a_dead_node(
    own: int,
) -> None:
    async with numbered_pool(size=5) as pool:
        await pool.rig.set_owners(**{node.name: node.name for node in pool.nodes[:2]})
        client = await client_of(pool, own)
        for trusted in pool.nodes[2:]:
            await trusted.stop()
        failures = [responding(MISSING)]
        pool.nodes[own].answer = responding(MISSING)
        pool.nodes[1 - own].answer = lambda request: failures.pop()(request) if failures else FALSE(request)
        response = await pool.rig.ask(encoded(BALANCE), by=client)
        # HAProxy seldom finds all three dead that soon. The error may then fail over to any node.
        servers = (await pool.rig.driver.running()).routing.servers
        has_trusted = any(servers["pool_main", node.name].is_up for node in pool.nodes[2:])
        assert "error" in response.json or not has_trusted


async def test_a_writer_returns_to_its_own_node_once_the_trusted_one_with_its_transaction_has_died() -> None:
    async with numbered_pool() as pool:
        await pool.rig.set_owners(node0="alice", node2="eve")
        clients = [await client_of(pool, 0), await client_of(pool, 2)]
        volunteers = [each for each in pool.rig.wanted.values() if each.name != "node1"]
        await pool.rig.do(ChangeKind.SET_STATE, *map(drained, volunteers))
        for client in clients:
            await pool.rig.ask(encoded(rpc("eth_sendRawTransaction", "0x02abcdef")), by=client)
        await pool.rig.do(ChangeKind.SET_STATE, *volunteers)

        async def results() -> list[str]:
            return [(await pool.rig.ask(encoded(BALANCE), by=client)).json["result"] for client in clients]

        pool.reset(RIGHT, responding({"result": "0x2"}), FALSE)
        assert await results() == ["0x2", "0x2"]
        await pool.nodes[1].stop()
        assert await results() == ["0x1", "0xbad"]


async def test_a_lane_without_the_clients_node_gives_it_a_trusted_one() -> None:
    async with numbered_pool('[methods.eth_gasPrice]\nclass = "read"\nfeature = "rare"\n') as pool:
        await pool.rig.set_owners(node0="alice", node2="eve")
        (lane,) = (name for name, config in pool.rig.lanes.items() if config.feature == "rare")
        server = pool.rig.wanted[f"pool_main:{lane}", "node0"]
        await pool.rig.do(ChangeKind.SET_STATE, replace(server, state=ServerState.MAINT))
        pool.reset(RIGHT, RIGHT, FALSE)
        results = set()
        for number in range(1, 41):
            client = f"192.0.2.{number}"
            rare = (await pool.rig.ask(encoded(rpc("eth_gasPrice")), by=client)).json["result"]
            assert rare == (await pool.rig.ask(encoded(BALANCE), by=client)).json["result"]
            results.add(rare)
        assert results == {"0x1", "0xbad"}  # Eve keeps her own clients
