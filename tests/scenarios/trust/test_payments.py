"""IOTA Rebased executions and dry runs go to trusted nodes, and to a volunteer only while none can take them."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import pytest
from aiohttp import ClientSession

from nodegate.lab.http1 import Request
from nodegate.lab.lab import Lab
from nodegate.lab.outcomes import Reply, rpc_error_response
from nodegate.lab.server import NodeServer
from nodegate.model import Instant, Seconds
from support import TEST_TIMEOUT, until
from support.clients.programs import needs_npm, running
from support.dataplane.rpc_nodes import rpc
from support.gateway import QUICK, Gateway, declared, ids, quick_lab
from support.nodes.grpcnode import EXECUTION, GrpcNode, grpc
from support.nodes.iota_wallet import Wallet

pytestmark = pytest.mark.scenario

WALLET = Wallet(bytes(32))
RECIPIENT = "0x" + "5e" * 32
EXECUTE = "iota_executeTransactionBlock"
DRY_RUN = "iota_dryRunTransactionBlock"
CHANGES = {"showEffects": True, "showBalanceChanges": True}
THIRD_PARTY = 'weight = 256\nlabels = { volunteer = "eve", probation = "passed" }\n'
SETTINGS = '[gateway]\ntrusted_proxies = ["127.0.0.1"]\n' + QUICK


@dataclass
class Pool:
    """`client` is the address of one of the volunteer's clients, and `node` has sent its last response."""

    lab: Lab
    gateway: Gateway
    session: ClientSession
    own: Sequence[NodeServer]
    volunteer: NodeServer
    client: str = ""
    node: str = ""

    async def result(self, method: str, *params: object) -> Any:
        headers = {"X-Forwarded-For": self.client}
        async with self.session.post(
            self.gateway.url, json=rpc(method, *params), headers=headers
        ) as response:
            self.node = response.headers.get("X-Nodegate-Node", "")
            document = await response.json()
        assert "result" in document, document
        return document["result"]

    async def coin(self) -> Any:
        """The one that has changed last."""
        coins = (await self.result("iotax_getCoins", WALLET.address))["data"]
        return max(coins, key=lambda each: int(each["version"]))

    async def payment(self) -> tuple[str, list[str]]:
        return WALLET.pay(await self.coin(), RECIPIENT, 5)

    def make_checkpoint(self) -> None:
        self.volunteer.simulated.chain.extend(self.volunteer.now())


@asynccontextmanager
async def rebased_pool(own: int = 1, policy: str | None = None) -> AsyncIterator[Pool]:
    """Only its test makes checkpoints. Until then, no node knows another one's transactions."""
    async with quick_lab(interval=Seconds(3600), spread=Seconds(0)) as lab, ClientSession() as session:
        nodes = await lab.start(own + 1, "rebased")
        async with Gateway(toml=SETTINGS + declared(nodes) + THIRD_PARTY, policy=policy) as gateway:
            await gateway.until_serving(*ids(nodes))
            pool = Pool(lab, gateway, session, nodes[:-1], nodes[-1])
            addresses = (f"192.0.2.{number}" for number in range(1, 250))
            while pool.node != pool.volunteer.id:
                pool.client = next(addresses)
                await pool.result("iota_getChainIdentifier")
            yield pool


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
async def test_a_volunteers_client_pays_at_a_trusted_node_and_reads_its_writes(options: Any) -> None:
    async with rebased_pool(own=2) as pool:
        before = int((await pool.result("iotax_getBalance", RECIPIENT))["totalBalance"])
        for count in range(1, 4):
            coin = await pool.coin()
            payment = WALLET.pay(coin, RECIPIENT, 5)
            await pool.result(DRY_RUN, payment[0])
            digest = (await pool.result(EXECUTE, *payment, options, "WaitForLocalExecution"))["digest"]
            assert (
                int((await pool.result("iotax_getBalance", RECIPIENT))["totalBalance"]) == before + 5 * count
            )
            assert (await pool.result("iota_getObject", coin["coinObjectId"]))["data"]["version"] != coin[
                "version"
            ]
            assert (await pool.result("iota_getTransactionBlock", digest))["digest"] == digest
        assert pool.volunteer.requests[EXECUTE] == pool.volunteer.requests[DRY_RUN] == 0


