"""A client of `StreamCheckpoints` gets each checkpoint whole, once and in order, whatever happens to its node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from typing import Any

import pytest

from support import until
from support.gateway import QUICK, Gateway, ids
from support.nodes.grpcnode import MESSAGES, SERVICE, StreamingNode, checkpoint_messages, grpc

pytestmark = pytest.mark.scenario

SETTINGS = QUICK + "drain_timeout = 0.5\n"
ONE_STREAM = 'kind = "rebased-grpc"\n[methods.stream-checkpoints]\nrate = "1/1m"\n[budget]\nper_10s = 200\nper_1m = 200\n'
"""A client can afford one call."""


class Reader:
    """Reads a stream with grpcio and protobuf."""

    def __init__(self, channel: Any, **fields: Any) -> None:
        self.asked = MESSAGES["StreamRequest"](**fields)
        self.call = channel.unary_stream(
            f"/{SERVICE}/StreamCheckpoints",
            request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=MESSAGES["CheckpointData"].FromString,
        )(self.asked)
        self.messages: list[Any] = []

    async def read(self, checkpoints: int) -> None:
        while checkpoints and (message := await self.call.read()) is not grpc.aio.EOF:
            self.messages.append(message)
            checkpoints -= message.HasField("end_marker")

    async def node(self) -> str:
        return dict(await self.call.initial_metadata())["x-nodegate-node"]

    def check(self, size: int) -> range:
        """Assert that the messages are those of one node's unbroken stream, and return their checkpoints."""
        numbered = (getattr(each, field.name) for each in self.messages for field, _ in each.ListFields())
        first, *_, last = (each.sequence_number for each in numbered if hasattr(each, "sequence_number"))
        numbers = range(first, last + 1)
        assert self.messages == [
            each for number in numbers for each in checkpoint_messages(number, self.asked, size)
        ]
        return numbers


@asynccontextmanager
async def pool(count: int, size: int = 100, toml: str = SETTINGS, **options: Any) -> AsyncIterator[Any]:
    with ExitStack() as stack:
        nodes = {f"n{number}": stack.enter_context(StreamingNode(f"n{number}")) for number in range(count)}
        for node in nodes.values():
            node.size = size
        async with (
            Gateway(nodes.values(), toml=toml + 'checks = "none"\n', **options) as gateway,
            grpc.aio.insecure_channel(gateway.listen, [("grpc.max_receive_message_length", -1)]) as channel,
        ):
            await gateway.until_serving(*ids(list(nodes.values())))
            yield gateway, nodes, channel


def newest_source(nodes: dict[str, StreamingNode]) -> StreamingNode:
    """The one node that has been asked for a stream since the last call."""
    (node,) = (each for each in nodes.values() if each.calls)
    node.calls.clear()
    return node


@pytest.mark.parametrize(
    ("size", "fields"),
    [(100, {}), (100, {"filter_checkpoints": True, "events_filter": b"\x0a\x00"}), (4_500_000, {})],
    ids=["plain", "filtered", "large"],
)
async def test_a_stream_continues_at_no_cost_after_a_kill_within_a_checkpoint_and_after_a_drain(
    size: int, fields: dict[str, Any]
) -> None:
    async with pool(3, size, policy=ONE_STREAM) as (gateway, nodes, channel):
        reader = Reader(channel, **fields)
        await reader.read(2)
        first = newest_source(nodes)
        first.stalls = True
        reading = asyncio.create_task(reader.read(10**6))
        await until(lambda: first.is_stalled, what="the node is within a checkpoint")
        await asyncio.to_thread(first.kill)
        await until(lambda: any(each.calls for each in nodes.values()), what="the stream has moved")
        await gateway.intend(newest_source(nodes).id, "drain")
        await until(lambda: any(each.calls for each in nodes.values()), what="the stream has moved again")
        moved_at = first.height

        def has_passed() -> bool:
            assert not reading.done(), reading.result()
            return bool(reader.messages) and reader.messages[-1].end_marker.sequence_number > moved_at

        await until(has_passed, what="newer checkpoints have arrived")
        reader.check(size)
        reading.cancel()


async def test_a_node_that_shuts_down_does_not_complete_a_stream_but_its_last_checkpoint_does() -> None:
    async with pool(1) as (_, nodes, channel):
        (node,) = nodes.values()
        start = node.height // 6 * 6 - 6
        # The filter skips the last checkpoint, so no message shows that the stream is complete.
        for fields in ({}, {"filter_checkpoints": True}):
            end = node.height // 6 * 6 + 11
            reader = Reader(channel, start_sequence_number=start, end_sequence_number=end, **fields)
            await reader.read(1)
            node.calls.clear()
            node.is_shutting_down = True
            await until(lambda: node.calls, what="the stream is requested again")
            node.is_shutting_down = False
            await reader.read(10**6)
            assert await reader.call.code() is grpc.StatusCode.OK
            assert reader.check(100) == range(start, end - 1 if fields else end + 1)


async def test_a_stream_moves_to_the_node_that_has_its_history_and_ends_without_one() -> None:
    async with pool(3) as (gateway, nodes, channel):
        for node in nodes.values():
            node.stalls = True
        start = nodes["n0"].height - 5000
        reader = Reader(channel, start_sequence_number=start)
        await until(lambda: any(each.is_stalled for each in nodes.values()), what="the stream has begun")
        first = newest_source(nodes)
        pruned, archive = (each for each in nodes.values() if each is not first)
        pruned.lowest = start + 4000
        await gateway.until_history(first.id, archive.id)
        archive.stalls = False
        await asyncio.to_thread(first.kill)
        await reader.read(20)
        assert reader.check(100)[0] == start

        await asyncio.to_thread(archive.kill)
        await asyncio.to_thread(pruned.kill)
        with pytest.raises(grpc.aio.AioRpcError) as ended:
            await reader.read(10**6)
        assert ended.value.code() is grpc.StatusCode.UNAVAILABLE
        reader.check(100)


async def test_a_reader_may_pause_for_longer_than_a_silent_request_may() -> None:
    size = 1_000_000
    async with pool(1, size, toml="[gateway]\nclient_timeout = 1.0\n" + SETTINGS) as (
        gateway,
        nodes,
        channel,
    ):
        reader = Reader(channel, start_sequence_number=nodes["n0"].height - 60)
        await reader.read(1)
        host, port = gateway.listen.rsplit(":", 1)
        for _ in range(4):
            silent, writer = await asyncio.open_connection(host, int(port))
            writer.write(f"POST /{SERVICE}/GetHealth HTTP/1.1\r\nhost: x\r\n".encode())
            await silent.read()
            writer.close()
        await reader.read(50)
        reader.check(size)
        assert nodes["n0"].calls == ["stream"]
