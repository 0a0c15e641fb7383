"""A client never gets a result that is older than a block which it has seen. No daemon runs, so the gateway knows only what
a test reports as probed, and what responses show."""

from __future__ import annotations

import asyncio
import itertools
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Any

import aiohttp
import pytest

from nodegate.haproxy.config.backend.affinity import MAX_IN_FLIGHT, MAX_REQUESTS_10S
from nodegate.haproxy.config.backend.server_names import server_ids, server_name
from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.haproxy.runtime.node_heights import CLOCK_MARGIN
from nodegate.model import ChangeKind, Heights, Instant, PoolView, ServerState
from nodegate.model.lanes import backend_name
from nodegate.model.node_heights import NodeHeight, PoolHeights, ProbedHead
from nodegate.relay.announcements import announce_block
from nodegate.relay.jsonrpc import hash_prefix
from nodegate.relay.requests.batches.splitting import MAX_CONCURRENT_PARTS
from nodegate.relay.routing.gateway import HaproxyGateway
from nodegate.relay.routing.waits import SHORT_WAIT
from support import running, until
from support.dataplane.dataplane_support import Answer, CutOff, Node, Request, Response, drained, http, server
from support.dataplane.policy_rig import BEHIND, PolicyRig, rule
from support.dataplane.rpc_nodes import MISSING, encoded, gzipped, responding, rpc

pytestmark = pytest.mark.scenario

ADDRESS = "0x" + "11" * 20
TRANSACTION = "0x" + "22" * 32
POLICY = f"{BEHIND}[methods.eth_call]\ncache = 600\n[methods.eth_blockNumber]\ncache = 600\n"
RETRY_PAUSE = 0.05
"""Seconds between the calls of a client that keeps trying."""

CALL = ("eth_call", {"to": ADDRESS}, "latest")
NONCE = ("eth_getTransactionCount", ADDRESS, "latest")
LATEST = ("eth_getBlockByNumber", "latest", False)
BLOCK_6 = ("eth_getBlockByNumber", "0x6", False)
RECEIPT = ("eth_getTransactionReceipt", TRANSACTION)


@dataclass
class Chain:
    """One node's chain. The result of a state read names the head, such as `5a`."""

    height: int = 5
    branch: str = "a"
    compresses: bool = False
    preconfirms: bool = False
    has_backends: bool = False
    lagging_calls: int = 0
    """This many of the next calls for logs fail, as at a backend without their block."""

    def hash(self, height: int) -> str:
        return "0x" + f"{height}{self.branch}".ljust(64, "0")

    def result(self, method: str, params: list[Any]) -> object:
        if method == "eth_blockNumber":
            return hex(self.height)
        if method == "eth_getBlockByNumber":
            height = self.height if params[0] == "latest" else int(params[0], 16)
            return {"hash": self.hash(height), "number": hex(height)} if height <= self.height else None
        if method == "eth_getBlockByHash":
            heights = [each for each in range(self.height + 1) if self.hash(each) == params[0]]
            return {"hash": params[0], "number": hex(heights[0])} if heights else None
        if method == "eth_getTransactionReceipt":
            height = self.height + self.preconfirms
            block_hash = "0x" + "f" * 64 if self.preconfirms else self.hash(height)
            return {"blockHash": block_hash, "blockNumber": hex(height), "transactionHash": params[0]}
        if method == "eth_getUncleByBlockNumberAndIndex":
            return None
        return f"{self.height}{self.branch}"

    def respond(self, request: Request) -> bytes:
        def reply(call: Any) -> object:
            if self.lagging_calls and call["method"] == "eth_getLogs":
                self.lagging_calls -= 1
                error = {"code": -32602, "message": "block range extends beyond current head block"}
                return {"jsonrpc": "2.0", "id": call["id"], "error": error}
            return {"jsonrpc": "2.0", "id": call["id"], "result": self.result(call["method"], call["params"])}

        calls = json.loads(request.body)
        body = json.dumps(list(map(reply, calls)) if isinstance(calls, list) else reply(calls)).encode()
        if self.compresses:
            return gzipped(body)
        return http(body)


@dataclass
class Pool:
    """Two nodes. `own` is the one that load balancing chooses for the client."""

    rig: PolicyRig
    own: Chain
    other: Chain
    own_node: Node
    other_node: Node

    async def probe(
        self, *more: tuple[Chain, Node], with_hashes: bool = True, started: float | None = None
    ) -> None:
        """Report the nodes' heads, as a reconciliation does."""
        nodes = []
        for chain, node in ((self.own, self.own_node), (self.other, self.other_node), *more):
            block_hash = chain.hash(chain.height) if with_hashes else ""
            head = ProbedHead(height=chain.height, hash=block_hash, started=Instant(started or time.time()))
            nodes.append(
                NodeHeight(
                    server=server(node),
                    height=chain.height,
                    preferred=True,
                    head=head,
                    has_backends=chain.has_backends,
                )
            )
        height = min(self.own.height, self.other.height)
        await self.rig.driver.running()
        await self.rig.driver.set_node_heights(
            {"main": PoolHeights(height=height, block_time=None, nodes=tuple(nodes))}
        )
        snapshot = PoolSnapshot(view=PoolView(pool="main", height=height), level=True, affine=True)
        await self.rig.driver.set_pools({"main": snapshot})

    async def reorganise(self, chain: Chain, branch: str) -> None:
        """Move a node to another branch, and report that in a probe which follows all earlier requests."""
        await asyncio.sleep(2 * CLOCK_MARGIN)
        chain.branch = branch
        await self.probe()

    async def send(self, method: str, *params: object) -> Response:
        call = {"jsonrpc": "2.0", "id": 7, "method": method, "params": params}
        return await self.rig.ask(json.dumps(call).encode())

    async def read(self, method: str, *params: object) -> Any:
        response = await self.send(method, *params)
        assert response.json["id"] == 7
        return response.json["result"]

    async def cache_call(self) -> None:
        async def is_hit() -> bool:
            return (await self.send(*CALL)).headers.get("x-cache") == "hit"

        await until(is_hit, what="the call is cached")

    async def move_client(self) -> None:
        """Make load balancing choose the other node, while the client's own one stays reachable."""
        servers = (each for each in self.rig.wanted.values() if each.name == self.own_node.name)
        assert await self.rig.do(ChangeKind.SET_STATE, *map(drained, servers)) == ()


@asynccontextmanager
async def two_nodes(policy: str = POLICY, **settings: Any) -> AsyncIterator[Pool]:
    async with PolicyRig(policy, kind="evm", **settings) as rig:
        one = Chain()
        two = Chain()
        pool = Pool(rig, one, two, *await rig.serve_all({"one": one.respond, "two": two.respond}))
        await pool.probe()
        if (await pool.send(*NONCE)).headers["x-nodegate-node"] == "two":
            pool = replace(pool, own=two, other=one, own_node=pool.other_node, other_node=pool.own_node)
        yield pool


async def test_the_cache_serves_no_state_from_before_a_response_that_may_have_shown_a_new_block() -> None:
    async with two_nodes() as pool:
        for shows_block in (NONCE, RECEIPT, LATEST, ("eth_call", {"to": ADDRESS, "gas": "0x1"}, "latest")):
            await pool.cache_call()
            pool.own.height += 1
            await pool.read(*shows_block)
            assert await pool.read(*CALL) == f"{pool.own.height}a"
            await pool.read(*LATEST)
        await pool.cache_call()
        pool.own.branch = "b"
        assert await pool.read(*NONCE) == await pool.read(*CALL) == "9b"


