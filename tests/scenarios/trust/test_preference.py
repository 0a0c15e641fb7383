"""When calls with `prefer_trusted` leave a trusted node, and when they stay."""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter

import pytest

from support import until
from support.daemon.relay_outage import cut_off_relay
from support.dataplane.preference import (
    CALLS,
    CLIENT_TIMEOUT,
    DRY_RUN,
    DRY_RUN_CALL,
    EXECUTION_CALL,
    OTHER_CLIENTS,
    RECIPIENT,
    Call,
    errors_of,
    one_pool,
)
from support.dataplane.rpc_nodes import rpc
from support.gateway import Gateway, ids
from support.nodes.iota_wallet import Wallet

pytestmark = pytest.mark.scenario

BEYOND_MOVE_DEADLINE = 7.5
"""Seconds for a call that is slow enough to leave a healthy trusted node."""


async def has_lost(gateway: Gateway) -> bool:
    return any("has lost the preference" in fault for fault in (await gateway.status())["faults"])


async def test_a_hung_node_loses_the_preference_for_one_class_and_regains_it() -> None:
    async with one_pool(EXECUTION_CALL) as (gateway, pool):

        async def pay_until(*, is_lost: bool) -> None:
            async def holds() -> bool:
                assert await errors_of(pool, pool.other_clients) == []
                return await has_lost(gateway) is is_lost

            await until(holds, every=1)

        await pool.own.enter("hung")
        await pay_until(is_lost=True)
        said = await gateway.cli("status")
        print(said.out)
        assert "main-own has lost the preference for write calls, which get no response in time" in (
            " ".join(said.out.split())
        )
        assert (await gateway.nodes())[pool.own.id]["status"] == "up"
        assert "pool-preference" in str(await gateway.api("GET", "/api/v1/alerts"))

        received = pool.own.ailment.calls
        assert await errors_of(pool, pool.other_clients) == []
        assert pool.own.ailment.calls == received
        wallet = Wallet(bytes(32))
        coins, _ = await pool.post(pool.other_clients[0], rpc("iotax_getCoins", wallet.address))
        dry_run = rpc(DRY_RUN, wallet.pay(coins["result"]["data"][0], RECIPIENT, 5)[0])
        assert (await pool.post(pool.other_clients[0], dry_run))[1] == pool.own.id

        await pool.own.enter("healthy")
        await pay_until(is_lost=False)
        said = await gateway.cli("status")
        print(said.out)
        assert "main-own regained the preference for write calls" in " ".join(said.out.split())
        received = pool.volunteers_calls
        assert await errors_of(pool, pool.other_clients) == []
        assert pool.volunteers_calls == received


@pytest.mark.parametrize("fails", ["everywhere", "at the trusted node"])
async def test_bad_requests_do_not_take_the_preference_away(fails: str) -> None:
    async with one_pool(DRY_RUN_CALL) as (gateway, pool):
        for node in pool.nodes if fails == "everywhere" else [pool.own]:
            node.ailment.affects = lambda body: b"poison" in body
            await node.enter("erroring")
        honest, *attackers = pool.other_clients
        outcomes = Counter[bool]()
        for _ in range(12):
            outcomes[bool(await errors_of(pool, attackers, mark="poison"))] += 1
            if fails != "everywhere":
                assert await pool.error_of(honest) == ""
            await asyncio.sleep(0.5)
            assert not await has_lost(gateway)
        assert outcomes == {fails == "everywhere": 12}


async def test_a_call_that_is_slow_on_all_nodes_returns_to_the_trusted_one() -> None:
    async with one_pool(EXECUTION_CALL) as (gateway, pool):
        assert await errors_of(pool, pool.other_clients) == []
        await pool.congest(lambda _: BEYOND_MOVE_DEADLINE)
        pool.timeout = 2 * CLIENT_TIMEOUT
        for _ in range(3):
            received = pool.volunteers_calls
            assert await errors_of(pool, pool.other_clients) == []
        assert pool.volunteers_calls == received
        assert not await has_lost(gateway)


async def test_payments_stay_on_the_trusted_node_if_finality_takes_five_seconds() -> None:
    async with one_pool(EXECUTION_CALL) as (gateway, pool):
        final_at: dict[str, float] = {}

        def until_final(request: bytes) -> float:
            now = time.monotonic()
            return final_at.setdefault(json.loads(request)["params"][0], now + 5) - now

        async def pay(place: int, client: str) -> None:
            await asyncio.sleep(0.6 * place)
            for _ in range(3):
                assert await pool.error_of(client) == ""

        assert await errors_of(pool, pool.other_clients) == []
        await pool.congest(until_final)
        await asyncio.gather(*(pay(*each) for each in enumerate(pool.other_clients)))
        assert pool.volunteers_calls == 0
        assert not await has_lost(gateway)


@pytest.mark.parametrize("form", ["plain", "large"])
async def test_a_slow_payment_moves_only_once_and_to_its_clients_node(form: str) -> None:
    async with one_pool(EXECUTION_CALL, trusted=2) as (_, pool):
        await pool.congest(lambda _: BEYOND_MOVE_DEADLINE)
        pool.timeout = 2 * CLIENT_TIMEOUT
        assert await errors_of(pool, pool.other_clients[:3], form) == []
        assert sum(node.ailment.calls for node in pool.nodes[:2]) == 3
        assert pool.volunteers_calls == 3


