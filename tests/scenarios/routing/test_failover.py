"""Failover on errors inside JSON-RPC responses, in a real HAProxy."""

from __future__ import annotations

import asyncio
import os
import zlib
from collections.abc import AsyncIterator
from contextlib import suppress

import aiohttp
import pytest

from nodegate.model import ChangeKind, Heights
from nodegate.policy.values import key_hash
from nodegate.relay.routing import handler
from support import until
from support.dataplane.dataplane_support import CutOff, http, read_request, resting
from support.dataplane.policy_rig import PolicyRig
from support.dataplane.rpc_nodes import (
    ADDRESS,
    MISSING,
    NONCE,
    RpcPool,
    encoded,
    gzipped,
    responding,
    rpc,
    rpc_case,
    rpc_pool,
)
from support.sharing import ON_FILE_LOOP, per_case, per_file

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

REVERTED = {"error": {"code": 3, "message": "execution reverted: missing trie node", "data": "0x08c379a0"}}
LOGS = rpc("eth_getLogs", {"fromBlock": "0x1", "toBlock": "0x2"})
HUGE_ERROR = {"error": {"code": -32603, "message": "internal error " + os.urandom(500_000).hex()}}


def chunked(body: bytes) -> bytes:
    chunks = b"".join(b"1\r\n%c\r\n" % byte for byte in body)
    return b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"


FAULTS = {
    "missing state": (responding(MISSING), "missing"),
    "null for a number": (responding({"result": None}), "missing"),
    "gzip": (responding(MISSING, gzipped), "missing"),
    "deflate": (responding(MISSING, lambda body: http(zlib.compress(body))), "missing"),
    "chunked": (responding(MISSING, chunked), "missing"),
    "a megabyte": (responding(HUGE_ERROR), "internal"),
    "a compressed megabyte": (responding(HUGE_ERROR, gzipped), "internal"),
    **{
        f"status {code}": (lambda _, code=code: http(b"upgrade", code), "refused") for code in (401, 402, 403)
    },
}


@per_file
async def shared() -> AsyncIterator[PolicyRig]:
    async with PolicyRig(kind="evm") as rig:
        yield rig


@per_case
async def pool(shared: PolicyRig) -> AsyncIterator[RpcPool]:
    async with rpc_case(shared) as case:
        yield case


async def test_a_nodes_fault_is_retried_on_another_node_and_confirmed(pool: RpcPool) -> None:
    for name, (behaviour, outcome) in FAULTS.items():
        pool.reset(behaviour)
        assert await pool.call(NONCE) == {"jsonrpc": "2.0", "id": 1, "result": "0x1"}, name
        assert (pool.reached[0], sum(pool.reached)) == (1, 2), name
        outcomes = (outcome, f"confirmed-{outcome}", "ok")
        assert await pool.counts() == {f"{each} {NONCE['method']}": 1 for each in outcomes}, name