async def test_a_busy_client_gets_hits_between_its_misses() -> None:
    limits = (
        "max_concurrent = 1000\nmax_connections = 1000\n[budget]\nper_10s = 10000000\nper_1m = 10000000\n"
    )
    async with two_nodes(policy=POLICY.replace(BEHIND, BEHIND + limits)) as pool:
        gas = itertools.count(1)

        node = pool.own_node

        async def exceed_rate() -> None:
            """The calls are pipelined, because a slow machine makes too few of them one by one."""
            body = encoded(rpc("eth_chainId"))
            head = f"POST / HTTP/1.1\r\nHost: x\r\nX-Forwarded-For: {pool.rig.address}\r\nContent-Length: {len(body)}\r\n\r\n"
            count = 3 * MAX_REQUESTS_10S // 2
            async with pool.rig.client() as client:
                client.writer.write((head.encode() + body) * count)
                assert {(await client.response()).status for _ in range(count)} == {200}

        async def hits_after_a_miss() -> bool:
            await exceed_rate()
            await pool.probe()
            new_call = ("eth_call", {"to": ADDRESS, "gas": hex(next(gas))}, "latest")
            # Only a call's second occurrence is looked up. An entry lasts half a second, so it is made just before.
            for call in (CALL, CALL, new_call, new_call):
                await pool.read(*call)
            return (await pool.send(*CALL)).headers.get("x-cache") == "hit"

        stalled = node.gate
        stalled.clear()
        expected = len(node.requests) + MAX_IN_FLIGHT + 1
        in_flight = asyncio.gather(*(pool.send(*NONCE) for _ in range(MAX_IN_FLIGHT + 1)))
        await until(lambda: len(node.requests) == expected, what="the requests are in flight")
        node.gate = asyncio.Event()
        node.gate.set()
        await until(hits_after_a_miss, what="the client gets a hit")
        stalled.set()
        await in_flight


async def test_a_preconfirmed_receipt_neither_moves_the_head_nor_ends_caching() -> None:
    async with two_nodes() as pool:
        pool.own.preconfirms = True
        assert (await pool.read(*RECEIPT))["blockNumber"] == "0x6"
        assert await pool.read("eth_blockNumber") == "0x5"
        await pool.cache_call()
        pool.own.height = 6
        assert await pool.read("eth_blockNumber") in {"0x5", "0x6"}
        await pool.read(*LATEST)
        assert await pool.read(*CALL) == "6a"


async def test_a_client_that_moves_keeps_its_old_node_until_the_new_one_has_what_state_revealed() -> None:
    async with two_nodes() as pool:
        pool.own.height = 6
        assert await pool.read(*NONCE) == "6a"
        await pool.move_client()
        assert [await pool.read(*NONCE) for _ in range(3)] == ["6a"] * 3
        pool.other.height = 6

        async def has_moved() -> bool:
            response = await pool.send(*NONCE)
            assert response.json["result"] == "6a"
            return response.headers["x-nodegate-node"] == pool.other_node.name

        await until(has_moved, what="the client reads from the other node")


async def test_without_the_relay_a_client_is_served_by_its_node_and_gets_nothing_older_from_another() -> None:
    async with two_nodes() as pool:
        pool.own.height = 6
        await pool.read(*LATEST)
        await pool.rig.stop_relay()
        assert await pool.read(*NONCE) == "6a"
        await pool.own_node.stop()
        assert rule(await pool.send(*NONCE)) == "block-unavailable"


@pytest.mark.parametrize("is_in_flight", [False, True])
async def test_without_the_relay_a_client_that_has_read_state_leaves_its_dead_node(
    is_in_flight: bool,
) -> None:
    async with two_nodes() as pool:
        await pool.rig.stop_relay()
        assert await pool.read(*NONCE) == "5a"
        if is_in_flight:
            pool.own_node.answer = lambda _: None
        else:
            await pool.own_node.stop()
        assert [(await pool.send(*NONCE)).json.get("result") for _ in range(3)] == ["5a"] * 3


@pytest.mark.parametrize("ahead", range(3))
async def test_without_the_relay_an_older_head_is_retried_at_more_than_one_node(ahead: int) -> None:
    async with two_nodes(f"{BEHIND}[methods.eth_blockNumber]\ncache = 0\n") as pool:
        further = {name: Chain() for name in ("three", "four")}
        added = [(chain, await pool.rig.serve(name, chain.respond)) for name, chain in further.items()]
        await pool.probe(*added)
        await pool.rig.stop_relay()
        nodes = {node.name: (chain, node) for chain, node in added}
        nodes |= {
            pool.own_node.name: (pool.own, pool.own_node),
            pool.other_node.name: (pool.other, pool.other_node),
        }
        own, own_node = nodes.pop((await pool.send("eth_blockNumber")).headers["x-nodegate-node"])
        own.height = list(nodes.values())[ahead][0].height = 6
        assert await pool.read("eth_blockNumber") == "0x6"
        await own_node.stop()
        assert await pool.read("eth_blockNumber") == "0x6"


async def test_after_a_reorg_to_a_lower_height_a_client_gets_no_state_of_the_longer_orphaned_branch() -> None:
    async with two_nodes() as pool:
        await pool.read(*LATEST)
        pool.own.height = 4
        pool.own.branch = "b"
        assert await pool.read(*NONCE) == "4b"
        await pool.move_client()
        assert await pool.read(*NONCE) == "4b"


async def test_a_read_by_number_avoids_a_node_that_has_missed_a_reorg_which_no_probe_has_seen() -> None:
    async with two_nodes() as pool:
        pool.own.height = 6
        pool.own.branch = "b"
        assert await pool.read("eth_blockNumber") == "0x6"
        await pool.move_client()
        block = await pool.read("eth_getBlockByNumber", "0x5", False)
        assert block["hash"] == pool.own.hash(5)


async def test_after_a_node_has_died_its_client_gets_the_highest_block_that_it_may_have_shown() -> None:
    async with two_nodes() as pool:
        ahead = Chain(height=6)
        third_node = await pool.rig.serve("three", ahead.respond)
        servers = [each for each in pool.rig.wanted.values() if each.name == third_node.name]
        await pool.rig.do(ChangeKind.SET_STATE, *map(drained, servers))
        await pool.probe((ahead, third_node))
        pool.own.height = 6
        assert await pool.read(*NONCE) == "6a"
        await pool.own_node.stop()
        assert await pool.read(*NONCE) == "6a"


async def test_a_node_with_a_false_height_does_not_lock_its_clients_out_of_other_nodes() -> None:
    async with two_nodes() as pool:
        pool.own.height = 10**9
        await pool.send(*LATEST)
        await pool.send(*NONCE)
        await pool.move_client()
        assert [await pool.read(*NONCE) for _ in range(3)][-1] == "5a"


async def test_a_failover_to_a_node_that_has_the_block_succeeds_although_no_probe_has_seen_it() -> None:
    async with two_nodes() as pool:
        pool.own.height = pool.other.height = 6
        await pool.read(*LATEST)
        await pool.own_node.stop()
        response = await pool.send(*NONCE)
        assert response.json["result"] == "6a"
        assert response.headers["x-nodegate-node"] == pool.other_node.name
        assert [name for name in response.headers if name.startswith("x-nodegate")] == ["x-nodegate-node"]
        (line,) = await until(lambda: [each for each in pool.rig.lines() if "tried" in each])
        assert (line["tried"], line["resent_to"]) == (f"{pool.other_node.name}=older", pool.other_node.name)


async def test_a_block_in_a_replaced_response_is_not_credited_to_the_lagging_node() -> None:
    whole_block = ("eth_getBlockByNumber", "latest", True)  # takes the cache's fill route
    async with two_nodes() as pool:
        pool.own.height = 6
        await pool.read(*RECEIPT)
        await pool.move_client()
        assert (await pool.read(*whole_block))["number"] == "0x6"
        assert await pool.read(*NONCE) == "6a"


async def test_a_read_stays_open_although_its_node_has_withheld_its_head_before() -> None:
    async with two_nodes() as pool:
        pool.own_node.answer = lambda _: http(b"", status=502)
        assert await pool.read(*NONCE) == "5a"
        pool.own_node.answer = pool.own.respond
        await pool.send("eth_getBlockByHash", pool.own.hash(5), False)  # shows that the node is reachable
        pool.own.height = 6

        async def shows_new_block() -> bool:
            return await pool.read(*NONCE) == "6a"

        await until(shows_new_block, what="the client is back at its node")
        await pool.move_client()
        assert await pool.read(*NONCE) == "6a"


