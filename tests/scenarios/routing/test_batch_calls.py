"""What a batch's lane cannot mend by retrying it whole, the executor mends call by call."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable, Collection
from typing import Any

import aiohttp
import pytest

from nodegate.model import Heights
from nodegate.relay.requests.messages.bodies import FREELY_INFLATED_BYTES, MAX_HELD_BYTES
from support.dataplane.dataplane_support import CutOff, Request, http
from support.dataplane.policy_rig import PolicyRig
from support.dataplane.rpc_nodes import (
    ADDRESS,
    MISSING,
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

NULL = {"result": None}
HEAD = 1000


def blocks(count: int) -> list[dict[str, Any]]:
    return [rpc("eth_getBlockReceipts", hex(number + 1), call_id=number) for number in range(count)]


def lacking(
    ids: Collection[object], fault: dict[str, Any], size: int = 10, send: Callable[[bytes], bytes] = http
) -> Callable[[Request], bytes]:
    return responding(lambda call: fault if call["id"] in ids else {"result": "1" * size}, send)


async def streamed(pool: RpcPool, batch: object) -> Any:
    async with (
        aiohttp.ClientSession(headers={"X-Forwarded-For": pool.rig.address}) as session,
        session.post(f"http://127.0.0.1:{pool.rig.port}", json=batch) as response,
    ):
        return await response.json(content_type=None)


def calls_at_nodes(pool: RpcPool) -> int:
    documents = (json.loads(request.body) for node in pool.nodes for request in node.requests)
    return sum(len(each) if isinstance(each, list) else 1 for each in documents)


@per_file
async def shared() -> AsyncIterator[PolicyRig]:
    async with PolicyRig(kind="evm") as rig:
        yield rig


@per_case
async def pool(shared: PolicyRig) -> AsyncIterator[RpcPool]:
    async with rpc_case(shared) as case:
        yield case


@pytest.mark.parametrize("fault", [MISSING, NULL])
@pytest.mark.parametrize("method", ["eth_getBalance", "eth_getCode"], ids=["in the lane", "held"])
async def test_each_node_may_lack_another_call(pool: RpcPool, fault: dict[str, Any], method: str) -> None:
    batch = [rpc(method, ADDRESS, hex(number + 1), call_id=number) for number in range(12)]
    pool.reset(*(lacking({number, 11}, fault) for number in range(3)))
    responses = await pool.call(batch)
    assert [each.get("result") for each in responses] == ["1" * 10] * 11 + [None]
    assert responses[-1] == {"jsonrpc": "2.0", "id": 11, **fault}


@pytest.mark.parametrize("send", [http, gzipped])
async def test_a_fault_is_mended_after_more_than_the_relay_holds_back(
    pool: RpcPool, send: Callable[[bytes], bytes]
) -> None:
    size = MAX_HELD_BYTES // 10
    pool.reset(lacking({15, 19}, NULL, size, send), lacking((), NULL, size), lacking((), NULL, size))
    responses = await streamed(pool, blocks(20))
    assert [(each["id"], len(each["result"])) for each in responses] == [
        (number, size) for number in range(20)
    ]


async def test_a_stream_that_breaks_off_does_not_look_complete(pool: RpcPool) -> None:
    pool.reset(lacking((), NULL, MAX_HELD_BYTES // 10, lambda body: CutOff(http(body)[:-1000])))
    with pytest.raises(aiohttp.ClientPayloadError):
        await streamed(pool, blocks(20))


async def test_polls_cost_no_further_calls_and_deep_misses_one_each() -> None:
    def receipts(count: int) -> list[dict[str, Any]]:
        return [
            rpc("eth_getTransactionReceipt", f"0x{number:064x}", call_id=number) for number in range(count)
        ]

    async with rpc_pool() as pool:
        await pool.rig.driver.set_heights({"main": Heights(head=HEAD)})
        beyond_head = [rpc("eth_getBlockByNumber", hex(HEAD + 1), False, call_id=50)]
        pool.reset(*[lacking(range(60), NULL)] * 3)
        assert [each["result"] for each in await pool.call(receipts(20) + beyond_head)] == [None] * 21
        assert calls_at_nodes(pool) == 21
        pool.reset(*[lacking(range(1, 20), NULL, 20_000)] * 3)
        assert [each["result"] for each in await pool.call(receipts(20))][1:] == [None] * 19
        assert (sum(pool.reached), calls_at_nodes(pool)) == (2, 20 + 19)


async def test_calls_with_the_same_id_keep_their_responses(pool: RpcPool) -> None:
    pool.reset(lacking({1}, NULL, 20_000))
    batch = [*blocks(2), blocks(3)[2] | {"id": 1}]
    assert [each["result"] for each in await pool.call(batch)] == ["1" * 20_000, None, None]


async def test_the_repeats_cost_the_client_nothing(pool: RpcPool) -> None:
    pool.reset(lacking({2}, MISSING, 20_000))
    response = await pool.rig.ask(encoded(blocks(3)))
    assert [each["result"] for each in response.json] == ["1" * 20_000, "1" * 20_000, "0x1"]
    pool.rig.asked += 1
    await pool.rig.last_line()
    costs = [line["cost"] for line in pool.rig.lines() if line["method"] == "eth_getBlockReceipts"]
    assert len(costs) > 1
    assert sum(costs) == max(costs) > 0


async def test_a_node_causes_no_more_repeats_than_the_batch_has_calls(pool: RpcPool) -> None:
    responses = [{"id": 0, "result": "1" * 20_000}, *[{"id": 1, **MISSING}] * 500]
    pool.reset(lambda _: http(encoded(responses)))
    assert (await streamed(pool, blocks(2)))[1]["result"] == "0x1"
    assert sum(pool.reached) == 2


async def test_a_body_that_inflates_beyond_any_nodes_is_not_searched(pool: RpcPool) -> None:
    body = encoded([{"id": 0, "result": "1" * 4 * FREELY_INFLATED_BYTES}, {"id": 1, **MISSING}])
    pool.reset(lambda _: gzipped(body))
    response = await pool.rig.ask(encoded(blocks(2)), Accept_Encoding="gzip")
    assert (response.headers["content-encoding"], sum(pool.reached)) == ("gzip", 1)
