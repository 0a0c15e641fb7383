"""IOTA Rebased executions and dry runs go to trusted nodes, and to a volunteer only while none can take them."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any

import pytest
from aiohttp import ClientSession

from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Reply, rpc_error_response
from nodegate.lab.server import NodeServer
from nodegate.model import Instant
from support import TEST_TIMEOUT, until
from support.clients.programs import needs_npm, running
from support.dataplane.rpc_nodes import rpc
from support.gateway import QUICK, Gateway, declared, ids
from support.nodes.grpcnode import EXECUTION, GrpcNode, grpc
from support.nodes.iota_wallet import Wallet
from support.nodes.rebased_pool import RECIPIENT, UNCACHED, directly, extend, still_lab
from support.sharing import ON_FILE_LOOP, per_file
from support.site import Client, Site, site, volunteered

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

EXECUTE = "iota_executeTransactionBlock"
DRY_RUN = "iota_dryRunTransactionBlock"
CHANGES = {"showEffects": True, "showBalanceChanges": True}
THIRD_PARTY = 'weight = 256\nlabels = { volunteer = "eve", probation = "passed" }\n'
SETTINGS = '[gateway]\ntrusted_proxies = ["127.0.0.1"]\n' + QUICK
ONE_SLOT = """kind = "rebased"
classes.write = { concurrency = 1, queue_timeout = 2 }
classes.heavy = { concurrency = 1, queue_timeout = 2 }
"""

_seeds = count(1)


def new_wallet() -> Wallet:
    return Wallet(next(_seeds).to_bytes(32))


@dataclass
class Payer:
    """A client of the volunteer, with a new wallet. Only its test makes checkpoints; until then, no node knows another
    one's transactions."""

    site: Site
    own: Sequence[NodeServer]
    volunteer: NodeServer
    client: Client
    wallet: Wallet = field(default_factory=new_wallet)

    async def coin(self) -> Any:
        """The one that has changed last."""
        coins = (await self.client.result("iotax_getCoins", self.wallet.address))["data"]
        return max(coins, key=lambda each: int(each["version"]))

    async def payment(self) -> tuple[str, list[str]]:
        return self.wallet.pay(await self.coin(), RECIPIENT, 5)

    async def pay(self, *options: object) -> Any:
        return await self.client.result(EXECUTE, *await self.payment(), *options)

    async def received(self) -> int:
        """The recipient's balance."""
        return int((await self.client.result("iotax_getBalance", RECIPIENT))["totalBalance"])


@asynccontextmanager
async def mixed_site(policy: str | None = None) -> AsyncIterator[Site]:
    async with site(still_lab(), toml=QUICK + 'kind = "rebased"\n', policy=policy) as started:
        await started.keep_mixed("rebased")
        yield started


@per_file
async def shipped() -> AsyncIterator[Site]:
    async with mixed_site() as started:
        yield started


@per_file
async def one_slot() -> AsyncIterator[Site]:
    async with mixed_site(ONE_SLOT) as started:
        yield started


@asynccontextmanager
async def new_payer(shared: Site, own: int = 1) -> AsyncIterator[Payer]:
    """With new nodes: `own` trusted ones and a volunteer's."""
    async with shared.case() as case:
        *trusted, volunteer = nodes = await case.lab.start(own + 1, "rebased")
        extend(volunteer)  # settles the payments of earlier cases
        await case.register(trusted)
        await case.register([volunteer], **volunteered(volunteer.id))
        await case.gateway.until_serving(*ids(nodes))
        (client,) = await case.clients_of([volunteer], UNCACHED)
        yield Payer(case, trusted, volunteer, client)


def alter(node: NodeServer, method: str, change: Callable[[Any], Reply]) -> None:
    """`change` gets the document of each response to the method."""
    dispatch = node.simulated.dispatch

    def altered(request: Request, now: Instant) -> Any:
        name, reply = dispatch(request, now)
        return name, change(reply.document) if name == method else reply

    node.simulated.dispatch = altered


def forge(document: Any) -> Reply:
    return Reply(document=json.loads(json.dumps(document).replace('"amount": "5"', '"amount": "500"')))


def lookups_at(node: NodeServer) -> list[Any]:
    """Collects its responses to `iota_getTransactionBlock`, including those to probes."""
    documents = []

    def keep(document: Any) -> Reply:
        documents.append(document)
        return Reply(document=document)

    alter(node, "iota_getTransactionBlock", keep)
    return documents