@pytest.mark.parametrize(
    "framing", [b"Content-Length: 99\r\n\r\n{", b"Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n"]
)
async def test_a_response_that_breaks_off_replaces_no_older_one(framing: bytes) -> None:
    async with two_nodes() as pool:
        pool.own.height = 6
        await pool.read(*LATEST)
        await pool.move_client()
        failures = [CutOff(b"HTTP/1.1 200 OK\r\n" + framing)]
        pool.own_node.answer = lambda request: failures.pop() if failures else pool.own.respond(request)
        assert await pool.read(*NONCE) == "6a"


def with_nonce_response(chain: Chain, response: bytes | None) -> Answer:
    return lambda request: response if NONCE[0].encode() in request.body else chain.respond(request)


async def test_a_retry_goes_to_the_node_that_has_the_clients_block() -> None:
    async with two_nodes() as pool:
        behind = [(Chain(), await pool.rig.serve(f"behind{number}", Chain().respond)) for number in range(4)]
        pool.own.height = pool.other.height = 6
        await pool.probe(*behind)
        nodes = (pool.own_node, pool.other_node)
        clients = [f"192.0.2.{number}" for number in range(10, 50)]
        padded = json.dumps({"jsonrpc": "2.0", "id": 7, "result": "6a" * 20_000}).encode()
        nodes[0].answer = with_nonce_response(pool.own, None)
        nodes[1].answer = with_nonce_response(pool.other, http(padded))
        for client in clients:
            if (await pool.rig.ask(encoded(rpc(*RECEIPT)), by=client)).json["result"]["blockNumber"] == "0x6":
                assert (await pool.rig.ask(encoded(rpc(*NONCE)), by=client)).body == padded
        assert any(NONCE[0].encode() in request.body for request in nodes[0].requests)


async def test_a_large_result_that_may_be_older_is_replaced_by_haproxys_retry() -> None:
    """The client moves to the other node after it has been routed. No probe has seen block 6."""

    def with_large_state(chain: Chain) -> Answer:
        state = {"id": 7, "result": f"{chain.height}a" * 100_000}
        return with_nonce_response(chain, http(encoded(state)))

    async with two_nodes() as pool:
        pool.own.height = pool.other.height = 6
        await pool.read(*LATEST)
        pool.other_node.answer = with_large_state(pool.other)

        def dropping_once(request: Request) -> bytes | None:
            if NONCE[0].encode() not in request.body:
                return pool.own.respond(request)
            pool.own_node.answer = with_large_state(pool.own)
            return None

        pool.own_node.answer = dropping_once
        assert await pool.read(*NONCE) == "6a" * 100_000


async def test_a_large_result_that_is_older_is_refused_if_no_retry_is_left() -> None:
    async with two_nodes(retries=1) as pool:
        pool.own.height = 6
        await pool.read(*LATEST)
        pool.own_node.answer = with_nonce_response(pool.own, None)

        def catching_up(request: Request) -> bytes:
            if NONCE[0].encode() not in request.body:
                return pool.other.respond(request)
            state = http(encoded({"id": 7, "result": f"{pool.other.height}a" * 100_000}))
            pool.other.height = 6
            return state

        pool.other_node.answer = catching_up
        assert rule(await pool.send(*NONCE)) == "block-unavailable"


@pytest.mark.parametrize(("request_padding", "result_bytes"), [(40_000, 2), (0, 200_000)])
async def test_the_executor_repeats_a_call_of_any_size_whose_response_may_be_older(
    request_padding: int, result_bytes: int
) -> None:
    result = "6" * result_bytes
    async with (
        two_nodes() as pool,
        aiohttp.ClientSession(headers={"X-Forwarded-For": "192.0.2.1"}) as session,
    ):
        pool.own.height = pool.other.height = 6
        pool.other_node.answer = with_nonce_response(pool.other, http(encoded({"id": 1, "result": result})))
        await pool.read(*LATEST)
        await pool.own_node.stop()
        async with session.ws_connect(f"ws://127.0.0.1:{pool.rig.port}") as socket:
            await socket.send_str(json.dumps(rpc(*NONCE)) + " " * request_padding)
            assert await socket.receive_json() == {"id": 1, "result": result}


async def test_the_executors_next_node_need_not_catch_up_with_one_that_has_only_returned_an_error() -> None:
    async with (
        two_nodes() as pool,
        aiohttp.ClientSession(headers={"X-Forwarded-For": "192.0.2.1"}) as session,
    ):
        await pool.read(*LATEST)
        pool.own.height = 6
        pool.own_node.answer = with_nonce_response(pool.own, http(encoded({"id": 1, **MISSING})))
        async with session.ws_connect(f"ws://127.0.0.1:{pool.rig.port}") as socket:
            await socket.send_json(rpc(*NONCE))
            assert (await socket.receive_json()).get("result") == "5a"


async def test_without_the_relay_a_dead_nodes_block_is_not_given_up_while_another_node_may_have_it() -> None:
    async with two_nodes() as pool:
        unprobed = Chain()
        laggard = await pool.rig.serve("laggard", unprobed.respond)
        await pool.probe((unprobed, laggard))
        pool.own.height = 6
        assert (await pool.read(*LATEST))["number"] == "0x6"
        await pool.rig.stop_relay()
        await pool.own_node.stop()
        unprobed.height = 6
        end = time.monotonic() + 6
        while time.monotonic() < end:
            assert rule(await pool.send(*NONCE)) == "block-unavailable"
            await asyncio.sleep(RETRY_PAUSE)
        await pool.probe((unprobed, laggard))
        assert await pool.read(*NONCE) == "6a"


async def test_without_the_relay_a_block_is_not_given_up_while_a_node_that_is_up_has_it() -> None:
    future_logs = ("eth_getLogs", {"fromBlock": "0x6", "toBlock": "0x7"})
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        pool.own.height = 6
        await pool.read(*LATEST)
        await pool.rig.stop_relay()
        pool.own_node.answer = lambda _: None
        end = time.monotonic() + 6
        while time.monotonic() < end:
            assert "result" not in (await pool.send(*future_logs)).json
            assert "result" not in (await pool.send(*NONCE)).json
            await asyncio.sleep(RETRY_PAUSE)


async def test_if_the_only_node_with_the_block_dies_the_client_gets_errors_until_another_has_it() -> None:
    async with two_nodes() as pool:
        pool.own.height = 6
        pool.own.compresses = True
        await pool.send(*RECEIPT)
        await pool.own_node.stop()
        stopped = time.monotonic()

        async def is_served() -> bool:
            response = await pool.send(*NONCE)
            if "error" in response.json:
                assert (rule(response), response.json["id"]) == ("block-unavailable", 7)
                assert "block 6" in response.json["error"]["message"]
            return "result" in response.json

        while time.monotonic() - stopped < 7:  # the hold of a block's hash ends after five seconds
            assert not await is_served()
            await asyncio.sleep(RETRY_PAUSE)
        pool.other.height = 6
        await until(is_served, what="the client is served again")


async def test_a_reload_keeps_what_a_client_has_seen() -> None:
    async with two_nodes() as pool:
        pool.own.height = 6
        assert await pool.read(*NONCE) == "6a"
        assert await pool.rig.reload() == ()
        await pool.move_client()
        response = await pool.send(*NONCE)
        assert response.json.get("result") == "6a" or rule(response) == "block-unavailable"