@pytest.mark.parametrize("state", ["down", "full"])
async def test_a_fault_and_a_lost_connection_are_retried_without_the_relay(
    state: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with rpc_pool() as pool:
        if state == "down":
            await pool.rig.stop_relay()
        else:
            monkeypatch.setattr(handler, "MAX_BYTES", 0)
        for behaviour in (responding(MISSING), lambda _: None, lambda _: breaking(100)):
            pool.reset(behaviour)
            assert (await pool.call(NONCE))["result"] == "0x1"
            assert (pool.reached[0], sum(pool.reached)) == (1, 2)


async def test_the_second_response_may_have_any_size(pool: RpcPool) -> None:
    logs = [{"data": "0x" + "ab" * 1000}] * 1000
    pool.reset(responding(MISSING), *[responding({"result": logs})] * 2)
    assert (await pool.call(LOGS))["result"] == logs


async def test_without_sticky_sessions_the_third_response_may_have_any_size() -> None:
    code = "0x" + "ab" * 100_000
    async with PolicyRig(kind="evm", balance="roundrobin") as rig:
        for name, fields in (("a", MISSING), ("b", MISSING), ("c", {"result": code})):
            good = await rig.serve(name, responding(fields))
        for count in range(1, 7):
            assert (await rig.ask(encoded(NONCE))).json.get("result") == code
            assert len(good.requests) == count


async def test_a_compressed_result_arrives_whole_after_an_error_that_is_too_late_for_haproxys_retry() -> None:
    async with rpc_pool(size=2) as pool:
        pool.reset(responding(MISSING), responding({"result": "0x1"}, gzipped))
        pool.nodes[0].gate = asyncio.Event()
        asyncio.get_running_loop().call_later(2.3, pool.nodes[0].gate.set)
        assert (await pool.call(NONCE, Accept_Encoding="gzip"))["result"] == "0x1"


async def test_each_attempt_goes_to_a_new_node_and_the_last_error_reaches_the_client(pool: RpcPool) -> None:
    broken = responding(MISSING)
    working = responding({"result": "0x1"})
    for others in [(broken, working), (working, broken)] * 5:
        pool.reset(broken, *others)
        assert (await pool.call(NONCE))["result"] == "0x1"
        assert max(pool.reached) == 1
    await pool.counts()
    pool.reset(broken, broken, broken)
    response = await pool.rig.ask(encoded(NONCE))
    assert (response.status, response.json["error"], pool.reached) == (200, MISSING["error"], [1, 1, 1])
    assert await pool.counts() == {f"missing {NONCE['method']}": 3}  # nobody is blamed


@pytest.mark.parametrize("dead", [1, 2])
async def test_a_retry_that_a_dead_node_sends_back_to_the_failing_one_goes_on_to_a_third(
    pool: RpcPool, dead: int
) -> None:
    pool.reset(responding({"error": {"code": -32603, "message": "internal error"}}))
    await pool.nodes[dead].stop()
    assert (await pool.call(NONCE)).get("result") == "0x1"


async def test_clients_mistakes_and_empty_results_reach_one_node() -> None:
    async with rpc_pool() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=1000)})
        for call, fields in (
            (NONCE, REVERTED),
            (LOGS, {"result": []}),
            (LOGS, {"error": {"code": -32603, "message": "Timeout expired"}}),
            (rpc("eth_getTransactionReceipt", "0x" + "ab" * 32), {"result": None}),
            (rpc("eth_getBlockByNumber", hex(1001), False), {"result": None}),
            (rpc("eth_sendRawTransactionSync", "0x02f8"), MISSING),
        ):
            pool.reset(*[responding(fields)] * 3)
            assert await pool.call(call) == {"jsonrpc": "2.0", "id": 1, **fields}
            assert sum(pool.reached) == 1, call
        pool.reset(lambda _: http(b"{}", 402))
        assert (await pool.rig.ask(encoded(rpc("eth_sendRawTransactionSync", "0x02f8")))).status == 402
        assert pool.reached == [1, 0, 0]
        pool.reset(responding({"result": None}))
        assert (await pool.call(rpc("eth_getBlockByNumber", hex(990), False)))["result"] == "0x1"


async def test_a_pool_of_one_passes_the_error_on() -> None:
    async with rpc_pool(size=1) as pool:
        pool.reset(responding(MISSING))
        assert ((await pool.call(NONCE))["error"], pool.reached) == (MISSING["error"], [1])


async def test_a_fault_is_retried_although_its_node_was_ejected_while_it_had_the_request() -> None:
    async with rpc_pool(size=2) as pool:
        broken = pool.nodes[0]
        pool.reset(responding(MISSING))
        broken.gate.clear()
        call = asyncio.create_task(pool.call(LOGS))
        await until(lambda: broken.requests)
        servers = [resting(each) for each in pool.rig.wanted.values() if each.name == broken.name]
        assert await pool.rig.do(ChangeKind.SET_STATE, *servers) == ()
        broken.gate.set()
        assert (await call).get("result") == "0x1"


async def test_batches_large_bodies_and_calls_over_websocket_fail_over_too(pool: RpcPool) -> None:
    large = rpc("eth_call", {"to": ADDRESS, "data": "0x" + "ab" * 30_000}, "latest")
    async with aiohttp.ClientSession() as session:
        pool.reset(responding(lambda call: MISSING if call["id"] % 10 == 1 else {"result": "0x1"}))
        for size in (3, 60, 300):
            responses = await pool.call([NONCE | {"id": number} for number in range(size)])
            assert [each.get("result") for each in responses] == ["0x1"] * size
        await pool.counts()
        response = await pool.rig.ask(encoded(large))
        assert response.json["result"] == "0x1"
        assert not {"x-nodegate-tried", "x-nodegate-answered"} & response.headers.keys()
        assert (await pool.counts())["confirmed-missing eth_call"] == 1
        url = f"ws://127.0.0.1:{pool.rig.port}"
        async with session.ws_connect(url, headers={"X-Forwarded-For": pool.rig.address}) as socket:
            for call in (NONCE, large):
                await socket.send_json(call)
                assert (await socket.receive_json())["result"] == "0x1"
                assert (await pool.counts())[f"confirmed-missing {call['method']}"] == 1
        pool.reset(*[responding(MISSING)] * 3)
        response = await pool.rig.ask(encoded(large))
        assert (response.status, response.json["error"], pool.reached) == (200, MISSING["error"], [1, 1, 1])


