"""Calls that get no complete response in time: they end, and are counted against their node."""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter

import pytest

from support import until
from support.dataplane.dataplane_support import Trickle
from support.dataplane.policy_rig import BEHIND, PolicyRig
from support.dataplane.rpc_nodes import ADDRESS, NONCE, RpcPool, encoded, rpc, rpc_pool

pytestmark = pytest.mark.scenario

CALL = rpc("eth_call", {"to": ADDRESS}, "latest")
BLOCK = rpc("eth_getBlockByNumber", "latest", True)
LOGS = rpc("eth_getLogs", {"fromBlock": "0x1", "toBlock": "0x2"})
BATCH = [NONCE, rpc("net_peerCount", call_id=2)]

TIMEOUT = 3
POLICY = "".join(f"[methods.{call['method']}]\ntimeout = {TIMEOUT}\n" for call in (CALL, BLOCK, LOGS, *BATCH))
REQUESTS = {
    NONCE["method"]: NONCE,
    "eth_call": CALL,
    BLOCK["method"]: BLOCK,
    "eth_getLogs": LOGS,
    "batch": BATCH,
}
"""In the main lane and in another, with and without the relay, by the method under which they are counted."""


def trickle(start: bytes, length: int = 100_000) -> Trickle:
    head = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % length
    return Trickle(head + start)


async def until_counted(pool: RpcPool, *methods: str) -> None:
    counts = Counter[str]()

    async def has_all() -> bool:
        counts.update(await pool.counts())
        return counts.keys() >= {f"timeout {method}" for method in methods}

    await until(has_all, within=5 * TIMEOUT, what=f"timeouts of {methods} are counted")
    assert counts == {f"timeout {method}": 1 for method in methods}


async def test_a_response_that_trickles_or_stalls_ends_like_one_that_never_begins() -> None:
    async def outcomes() -> list[tuple[int, str, object]]:
        began = time.monotonic()
        async with asyncio.timeout(5 * TIMEOUT):
            responses = await asyncio.gather(*(pool.rig.ask(encoded(each)) for each in REQUESTS.values()))
        assert time.monotonic() - began > TIMEOUT - 0.5
        await until_counted(pool, *REQUESTS)
        return [(each.status, each.headers["x-nodegate-rule"], each.json) for each in responses]

    async with rpc_pool(POLICY, size=1) as pool:
        pool.reset(lambda _: trickle(b'{"jsonrpc":"2.0",'))
        trickled = await outcomes()
        line = await pool.rig.last_line()
        assert (line["status"], line["verdict"], line["rule"]) == (504, "failed", "timeout")
        pool.reset(lambda _: bytes(trickle(b"{")))  # and then nothing
        assert trickled == await outcomes()
        pool.reset()
        pool.nodes[0].gate.clear()
        assert trickled == await outcomes()
        assert {each[:2] for each in trickled} == {(504, "timeout")}
        pool.nodes[0].gate.set()


async def test_a_client_that_gives_up_before_the_timeout_counts_as_one() -> None:
    async with rpc_pool(size=1) as pool:
        pool.nodes[0].gate.clear()
        for timeout, call in ((0.2, BATCH), (1.5, NONCE), (1.5, CALL)):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(pool.call(call), timeout)
        await until_counted(pool, NONCE["method"], CALL["method"])
        pool.nodes[0].gate.set()


@pytest.mark.parametrize("call", [NONCE, CALL])
async def test_a_large_response_may_take_longer_while_it_flows(call: dict[str, object]) -> None:
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "result": "0x" + "ab" * 100_000}).encode()
    async with rpc_pool(POLICY, size=1) as pool:
        pool.reset(lambda _: trickle(body, len(body) + 25))
        assert (await pool.rig.ask(encoded(call))).body.rstrip() == body


async def test_a_rest_response_that_trickles_ends_in_its_kinds_format() -> None:
    async with PolicyRig(BEHIND + "[methods.genesis]\ntimeout = 1\n", kind="beacon") as rig:
        await rig.serve(answer=lambda _: trickle(b'{"data":'))
        response = await rig.ask(b"", path="/eth/v1/beacon/genesis", method="GET")
        assert (response.status, response.json["code"]) == (504, 504)
