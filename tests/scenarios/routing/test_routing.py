"""Calls reach a node that has their block, state or method, and nothing is silently incomplete."""

from __future__ import annotations

import asyncio
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from nodegate.chains.rebased_grpc import results
from nodegate.chains.rebased_grpc.requests import Wanted
from nodegate.kinds.protobuf import GRPC_PREFIX_BYTES, field, number
from nodegate.lab.beacon.node import EVENTS_PATH
from nodegate.lab.lab import Lab, LabOptions
from nodegate.lab.loopback import LoopbackServer
from nodegate.model import Seconds
from support import TEST_TIMEOUT, until
from support.dataplane.rpc_nodes import rpc
from support.gateway import QUICK, Gateway, declared, ids
from support.nodes.anvil import SharedChain, needs_anvil

pytestmark = pytest.mark.scenario

ADDRESS = "0x" + "11" * 20
HASH = "0x" + "22" * 32
TRANSACTION = "0x02" + "ab" * 100
LEVEL = LabOptions(interval=Seconds(1.0), spread=Seconds(0.0))
CLIENTS = range(1, 21)
RARELY_PROBED = (
    QUICK.replace("interval = 0.25", "interval = 600.0").replace("\ntimeout = 5.0", "\ntimeout = 60.0")
    + "\n[health]\nmax_age = 3600\n"
)
"""Each node gets a single probe, which must not time out on a busy machine."""


def logs(first: int, last: int) -> dict[str, Any]:
    return rpc("eth_getLogs", {"fromBlock": hex(first), "toBlock": hex(last)})


def session(client: int) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(local_addr=(f"127.0.1.{client}", 0)))


async def post(gateway: Gateway, document: object, client: int = 1) -> tuple[str, Any]:
    """The node or the rule behind the response, and the response."""
    async with (
        session(client) as own,
        own.post(gateway.url, json=document, headers={"Cache-Control": "no-cache"}) as response,
    ):
        source = response.headers.get("X-Nodegate-Rule") or response.headers.get("X-Nodegate-Node", "")
        return source, await response.json()


async def sources(gateway: Gateway, document: object) -> set[str]:
    return {
        source for source, _ in await asyncio.gather(*(post(gateway, document, each) for each in CLIENTS))
    }


@pytest.mark.npm
@needs_anvil
async def test_logs_are_complete_or_an_error_when_a_node_lacks_the_last_block() -> None:
    """No probe sees the new blocks, and each has one log."""
    async with SharedChain("a", "b", "late") as chain:
        await chain.mine()
        late = chain.peers[2]
        toml = RARELY_PROBED
        async with Gateway(chain.peers, toml=toml) as gateway:
            await gateway.until_serving(*ids(chain.peers))

            async def all_nodes_serve() -> bool:  # one that is slow to show its log index is passed over
                return await sources(gateway, logs(1, 1)) == {"a", "b", "late"}

            await until(all_nodes_serve, what="the clients are spread over all nodes")

            head = await chain.mine(without=late)
            for client in CLIENTS:
                assert len((await post(gateway, logs(1, head), client))[1]["result"]) == head
            head = await chain.mine(without=late)
            for client in CLIENTS:
                _, batch = await post(gateway, [logs(1, head), rpc("eth_chainId", call_id=2)], client)
                assert len(batch[0]["result"]) == head
            head = await chain.mine(without=late)
            for client in CLIENTS:
                async with session(client) as own, own.ws_connect(gateway.url) as socket:
                    await socket.send_json(logs(1, head))
                    assert len((await socket.receive_json(timeout=TEST_TIMEOUT))["result"]) == head

            _, created = await post(
                gateway, rpc("eth_newFilter", {"fromBlock": "0x1", "toBlock": hex(head + 1)})
            )
            alone, batch, wide, filtered = await asyncio.gather(
                post(gateway, logs(1, head + 1)),
                post(gateway, [logs(1, head + 1), rpc("eth_chainId", call_id=2)]),
                post(gateway, logs(1, head + 900)),
                post(gateway, rpc("eth_getFilterLogs", created["result"])),
            )
            assert (alone[0], wide[0]) == ("block-unavailable",) * 2
            for response in (alone[1], batch[1][0], filtered[1]):
                assert response["id"] == 1
                assert response["error"]["message"].startswith(f"block {head + 1} is not available yet")
            assert "result" in batch[1][1]

            # The retry after a node's death must not end at the late node.
            await chain.peers[0].kill()
            await chain.peers[1].kill()
            responses = await asyncio.gather(*(post(gateway, logs(1, head), client) for client in CLIENTS))
            assert all("error" in response for _, response in responses)
            await chain.catch_up(late, known=1)

            async def is_complete() -> bool:
                return len((await post(gateway, logs(1, head)))[1].get("result", ())) == head

            await until(is_complete, what="the late node serves the range once it has it")