async def test_in_a_large_pool_no_state_is_older_than_a_block_that_only_one_node_had() -> None:
    async with PolicyRig(kind="evm") as rig:
        chains = [Chain() for _ in range(120)]
        # With such names, the report takes several commands.
        nodes = [await rig.node(f"{number:0120}", chain.respond) for number, chain in enumerate(chains)]
        lanes = (backend_name("main", lane) for lane in rig.lanes)
        await rig.add(*(server(node, backend=lane, weight=2) for lane in lanes for node in nodes))
        pool = Pool(rig, chains[0], chains[-1], nodes[0], nodes[-1])
        others = list(zip(chains[1:-1], nodes[1:-1], strict=True))

        async def read(client: int, method: str, *params: object) -> Any:
            return (await rig.ask(encoded(rpc(method, *params)), f"192.0.2.{client}")).json["result"]

        pool.own.height = 6
        await pool.probe(*others)
        await rig.driver.set_heights({"main": Heights(head=5)})
        assert (await read(0, "eth_getBlockByNumber", "0x6", False))["number"] == "0x6"
        for client in range(1, 6):
            assert (await read(client, "eth_getBlockByHash", pool.own.hash(6), False))["number"] == "0x6"
            assert await read(client, *NONCE) == "6a"
        assert (
            await read(6, "eth_getLogs", {"address": ADDRESS, "fromBlock": "0x5", "toBlock": "0x6"}) == "6a"
        )
        # The other nodes have to be asked, since no probe shows that they have caught up.
        await pool.move_client()
        for chain in chains:
            chain.height = 6
        assert [await read(client, *NONCE) for client in range(1, 6)] == ["6a"] * 5


async def test_a_reload_works_if_the_file_with_the_shared_memorys_id_is_damaged() -> None:
    async with two_nodes() as pool:
        (file,) = pool.rig.driver.paths.directory.glob("*.shm")
        segment, _ = file.read_text().split()
        for text in (f"{segment} 1\n", "\x00 no id"):
            file.write_text(text)
            assert await pool.rig.reload() == ()
            assert await pool.read(*NONCE) == "5a"
            assert file.read_text() != text


async def test_a_client_can_change_nodes_after_the_policy_has_stopped_reading_hashes() -> None:
    by_number = (
        '[chain]\nunset = ["block_request"]\n[monotonic]\nask = ["eth_blockNumber"]\nheight = "result"\n'
    )
    async with two_nodes(policy=POLICY + by_number + 'hash = "hash"\n') as pool:
        await pool.rig.put(POLICY + by_number)
        await pool.read(*NONCE)
        await pool.move_client()

        async def is_served() -> bool:
            await pool.probe()
            return "result" in (await pool.send(*NONCE)).json

        await until(is_served, what="the read at the previous node is closed")


async def test_a_node_of_the_same_height_needs_the_hash_of_the_block_that_a_client_has_seen() -> None:
    async with two_nodes() as pool:
        pool.own.height = pool.other.height = 6
        pool.own.branch = "b"
        await pool.probe(with_hashes=False)
        await pool.read(*LATEST)
        await pool.move_client()
        assert await pool.read(*NONCE) == "6b"


async def test_after_its_node_has_died_a_client_gets_no_other_block_of_the_height_that_it_has_seen() -> None:
    async with two_nodes() as pool:
        pool.own.height = pool.other.height = 6
        pool.own.branch = "b"
        before = time.monotonic()
        await pool.read(*LATEST)
        assert await pool.read(*NONCE) == "6b"
        await pool.own_node.stop()
        response = await pool.send(*NONCE)
        has_floor_expired = time.monotonic() - before > 4.9
        assert rule(response) == "block-unavailable" or has_floor_expired


async def test_a_receipt_from_a_competing_block_holds_its_client_after_the_node_has_died() -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        pool.other.height = 6
        await pool.probe()
        pool.own.height = 6
        pool.own.branch = "b"
        before = time.monotonic()
        assert (await pool.read(*RECEIPT))["blockHash"] == pool.own.hash(6)
        await pool.own_node.stop()
        response = await pool.send(*NONCE)
        has_floor_expired = time.monotonic() - before > 4.9
        assert rule(response) == "block-unavailable" or has_floor_expired
        pool.other.height = 7
        assert await pool.read(*NONCE) == "7a"


async def test_a_client_whose_orphaned_block_is_given_up_does_not_return_to_a_stalled_node() -> None:
    async with two_nodes() as pool:
        pool.other.height = 8
        pool.other.branch = "b"
        await pool.probe()
        pool.own.branch = "c"
        await pool.probe()
        reads_socket = pool.rig.driver.paths.reads_socket
        orphan = hash_prefix(Chain(branch="d").hash(7))
        await announce_block(reads_socket, "main", height=7, hashes=orphan, clients=["192.0.2.1"])

        async def result() -> Any:
            return (await pool.send(*NONCE)).json.get("result")

        assert await until(result, what="the client gets a result") == "8b"


@pytest.mark.parametrize(("moved", "result"), [(2, "6b"), (1, "5a")])
async def test_a_quorums_block_is_left_at_once_for_one_that_two_nodes_have_replaced_it_with(
    moved: int, result: str
) -> None:
    async with two_nodes() as pool:
        reads_socket = pool.rig.driver.paths.reads_socket
        hashes = hash_prefix(pool.own.hash(5))
        await announce_block(reads_socket, "main", height=5, hashes=hashes, clients=["192.0.2.2"])
        for chain in (pool.own, pool.other)[:moved]:
            await pool.reorganise(chain, "b")
            chain.height = 6
        assert (await pool.rig.ask(encoded(rpc(*NONCE)), by="192.0.2.2")).json.get("result") == result


async def test_a_client_leaves_the_branch_of_a_node_that_was_ejected_for_its_fork() -> None:
    async with two_nodes() as pool:
        await pool.reorganise(pool.own, "b")
        await pool.read(*LATEST)
        assert await pool.read(*NONCE) == "5b"
        await pool.move_client()
        other = NodeHeight(server=server(pool.other_node), height=5, preferred=True)
        report = PoolHeights(height=5, block_time=None, nodes=(other,), forked=(server(pool.own_node),))
        await pool.rig.driver.set_node_heights({"main": report})
        assert await pool.read(*NONCE) == "5a"


async def show_false_block(pool: Pool, *, is_other_trusted: bool) -> None:
    """Make the client's node a third party's, and have it show the client another hash for the pool's head."""
    owners = {pool.own_node.name: "eve"}
    if not is_other_trusted:
        owners[pool.other_node.name] = "ann"
    await pool.rig.set_owners(**owners)
    await pool.probe()
    pool.own.branch = "b"
    assert (await pool.read(*LATEST))["hash"] == pool.own.hash(pool.own.height)


@pytest.mark.parametrize(
    ("body", "is_other_trusted"),
    [
        (rpc(*NONCE), False),
        ([rpc(*NONCE), rpc(*CALL, call_id=2)], True),
        (rpc("eth_call", {"to": ADDRESS, "data": "0x" + "ab" * 50_000}, "latest"), False),
    ],
    ids=["call", "batch", "through the relay"],
)
async def test_a_client_that_leaves_a_liar_gives_up_its_false_hash(body: Any, is_other_trusted: bool) -> None:
    async with two_nodes() as pool:
        await show_false_block(pool, is_other_trusted=is_other_trusted)
        await pool.move_client()
        response = (await pool.rig.ask(encoded(body))).json
        replies = response if isinstance(body, list) else [response]
        assert {each.get("result") for each in replies} == {"5a"}


async def test_a_client_that_gives_up_a_false_hash_still_needs_its_confirmed_height() -> None:
    async with two_nodes() as pool:
        await show_false_block(pool, is_other_trusted=False)
        pool.own.height = 6
        await pool.read(*LATEST)
        other = NodeHeight(server=server(pool.other_node), height=5, preferred=True)
        liar = NodeHeight(server=server(pool.own_node), height=6, preferred=True)
        report = PoolHeights(height=6, block_time=None, nodes=(liar, other))
        await pool.rig.driver.set_node_heights({"main": report})
        await pool.move_client()
        asyncio.get_running_loop().call_later(SHORT_WAIT + 1, setattr, pool.other, "height", 6)
        assert await pool.read(*NONCE) == "6a"