@pytest.mark.parametrize("options", [{"showEffects": True}, CHANGES], ids=["plain", "changes"])
async def test_a_volunteers_client_pays_at_a_trusted_node_and_reads_its_writes(
    shipped: Site, options: Any
) -> None:
    async with new_payer(shipped, own=2) as payer:
        before = await payer.received()
        for payments in range(1, 4):
            coin = await payer.coin()
            payment = payer.wallet.pay(coin, RECIPIENT, 5)
            await payer.client.result(DRY_RUN, payment[0])
            paid = await payer.client.result(EXECUTE, *payment, options, "WaitForLocalExecution")
            digest = paid["digest"]
            assert await payer.received() == before + 5 * payments
            spent = await payer.client.result("iota_getObject", coin["coinObjectId"])
            assert spent["data"]["version"] != coin["version"]
            assert (await payer.client.result("iota_getTransactionBlock", digest))["digest"] == digest
        assert payer.volunteer.requests[EXECUTE] == payer.volunteer.requests[DRY_RUN] == 0


@pytest.mark.parametrize("catches_up", [True, False])
async def test_a_dry_run_works_with_a_coin_that_only_the_volunteer_has_shown(
    shipped: Site, catches_up: bool
) -> None:
    async with new_payer(shipped) as payer:
        assert "result" in directly(payer.volunteer, rpc(EXECUTE, *await payer.payment()))
        await payer.site.lab.fault(payer.own[0].id, "frozen", seconds=0)
        extend(payer.volunteer)
        payment = await payer.payment()
        assert payer.client.node == payer.volunteer.id
        if catches_up:
            await payer.site.lab.fault(payer.own[0].id, "late", seconds=0.6)
        assert "effects" in await payer.client.result(DRY_RUN, payment[0])
        assert payer.client.node == (payer.own[0] if catches_up else payer.volunteer).id


async def test_a_volunteer_gets_no_payment_by_being_ahead(shipped: Site) -> None:
    async with new_payer(shipped) as payer:
        await payer.site.lab.fault(payer.own[0].id, "frozen", seconds=0)
        extend(payer.volunteer)
        payment = await payer.payment()
        await payer.client.result(DRY_RUN, payment[0])
        await payer.client.result(EXECUTE, *payment, CHANGES)
        assert payer.volunteer.requests[EXECUTE] == payer.volunteer.requests[DRY_RUN] == 0


FAILURES = {
    "internal": Reply(
        document=rpc_error_response(1, -32603, "Internal error occurred while executing transaction.")
    ),
    "timeout": Reply(
        document=rpc_error_response(1, -32050, "Transaction timed out before reaching finality")
    ),
    "503": Reply(status=503, document={}),
}


@pytest.mark.parametrize("failure", ["dead", "dying", *FAILURES])
@pytest.mark.parametrize(
    ("own", "failing", "way"),
    [(1, 1, "plain"), (2, 1, "plain"), (2, 2, "changes")],
)
async def test_the_volunteer_gets_a_payment_only_after_all_trusted_nodes_have_failed(
    shipped: Site, failure: str, own: int, failing: int, way: str
) -> None:
    async with new_payer(shipped, own) as payer:
        payment = await payer.payment()
        failed: list[NodeServer] = []

        def fail_first(node: NodeServer, document: Any) -> Reply:
            if node not in failed and len(failed) < failing:
                failed.append(node)
            return FAILURES[failure] if node in failed else Reply(document=document)

        for node in payer.own:
            if failure in FAILURES:
                alter(node, EXECUTE, partial(fail_first, node))
            elif failure == "dying":
                await payer.site.lab.fault(node.id, "slow", seconds=0.4)
            elif node in payer.own[:failing]:
                await payer.site.lab.fault(node.id, "refuse")
        sending = asyncio.create_task(
            payer.client.result(EXECUTE, *payment, CHANGES if way == "changes" else {})
        )
        while failure == "dying" and len(failed) < failing:
            await until(lambda: any(node.requests[EXECUTE] and node not in failed for node in payer.own))
            failed.append(next(node for node in payer.own if node.requests[EXECUTE] and node not in failed))
            failed[-1].reset_all()
            await payer.site.lab.fault(failed[-1].id, "refuse")
        await until(lambda: sending.done() or payer.volunteer.requests[EXECUTE])
        extend(payer.volunteer)
        assert ("balanceChanges" in await sending) is (way == "changes")
        assert payer.volunteer.requests[EXECUTE] == (failing == own)


