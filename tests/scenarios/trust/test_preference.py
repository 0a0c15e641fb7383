"""When calls with `prefer_trusted` leave a trusted node, and when they stay. The times are tested on virtual time, in
unit/relay/requests/sending/test_preference.py."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence

import pytest

from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.haproxy.contract.paths import Paths
from support import until
from support.clients.keys import calls_by_method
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
    pools_of,
)
from support.dataplane.rpc_nodes import rpc
from support.gateway import Gateway, ids
from support.nodes.iota_wallet import Wallet

pytestmark = pytest.mark.scenario

SLOW = 9.0
"""Seconds for a call that is so slow at a healthy trusted node that its client's own node gets it too."""

FORMS = [
    (EXECUTION_CALL, ("plain", "changes", "large")),
    (CALLS[2], ("plain", "large")),
    (CALLS[4], ("plain", "large")),
]
by_api = pytest.mark.parametrize(("call", "forms"), FORMS, ids=["JSON-RPC", "gRPC", "GraphQL"])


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


@by_api
async def test_a_slow_payment_also_goes_to_its_clients_node_and_the_first_result_wins(
    call: Call, forms: Sequence[str]
) -> None:
    names = ("congested", "hung", "own")
    async with pools_of(call, call.policy(is_preferred=True), names) as (gateway, pools):
        congested, hung, own = pools.values()
        for pool in pools.values():
            pool.timeout = 2 * CLIENT_TIMEOUT
        await congested.congest(lambda _: SLOW)
        await hung.own.enter("hung")
        await own.congest(lambda _: SLOW, [own.own])
        payments = [
            pool.error_of(*each)
            for pool in (congested, hung)
            for each in zip(pool.other_clients, forms, strict=False)
        ]
        assert not any(await asyncio.gather(*payments, own.error_of(own.own_clients[0])))
        received = {name: (pool.own.ailment.calls, pool.volunteers_calls) for name, pool in pools.items()}
        assert received == {"congested": (len(forms),) * 2, "hung": (len(forms),) * 2, "own": (1, 0)}
        await gateway.until_node(hung.own.id, lambda row: row["sessions"] == 0, "has no request in flight")


@by_api
async def test_a_payment_fails_if_the_relay_is_killed_and_is_not_sent_again(
    call: Call, forms: Sequence[str]
) -> None:
    async with one_pool(call) as (gateway, pool):
        await pool.own.enter("hung")
        payments = asyncio.gather(*map(pool.error_of, pool.other_clients, forms))
        await until(lambda: pool.own.ailment.calls == len(forms))
        await pool.own.enter("healthy")
        await cut_off_relay(gateway)
        assert [bool(each) and "Timeout" not in each for each in await payments] == [True] * len(forms)
        assert (pool.own.ailment.calls, pool.volunteers_calls) == (len(forms), 0)

        # Without the relay, only the trusted nodes get payments, for as long as one is in service.
        small = [form for form in forms if form != "large" or call is not EXECUTION_CALL]
        assert not any(await asyncio.gather(*map(pool.error_of, pool.other_clients, small)))
        await pool.own.enter("rate-limiting")
        assert await pool.error_of(pool.other_clients[0])
        assert pool.volunteers_calls == 0
        await pool.own.enter("dead")

        async def is_paid() -> bool:
            return not await pool.error_of(pool.other_clients[0])

        await until(is_paid, every=0.5)


@by_api
async def test_a_replaced_relay_finishes_its_payments(call: Call, forms: Sequence[str]) -> None:
    async with one_pool(call) as (gateway, pool):
        await pool.congest(lambda _: 6.0)
        payments = asyncio.gather(*map(pool.error_of, pool.other_clients, forms))
        await until(lambda: pool.own.ailment.calls == len(forms))
        await RelayProcess(Paths(directory=gateway.state / "haproxy"), bool)._start(lazily=False)
        assert await payments == [""] * len(forms)
        assert (pool.own.ailment.calls, pool.volunteers_calls) == (len(forms), 0)


@by_api
async def test_a_slow_payment_goes_to_a_volunteer_once_if_the_trusted_node_dies_with_it(
    call: Call, forms: Sequence[str]
) -> None:
    async with one_pool(call) as (_, pool):
        pool.timeout = 2 * CLIENT_TIMEOUT
        await pool.congest(lambda _: SLOW)
        payments = asyncio.gather(*map(pool.error_of, pool.other_clients, forms))
        await until(lambda: pool.own.ailment.calls == len(forms))
        await pool.own.enter("dead")
        assert (await payments, pool.volunteers_calls) == ([""] * len(forms), len(forms))


@by_api
@pytest.mark.parametrize("trusted", [1, 2])
async def test_a_trusted_node_that_loses_a_payment_gets_it_once(
    call: Call, forms: Sequence[str], trusted: int
) -> None:
    states = {"dropping": "dropping", "proxied": "bad gateway"}
    policy = call.policy(is_preferred=True)
    async with pools_of(call, policy, list(states), trusted=trusted, may_drop=True) as (_, pools):
        for name, pool in pools.items():
            for node in pool.nodes[:trusted]:
                await node.enter(states[name])
            for count, (client, form) in enumerate(zip(pool.other_clients, forms, strict=False), 1):
                assert await pool.error_of(client, form) == ""
                calls = [node.ailment.calls for node in pool.nodes[:trusted]]
                assert (calls, pool.volunteers_calls) == ([count] * trusted, count), (name, form)


async def test_a_burst_does_not_queue_at_a_full_trusted_node() -> None:
    async with one_pool(DRY_RUN_CALL, "classes.heavy.concurrency = 3\n") as (_, pool):
        await pool.congest(lambda _: 2.0)
        assert await errors_of(pool, pool.other_clients) == []
        assert (pool.own.ailment.calls, pool.volunteers_calls) == (3, OTHER_CLIENTS - 3)


async def test_a_dry_run_outlasts_a_killed_relay() -> None:
    async with one_pool(DRY_RUN_CALL) as (gateway, pool):
        await pool.own.enter("hung")
        call = asyncio.create_task(pool.error_of(pool.other_clients[0]))
        await until(lambda: pool.own.ailment.calls)
        await pool.own.enter("healthy")
        await cut_off_relay(gateway)
        assert (await call, pool.volunteers_calls) == ("", 0)


@pytest.mark.parametrize(
    "call", [EXECUTION_CALL, DRY_RUN_CALL, CALLS[2], CALLS[6]], ids=lambda call: call.name
)
async def test_a_call_that_goes_on_is_billed_once(call: Call) -> None:
    async with one_pool(call) as (gateway, pool):
        pool.key = (await gateway.api("POST", "/api/v1/keys", {"name": "acme"}))["secret"]
        for state in ("healthy", "rate-limiting"):
            await pool.own.enter(state)
            assert not any([await pool.error_of(pool.other_clients[0], form) for form in call.forms])
        calls = 2 * (len(call.forms) + ("batch" in call.forms))

        async def billed() -> int:
            return (await calls_by_method(gateway)).get(call.methods[0], 0)

        await until(billed)
        assert await billed() == calls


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