async def test_a_slow_grpc_call_does_not_take_other_calls_with_it() -> None:
    async with one_pool(CALLS[2]) as (_, pool):
        slow, *others = pool.other_clients
        delays = iter([BEYOND_MOVE_DEADLINE + 1])
        await pool.congest(lambda _: next(delays, 1.5))
        pool.timeout = 2 * CLIENT_TIMEOUT
        waiting = asyncio.create_task(pool.error_of(slow))
        await until(lambda: pool.own.ailment.calls)
        while not waiting.done():
            assert await errors_of(pool, others) == []
        assert (waiting.result(), pool.volunteers_calls) == ("", 0)


async def test_a_slow_payment_of_the_trusted_nodes_own_client_stays() -> None:
    async with one_pool(EXECUTION_CALL) as (_, pool):
        await pool.congest(lambda _: BEYOND_MOVE_DEADLINE, [pool.own])
        assert await errors_of(pool, pool.own_clients) == []
        assert pool.volunteers_calls == 0


async def test_a_senders_slow_read_stays_on_the_trusted_node() -> None:
    async with one_pool(EXECUTION_CALL, ailing="iotax_getBalance") as (_, pool):
        sender = pool.other_clients[0]
        assert await pool.error_of(sender) == ""
        await pool.congest(lambda _: 2.5, [pool.own])
        assert (await pool.post(sender, rpc("iotax_getBalance", RECIPIENT)))[1] == pool.own.id
        assert pool.volunteers_calls == 0


async def test_impatient_clients_are_served_once_a_hang_has_put_the_node_in_doubt() -> None:
    async with one_pool(EXECUTION_CALL) as (_, pool):
        pool.timeout = 5
        await pool.endure("hung")
        assert [each for each in pool.late_errors if each[0] in pool.other_clients] == []


@pytest.mark.parametrize("state", ["erroring", "rate-limiting"])
async def test_a_senders_reads_return_to_its_own_node_if_the_trusted_one_fails_them(state: str) -> None:
    async with one_pool(EXECUTION_CALL, ailing="iotax_getBalance") as (_, pool):
        sender, read = pool.other_clients[0], rpc("iotax_getBalance", RECIPIENT)
        before, _ = await pool.post(sender, read)
        assert await pool.error_of(sender) == ""

        async def is_paid() -> bool:
            return (await pool.post(sender, read))[0] != before

        await until(is_paid)
        balance, node = await pool.post(sender, read)
        assert node == pool.own.id
        await pool.own.enter(state)
        async with asyncio.timeout(CLIENT_TIMEOUT):
            again, node = await pool.post(sender, read)
        assert (again, node in ids(pool.nodes[1:])) == (balance, True)


@pytest.mark.parametrize("state", ["hung", "rate-limiting"])
async def test_calls_fall_back_while_the_daemon_and_the_relay_are_down(state: str) -> None:
    async with one_pool(DRY_RUN_CALL) as (gateway, pool):
        await cut_off_relay(gateway)
        await pool.own.enter(state)
        assert await errors_of(pool, pool.other_clients[:4]) == []
        assert pool.own.ailment.calls == 4


@pytest.mark.parametrize("ending", ["abandoned", "reset"])
async def test_a_large_call_that_leaves_its_node_frees_its_slot(ending: str) -> None:
    async with one_pool(DRY_RUN_CALL) as (gateway, pool):
        clients = pool.other_clients[:2]
        # This leaves connections for HAProxy to reuse.
        assert await errors_of(pool, clients, "large") == []
        await pool.own.enter("hung")
        calls = asyncio.create_task(errors_of(pool, clients, "large"))
        await until(lambda: pool.own.ailment.calls == 4)
        if ending == "reset":
            await pool.own.enter("dead")
        assert await calls == []
        assert pool.own.ailment.calls == 4
        await gateway.until_node(pool.own.id, lambda row: row["sessions"] == 0, "has no request in flight")


async def test_calls_that_cannot_be_repeated_leave_a_failing_node_too() -> None:
    method = "iota_devInspectTransactionBlock"
    policy = f"methods.{method}.prefer_trusted = true\nmethods.{method}.idempotent = false\n"
    async with one_pool(Call("rebased", method, []), policy) as (gateway, pool):

        async def fails_until_lost() -> bool:
            await errors_of(pool, pool.other_clients)
            return await has_lost(gateway)

        await pool.own.enter("erroring")
        assert len(await errors_of(pool, pool.other_clients)) == OTHER_CLIENTS
        assert pool.volunteers_calls == 0
        await until(fails_until_lost, every=1)
        received = pool.own.ailment.calls
        await errors_of(pool, pool.other_clients)
        assert pool.own.ailment.calls == received


async def test_a_trusted_only_call_never_gives_way() -> None:
    policy = f"methods.{DRY_RUN}.trusted_only = true\nmethods.{DRY_RUN}.timeout = 2\n"
    async with one_pool(DRY_RUN_CALL, policy) as (_, pool):
        for state in ("erroring", "rate-limiting", "hung"):
            await pool.own.enter(state)
            assert len(await errors_of(pool, pool.other_clients)) == OTHER_CLIENTS
        assert pool.volunteers_calls == 0
