"""A relayed call passes through HAProxy at most twice, and is limited, charged and logged once."""

from __future__ import annotations

import csv
from hashlib import sha256
from typing import Any

import pytest

from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import PoolView
from support import until
from support.dataplane.cache_rig import (
    FINALIZED,
    HEAD,
    TOKEN,
    CacheRig,
    ChainNode,
    billed,
    get_logs,
    hash_of,
    rpc,
    without_deadlines,
)
from support.dataplane.policy_rig import BEHIND, rule

pytestmark = pytest.mark.scenario

GENEROUS = "[budget]\nper_10s = 1000000\nper_1m = 1000000\n"
KEY = f'[keys.acme]\nhash = "{sha256(b"acme").hexdigest()}"\nper_10s = 1000000\nper_1m = 1000000\n'

CLIENT = "192.0.2.1"
CALL_COST = 20
LARGE_CALL = rpc("eth_call", {"to": TOKEN, "data": "0x" + "12" * 20_000}, "0x1")


@pytest.fixture(autouse=True)
def _without_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    without_deadlines(monkeypatch)


async def returned(rig: CacheRig) -> int:
    """The requests that have come back to HAProxy so far, from the relay or from the head cache's fill route."""
    (table,) = await RuntimeSocket(rig.driver.paths.runtime_socket).send(["show stat"])
    (row,) = (row for row in csv.DictReader(table.splitlines()) if row["# pxname"] == "calls")
    return int(row["req_tot"])


async def passes(rig: CacheRig, request: Any, **headers: str) -> tuple[int, int]:
    """How many requests come back to HAProxy for a client's request, and how many reach the node. If the numbers are
    equal, none of them has made a further pass."""
    returned_before = await returned(rig)
    rig.nodes[0].requests.clear()
    assert (await rig.post(request, CLIENT, **headers)).json == ChainNode().respond(request)
    # The gateway has requests of its own, such as its checks of recent logs.
    received = sum(each.headers.get("x-forwarded-for") == CLIENT for each in rig.nodes[0].requests)
    return await returned(rig) - returned_before, received


async def test_each_part_of_a_batch_of_500_finalized_calls_returns_once_and_is_charged_once() -> None:
    calls = [rpc("eth_call", {"to": TOKEN, "data": hex(number)}, "0x1", id=number) for number in range(550)]
    async with CacheRig(BEHIND + GENEROUS + KEY, trust_single_node=True) as rig:
        node = await rig.chain_node()
        assert await passes(rig, calls[:500], X_Api_Key="acme") == (5, 5)
        assert await passes(rig, calls[:500], X_Api_Key="acme") == (5, 0)
        assert await passes(rig, calls[50:], X_Api_Key="acme") == (6, 1)
        assert sorted(call["id"] for call in node.calls) == list(range(550))
        assert billed(rig) == 1500
        await until(lambda: len(rig.lines()) >= 16, what="the log has all parts")
        lines = rig.lines()
        assert {(line["key"], line["method"], line["verdict"], line["status"]) for line in lines} == {
            ("acme", "eth_call", "served", 200)
        }
        assert len({line["id"] for line in lines}) == 3
        assert sum(line["cost"] for line in lines if "cache" not in line) == 550 * CALL_COST
        assert sum(line["cost"] for line in lines if "cache" in line) == 950 * CALL_COST // 10
        (counted,) = (await rig.driver.firewall.tables()).methods
        assert (counted.requests, counted.cached) == (16, 10)


async def test_the_hit_of_a_large_call_is_billed_and_rate_limited() -> None:
    limited = '[methods.eth_call]\nrate = "3/1m"\n'
    async with CacheRig(BEHIND + GENEROUS + KEY + limited, trust_single_node=True) as rig:
        await rig.chain_node()
        assert [await passes(rig, LARGE_CALL, X_Api_Key="acme") for _ in range(3)] == [(1, 1), (1, 0), (1, 0)]
        assert billed(rig) == 3
        for _ in range(3):  # the window slides, and may have room for another call
            if rule(refused := await rig.post(LARGE_CALL, X_Api_Key="acme")):
                break
        assert (refused.status, rule(refused), refused.json["id"]) == (429, "rate", 1)
        await rig.last_line()
        assert [line["verdict"] for line in rig.lines()] == ["served"] * (rig.asked - 1) + ["refused"]


async def test_ranges_of_logs_in_a_batch_are_split_without_a_further_pass() -> None:
    final = {**get_logs(1, 600), "id": "final"}
    recent = {**get_logs(HEAD - 599, HEAD), "id": "recent"}
    async with CacheRig(BEHIND + GENEROUS, trust_single_node=True) as rig:
        node = await rig.chain_node()
        assert await passes(rig, [final, recent]) == (2, 2)
        assert await passes(rig, [final, recent]) == (2, 1)
        node.max_range = 300
        assert await passes(rig, [{**get_logs(1001, 1600), "id": "refused"}, final]) == (4, 3)


async def test_a_large_miss_does_not_take_the_fill_route_of_the_head_cache() -> None:
    async with CacheRig(trust_single_node=True) as rig:
        await rig.chain_node(transactions=300)
        await rig.driver.set_pools(
            {"main": PoolSnapshot(view=PoolView(pool="main", height=HEAD), level=True)}
        )
        for number in range(FINALIZED - 4, FINALIZED):
            assert (await rig.post(rpc("eth_getBlockByHash", hash_of(number), True))).status == 200
        assert await returned(rig) == 4


async def test_a_finalized_call_that_fails_without_the_relay_is_not_billed() -> None:
    async with CacheRig(BEHIND + KEY) as rig:
        await rig.chain_node()
        await rig.stop_relay()
        await rig.nodes[0].stop()
        response = await rig.post(rpc("eth_call", {"to": TOKEN}, "0x1"), X_Api_Key="acme")
        assert (response.status, billed(rig)) == (503, 0)