async def test_an_absurd_receipt_does_not_make_a_late_node_count_as_having_new_blocks() -> None:
    async with Lab(LEVEL) as lab:
        late, good, _ = await lab.start(3, "evm")
        # A spot check would eject the node.
        unchecked = RARELY_PROBED.replace("[pools.main]", '[pools.main]\nchecks = "none"')
        async with Gateway(lab.nodes, toml=unchecked) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            await lab.fault(late.id, "absurd")
            assert late.id in await sources(gateway, rpc("eth_getTransactionReceipt", HASH))
            await lab.fault(late.id, "late", seconds=30)
            head = good.simulated.height(lab.now()) + 1
            await until(lambda: good.simulated.height(lab.now()) >= head, what="a new block")
            assert await sources(gateway, logs(head, head)) <= set(ids(lab.nodes)) - {late.id}


async def test_a_busy_client_reads_its_own_writes() -> None:
    async with Lab(LEVEL) as lab:
        await lab.start(3, "evm")
        async with Gateway(lab.nodes) as gateway, session(1) as own:
            await gateway.until_serving(*ids(lab.nodes))
            for node in lab.nodes:
                await lab.fault(node.id, "slow", seconds=0.02)
            reached: set[str] = set()

            async def read() -> None:
                while True:
                    async with own.post(gateway.url, json=rpc("eth_syncing")) as response:
                        await response.read()
                        reached.add(response.headers["X-Nodegate-Node"])

            readers = [asyncio.create_task(read()) for _ in range(60)]
            try:
                await until(lambda: len(reached) == 3, what="the client's reads are spread")
                for nonce in range(1, 21):
                    await post(gateway, rpc("eth_sendRawTransaction", TRANSACTION))
                    _, response = await post(gateway, rpc("eth_getTransactionCount", ADDRESS, "pending"))
                    assert response["result"] == hex(nonce)
            finally:
                for reader in readers:
                    reader.cancel()
                await asyncio.gather(*readers, return_exceptions=True)


async def test_old_traces_go_to_the_archive_node_and_new_ones_to_all() -> None:
    async with Lab(LEVEL) as lab:
        archive, pruned = await lab.start(2, "evm")
        await lab.fault(pruned.id, "pruned-state", milestones=128)
        nodes = "".join(declared([node]) + "options = { debug = true }\n" for node in lab.nodes)
        async with Gateway(toml=QUICK + nodes) as gateway:
            await gateway.until_history(archive.id, lane="heavy.debug.archive")

            async def is_routed() -> bool:
                return await sources(gateway, rpc("debug_traceBlockByNumber", "0x64")) == {archive.id}

            await until(is_routed, what="old traces go to the archive node")
            assert await sources(gateway, rpc("debug_traceBlockByNumber", "latest")) == {
                archive.id,
                pruned.id,
            }


async def test_each_method_reaches_the_nodes_that_serve_it_and_a_sequencer_gets_only_transactions() -> None:
    async with Lab(LEVEL) as lab:
        *replicas, gas, sequencer = await lab.start(5, "evm")
        await lab.fault(sequencer.id, "write-only")
        methods = {
            **{node.id: '"eth_get*", "eth_chainId"' for node in replicas},
            gas.id: '"eth_get*", "eth_chainId", "eth_gasPrice"',
            sequencer.id: '"eth_sendRawTransaction"',
        }
        nodes = "".join(f"{declared([node])}provider.methods = [{methods[node.id]}]\n" for node in lab.nodes)
        async with Gateway(toml=QUICK + nodes) as gateway:
            await gateway.until_serving(*ids(replicas), gas.id)
            await gateway.until_history(sequencer.id, lane="write")
            row = await gateway.until_node(sequencer.id, lambda row: row["status"] == "up", "is up")
            assert row["serving"]
            assert await sources(gateway, rpc("eth_sendRawTransaction", TRANSACTION)) == {sequencer.id}
            assert await sources(gateway, rpc("eth_gasPrice")) == {gas.id}
            assert await sources(gateway, rpc("eth_getBalance", ADDRESS, "latest")) <= {
                *ids(replicas),
                gas.id,
            }
            assert await sources(gateway, rpc("net_listening")) == {"provider-method"}