@pytest.mark.parametrize("is_honest", [True, False])
async def test_a_volunteers_one_execution_is_audited_once_a_trusted_node_returns(
    shipped: Site, is_honest: bool
) -> None:
    async with new_payer(shipped) as payer:
        if not is_honest:
            alter(payer.volunteer, EXECUTE, forge)
        await payer.site.lab.fault(payer.own[0].id, "refuse")
        await payer.site.gateway.until_out(payer.own[0].id)
        lookups = lookups_at(payer.own[0])
        result = await payer.pay(CHANGES)
        extend(payer.volunteer)
        await payer.site.lab.heal(payer.own[0].id)
        await until(lambda: result["digest"] in str(lookups))
        await payer.site.gateway.until_node(
            payer.volunteer.id, lambda row: bool(row["suspended"]) is not is_honest, "judged"
        )
        assert payer.own[0].requests[EXECUTE] == 0


@asynccontextmanager
async def occupied(payer: Payer, method: str, slots: int = 1) -> AsyncIterator[None]:
    """Meanwhile, the trusted nodes hold that many of another client's calls."""
    other, wallet = payer.site.client(), new_wallet()
    coins = await other.result("iotax_getCoins", wallet.address)
    payment = wallet.pay(coins["data"][0], wallet.address, 1)
    params = payment if method == EXECUTE else payment[:1]
    held, released = asyncio.Semaphore(0), asyncio.Event()

    async def hold(node: NodeServer, request: Request, *rest: Any) -> Any:
        if payment[0].encode() in request.body:
            held.release()
            await released.wait()
        return await NodeServer.handle(node, request, *rest)

    for node in payer.own:
        node.handle = partial(hold, node)
    async with asyncio.TaskGroup() as calls:
        try:
            for _ in range(slots):
                calls.create_task(other.result(method, *params))
                await asyncio.wait_for(held.acquire(), TEST_TIMEOUT)
            yield
        finally:
            released.set()


@pytest.mark.parametrize("method", [EXECUTE, DRY_RUN])
@pytest.mark.parametrize(
    ("own", "full", "state"),
    [(1, 1, "new"), (1, 1, "has paid"), (2, 1, "new"), (2, 2, "new")],
)
async def test_the_volunteer_gets_a_call_only_while_all_trusted_nodes_are_full(
    one_slot: Site, method: str, own: int, full: int, state: str
) -> None:
    async def call() -> str:
        payment = await payer.payment()
        params = (*payment, {"showEffects": True}) if method == EXECUTE else payment[:1]
        assert (await payer.client.result(method, *params))["effects"]["status"] == {"status": "success"}
        return payer.client.node

    async with new_payer(one_slot, own) as payer:
        if state == "has paid":
            await payer.pay()
            extend(payer.volunteer)
        async with occupied(payer, method, full):
            assert await call() in ids([payer.volunteer] if full == own else payer.own)
        extend(payer.volunteer)
        assert await call() in ids(payer.own)


async def test_a_sender_reads_its_writes_after_its_second_payment_has_overflowed(one_slot: Site) -> None:
    async with new_payer(one_slot) as payer:
        before = await payer.received()
        await payer.pay(None, "WaitForLocalExecution")
        extend(payer.volunteer)
        async with occupied(payer, EXECUTE):
            await payer.pay(None, "WaitForLocalExecution")
            assert payer.client.node == payer.volunteer.id
            assert await payer.received() == before + 10


async def test_an_execution_that_has_overflowed_is_audited(one_slot: Site) -> None:
    async with new_payer(one_slot) as payer, occupied(payer, EXECUTE):
        alter(payer.volunteer, EXECUTE, forge)
        await payer.pay(CHANGES)
        extend(payer.volunteer)
        await payer.site.gateway.until_node(
            payer.volunteer.id, lambda row: bool(row["suspended"]), "suspended"
        )


async def test_a_trusted_only_execution_does_not_overflow() -> None:
    policy = f"{ONE_SLOT}methods.{EXECUTE}.trusted_only = true"
    async with mixed_site(policy) as started, new_payer(started) as payer, occupied(payer, EXECUTE):
        response = await payer.client.request("POST", json=rpc(EXECUTE, *await payer.payment()))
        assert response.status == 503
        assert payer.volunteer.requests[EXECUTE] == 0