async def test_a_discarded_response_is_neither_cached_nor_given_to_coalesced_calls() -> None:
    async with rpc_pool() as pool:
        pool.reset(responding(MISSING))
        responses = await asyncio.gather(*(pool.call(rpc("eth_chainId")) for _ in range(10)))
        assert {each.get("result") for each in responses} == {"0x1"}


async def test_an_error_whose_body_follows_its_headers_late_is_retried(pool: RpcPool) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while request := await read_request(reader):
            response = responding(MISSING)(request)
            for part in (response[:-110], response[-110:-55], response[-55:]):
                writer.write(part)
                await asyncio.sleep(0.02)
        writer.close()

    await pool.nodes[0].stop()
    server = await asyncio.start_server(serve, "127.0.0.1", pool.nodes[0].port)
    try:
        assert (await pool.call(LOGS))["result"] == "0x1"
        assert (await pool.counts())["confirmed-missing eth_getLogs"] == 1
    finally:
        server.close()


async def test_nodes_are_not_offered_encodings_that_hide_errors() -> None:
    secret = "k" * 40
    async with rpc_pool(f'[keys.dapp]\nhash = "{key_hash(secret.encode())}"\n') as pool:
        # Each leaves HAProxy's rules at another exit.
        for headers in ({}, {"X_Api_Key": secret}, {"Cookie": "a=b"}, {"X_Api_Key": secret, "Cookie": "a=b"}):
            pool.reset()
            await pool.call(NONCE, Accept_Encoding="gzip, br;q=0.9, zstd", **headers)
            [request] = [each for node in pool.nodes for each in node.requests]
            assert set(request.headers["accept-encoding"].replace(" ", "").split(",")) == {"gzip", "identity"}
            assert "x-api-key" not in request.headers


def breaking(size: int) -> CutOff:
    return CutOff(http(encoded({"jsonrpc": "2.0", "id": 1, "result": "0x" + "1" * size}))[:-10])


async def test_a_response_that_breaks_off_and_cannot_be_repeated_becomes_an_error(pool: RpcPool) -> None:
    for call, attempts in ((rpc("eth_sendRawTransactionSync", "0x02f8"), 1), (NONCE, 6)):
        pool.reset(*[lambda _: breaking(100)] * 3)
        response = await pool.rig.ask(encoded(call))
        assert (response.status, response.json["id"], sum(pool.reached)) == (502, 1, attempts)
        assert (await pool.rig.last_line())["verdict"] == "failed"


async def test_a_response_that_stalls_until_the_timeout_occupies_one_node() -> None:
    async with rpc_pool("[methods.eth_call]\ntimeout = 1\n") as pool:
        pool.reset(*[lambda _: bytes(breaking(100))] * 3)
        with suppress(asyncio.IncompleteReadError):
            await pool.rig.ask(encoded(rpc("eth_call", {"to": ADDRESS}, "latest")))
        assert sum(pool.reached) == 1


async def test_a_repeat_is_logged_with_the_earlier_attempts_and_costs_nothing(pool: RpcPool) -> None:
    async with aiohttp.ClientSession(headers={"X-Forwarded-For": pool.rig.address}) as session:
        pool.reset(lambda _: breaking(200_000))
        async with session.ws_connect(f"ws://127.0.0.1:{pool.rig.port}") as socket:
            await socket.send_json(NONCE)
            assert (await socket.receive_json())["result"] == "0x1"
        (line,) = await until(lambda: [each for each in pool.rig.lines() if "tried" in each])
        assert (line["tried"], line["cost"]) == (f"{pool.nodes[0].name}=broken", 0)


async def test_a_late_error_of_all_nodes_reaches_the_client_with_the_other_results(pool: RpcPool) -> None:
    large = {"result": "0x" + "1" * 30_000}
    async with aiohttp.ClientSession() as session:
        pool.reset(*[responding(lambda call: large if call["id"] == 1 else MISSING)] * 3)
        async with session.ws_connect(f"ws://127.0.0.1:{pool.rig.port}") as socket:
            await socket.send_json([NONCE, NONCE | {"id": 2}])
            first, second = await socket.receive_json()
        assert (first["result"], second["error"], pool.reached) == (
            large["result"],
            MISSING["error"],
            [1, 1, 1],
        )
        await until(lambda: any(line["status"] == 101 for line in pool.rig.lines()))
        assert {line["status"] for line in pool.rig.lines()} == {101, 200}


async def test_a_node_cannot_ask_for_a_repeat(pool: RpcPool) -> None:
    forged = responding({"result": "0x1"}, lambda body: http(body, headers="X-Nodegate-Tried: a=failed\r\n"))
    pool.reset(*[forged] * 3)
    assert (await pool.rig.ask(encoded(NONCE) + b" " * 40_000)).json["result"] == "0x1"
    assert sum(pool.reached) == 1