async def test_a_false_block_that_is_shown_again_and_again_fails_no_call_in_another_lane() -> None:
    policy = f'{POLICY}[methods.eth_gasPrice]\nclass = "read"\nfeature = "rare"\n'
    async with two_nodes(policy=policy) as pool:
        await show_false_block(pool, is_other_trusted=True)
        lanes = [name for name, config in pool.rig.lanes.items() if config.feature == "rare"]
        servers = (pool.rig.wanted[backend_name("main", lane), pool.own_node.name] for lane in lanes)
        await pool.rig.do(ChangeKind.SET_STATE, *(replace(each, state=ServerState.MAINT) for each in servers))

        async def poll() -> None:
            while True:
                assert (await pool.read(*LATEST))["hash"] == pool.own.hash(5)
                await asyncio.sleep(0.2)

        async with running(poll()):
            assert await pool.read("eth_gasPrice") == "5a"


async def test_a_client_whose_block_no_node_has_keeps_the_newest_one_that_it_has_seen_since() -> None:
    """The relay is late with a rewind, so it may announce a block that all nodes have dropped."""
    async with two_nodes() as pool:
        pool.other.height = 6
        await pool.probe()
        reads_socket = pool.rig.driver.paths.reads_socket
        for height in (9, 6):
            hashes = hash_prefix(pool.other.hash(height))
            await announce_block(reads_socket, "main", height=height, hashes=hashes, clients=["192.0.2.1"])

        async def result() -> Any:
            return (await pool.send(*NONCE)).json.get("result")

        assert await until(result, what="the client gets a result") == "6a"


@pytest.mark.parametrize(("other_height", "result"), [(3, "3a"), (5, "5a")])
async def test_a_filters_block_from_before_a_rewind_counts_only_if_a_node_still_has_it(
    other_height: int, result: str
) -> None:
    async with two_nodes() as pool:
        shown = hash_prefix(pool.other.hash(5))
        pool.own.height = 3
        pool.other.height = other_height
        await pool.reorganise(pool.own, "a")
        reads_socket = pool.rig.driver.paths.reads_socket
        await announce_block(reads_socket, "main", height=5, hashes=shown, clients=["192.0.2.2"])
        assert (await pool.rig.ask(encoded(rpc(*NONCE)), by="192.0.2.2")).json.get("result") == result


async def test_after_a_rewind_a_height_that_no_node_has_proved_causes_no_error() -> None:
    async with two_nodes() as pool:
        pool.own.height = pool.other.height = 3
        await pool.reorganise(pool.own, "a")
        await announce_block(
            pool.rig.driver.paths.reads_socket, "main", height=9, hashes="0" * 12, clients=["192.0.2.2"]
        )
        assert (await pool.rig.ask(encoded(rpc(*NONCE)), by="192.0.2.2")).json.get("result") == "3a"


async def test_a_client_follows_a_rewind_that_its_dead_node_has_missed() -> None:
    async with two_nodes() as pool:
        await pool.read(*LATEST)
        await pool.own_node.stop()
        pool.other.height = 3
        await asyncio.sleep(2 * CLOCK_MARGIN)
        head = ProbedHead(height=3, hash=pool.other.hash(3), started=Instant(time.time()))
        other = NodeHeight(server=server(pool.other_node), height=3, preferred=True, head=head)
        await pool.rig.driver.set_node_heights(
            {"main": PoolHeights(height=3, block_time=None, nodes=(other,))}
        )
        assert (await pool.send(*NONCE)).json.get("result") == "3a"


async def test_a_head_from_after_a_rewind_does_not_excuse_an_older_response_from_before_it() -> None:
    async with two_nodes() as pool:
        pool.own.height = pool.other.height = 6
        await pool.probe()
        pool.own.height = 7
        assert await pool.read(*NONCE) == "7a"

        def dropping_once(_: Request) -> None:
            pool.own_node.answer = pool.own.respond

        def rewinding_afterwards(request: Request) -> bytes:
            response = pool.other.respond(request)
            pool.own.height = pool.other.height = 5
            return response

        pool.own_node.answer = dropping_once
        pool.other_node.answer = rewinding_afterwards
        assert await pool.read(*NONCE) == "5a"


async def announce_others_block(pool: Pool, height: int, client: str, *, is_reorg: bool) -> None:
    """Report that a subscriber gets a block from the node that is not its own."""
    name = server_name(server(pool.other_node))
    await announce_block(
        pool.rig.driver.paths.reads_socket,
        "main",
        height=height,
        hashes=hash_prefix(pool.other.hash(height)),
        clients=[client],
        server=f"{server_ids([name])[name]} {name}",
        is_reorg=is_reorg,
    )


@pytest.mark.parametrize("has_rewound_before", [False, True])
async def test_a_subscriber_keeps_a_block_from_after_a_rewind_that_nobody_has_noticed(
    has_rewound_before: bool,
) -> None:
    async with two_nodes() as pool:
        pool.own.height = 12
        pool.other.height = 10
        await pool.probe()
        assert (await pool.read(*LATEST))["number"] == hex(12)
        pool.own.branch = pool.other.branch = "b"
        if has_rewound_before:
            await announce_others_block(pool, 9, "192.0.2.2", is_reorg=True)
        pool.own.height = 5
        pool.other.height = 6
        await announce_others_block(pool, 6, "192.0.2.1", is_reorg=True)
        assert await pool.read("eth_blockNumber") == hex(6)


async def test_a_node_that_is_found_late_to_have_followed_a_rewind_takes_no_client_back() -> None:
    async with two_nodes() as pool:
        pool.own.height = pool.other.height = 8
        await pool.probe()
        pool.own.branch = pool.other.branch = "b"
        await announce_others_block(pool, 3, "192.0.2.2", is_reorg=True)
        pool.own.height = 5
        pool.other.height = 6
        assert await pool.read(*NONCE) == "5b"
        await announce_others_block(pool, 6, "192.0.2.1", is_reorg=False)
        assert await pool.read(*NONCE) == "6b"


async def start_read(pool: Pool, node: Node) -> asyncio.Task[Any]:
    """A read that is in flight until the node's gate is set."""
    node.gate.clear()
    count = len(node.requests)
    read = asyncio.create_task(pool.read(*NONCE))
    await until(lambda: len(node.requests) > count, what="the node has a request")
    return read


async def open_a_read_at_each_node(pool: Pool) -> None:
    """With overlapping reads. The client sees the block 6b at its own node, and moves to the other one."""
    await pool.read(*LATEST)
    at_own = await start_read(pool, pool.own_node)
    await pool.move_client()
    at_other = await start_read(pool, pool.other_node)
    pool.own.height = 6
    pool.own.branch = "b"
    pool.own_node.gate.set()
    assert await at_own == "6b"
    pool.other_node.gate.set()
    assert await at_other == "5a"


async def test_a_null_is_checked_against_all_open_reads() -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        await open_a_read_at_each_node(pool)
        assert await pool.read("eth_getBlockByHash", pool.own.hash(6), False) is not None


async def test_without_the_relay_a_client_of_two_nodes_is_served_once_probes_have_shown_their_heads() -> None:
    async with two_nodes() as pool:
        await open_a_read_at_each_node(pool)
        await pool.rig.stop_relay()
        assert rule(await pool.send(*NONCE)) == "block-unavailable"
        pool.other.height = 6
        await pool.reorganise(pool.other, "b")
        assert await pool.read(*NONCE) == "6b"


async def test_an_open_read_still_counts_if_its_node_reorganises_while_it_is_asked_for_its_head() -> None:
    async with two_nodes() as pool:
        await open_a_read_at_each_node(pool)
        next_read = await start_read(pool, pool.own_node)  # it waits for that node's head
        own = server(pool.own_node)
        await announce_block(
            pool.rig.driver.paths.reads_socket,
            "main",
            height=5,
            hashes=hash_prefix(pool.own.hash(5)),
            clients=[],
            server=f"{server_ids([own.name])[own.name]} {server_name(own)}",
            is_reorg=True,
        )
        pool.own_node.gate.set()
        assert await next_read == "6b"


