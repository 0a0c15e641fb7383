"""What one gRPC client has seen or sent, another finds; and a volunteer's executions are audited. Clients and nodes use grpcio."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from itertools import count
from typing import Any

import aiohttp
import pytest

from nodegate.kinds.protobuf import framed
from support import TEST_TIMEOUT, new_address, until
from support.daemon.relay_outage import cut_off_relay
from support.gateway import QUICK, Gateway, ids
from support.nodes.grpcnode import EXECUTION, MESSAGES, SERVICE, ExecutingNode, PruningNode, executed, grpc
from support.sharing import ON_FILE_LOOP, per_case, per_file
from support.site import MAX_CANDIDATES, Site, site, volunteered

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

SETTINGS = (
    '[gateway]\ntrusted_proxies = ["127.0.0.1"]\n'
    + QUICK
    + 'checks = "none"\nmax_stall = 3600\nkind = "rebased-grpc"\n'
)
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
        return [each.HasField("executed_transaction") for each in await self.results(*digests)]

    async def dates(self, *transactions: bytes) -> list[int]:
        results = await self.results(*map(digest_of, transactions))
        assert all(each.HasField("executed_transaction") for each in results)
        return [each.executed_transaction.checkpoint for each in results]

    async def checkpoints(
        self, method: str, paths: str = "checkpoint transactions", **request: Any
    ) -> list[int]:
        """The numbers of the checkpoints that arrive, each of which must be whole."""
        kind = MESSAGES["CheckpointRequest" if method == "GetCheckpoint" else "StreamRequest"]
        message = kind(read_mask={"paths": paths.split()}, **request).SerializeToString()
        call = self.channel.unary_stream(f"/{SERVICE}/{method}")(message, **self._options)
        messages = [MESSAGES["CheckpointData"].FromString(each) async for each in call]
        begun, ended = (
            [getattr(each, name).sequence_number for each in messages if each.HasField(name)]
            for name in ("checkpoint", "end_marker")
        )
        assert begun == ended
        return ended

    async def stream(self, first: int, last: int, **request: Any) -> list[int]:
        return await self.checkpoints(
            "StreamCheckpoints", start_sequence_number=first, end_sequence_number=last, **request
        )

    async def results(self, *digests: bytes) -> Any:
        request = MESSAGES["LookupRequest"](
            requests={"requests": [{"digest": {"digest": each}} for each in digests]}
        )
        call = self.channel.unary_stream(f"/{SERVICE}/GetTransactions")(
            request.SerializeToString(), **self._options
        )
        (message,) = [MESSAGES["Results"].FromString(each) async for each in call]
        headers = dict(await call.initial_metadata())
        assert {name for name in headers if name.startswith("x-nodegate-")} == {"x-nodegate-node"}
        return message.transaction_results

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


_numbers = count(1)


@per_file
async def shipped() -> AsyncIterator[Site]:
    async with site(toml=SETTINGS) as started:
        yield started


@per_case
async def unshared() -> AsyncIterator[Site]:
    """For a case that stops the relay, or has a node that is behind. A gateway that has watched the chain for a while may
    take that node for frozen."""
    async with site(toml=SETTINGS) as started:
        yield started


@per_file
async def unpreferring() -> AsyncIterator[Site]:
    """Its volunteers get executions."""
    anywhere = 'kind = "rebased-grpc"\n[methods.execute]\nprefer_trusted = false\n'
    async with site(toml=SETTINGS, policy=anywhere) as started:
        await started.keep_mixed("rebased-grpc")
        yield started


@asynccontextmanager
async def pool(shared: Site, nodes: Sequence[ExecutingNode]) -> AsyncIterator[Any]:
    """Serve these nodes under new names. Yield the gateway, and a function that finds a new client of a node."""
    with ExitStack() as stack:
        async with shared.case() as case, grpc.aio.insecure_channel(shared.gateway.listen) as channel:
            for node in nodes:
                is_volunteers = node.id == "volunteer"
                node.id += f"-{next(_numbers)}"
                stack.enter_context(node)
                await case.register([node], **(volunteered(node.id) if is_volunteers else {}))
            await case.gateway.until_serving(*ids(nodes))

            async def client_of(node: ExecutingNode) -> Client:
                for _ in range(MAX_CANDIDATES):
                    if await (client := Client(channel, new_address(10))).node() == node.id:
                        return client
                raise AssertionError(f"no client reaches {node.id}")

            yield case.gateway, client_of


async def test_a_lookup_goes_on_to_the_node_that_is_ahead_or_has_just_executed_it(unshared: Site) -> None:
    own, lagging, ahead = nodes = (
        ExecutingNode("own", behind=3),
        ExecutingNode("lagging", behind=5),
        ExecutingNode("ahead"),
    )
    async with pool(unshared, nodes) as (_, client_of):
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
    async with site(toml=SETTINGS, policy=three_calls) as limited, pool(limited, nodes) as (_, client_of):
        client = await client_of(own)
        assert await client.find(UNKNOWN) == [False]
        assert (own.calls, other.calls) == (["lookup"], [])
        other.behind = -1
        knows(other, b"new")
        assert [await client.find(digest_of(b"new")) for _ in range(2)] == [[True], [True]]


async def test_a_transaction_that_was_just_sent_can_be_polled_while_the_archive_is_down(
    shipped: Site,
) -> None:
    pruned, archive = nodes = ExecutingNode("pruned", lowest=90_000), ExecutingNode("archive")
    async with pool(shipped, nodes) as (gateway, client_of):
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


async def until_ranked(gateway: Gateway, *pruned: PruningNode, archive: PruningNode) -> None:
    for node in pruned:
        await gateway.until_node(node.id, lambda row: row["first_object"], "is known to be pruned")
    await gateway.until_history(archive.id)


async def test_a_checkpoint_whose_objects_are_pruned_comes_from_the_archive_or_is_unavailable(
    shipped: Site,
) -> None:
    pruned = PruningNode("pruned", lowest=10_000, lowest_objects=90_000)
    archive = PruningNode("archive")
    async with pool(shipped, [pruned, archive]) as (gateway, client_of), aiohttp.ClientSession() as session:
        await until_ranked(gateway, pruned, archive=archive)
        client = await client_of(pruned)
        assert await client.checkpoints("GetCheckpoint", sequence_number=80_000) == [80_000]
        assert await client.checkpoints("GetCheckpoint", "events", digest={"digest": b"\xff\xff"}) == [65_535]
        assert await client.stream(89_998, 90_001) == [89_998, 89_999, 90_000, 90_001]
        assert await client.stream(80_000, 80_005, filter_checkpoints=True) == [80_001, 80_004]

        request = MESSAGES["CheckpointRequest"](sequence_number=80_000, read_mask={"paths": ["events"]})
        headers = {"content-type": "application/grpc-web", "origin": "https://example.org"}
        async with session.post(
            f"{gateway.url}/{SERVICE}/GetCheckpoint",
            data=framed(request.SerializeToString()),
            headers=headers | {"x-forwarded-for": client.address},
        ) as response:
            assert b"grpc-status: 0" in await response.read()
            assert response.headers["x-iota-sdk-grpc-client-version-min"] == "1.0.0"
            assert "*" in response.headers["access-control-expose-headers"].split(", ")
            assert "access-control-allow-credentials" not in response.headers

        # The node prunes while a stream is under way.
        pruned.lacks_objects = lambda number: number < 90_000 or number >= 95_002
        assert await client.stream(95_000, 95_004) == list(range(95_000, 95_005))

        archive.kill()
        await gateway.until_out(archive.id)
        assert await client.stream(80_000, 80_001, paths="checkpoint") == [80_000, 80_001]
        assert await client.checkpoints("GetCheckpoint", "checkpoint", sequence_number=80_000) == [80_000]
        assert await client.checkpoints("GetCheckpoint", sequence_number=90_000) == [90_000]
        with pytest.raises(grpc.aio.AioRpcError, match="UNAVAILABLE"):
            await client.checkpoints("GetCheckpoint", sequence_number=80_000)
        with pytest.raises(grpc.aio.AioRpcError, match="UNAVAILABLE"):
            await client.stream(80_000, 80_001)


async def test_the_node_with_the_most_objects_need_not_have_the_most_checkpoints(shipped: Site) -> None:
    longest, _, short = nodes = (
        PruningNode("longest", lowest_objects=90_000),
        PruningNode("objects", lowest=50_000, lowest_objects=50_000),
        PruningNode("short", lowest=70_000, lowest_objects=95_000),
    )
    async with pool(shipped, nodes) as (gateway, client_of):
        await until_ranked(gateway, *nodes, archive=longest)
        for client in (await client_of(longest), await client_of(short)):
            assert await client.checkpoints("GetCheckpoint", sequence_number=80_000) == [80_000]
            assert await client.stream(60_000, 60_001) == [60_000, 60_001]
            assert await client.find(UNKNOWN) == [False]


def undate(node: ExecutingNode, transaction: bytes) -> None:
    found = executed(transaction)
    found.ClearField("checkpoint")
    found.ClearField("timestamp")
    node.known[digest_of(transaction)] = found


async def test_a_transaction_without_its_checkpoint_is_served_only_if_it_is_new(shipped: Site) -> None:
    pruned, archive = nodes = PruningNode("pruned", lowest=90_000), PruningNode("archive")
    async with pool(shipped, nodes) as (gateway, client_of):
        await until_ranked(gateway, pruned, archive=archive)
        client = await client_of(pruned)
        knows(archive, b"old")
        for each in (b"old", b"new"):
            undate(pruned, each)
        assert await client.dates(b"old", b"new") == [99_000, 0]

        archive.kill()
        await gateway.until_out(archive.id)
        await client.execute(b"sent")
        undate(pruned, b"sent")
        assert await client.dates(b"sent") == [0]
        asyncio.get_running_loop().call_later(0.5, knows, pruned, b"new")
        assert await client.dates(b"new") == [99_000]
        with pytest.raises(grpc.aio.AioRpcError, match="UNAVAILABLE"):
            await client.dates(b"old")


@pytest.mark.parametrize("size", [1, 2])
async def test_a_lookup_waits_only_for_a_transaction_that_was_just_executed(shipped: Site, size: int) -> None:
    nodes = [ExecutingNode(f"node-{number}") for number in range(size)]
    paid, lost = b"paid to %d" % size, b"lost by %d" % size  # the relay remembers executions
    async with pool(shipped, nodes) as (_, client_of):
        own = nodes[0]
        client = await client_of(own)
        await client.execute(paid, lost)
        own.known.clear()
        own.calls.clear()
        assert await client.find(UNKNOWN) == [False]
        assert own.calls == ["lookup"]
        asyncio.get_running_loop().call_later(0.7, knows, own, paid)
        assert await client.find(digest_of(paid), UNKNOWN) == [True, False]
        assert await client.find(digest_of(lost)) == [False]


async def _finds(client: Client, digest: bytes) -> bool:
    return await client.find(digest) == [True]


async def test_a_node_that_hangs_does_not_hold_up_other_nodes_clients(unshared: Site) -> None:
    own, hung = nodes = ExecutingNode("own", behind=1), ExecutingNode("hung")
    async with pool(unshared, nodes) as (_, client_of):
        client = await client_of(own)
        hung.hangs = True
        assert [await client.find(UNKNOWN) for _ in range(3)] == [[False]] * 3
        assert hung.calls == ["lookup"]


async def test_calls_bypass_a_relay_that_is_down(unshared: Site) -> None:
    nodes = ExecutingNode("a"), ExecutingNode("b")
    async with pool(unshared, nodes) as (gateway, client_of):
        client = await client_of(nodes[0])
        await cut_off_relay(gateway)
        await client.execute(b"tx", bytes(100_000))
        await client.execute(b"small")
        assert await client.find(digest_of(b"tx"), digest_of(b"small"), UNKNOWN) == [True, True, False]


async def test_a_volunteer_draws_no_other_nodes_clients(unshared: Site) -> None:
    own, volunteer = nodes = ExecutingNode("own", behind=3), ExecutingNode("volunteer")
    async with pool(unshared, nodes) as (_, client_of):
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
async def test_a_volunteer_that_lies_about_an_execution_is_suspended(
    unpreferring: Site, lie: Any, size: int
) -> None:
    own, volunteer = nodes = ExecutingNode("own"), ExecutingNode("volunteer")
    async with pool(unpreferring, nodes) as (gateway, client_of):
        client = await client_of(volunteer)
        knows(own, b"honest", b"x" * size)
        await client.execute(b"honest")
        await until(lambda: own.calls == ["lookup"], what="the execution is audited")
        assert not (await gateway.nodes())[volunteer.id]["suspended"]
        volunteer.alter = lie
        await client.execute(b"x" * size)
        await gateway.until_node(volunteer.id, lambda row: row["suspended"], "is suspended", within=30)
        assert "execute" not in own.calls
