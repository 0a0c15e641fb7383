"""Simulated nodes with gRPC, as Google's own library sees them."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from nodegate.chains.rebased_grpc import RebasedGrpc
from nodegate.kinds.protobuf import child, field, fields, number, repeated
from nodegate.lab.lab import Lab, LabOptions
from nodegate.lab.rebased.grpc import RebasedGrpcNode
from nodegate.lab.rebased.ledger import Ledger
from nodegate.lab.server import NodeServer
from nodegate.model import Answer, Instant, Node, Seconds

grpc = pytest.importorskip("grpc", reason="needs grpcio: see scripts/setup")

LEDGER = "/iota.grpc.v1.ledger_service.LedgerService"
EXECUTE = "/iota.grpc.v1.transaction_execution_service.TransactionExecutionService/ExecuteTransactions"
HEIGHT = 4
NOW = Instant(1_780_000_000.0)


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    async with Lab(LabOptions(interval=Seconds(0.1))) as lab:
        yield lab


def channel(node: NodeServer) -> grpc.aio.Channel:
    return grpc.aio.insecure_channel(f"{node.host}:{node.port}")


async def test_a_stream_yields_each_checkpoint_from_the_requested_one_to_the_last(lab: Lab) -> None:
    (node,) = await lab.start(1, "rebased-grpc")
    async with channel(node) as client:
        height = fields(await client.unary_unary(f"{LEDGER}/GetServiceInfo")(b""))[HEIGHT]
        assert isinstance(height, int)
        asked = number(1, height - 60) + number(2, height + 3)
        stream = client.unary_stream(f"{LEDGER}/StreamCheckpoints")(asked)
        seen = [fields(fields(message)[1])[1] async for message in stream if 1 in fields(message)]  # type: ignore[arg-type]
        assert seen == list(range(height - 60, height + 4))
        assert (await stream.initial_metadata())["x-iota-chain"] == "testnet"
    assert node.requests == {"GetServiceInfo": 1, "StreamCheckpoints": 1}


async def test_missing_data_and_unknown_methods_have_the_real_nodes_status(lab: Lab) -> None:
    (node,) = await lab.start(1, "rebased-grpc")
    await lab.fault(node.id, "pruned", milestones=5)
    async with channel(node) as client:
        for path, message, code in (
            (f"{LEDGER}/GetCheckpoint", number(2, 1), grpc.StatusCode.NOT_FOUND),
            (f"{LEDGER}/GetCheckpoint", b"\x0f", grpc.StatusCode.INVALID_ARGUMENT),
            ("/grpc.health.v1.Health/Check", b"", grpc.StatusCode.UNIMPLEMENTED),
            (EXECUTE, b"", grpc.StatusCode.INVALID_ARGUMENT),
        ):
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await client.unary_unary(path)(message)
            assert refused.value.code() is code
        await lab.fault(node.id, "error")
        with pytest.raises(grpc.aio.AioRpcError, match="503"):
            await client.unary_unary(f"{LEDGER}/GetHealth")(b"")


async def test_lists_have_a_result_for_what_is_there_and_a_status_for_the_rest(lab: Lab) -> None:
    (node,) = await lab.start(1, "rebased-grpc")
    height = node.simulated.height(node.now())
    digests = b"".join(
        field(1, field(1, field(1, each.to_bytes(32)))) for each in (height - 1, height + 10**6)
    )
    versions = b"".join(field(1, field(1, number(2, each))) for each in (height + 10**6, height - 1))
    async with channel(node) as client:
        for method, asked, first in (("Transactions", digests, 1), ("Objects", versions, 2)):
            answer = await client.unary_unary(f"{LEDGER}/Get{method}")(field(1, asked))
            there, missing = repeated(answer, 1)[:: 1 if first == 1 else -1]
            assert isinstance(there, bytes)
            assert isinstance(missing, bytes)
            assert (fields(child(there, 1))[5] if first == 1 else fields(child(there, 1, 1))[2]) == height - 1
            assert fields(missing).keys() == {2}


async def test_health_and_checkpoints_are_served_as_requested(lab: Lab) -> None:
    (node,) = await lab.start(1, "rebased-grpc")
    async with channel(node) as client:
        assert 1 in fields(await client.unary_unary(f"{LEDGER}/GetHealth")(b""))
        await lab.fault(node.id, "frozen", seconds=7)
        with pytest.raises(grpc.aio.AioRpcError, match="too old"):
            await client.unary_unary(f"{LEDGER}/GetHealth")(b"")
        assert 1 in fields(await client.unary_unary(f"{LEDGER}/GetHealth")(number(1, 60_000)))
        height = node.simulated.height(node.now())
        stream = client.unary_stream(f"{LEDGER}/GetCheckpoint")(number(2, height))
        assert [list(fields(message)) async for message in stream] == [[1], [5]]
        signs = client.unary_stream(f"{LEDGER}/StreamCheckpoints")(number(1, height + 1) + number(7, 1))
        assert fields(await anext(aiter(signs))) == {4: number(1, height)}


async def test_a_batch_as_large_as_the_node_takes_has_a_result_for_each_transaction(lab: Lab) -> None:
    (node,) = await lab.start(1, "rebased-grpc")
    async with channel(node) as client:
        batch = b"".join(field(1, bytes([place]) * 131_072) for place in range(20)) + number(3, 60_000)
        assert len(repeated(await client.unary_unary(EXECUTE)(batch), 1)) == 20


async def test_the_adapter_reads_what_a_simulated_node_says(lab: Lab) -> None:
    (node,) = await lab.start(1, "rebased-grpc")
    adapter = RebasedGrpc()
    declared = Node(id="n", url=node.url, kind="rebased-grpc")
    (question,) = adapter.ask(declared, ())
    async with channel(node) as client:
        message = await client.unary_unary(question.path)(question.body[5:])
    body = b"\0" + len(message).to_bytes(4) + message
    reading = adapter.read(declared, (Answer(status=200, body=body, duration=Seconds(0.0)),))
    assert (reading.app, reading.version) == ("iota-node", "1.38.2")


async def test_nodes_with_grpc_may_share_a_port_too(lab: Lab) -> None:
    one, two = await lab.start(2, "rebased-grpc", addresses=True)
    assert (one.port, one.host != two.host) == (two.port, True)
    async with channel(two) as client:
        await client.unary_unary("/iota.grpc.v1.ledger_service.LedgerService/GetServiceInfo")(b"")
    assert (one.requests.total(), two.requests.total()) == (0, 1)


def test_an_idle_stream_sends_heartbeats_at_the_requested_interval() -> None:
    node = RebasedGrpcNode(Ledger(seed="test", now=NOW), name="n", delay=Seconds(0.0))
    height = node.height(NOW)
    _, stream = node.begin(f"{LEDGER}/StreamCheckpoints", number(1, height + 10**6) + number(7, 1500), NOW)
    batches = [next(stream), *(stream.send(Instant(NOW + after)) for after in (1.4, 1.5, 2.9, 3.0))]
    assert [[list(fields(message)) for message in messages] for messages in batches] == [
        [],
        [],
        [[4]],
        [],
        [[4]],
    ]


def test_a_transaction_waits_for_the_next_checkpoint_no_longer_than_its_timeout() -> None:
    node = RebasedGrpcNode(Ledger(seed="test", now=NOW), name="n", delay=Seconds(0.0))

    def turns(wait: int, *times: float) -> list[int]:
        _, call = node.begin(EXECUTE, field(1, b"x") + number(3, wait), NOW)
        return [len(next(call)), *(len(call.send(Instant(NOW + after))) for after in times)]

    assert turns(0) == [1]
    assert turns(2000, 1.0, 2.0) == [0, 0, 1]
    assert turns(90_000, 59.0, 60.0) == [0, 0, 1]