@pytest.mark.parametrize("catches_up", [True, False])
async def test_a_dry_run_works_with_a_coin_that_only_the_volunteer_has_shown(catches_up: bool) -> None:
    async with rebased_pool() as pool:
        async with pool.session.post(
            pool.volunteer.url, json=rpc(EXECUTE, *await pool.payment())
        ) as response:
            assert "result" in await response.json()
        await pool.lab.fault(pool.own[0].id, "frozen", seconds=0)
        pool.make_checkpoint()
        payment = await pool.payment()
        assert pool.node == pool.volunteer.id
        if catches_up:
            await pool.lab.fault(pool.own[0].id, "late", seconds=0.6)
        assert "effects" in await pool.result(DRY_RUN, payment[0])
        assert pool.node == (pool.own[0] if catches_up else pool.volunteer).id


async def test_a_volunteer_gets_no_payment_by_being_ahead() -> None:
    async with rebased_pool() as pool:
        await pool.lab.fault(pool.own[0].id, "frozen", seconds=0)
        pool.make_checkpoint()
        payment = await pool.payment()
        await pool.result(DRY_RUN, payment[0])
        await pool.result(EXECUTE, *payment, CHANGES)
        assert pool.volunteer.requests[EXECUTE] == pool.volunteer.requests[DRY_RUN] == 0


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
    failure: str, own: int, failing: int, way: str
) -> None:
    async with rebased_pool(own) as pool:
        payment = await pool.payment()
        failed: list[NodeServer] = []

        def fail_first(node: NodeServer, document: Any) -> Reply:
            if node not in failed and len(failed) < failing:
                failed.append(node)
            return FAILURES[failure] if node in failed else Reply(document=document)

        for node in pool.own:
            if failure in FAILURES:
                alter(node, EXECUTE, partial(fail_first, node))
            elif failure == "dying":
                await pool.lab.fault(node.id, "slow", seconds=0.4)
            elif node in pool.own[:failing]:
                await pool.lab.fault(node.id, "refuse")
        sending = asyncio.create_task(pool.result(EXECUTE, *payment, CHANGES if way == "changes" else {}))
        while failure == "dying" and len(failed) < failing:
            await until(lambda: any(node.requests[EXECUTE] and node not in failed for node in pool.own))
            failed.append(next(node for node in pool.own if node.requests[EXECUTE] and node not in failed))
            failed[-1].reset_all()
            await pool.lab.fault(failed[-1].id, "refuse")
        await until(lambda: sending.done() or pool.volunteer.requests[EXECUTE])
        pool.make_checkpoint()
        assert ("balanceChanges" in await sending) is (way == "changes")
        assert pool.volunteer.requests[EXECUTE] == (failing == own)


@pytest.mark.parametrize("is_honest", [True, False])
async def test_a_volunteers_one_execution_is_audited_once_a_trusted_node_returns(is_honest: bool) -> None:
    async with rebased_pool() as pool:
        if not is_honest:
            alter(pool.volunteer, EXECUTE, forge)
        await pool.lab.fault(pool.own[0].id, "refuse")
        await pool.gateway.until_out(pool.own[0].id)
        lookups = lookups_at(pool.own[0])
        result = await pool.result(EXECUTE, *await pool.payment(), CHANGES)
        pool.make_checkpoint()
        await pool.lab.heal(pool.own[0].id)
        await until(lambda: result["digest"] in str(lookups))
        await pool.gateway.until_node(
            pool.volunteer.id, lambda row: bool(row["suspended"]) is not is_honest, "judged"
        )
        assert pool.own[0].requests[EXECUTE] == 0


ONE_SLOT = """kind = "rebased"
classes.write = { concurrency = 1, queue_timeout = 2 }
classes.heavy = { concurrency = 1, queue_timeout = 2 }
"""


@asynccontextmanager
async def occupied(pool: Pool, method: str, slots: int = 1) -> AsyncIterator[None]:
    """Meanwhile, the trusted nodes hold that many of another client's calls."""
    other, wallet = replace(pool, client="198.51.100.1"), Wallet(bytes([1]) * 32)
    coins = await other.result("iotax_getCoins", wallet.address)
    payment = wallet.pay(coins["data"][0], wallet.address, 1)
    params = payment if method == EXECUTE else payment[:1]
    held, released = asyncio.Semaphore(0), asyncio.Event()

    async def hold(node: NodeServer, request: Request, *rest: Any) -> Any:
        if payment[0].encode() in request.body:
            held.release()
            await released.wait()
        return await NodeServer.handle(node, request, *rest)

    for node in pool.own:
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
    method: str, own: int, full: int, state: str
) -> None:
    async def call() -> str:
        payment = await pool.payment()
        params = (*payment, {"showEffects": True}) if method == EXECUTE else payment[:1]
        assert (await pool.result(method, *params))["effects"]["status"] == {"status": "success"}
        return pool.node

    async with rebased_pool(own, ONE_SLOT) as pool:
        if state == "has paid":
            await pool.result(EXECUTE, *await pool.payment())
            pool.make_checkpoint()
        async with occupied(pool, method, full):
            assert await call() in ids([pool.volunteer] if full == own else pool.own)
        pool.make_checkpoint()
        assert await call() in ids(pool.own)