async def test_a_call_with_feature_only_never_reaches_another_node() -> None:
    policy = 'kind = "evm"\n[methods.eth_sendRawTransaction]\nfeature = "private"\nfeature_only = true\n'
    async with Lab(LEVEL) as lab:
        *public, relay = await lab.start(3, "evm")
        nodes = f'{declared(lab.nodes)}options = {{ features = "private" }}\n'
        async with Gateway(toml=QUICK + nodes, policy=policy) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            send = rpc("eth_sendRawTransaction", TRANSACTION)
            assert await sources(gateway, send) == {relay.id}
            await lab.fault(relay.id, "refuse")
            await gateway.until_out(relay.id)
            assert await sources(gateway, send) == {"no-node"}
            await post(gateway, [send, rpc("eth_call", {}, call_id=2)])
            assert not any(node.simulated.sent for node in public)  # type: ignore[attr-defined]


class Events(LoopbackServer):
    """An event stream that stays open and silent after its first event. Each stream's event is new, because the relay
    drops one that the previous node has already sent."""

    _slot = 0

    def _runner(self) -> web.BaseRunner:
        return web.ServerRunner(web.Server(self._handle, handler_cancellation=True), shutdown_timeout=0.1)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        response = web.StreamResponse(headers={"content-type": "text/event-stream"})
        await response.prepare(request)
        self._slot += 1
        await response.write(b'event: head\ndata: {"slot": "%d"}\n\n' % self._slot)
        await asyncio.Event().wait()
        return response


async def test_blobs_come_from_the_one_node_that_has_them_and_event_streams_leave_a_node_that_is_down() -> (
    None
):
    async with Events() as events, Lab(LabOptions(plugins={EVENTS_PATH: events.url})) as lab:
        *lacking, complete = await lab.start(5, "beacon")
        for node in lacking:
            await lab.fault(node.id, "no-blobs")
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))

            async def blobs(client: int) -> tuple[int, int]:
                async with (
                    session(client) as own,
                    own.get(f"{gateway.url}/eth/v1/beacon/blobs/head") as response,
                ):
                    return response.status, len((await response.json()).get("data", ()))

            async def all_get_them() -> bool:
                return {await blobs(client) for client in CLIENTS} == {(200, 6)}

            await until(all_get_them, what="all clients get the blobs")
            await lab.fault(complete.id, "no-blobs")
            assert await blobs(1) == (400, 0)

            async with session(1) as own, own.get(f"{gateway.url}{EVENTS_PATH}?topics=head") as stream:
                await stream.content.readuntil(b"\n\n")
                await lab.fault(stream.headers["X-Nodegate-Node"], "lag", milestones=50)
                from_next_node = await asyncio.wait_for(stream.content.readuntil(b"\n\n"), TEST_TIMEOUT)
                assert from_next_node.startswith(b"event: head")


async def test_pruned_iota_objects_are_looked_up_at_the_node_that_keeps_them_longest() -> None:
    async with Lab(LEVEL) as lab:
        *pruned, longest = await lab.start(3, "rebased-grpc")
        for node in pruned:
            await lab.fault(node.id, "pruned-state", milestones=5)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_history(longest.id)
            version = longest.simulated.height(lab.now()) - 50
            message = field(1, field(1, field(1, number(2, version))))
            url = f"{gateway.url}/iota.grpc.v1.ledger_service.LedgerService/GetObjects"
            body = len(message).to_bytes(GRPC_PREFIX_BYTES) + message
            headers = {"content-type": "application/grpc-web"}
            for client in CLIENTS:
                async with session(client) as own, own.post(url, data=body, headers=headers) as response:
                    frames = await response.read()
                    result = frames[
                        GRPC_PREFIX_BYTES : GRPC_PREFIX_BYTES + int.from_bytes(frames[:GRPC_PREFIX_BYTES])
                    ]
                    assert (response.headers["X-Nodegate-Node"], sum(results.lacks(result, Wanted()))) == (
                        longest.id,
                        0,
                    )
