"""What one gRPC client has seen or sent, another finds; and a volunteer's executions are audited. Clients and nodes use grpcio."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest

from support import TEST_TIMEOUT, until
from support.daemon.relay_outage import cut_off_relay
from support.gateway import QUICK, Gateway, declared, ids
from support.nodes.grpcnode import EXECUTION, MESSAGES, SERVICE, ExecutingNode, executed, grpc

pytestmark = pytest.mark.scenario

SETTINGS = '[gateway]\ntrusted_proxies = ["127.0.0.1"]\n' + QUICK + 'checks = "none"\nmax_stall = 3600\n'
VOLUNTEER = 'weight = 256\nlabels = { volunteer = "eve", probation = "passed" }\n'
UNKNOWN = bytes(32)


def digest_of(data: bytes) -> bytes:
    return executed(data).transaction.digest.digest


def knows(node: ExecutingNode, *transactions: bytes) -> None:
    node.known |= {digest_of(each): executed(each) for each in transactions}


@dataclass
class Client:
    channel: Any
    address: str

    async def find(self, *digests: bytes) -> list[bool]:
        request = MESSAGES["LookupRequest"](
            requests={"requests": [{"digest": {"digest": each}} for each in digests]}
        )
        call = self.channel.unary_stream(f"/{SERVICE}/GetTransactions")(
            request.SerializeToString(), **self._options
        )
        (message,) = [MESSAGES["Results"].FromString(each) async for each in call]
        headers = dict(await call.initial_metadata())
        assert {name for name in headers if name.startswith("x-nodegate-")} == {"x-nodegate-node"}
        return [each.HasField("executed_transaction") for each in message.transaction_results]

    async def execute(self, *transactions: bytes) -> Any:
        request = MESSAGES["ExecuteRequest"](
            transactions=[{"transaction": {"bcs": {"data": each}}} for each in transactions]
        )
        call = self.channel.unary_unary(f"/{EXECUTION}/ExecuteTransactions")
        return MESSAGES["Results"].FromString(await call(request.SerializeToString(), **self._options))

    async def node(self) -> str:
        call = self.channel.unary_unary(f"/{SERVICE}/GetServiceInfo")(b"", **self._options)
        return dict(await call.initial_metadata())["x-nodegate-node"]

    @property
    def _options(self) -> dict[str, Any]:
        return {"timeout": TEST_TIMEOUT, "metadata": [("x-forwarded-for", self.address)]}


@asynccontextmanager
async def pool(
    nodes: Sequence[ExecutingNode], last: str = "", policy: str | None = None
) -> AsyncIterator[Any]:
    """Yield the gateway, and a function that finds a new client of a node. `last` has further settings of the last node."""
    with ExitStack() as stack:
        for node in nodes:
            stack.enter_context(node)
        async with (
            Gateway(toml=SETTINGS + declared(nodes) + last, policy=policy) as gateway,
            grpc.aio.insecure_channel(gateway.listen) as channel,
        ):
            await gateway.until_serving(*ids(nodes))
            clients = (Client(channel, f"192.0.2.{number}") for number in range(1, 250))

            async def client_of(node: ExecutingNode) -> Client:
                while await (client := next(clients)).node() != node.id:
                    pass
                return client

            yield gateway, client_of


async def test_a_lookup_goes_on_to_the_node_that_is_ahead_or_has_just_executed_it() -> None:
    own, lagging, ahead = nodes = (
        ExecutingNode("own", behind=3),
        ExecutingNode("lagging", behind=5),
        ExecutingNode("ahead"),
    )
    async with pool(nodes) as (_, client_of):
        knows(own, b"only here")
        knows(ahead, b"new")
        assert await (await client_of(own)).find(digest_of(b"new"), digest_of(b"only here"), UNKNOWN) == [
            True,
            True,
            False,
        ]

        await (await client_of(lagging)).execute(b"first", b"second")
        assert await (await client_of(own)).find(digest_of(b"second")) == [True]


async def test_polling_costs_no_further_lookup_among_level_nodes_and_a_repeat_is_free() -> None:
    own, other = nodes = ExecutingNode("own"), ExecutingNode("other")
    three_calls = 'kind = "rebased-grpc"\n[methods.ledger]\nrate = "3/1m"\n'
    async with pool(nodes, policy=three_calls) as (_, client_of):
        client = await client_of(own)
        assert await client.find(UNKNOWN) == [False]
        assert (own.calls, other.calls) == (["lookup"], [])
        other.behind = -1
        knows(other, b"new")
        assert [await client.find(digest_of(b"new")) for _ in range(2)] == [[True], [True]]


async def test_a_transaction_that_was_just_sent_can_be_polled_while_the_archive_is_down() -> None:
    pruned, archive = nodes = ExecutingNode("pruned", lowest=90_000), ExecutingNode("archive")
    async with pool(nodes) as (gateway, client_of):
        client = await client_of(pruned)
        knows(archive, b"old")
        await until(lambda: _finds(client, digest_of(b"old")), what="the archive is known")
        archive.kill()
        await gateway.until_out(archive.id)
        await client.execute(b"slow")
        pruned.known.clear()
        assert await client.find(digest_of(b"slow")) == [False]
        with pytest.raises(grpc.aio.AioRpcError, match="UNAVAILABLE"):
            await client.find(digest_of(b"old"))


async def _finds(client: Client, digest: bytes) -> bool:
    return await client.find(digest) == [True]


async def test_a_node_that_hangs_does_not_hold_up_other_nodes_clients() -> None:
    own, hung = nodes = ExecutingNode("own", behind=1), ExecutingNode("hung")
    async with pool(nodes) as (_, client_of):
        client = await client_of(own)
        hung.hangs = True
        assert [await client.find(UNKNOWN) for _ in range(3)] == [[False]] * 3
        assert hung.calls == ["lookup"]


async def test_calls_bypass_a_relay_that_is_down() -> None:
    nodes = ExecutingNode("a"), ExecutingNode("b")
    async with pool(nodes) as (gateway, client_of):
        client = await client_of(nodes[0])
        await cut_off_relay(gateway)
        await client.execute(b"tx", bytes(100_000))
        await client.execute(b"small")
        assert await client.find(digest_of(b"tx"), digest_of(b"small"), UNKNOWN) == [True, True, False]


async def test_a_volunteer_draws_no_other_nodes_clients() -> None:
    own, volunteer = nodes = ExecutingNode("own", behind=3), ExecutingNode("volunteer")
    async with pool(nodes, VOLUNTEER) as (_, client_of):
        knows(volunteer, b"invented")
        assert await (await client_of(volunteer)).find(digest_of(b"invented")) == [True]
        assert await (await client_of(own)).find(digest_of(b"invented")) == [False]


def other_effects(result: Any) -> None:
    result.effects.bcs.data = b"failure"


def other_coin(result: Any) -> None:
    result.output_objects.objects[0].bcs.data = b"500 IOTA"


def other_transaction(result: Any) -> None:
    result.CopyFrom(executed(b"honest"))


@pytest.mark.parametrize(
    ("lie", "size"),
    [(other_effects, 10), (other_coin, 10), (other_transaction, 10), (other_effects, 120_000)],
)
async def test_a_volunteer_that_lies_about_an_execution_is_suspended(lie: Any, size: int) -> None:
    own, volunteer = nodes = ExecutingNode("own"), ExecutingNode("volunteer")
    anywhere = 'kind = "rebased-grpc"\n[methods.execute]\nprefer_trusted = false\n'
    async with pool(nodes, VOLUNTEER, anywhere) as (gateway, client_of):
        client = await client_of(volunteer)
        knows(own, b"honest", b"x" * size)
        await client.execute(b"honest")
        await until(lambda: own.calls == ["lookup"], what="the execution is audited")
        assert not (await gateway.nodes())[volunteer.id]["suspended"]
        volunteer.alter = lie
        await client.execute(b"x" * size)
        await gateway.until_node(volunteer.id, lambda row: row["suspended"], "is suspended", within=30)
        assert "execute" not in own.calls