async def test_a_sender_reads_its_writes_after_its_second_payment_has_overflowed() -> None:
    async with rebased_pool(policy=ONE_SLOT) as pool:
        before = int((await pool.result("iotax_getBalance", RECIPIENT))["totalBalance"])
        await pool.result(EXECUTE, *await pool.payment(), None, "WaitForLocalExecution")
        pool.make_checkpoint()
        async with occupied(pool, EXECUTE):
            await pool.result(EXECUTE, *await pool.payment(), None, "WaitForLocalExecution")
            assert pool.node == pool.volunteer.id
            assert int((await pool.result("iotax_getBalance", RECIPIENT))["totalBalance"]) == before + 10


async def test_an_execution_that_has_overflowed_is_audited() -> None:
    async with rebased_pool(policy=ONE_SLOT) as pool, occupied(pool, EXECUTE):
        alter(pool.volunteer, EXECUTE, forge)
        await pool.result(EXECUTE, *await pool.payment(), CHANGES)
        pool.make_checkpoint()
        await pool.gateway.until_node(pool.volunteer.id, lambda row: bool(row["suspended"]), "suspended")


async def test_a_trusted_only_execution_does_not_overflow() -> None:
    policy = f"{ONE_SLOT}methods.{EXECUTE}.trusted_only = true"
    async with rebased_pool(policy=policy) as pool, occupied(pool, EXECUTE):
        call, headers = rpc(EXECUTE, *await pool.payment()), {"X-Forwarded-For": pool.client}
        async with pool.session.post(pool.gateway.url, json=call, headers=headers) as response:
            assert response.status == 503
        assert pool.volunteer.requests[EXECUTE] == 0


async def test_a_second_payment_returns_to_the_volunteer_if_the_trusted_node_fails_it() -> None:
    async with rebased_pool() as pool:
        await pool.result(EXECUTE, *await pool.payment())
        alter(pool.own[0], EXECUTE, lambda _: FAILURES["timeout"])
        await pool.result(EXECUTE, *await pool.payment())
        assert pool.node == pool.volunteer.id


async def test_the_changes_of_a_trusted_only_execution_are_fetched_from_a_trusted_node() -> None:
    policy = f'kind = "rebased"\n[methods.{EXECUTE}]\ntrusted_only = true\n'
    async with rebased_pool(policy=policy) as pool:
        payment = await pool.payment()
        lookups = lookups_at(pool.volunteer)
        first = await pool.result(EXECUTE, *payment, CHANGES)
        assert await pool.result(EXECUTE, *payment, CHANGES) == first
        assert pool.volunteer.requests[EXECUTE] == 0
        assert first["digest"] not in str(lookups)


def grpc_executions(address: str, *metadata: tuple[str, str]) -> int:
    """How many of ten clients succeed."""
    count = 0
    with grpc.insecure_channel(address) as channel:
        execute = channel.unary_unary(f"/{EXECUTION}/ExecuteTransactions")
        for number in range(1, 11):
            with suppress(grpc.RpcError):
                execute(
                    b"tx",
                    timeout=TEST_TIMEOUT,
                    metadata=(("x-forwarded-for", f"192.0.2.{number}"), *metadata),
                )
                count += 1
    return count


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


async def test_a_payment_at_a_stalled_trusted_node_takes_its_sender_back_to_no_older_checkpoint() -> None:
    async with rebased_pool() as pool:
        await pool.lab.fault(pool.own[0].id, "frozen", seconds=0)
        for _ in range(3):
            pool.make_checkpoint()
        newest = ("iota_getCheckpoints", None, 1, True)
        seen = await pool.result(*newest)
        await pool.result(EXECUTE, *await pool.payment())
        assert pool.node == pool.own[0].id
        for _ in range(2):
            assert await pool.result(*newest) == seen
