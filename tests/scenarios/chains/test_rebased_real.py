"""Real IOTA Rebased nodes behind a gateway: the epoch cache, and gRPC's payments, streams and audits."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import aiohttp
import pytest

from nodegate.base.text.base58 import base58
from nodegate.kinds.protobuf import child, fields, wrapped
from support import until
from support.gateway import Gateway, declared, ids
from support.nodes import iota_grpc as grpc
from support.nodes.iota_network import SECRETS, Api, needs_iota_node
from support.nodes.iota_pool import RECIPIENT, STEP_TIMEOUT, Pool, head, result, until_level
from support.nodes.iota_wallet import Wallet
from support.nodes.rebased_pool import rpc

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.system,
    pytest.mark.timeout(1800),
    pytest.mark.xdist_group("iota"),
    needs_iota_node,
]

SETTINGS = '[gateway]\ntrusted_proxies = ["127.0.0.1"]\n[pools.main]\n'
VOLUNTEER = 'labels = { volunteer = "anna", probation = "passed" }\n'


@asynccontextmanager
async def gateway_of(nodes: list[Api], last: str = "", policy: str | None = None) -> AsyncIterator[Gateway]:
    """`last` has further settings of the last node."""
    async with Gateway(toml=SETTINGS + declared(nodes) + last, policy=policy) as gateway:
        await gateway.until_serving(*ids(nodes), within=STEP_TIMEOUT)
        yield gateway


async def call(gateway: Gateway, client: str, request: grpc.Request) -> grpc.Response:
    return await asyncio.to_thread(grpc.call, gateway.url, request, client=client, timeout=STEP_TIMEOUT)


async def client_of(gateway: Gateway, node: str) -> str:
    for client in (f"192.0.2.{number}" for number in range(1, 250)):
        response = await call(gateway, client, (grpc.LEDGER + "GetServiceInfo", b""))
        if response.metadata["x-nodegate-node"] == node:
            return client
    raise AssertionError(f"{node} has no clients")


def payments(pool: Pool, secret: bytes) -> Iterator[tuple[str, list[str]]]:
    """Five payments that do not depend on each other."""
    wallet = Wallet(secret)
    return iter([wallet.pay(coin, RECIPIENT, 5) for coin in pool.coins(wallet)])


async def pay(gateway: Gateway, client: str, payment: tuple[str, list[str]], *, waits: bool) -> str:
    response = await call(gateway, client, grpc.execute(*payment, waits=waits))
    assert (response.code, response.codes) == (grpc.OK, [grpc.OK]), response
    return base58(wrapped(response.results[0], 1, 1, 1))


async def test_the_epoch_cache_serves_nothing_from_an_epoch_that_the_nodes_have_left(iota_pool: Pool) -> None:
    def epoch_of_all() -> int:
        newest = (result(each.url, "iota_getCheckpoints", None, 1, True) for each in iota_pool.json_rpc)
        return min(int(each["data"][0]["epoch"]) for each in newest)

    hits: Counter[int] = Counter()
    async with gateway_of(iota_pool.json_rpc) as gateway, aiohttp.ClientSession() as session:

        async def has_cached_three_epochs() -> bool:
            least = await asyncio.to_thread(epoch_of_all)
            for method in ("iotax_getValidatorsApy", "iotax_getCommitteeInfo"):
                async with session.post(gateway.url, json=rpc(method)) as response:
                    document = await response.json()
                    assert int(document["result"]["epoch"]) >= least, (method, response.headers)
                    if response.headers.get("X-Cache") == "hit":
                        hits[int(document["result"]["epoch"])] += 1
            return len(hits) >= 3

        await until(has_cached_three_epochs, within=600, every=0.5)


@pytest.mark.parametrize("waits", [True, False])
async def test_the_sender_of_a_grpc_payment_finds_it_at_once(iota_pool: Pool, waits: bool) -> None:
    unsent = payments(iota_pool, SECRETS[1 + waits])
    async with gateway_of(iota_pool.grpc) as gateway:
        for node in ids(iota_pool.grpc):
            client = await client_of(gateway, node)
            digest = await pay(gateway, client, next(unsent), waits=waits)
            found = await call(gateway, client, grpc.get_transactions([digest]))
            assert found.codes == [grpc.OK]
            assert not waits or 5 in fields(child(found.results[0], 1))  # its checkpoint


async def test_audits_confirm_an_honest_volunteers_grpc_payments(iota_pool: Pool) -> None:
    anywhere = 'kind = "rebased-grpc"\n[methods.execute]\nprefer_trusted = false\n'
    async with gateway_of(iota_pool.grpc, VOLUNTEER, anywhere) as gateway:
        client = await client_of(gateway, "pruned")
        for payment in payments(iota_pool, SECRETS[3]):
            await pay(gateway, client, payment, waits=True)

        async def is_confirmed() -> bool:
            return "confirmed" in await audits(gateway)

        await until(is_confirmed, within=STEP_TIMEOUT, every=1)
        assert not {"lie", "disputed"} & await audits(gateway)
        assert not (await gateway.nodes())["pruned"]["suspended"]


async def audits(gateway: Gateway) -> set[str]:
    """The outcomes so far."""
    headers = {"Authorization": f"Bearer {(gateway.state / 'token').read_text().strip()}"}
    async with aiohttp.request("GET", f"http://{gateway.admin}/metrics", headers=headers) as response:
        return set(re.findall(r'nodegate_audits_total\{outcome="(\w+)".* [1-9]', await response.text()))


async def test_a_grpc_stream_and_a_payment_outlive_their_node(iota_pool: Pool) -> None:
    payment = next(payments(iota_pool, SECRETS[4]))
    async with gateway_of(iota_pool.grpc) as gateway:
        client = await client_of(gateway, "pruned")
        first = head(iota_pool.pruned)
        last = first + 20
        request = grpc.stream_checkpoints(
            first, last, "checkpoint.sequence_number", "transactions.transaction.digest"
        )
        stream = asyncio.create_task(call(gateway, client, request))
        await until(lambda: head(iota_pool.pruned) >= first + 5, within=STEP_TIMEOUT, every=0.5)
        assert not stream.done()
        iota_pool.network.kill("pruned")
        try:
            digest = await pay(gateway, client, payment, waits=True)
            response = await stream
        finally:
            iota_pool.network.start("pruned")
            await asyncio.to_thread(until_level, iota_pool.archive, iota_pool.pruned)
    assert (response.code, response.metadata["x-nodegate-node"]) == (grpc.OK, "pruned")
    assert response.parts == [
        (part, each) for each in range(first, last + 1) for part in (grpc.HEADER, grpc.END_MARKER)
    ]
    assert result(iota_pool.pruned.json_rpc.url, "iota_getTransactionBlock", digest)["digest"] == digest