async def test_a_filters_block_still_counts_after_a_lookup_has_revealed_the_reorg_below_it() -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        pool.own.height = 6
        pool.other.height = 7
        pool.other.branch = "b"
        await pool.probe()
        shown = hash_prefix(pool.other.hash(7))
        reads_socket = pool.rig.driver.paths.reads_socket
        await announce_block(reads_socket, "main", height=7, hashes=shown, clients=["192.0.2.1"])
        lookup = {
            "jsonrpc": "2.0",
            "id": 1,
            "method": "eth_getBlockByHash",
            "params": [pool.other.hash(5), False],
        }
        assert (await pool.rig.ask(json.dumps(lookup).encode(), by="192.0.2.2")).json["result"]
        assert await pool.read(*NONCE) == "7b"


async def test_a_client_that_has_seen_both_blocks_of_an_undecided_fork_reads_from_the_winner() -> None:
    async with two_nodes() as pool:
        pool.own.height = pool.other.height = 6
        pool.other.branch = "b"
        await pool.probe()
        before = time.monotonic()
        await pool.read(*LATEST)
        await pool.rig.driver.set_heights({"main": Heights(head=6)})
        assert await pool.read("eth_getBlockByHash", pool.other.hash(6), False) is not None
        response = await pool.send(*NONCE)
        has_floor_expired = time.monotonic() - before > 4.9
        assert rule(response) == "block-unavailable" or has_floor_expired
        pool.own.branch = "b"
        assert await pool.read(*NONCE) == "6b"


async def test_a_preconfirmed_receipt_does_not_let_its_node_serve_a_client_that_has_seen_the_block() -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        pool.own.height = 6
        await pool.read(*LATEST)
        pool.other.preconfirms = True
        await pool.move_client()
        await pool.read("eth_sendRawTransaction", "0x02f8")
        receipt = await pool.read(*RECEIPT)
        assert any(TRANSACTION.encode() in each.body for each in pool.other_node.requests)
        assert receipt["blockHash"] == pool.own.hash(6)
        assert await pool.read(*NONCE) == "6a"


@asynccontextmanager
async def at_a_provider() -> AsyncIterator[Pool]:
    """The client's node has backends. The client has seen block 6 there, which no probe has found on either node."""
    async with two_nodes(policy=POLICY.replace("cache = 600", "cache = 0")) as pool:
        pool.own.has_backends = True
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        await pool.probe()
        pool.own.height = pool.other.height = 6
        assert await pool.read("eth_blockNumber") == "0x6"
        yield pool


@pytest.mark.parametrize("call", [("eth_blockNumber",), LATEST, ("eth_getBlockByNumber", "0x6", False)])
@pytest.mark.parametrize("compresses", [False, True])
async def test_a_response_that_shows_a_providers_lagging_backend_is_replaced(
    call: tuple[Any, ...], compresses: bool
) -> None:
    async with at_a_provider() as pool:
        pool.own.compresses = compresses
        pool.own.height = 5
        assert await pool.read(*call) == pool.other.result(call[0], list(call[1:]))
        pool.own.compresses = False
        assert await pool.read(*NONCE) == "6a"
        pool.own.height = 6

        async def has_returned() -> bool:
            return (await pool.send(*NONCE)).headers["x-nodegate-node"] == pool.own_node.name

        await until(has_returned, what="the client reads from the provider again")


async def test_a_block_that_a_provider_may_have_shown_through_state_is_not_null_at_another_backend() -> None:
    async with at_a_provider() as pool:
        pool.own.height = 7
        await pool.reorganise(pool.own, "a")
        assert await pool.read(*NONCE) == "7a"
        pool.own.height = 6
        pool.other.height = 7
        assert await pool.read("eth_getBlockByNumber", "0x7", False) is not None


async def test_a_block_that_a_provider_has_shown_by_number_is_not_null_after_it_has_shown_a_newer_one() -> (
    None
):
    async with at_a_provider() as pool:
        pool.own.height = pool.other.height = 7
        assert await pool.read("eth_blockNumber") == "0x7"
        pool.own.height = 5
        assert await pool.read(*BLOCK_6) == {"hash": pool.other.hash(6), "number": "0x6"}


async def test_a_block_that_a_provider_has_returned_by_its_number_is_not_null_at_another_backend() -> None:
    async with at_a_provider() as pool:
        pool.own.height = pool.other.height = 7
        block = await pool.read("eth_getBlockByNumber", "0x7", False)
        assert block["number"] == "0x7"
        pool.own.height = 6
        assert await pool.read("eth_getBlockByNumber", "0x7", False) == block


async def read_batch(pool: Pool, *calls: tuple[Any, ...]) -> list[Any]:
    batch = [
        {"jsonrpc": "2.0", "id": index, "method": method, "params": params}
        for index, (method, *params) in enumerate(calls)
    ]
    return [each["result"] for each in (await pool.rig.ask(json.dumps(batch).encode())).json]


@pytest.mark.parametrize("compresses", [False, True])
async def test_a_batch_in_which_a_providers_backend_lacks_a_seen_block_is_replaced(compresses: bool) -> None:
    async with at_a_provider() as pool:
        pool.own.compresses = compresses
        pool.own.height = 5
        assert await read_batch(pool, BLOCK_6, NONCE) == [{"hash": pool.other.hash(6), "number": "0x6"}, "6a"]


async def test_a_batch_whose_null_has_another_reason_gets_no_error_from_a_provider() -> None:
    async with at_a_provider() as pool:
        await pool.other_node.stop()
        uncle = ("eth_getUncleByBlockNumberAndIndex", "0x6", "0x0")
        assert await read_batch(pool, uncle, ("eth_call", {"to": ADDRESS}, "0x6")) == [None, "6a"]


async def test_a_range_with_a_seen_block_is_repeated_if_a_providers_backend_says_that_it_lacks_it() -> None:
    async with at_a_provider() as pool:
        await pool.other_node.stop()
        pool.own.lagging_calls = 1
        assert await pool.read("eth_getLogs", {"fromBlock": "0x6", "toBlock": "0x6"}) == "6a"
        assert pool.own.lagging_calls == 0


async def show_lag(pool: Pool) -> None:
    """The provider shows a new block, and then one of its backends lacks that. The other node has it."""
    height = pool.own.height = pool.other.height = pool.other.height + 1
    await pool.reorganise(pool.own, "a")
    pool.own.height = height - 1
    await pool.reorganise(pool.own, "a")
    pool.own.height = height
    await pool.reorganise(pool.own, "a")


async def test_a_client_leaves_a_provider_whose_backends_have_lagged_twice() -> None:
    async with at_a_provider() as pool:
        await show_lag(pool)
        assert (await pool.send(*NONCE)).headers["x-nodegate-node"] == pool.own_node.name
        await show_lag(pool)
        pool.own.height = 9  # only one backend has it
        calls = len(pool.own_node.requests)
        assert await pool.read(*NONCE) == "8a"
        pool.own.height = 8
        assert await pool.read("eth_getBlockByNumber", "0x8", False) is not None
        assert await pool.read(*NONCE) == "8a"
        assert len(pool.own_node.requests) == calls


async def test_a_client_leaves_a_lagging_provider_only_for_a_node_with_what_state_has_revealed() -> None:
    async with at_a_provider() as pool:
        # Sent before the provider lags, so that it gets the write, and then the reads of the pending nonce.
        await pool.read("eth_sendRawTransaction", "0x02f8")
        await show_lag(pool)
        await show_lag(pool)
        pool.own.height = 9
        assert await pool.read("eth_getTransactionCount", ADDRESS, "pending") == "9a"
        calls = len(pool.own_node.requests)
        started = time.monotonic()
        reads = 20
        for _ in range(reads):
            assert await pool.read(*NONCE) == "9a"
        assert len(pool.own_node.requests) - calls <= reads + 1 + (time.monotonic() - started) / 0.1
        pool.other.height = 9
        await pool.reorganise(pool.own, "a")
        await pool.read("eth_getTransactionCount", ADDRESS, "pending")

        async def has_left() -> bool:
            return (await pool.send(*NONCE)).headers["x-nodegate-node"] == pool.other_node.name

        await until(has_left, within=30, what="the client reads from the other node")