async def test_a_second_payment_returns_to_the_volunteer_if_the_trusted_node_fails_it(shipped: Site) -> None:
    async with new_payer(shipped) as payer:
        await payer.pay()
        alter(payer.own[0], EXECUTE, lambda _: FAILURES["timeout"])
        await payer.pay()
        assert payer.client.node == payer.volunteer.id


async def test_the_changes_of_a_trusted_only_execution_are_fetched_from_a_trusted_node() -> None:
    policy = f'kind = "rebased"\n[methods.{EXECUTE}]\ntrusted_only = true\n'
    async with mixed_site(policy) as started, new_payer(started) as payer:
        payment = await payer.payment()
        lookups = lookups_at(payer.volunteer)
        first = await payer.client.result(EXECUTE, *payment, CHANGES)
        assert await payer.client.result(EXECUTE, *payment, CHANGES) == first
        assert payer.volunteer.requests[EXECUTE] == 0
        assert first["digest"] not in str(lookups)


def grpc_executions(address: str, *metadata: tuple[str, str]) -> int:
    """How many of ten clients succeed."""
    served = 0
    with grpc.insecure_channel(address) as channel:
        execute = channel.unary_unary(f"/{EXECUTION}/ExecuteTransactions")
        for number in range(1, 11):
            with suppress(grpc.RpcError):
                execute(
                    b"tx",
                    timeout=TEST_TIMEOUT,
                    metadata=(("x-forwarded-for", f"192.0.2.{number}"), *metadata),
                )
                served += 1
    return served


async def test_grpc_executions_fall_back_to_a_volunteer_unless_their_key_is_trusted_only() -> None:
    with ExitStack() as running_own, GrpcNode("volunteer") as volunteer:
        nodes = [running_own.enter_context(GrpcNode("own")), volunteer]
        async with Gateway(toml=SETTINGS + declared(nodes) + THIRD_PARTY) as gateway:
            await gateway.until_serving(*ids(nodes))
            issued = await gateway.api("POST", "/api/v1/keys", {"name": "exchange", "trusted_only": True})
            key = ("x-api-key", issued["secret"])
            executions = partial(asyncio.to_thread, grpc_executions, gateway.listen)
            assert (await executions(), await executions(key), volunteer.calls) == (10, 10, [])
            running_own.close()
            assert (await executions(), await executions(key), len(volunteer.calls)) == (10, 0, 10)


@pytest.mark.npm
@needs_npm("@iota/iota-sdk")
async def test_a_graphql_execution_takes_its_clients_next_queries_to_a_trusted_service() -> None:
    async with running("graphql-services.mjs", "0", "0") as urls, ClientSession() as session:
        nodes = "".join(
            f'\n[[nodes]]\nid = "{name}"\nkind = "rebased-graphql"\nurl = "{url}"\npool = "main"\n'
            for name, url in zip(("own", "volunteer"), urls, strict=True)
        )
        async with Gateway(toml=SETTINGS + nodes + THIRD_PARTY) as gateway:
            await gateway.until_serving("own", "volunteer")

            async def nodes_of(query: str) -> set[str]:
                found = set()
                for number in range(1, 21):
                    headers = {"X-Forwarded-For": f"192.0.2.{number}"}
                    async with session.post(gateway.url, json={"query": query}, headers=headers) as response:
                        found.add(response.headers["X-Nodegate-Node"])
                return found

            assert "volunteer" in await nodes_of("{chainIdentifier}")
            assert await nodes_of(
                'mutation {executeTransactionBlock(txBytes: "", signatures: []) {errors}}'
            ) == {"own"}
            assert await nodes_of("{chainIdentifier}") == {"own"}


async def test_a_payment_at_a_stalled_trusted_node_takes_its_sender_back_to_no_older_checkpoint(
    shipped: Site,
) -> None:
    async with new_payer(shipped) as payer:
        await payer.site.lab.fault(payer.own[0].id, "frozen", seconds=0)
        for _ in range(3):
            extend(payer.volunteer)
        newest = ("iota_getCheckpoints", None, 1, True)
        seen = await payer.client.result(*newest)
        await payer.pay()
        assert payer.client.node == payer.own[0].id
        for _ in range(2):
            assert await payer.client.result(*newest) == seen