@pytest.mark.parametrize("other", ["provider", "dead"])
async def test_a_lagging_provider_keeps_its_clients_if_no_other_node_is_better(other: str) -> None:
    async with at_a_provider() as pool:
        pool.other.has_backends = other == "provider"
        await show_lag(pool)
        await show_lag(pool)
        if other == "dead":
            await pool.other_node.stop()
        for _ in range(3):
            response = await pool.send(*NONCE)
            assert (response.headers["x-nodegate-node"], response.json["result"]) == (
                pool.own_node.name,
                "8a",
            )


@pytest.mark.parametrize("in_batch", [False, True])
async def test_what_a_lagging_provider_has_not_found_is_looked_up_at_a_node_of_its_height(
    in_batch: bool,
) -> None:
    async with at_a_provider() as pool:
        await show_lag(pool)
        block = await pool.read(*LATEST)
        pool.own.height = 6
        lookup = ("eth_getBlockByHash", block["hash"], False)
        assert ((await read_batch(pool, lookup, NONCE))[0] if in_batch else await pool.read(*lookup)) == block


async def test_a_poll_at_a_lagging_provider_is_repeated_at_another_node_once_per_block() -> None:
    async with at_a_provider() as pool:
        await show_lag(pool)
        for _ in range(3):
            assert await pool.read("eth_getBlockByHash", TRANSACTION, False) is None
        assert sum(TRANSACTION.encode() in each.body for each in pool.other_node.requests) == 1


async def test_a_probe_of_a_providers_lagging_backend_lowers_no_floor() -> None:
    async with at_a_provider() as pool:
        pool.own.height = 5
        await pool.reorganise(pool.own, "a")
        assert await pool.read(*NONCE) == "6a"


async def test_a_client_follows_a_providers_reorg_to_a_lower_height_at_once() -> None:
    async with at_a_provider() as pool:
        pool.own.height = 5
        pool.own.branch = "b"
        assert (await pool.read(*LATEST))["hash"] == pool.own.hash(5)


async def test_a_client_follows_a_provider_that_stays_rewound() -> None:
    async with at_a_provider() as pool:
        await pool.other_node.stop()
        pool.own.height = 3

        async def result() -> Any:
            return (await pool.send("eth_blockNumber")).json.get("result")

        assert await until(result, what="the client gets a result") == "0x3"


async def test_a_client_follows_a_rewind_at_once_if_a_node_without_backends_shows_it() -> None:
    async with at_a_provider() as pool:
        pool.own.height = pool.other.height = 3
        assert await pool.read("eth_blockNumber") == "0x3"


async def test_a_providers_preconfirmed_receipt_does_not_make_its_head_look_late() -> None:
    async with at_a_provider() as pool:
        pool.own.preconfirms = True
        assert (await pool.read(*RECEIPT))["blockNumber"] == "0x7"
        assert await pool.read("eth_blockNumber") == "0x6"


async def test_after_a_rewind_the_probed_height_of_another_node_does_not_count() -> None:
    async with two_nodes() as pool:
        pool.own.height = 3
        pool.other.height = 2
        assert await pool.read("eth_blockNumber") == "0x3"
        await pool.move_client()
        assert await pool.read(*NONCE) == "3a"


@pytest.mark.parametrize("compresses", [False, True])
async def test_a_block_that_a_client_has_seen_is_not_null_by_its_hash_after_its_node_has_died(
    compresses: bool,
) -> None:
    async with two_nodes() as pool:
        pool.other.compresses = compresses
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        pool.own.height = 6
        seen_before = time.monotonic()
        block = await pool.read(*LATEST)
        await pool.own_node.stop()
        response = await pool.send("eth_getBlockByHash", block["hash"], False)
        is_held = time.monotonic() - seen_before < 4.9  # on a slow machine the floor may expire
        assert rule(response) == "block-unavailable" or not is_held


async def assert_unavailable_after_own_node_has_died(pool: Pool, seen_before: float) -> None:
    await pool.own_node.stop()
    response = await pool.send(*NONCE)
    is_held = time.monotonic() - seen_before < 4.9  # on a slow machine the floor may expire
    assert rule(response) == "block-unavailable" or not is_held


async def test_a_dead_nodes_block_keeps_its_hash_if_the_node_last_showed_only_its_height() -> None:
    async with two_nodes() as pool:
        pool.own.height = pool.other.height = 6
        pool.own.branch = "b"
        await pool.probe()
        await pool.probe(with_hashes=False)
        seen_before = time.monotonic()
        assert await pool.read(*NONCE) == "6b"
        await assert_unavailable_after_own_node_has_died(pool, seen_before)


async def test_after_its_node_has_died_a_client_gets_no_higher_block_of_the_branch_that_it_has_left() -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        pool.other.height = 6
        await pool.probe()
        pool.own.branch = "b"
        seen_before = time.monotonic()
        assert (await pool.read(*LATEST))["hash"] == pool.own.hash(5)
        assert await pool.read(*NONCE) == "5b"
        await assert_unavailable_after_own_node_has_died(pool, seen_before)


@pytest.mark.parametrize("is_announced", [False, True])
@pytest.mark.parametrize(("growth", "is_served"), [(9, True), (3, False)])
async def test_a_dead_nodes_block_is_left_for_a_branch_that_has_grown_further_than_an_orphaned_one_could(
    is_announced: bool, growth: int, is_served: bool
) -> None:
    """No node is seen to replace that block, so the fork at its height is never decided."""
    async with two_nodes() as pool:
        await pool.reorganise(pool.own, "b")
        client = "192.0.2.2" if is_announced else "192.0.2.1"
        pool.own.height = 6
        await pool.probe()
        seen_before = time.monotonic()
        if is_announced:
            hashes = hash_prefix(pool.own.hash(6))
            reads_socket = pool.rig.driver.paths.reads_socket
            await announce_block(reads_socket, "main", height=6, hashes=hashes, clients=[client])
        else:
            await pool.read(*LATEST)
        await pool.own_node.stop()
        pool.other.height = 6 + growth
        response = await pool.rig.ask(encoded(rpc(*NONCE)), by=client)
        if is_served:
            assert response.json.get("result") == "15a"
        else:
            assert rule(response) == "block-unavailable" or time.monotonic() - seen_before > 4.9


async def test_a_client_that_has_seen_the_newer_of_two_orphans_does_not_read_from_the_older_one() -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        await pool.read(*LATEST)
        await pool.reorganise(pool.other, "b")
        assert await pool.read("eth_getBlockByHash", pool.other.hash(5), False)
        await pool.reorganise(pool.other, "c")
        assert await pool.read(*NONCE) == "5c"


async def test_a_client_does_not_follow_another_node_through_a_reorg_that_is_older_than_its_block() -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        for branch in "bc":
            await pool.reorganise(pool.own, branch)
        await pool.read(*LATEST)
        # Only the other node has this block, so the client has an open read there.
        await pool.move_client()
        assert await pool.read("eth_getBlockByHash", pool.other.hash(4), False) is not None
        await pool.reorganise(pool.other, "b")
        assert await pool.read(*NONCE) == "5c"


async def test_a_slow_probe_does_not_decide_a_fork_for_the_block_that_its_node_has_left() -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=6)})
        pool.own.height = pool.other.height = 6
        probe_started = time.time()
        pool.own.branch = "b"
        seen_before = time.monotonic()
        await pool.read(*LATEST)
        await pool.move_client()
        pool.own.branch = "a"
        await pool.probe(started=probe_started)
        pool.own.branch = "b"
        assert await pool.read("eth_getBlockByHash", pool.other.hash(6), False) is not None
        result = (await pool.send(*NONCE)).json.get("result")
        has_floor_expired = time.monotonic() - seen_before > 4.9
        assert result != "6a" or has_floor_expired


async def test_a_block_that_only_a_dead_node_has_named_keeps_its_hash() -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        pool.own.height = pool.other.height = 6
        pool.own.branch = "b"
        seen_before = time.monotonic()
        assert (await pool.read("eth_getBlockByNumber", "0x6", False))["hash"] == pool.own.hash(6)
        await pool.own_node.stop()
        pool.other.height = 5
        await pool.send(*NONCE)
        pool.other.height = 6
        result = (await pool.send(*NONCE)).json.get("result")
        has_floor_expired = time.monotonic() - seen_before > 4.9
        assert result != "6a" or has_floor_expired


async def test_a_cached_block_from_before_a_clients_last_read_does_not_let_it_get_older_hits() -> None:
    async with two_nodes() as pool:
        pool.other.branch = "b"
        await pool.reorganise(pool.own, "b")
        by_hash = ("eth_getBlockByHash", pool.own.hash(5), False)

        async def block_is_hit() -> bool:
            return (await pool.send(*by_hash)).headers.get("x-cache") == "hit"

        await until(block_is_hit, what="the block is cached")
        await pool.cache_call()
        pool.own.height = 6
        assert await pool.read(*NONCE) == "6b"
        # Only a probe names block 6, so the cache's head stays at 5.
        await asyncio.sleep(2 * CLOCK_MARGIN)
        await pool.probe()
        await pool.read(*by_hash)
        assert await pool.read(*CALL) == "6b"


async def test_the_parts_of_a_split_batch_share_one_budget_of_waiting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each part waits for a block that never comes."""
    monkeypatch.setattr("nodegate.relay.routing.context.MAX_WAIT", 0.5)
    pauses: list[float] = []
    sleep = HaproxyGateway.sleep

    async def recorded_sleep(gateway: HaproxyGateway, seconds: float) -> None:
        pauses.append(seconds)
        await sleep(gateway, seconds)

    monkeypatch.setattr(HaproxyGateway, "sleep", recorded_sleep)
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        next_block = {"fromBlock": "0x6", "toBlock": "0x6"}
        calls = [rpc("eth_getLogs", next_block, call_id=number) for number in range(3 * MAX_CONCURRENT_PARTS)]
        responses = (await pool.rig.ask(encoded(calls))).json
    assert all("block 6 is not available" in each["error"]["message"] for each in responses)
    assert 0 < sum(pauses) <= 0.51 * MAX_CONCURRENT_PARTS


@pytest.mark.parametrize("form", ["alone", "batch of one", "batch", "websocket"])
async def test_a_pending_nonce_counts_the_clients_block_and_its_own_transactions(form: str) -> None:
    def with_nonce(chain: Chain, nonce: str) -> Answer:
        def respond(request: Request) -> bytes:
            if b"pending" not in request.body:
                return chain.respond(request)
            return responding({"result": nonce})(request)

        return respond

    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        await pool.read("eth_sendRawTransaction", "0x02f8")
        pool.other.height = 7
        await pool.probe()
        assert await pool.read("eth_getBlockByNumber", "0x7", False) is not None
        pool.other_node.answer = with_nonce(pool.other, "0x8")
        call = rpc("eth_getTransactionCount", ADDRESS, "pending")
        for own_nonce, expected in (("0x9", "0x9"), ("0x7", "0x8")):
            pool.own_node.answer = with_nonce(pool.own, own_nonce)
            if form == "websocket":
                async with aiohttp.ClientSession(headers={"X-Forwarded-For": "192.0.2.1"}) as session:
                    socket = await session.ws_connect(f"ws://127.0.0.1:{pool.rig.port}")
                    await socket.send_json(call)
                    response = await socket.receive_json()
            elif form == "alone":
                response = (await pool.rig.ask(encoded(call))).json
            else:
                others = [rpc(*CALL, call_id=2)] if form == "batch" else []
                response = (await pool.rig.ask(encoded([call, *others]))).json[0]
            assert response["result"] == expected


async def test_without_the_relay_a_pending_nonce_is_refused_instead_of_taken_from_another_node() -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        await pool.read("eth_sendRawTransaction", "0x02f8")
        pool.other.height = 7
        await pool.probe()
        await pool.read("eth_getBlockByNumber", "0x7", False)
        await pool.rig.stop_relay()
        assert rule(await pool.send("eth_getTransactionCount", ADDRESS, "pending")) == "block-unavailable"


@pytest.mark.parametrize("size", [2, 50, 100, 500, 1000])
async def test_pending_nonces_stay_in_batches_and_each_is_the_greater_one(size: int) -> None:
    def with_nonces(chain: Chain, *nonces: str) -> Answer:
        by_account = responding(lambda call: {"result": nonces[int(call["params"][0], 16) % 2]})
        return lambda request: by_account(request) if b"pending" in request.body else chain.respond(request)

    calls = [rpc("eth_getTransactionCount", f"0x{n:040x}", "pending", call_id=n) for n in range(size)]
    async with two_nodes() as pool:

        async def read_nonces() -> list[str]:
            responses = (await pool.rig.ask(encoded(calls), Authorization="Bearer for-nodes")).json
            assert [each["id"] for each in responses] == list(range(size))
            return [each["result"] for each in responses]

        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        await pool.read("eth_sendRawTransaction", "0x02f8")
        pool.own_node.answer = with_nonces(pool.own, "0x7", "0x9")
        pool.other_node.answer = with_nonces(pool.other, "0x8", "0x8")
        assert await read_nonces() == ["0x7", "0x9"] * (size // 2)
        assert sum(b"pending" in each.body for each in pool.own_node.requests) <= 2

        pool.other.height = 7
        await pool.probe()
        assert await pool.read("eth_getBlockByNumber", "0x7", False) is not None
        assert await read_nonces() == ["0x8", "0x9"] * (size // 2)
        repeats = [each for each in pool.other_node.requests if b"pending" in each.body]
        assert {each.headers.get("authorization") for each in repeats} == {"Bearer for-nodes"}


def looking_up(chain: Chain, method: str, *responses: dict[str, Any]) -> Answer:
    """A node that returns these responses to `method` in turn, and then repeats the last one."""
    remaining = itertools.chain(responses, itertools.repeat(responses[-1]))

    def respond(request: Request) -> bytes:
        if method.encode() not in request.body:
            return chain.respond(request)
        return responding(next(remaining))(request)

    return respond


INTERNAL_ERROR = {"error": {"code": -32603, "message": "internal error"}}

PENDING = ("eth_getTransactionByHash", {"blockHash": None, "blockNumber": None})
PRECONFIRMED = ("eth_getTransactionReceipt", {"blockHash": "0x" + "00" * 32, "blockNumber": "0x6"})


@pytest.mark.parametrize(
    ("read", "method", "unconfirmed"),
    [(LATEST, *PRECONFIRMED), (NONCE, *PENDING)],
    ids=["floor", "open read"],
)
async def test_a_sender_gets_no_unconfirmed_result_from_a_stalled_node_if_the_one_with_its_block_fails_once(
    read: tuple[Any, ...], method: str, unconfirmed: object
) -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        await pool.read("eth_sendRawTransaction", "0x02f8")
        pool.own.height = 9
        await pool.read(*read)
        mined = {"blockHash": pool.own.hash(9), "blockNumber": "0x9"}
        pool.own_node.answer = looking_up(pool.own, method, INTERNAL_ERROR, {"result": mined})
        pool.other_node.answer = looking_up(pool.other, method, {"result": unconfirmed})
        assert await pool.read(method, TRANSACTION) == mined


@pytest.mark.parametrize(
    ("padding", "method", "unconfirmed"), [(0, *PENDING), (40_000, *PRECONFIRMED)], ids=["small", "large"]
)
async def test_a_stalled_nodes_own_miss_does_not_excuse_its_later_unconfirmed_result(
    padding: int, method: str, unconfirmed: object
) -> None:
    async with two_nodes() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=5)})
        await pool.read("eth_sendRawTransaction", "0x02f8")
        pool.other.height = 9
        await pool.probe()
        await pool.read("eth_getBlockByNumber", "0x9", False)
        mined = {"blockHash": pool.other.hash(9), "blockNumber": "0x9"}
        pool.own_node.answer = looking_up(pool.own, method, {"result": None}, {"result": unconfirmed})
        pool.other_node.answer = looking_up(pool.other, method, INTERNAL_ERROR, {"result": mined})
        response = await pool.rig.ask(encoded(rpc(method, TRANSACTION)) + b" " * padding)
        assert response.json["result"] == mined
