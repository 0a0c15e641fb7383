"""IOTA's gRPC API behind a gateway as it ships: the clients that people use, a page in a browser, and streams whose nodes go."""

from __future__ import annotations

import asyncio
import base64
import socket
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from io import BytesIO
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from h2.connection import H2Connection
from playwright.async_api import expect

from nodegate.chains.rebased_grpc import results
from nodegate.chains.rebased_grpc.requests import Wanted
from nodegate.kinds.protobuf import field, number, repeated
from nodegate.lab.lab import Lab
from nodegate.lab.loopback import LoopbackServer
from support import TEST_TIMEOUT, until
from support.clients.browser import chromium, needs_chromium, tab
from support.clients.programs import JS, needs_npm, output_of
from support.dataplane.dataplane_support import Client
from support.dataplane.policy_rig import BEHIND
from support.gateway import QUICK, Gateway, ids, quick_lab

grpc = pytest.importorskip("grpc", reason="needs grpcio: see scripts/setup")
pytestmark = pytest.mark.scenario

LEDGER = "/iota.grpc.v1.ledger_service.LedgerService"
EXECUTE = "/iota.grpc.v1.transaction_execution_service.TransactionExecutionService/ExecuteTransactions"
UNAVAILABLE = grpc.StatusCode.UNAVAILABLE
EXHAUSTED = grpc.StatusCode.RESOURCE_EXHAUSTED
UNIMPLEMENTED = grpc.StatusCode.UNIMPLEMENTED
OPEN = 20
FEW = f'kind = "rebased-grpc"\n[methods.execute]\nrate = "50/10s"\n[client]\nmax_subscriptions = {OPEN}\n'


class Stream:
    """A client's open stream of checkpoints. `node` is the one that it comes from."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self.call = channel.unary_stream(f"{LEDGER}/StreamCheckpoints")(b"")
        self.messages = aiter(self.call)
        self.node = ""

    async def begin(self) -> None:
        assert await anext(self.messages)
        self.node = dict(await self.call.initial_metadata())["x-nodegate-node"]

    async def end(self) -> Any:
        """How it ends."""
        with pytest.raises(grpc.aio.AioRpcError) as ended:
            async for _ in self.messages:
                pass
        return ended.value.code()


async def opened(channel: grpc.aio.Channel, count: int) -> list[Stream]:
    streams = [Stream(channel) for _ in range(count)]
    await asyncio.gather(*(stream.begin() for stream in streams))
    return streams


async def refusal(call: Any) -> tuple[Any, str, dict[str, str]]:
    """Code, message and headers of a refused call."""
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await call
    error = refused.value
    return (
        error.code(),
        error.details() or "",
        dict(error.initial_metadata()) | dict(error.trailing_metadata()),
    )


async def test_streams_do_not_block_calls_and_end_with_a_status_when_no_node_is_left() -> None:
    async with quick_lab() as lab:
        nodes = await lab.start(3, "rebased-grpc")
        async with Gateway(nodes, toml=QUICK + "drain_timeout = 1.0\n", policy=FEW) as gateway:
            await gateway.until_serving(*ids(nodes))
            async with grpc.aio.insecure_channel(gateway.listen) as channel:
                await stream_and_call(gateway, lab, channel)


async def stream_and_call(gateway: Gateway, lab: Lab, channel: grpc.aio.Channel) -> None:
    streams = await opened(channel, OPEN)
    assert await Stream(channel).end() is EXHAUSTED
    assert await channel.unary_unary(f"{LEDGER}/GetHealth")(b"", timeout=TEST_TIMEOUT)
    batch = b"".join(field(1, bytes([place]) * 131_072) for place in range(20))
    assert len(repeated(await channel.unary_unary(EXECUTE)(batch, timeout=TEST_TIMEOUT), 1)) == 20

    # A call to an unknown method fails at once, even if the client keeps its side of the stream open.
    reflection = channel.stream_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")()
    began = time.monotonic()
    assert await reflection.code() is UNIMPLEMENTED
    assert time.monotonic() - began < 30

    node = streams[0].node
    streams.pop().call.cancel()
    await old_start(gateway, lab, node, channel)
    await preflights(gateway)
    await gateway.intend(node, "drain")
    await gateway.until_node(node, lambda row: not row["sessions"], "has no streams")
    for each in lab.nodes:
        await lab.fault(each.id, "refuse")
    assert set(await asyncio.gather(*(stream.end() for stream in streams))) == {UNAVAILABLE}
    for each in lab.nodes:
        await lab.heal(each.id)
    await gateway.until_serving(*(each.id for each in lab.nodes if each.id != node))

    rest = [channel.unary_unary(EXECUTE)(field(1, b"x")) for _ in range(60)]
    codes = [await call.code() for call in rest]
    assert EXHAUSTED in codes
    _, text, headers = await refusal(rest[codes.index(EXHAUSTED)])
    assert "rate limit exceeded for this method (rule rate)" in text or "(rule budget" in text
    assert int(headers["grpc-retry-pushback-ms"]) >= 1000


async def checkpoint_seen(
    gateway: Gateway, channel: grpc.aio.Channel, is_web: bool = False
) -> tuple[int, str]:
    """The height that a wallet's call shows, and its node."""
    headers = {"x-forwarded-for": "192.0.2.1"}
    if is_web:
        headers["content-type"] = "application/grpc-web+proto"
        async with (
            aiohttp.ClientSession(headers=headers) as session,
            session.post(f"{gateway.url}{LEDGER}/GetHealth", data=bytes(5)) as response,
        ):
            await response.read()
            found = response.headers
    else:
        call = channel.unary_unary(f"{LEDGER}/GetHealth")(b"", metadata=tuple(headers.items()))
        await call
        found = dict(await call.initial_metadata())
    return int(found["x-iota-checkpoint-height"]), found["x-nodegate-node"]


@pytest.mark.parametrize("is_web", [False, True], ids=["gRPC", "gRPC-Web"])
async def test_a_client_reads_no_older_checkpoint_after_its_node_has_died(is_web: bool) -> None:
    async with quick_lab() as lab:
        nodes = await lab.start(3, "rebased-grpc")
        async with (
            Gateway(nodes, policy=f'kind = "rebased-grpc"\n{BEHIND}') as gateway,
            grpc.aio.insecure_channel(gateway.listen) as channel,
        ):
            await gateway.until_serving(*ids(nodes))
            _, own = await checkpoint_seen(gateway, channel, is_web)
            for node in set(ids(nodes)) - {own}:
                await lab.fault(node, "late", seconds=1.0)
            # The others have gone back, which clients follow as a rewind if a probe has seen the same checkpoint there.
            common, _ = await checkpoint_seen(gateway, channel, is_web)
            before, served_by = common, own
            while before <= common:
                before, served_by = await checkpoint_seen(gateway, channel, is_web)
            assert served_by == own
            await lab.fault(own, "refuse")
            after, _ = await checkpoint_seen(gateway, channel, is_web)
            assert after >= before


async def preflights(gateway: Gateway) -> None:
    """Browsers may call the methods that go through the relay while nodes differ in their history."""
    headers = {"origin": "http://localhost:8000", "access-control-request-method": "POST"}
    headers["access-control-request-headers"] = "content-type,x-grpc-web"
    async with aiohttp.ClientSession() as session:
        for method in ("GetObjects", "GetTransactions", "GetCheckpoint", "StreamCheckpoints"):
            async with session.options(f"{gateway.url}{LEDGER}/{method}", headers=headers) as response:
                assert response.status == 204
                assert "x-grpc-web" in response.headers["access-control-allow-headers"]


async def test_closed_methods_and_banned_clients_are_refused_before_their_body_is_read() -> None:
    async def refused(path: str) -> str:
        host, port = gateway.listen.rsplit(":", 1)
        reader, writer = await asyncio.open_connection(host, int(port))
        head = f"POST {path} HTTP/1.1\r\nhost: x\r\ncontent-type: application/grpc-web-text\r\n"
        writer.write(head.encode() + b"content-length: 4000000\r\n\r\n")
        response = (await reader.readuntil(b"\r\n\r\n")).decode()
        writer.close()
        assert "content-type: application/grpc-web-text\r\n" in response
        return response.partition("x-nodegate-rule: ")[2].partition("\r")[0]

    async with quick_lab() as lab:
        nodes = await lab.start(1, "rebased-grpc")
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            assert await refused("/grpc.health.v1.Health/Check") == "path-unknown"
            await gateway.api("POST", "/api/v1/bans", {"client": "127.0.0.1", "seconds": 600})
            assert await refused(f"{LEDGER}/GetHealth") == "banned"


async def old_start(gateway: Gateway, lab: Lab, node: str, channel: grpc.aio.Channel) -> None:
    """The client's node has pruned what its stream is to begin with, and so has another one."""
    *pruned, longest = sorted(lab.nodes, key=lambda each: each.id != node)
    for each in pruned:
        await lab.fault(each.id, "pruned", milestones=5)
    first = lab.node(node).simulated.height(lab.now()) - 50

    async def asked(method: str, message: bytes) -> str | None:
        call = channel.unary_stream(f"{LEDGER}/{method}")(message)
        try:
            assert [each async for each in call]
        except grpc.aio.AioRpcError:
            return None
        return dict(await call.initial_metadata())["x-nodegate-node"]

    # Before that, a lookup may reach the longest history merely because that node is ahead.
    await gateway.until_history(longest.id)
    what = "the gateway knows who has the checkpoint"
    assert await until(lambda: asked("GetCheckpoint", number(2, first)), what=what, every=0.5) == longest.id

    digests = (field(1, field(1, field(1, each.to_bytes(32)))) for each in (first, first + 45))
    (answer,) = [
        each async for each in channel.unary_stream(f"{LEDGER}/GetTransactions")(field(1, b"".join(digests)))
    ]
    assert not any(results.lacks(answer, Wanted()))
    versions = (field(1, field(1, number(2, each))) for each in (first, 2**40))
    (answer,) = [
        each async for each in channel.unary_stream(f"{LEDGER}/GetObjects")(field(1, b"".join(versions)))
    ]
    assert results.lacks(answer, Wanted()).count(results.Gap.ABSENT) == 1

    stream = number(1, first) + number(2, first)
    assert await until(lambda: asked("StreamCheckpoints", stream), what=what, every=0.5) == longest.id


async def statuses(url: str) -> list[str]:
    """What comes of calls by gRPC-Web that are none."""
    whole = b"\0\0\0\0\2\x08\1"
    calls = {
        "application/grpc-web+proto": (b"", whole[:3], whole[:-1], whole + b"x", BytesIO(bytes(4_200_000))),
        "application/grpc-web-text": (b"AAAAAA=A", b"{}", base64.b64encode(whole)[:-4]),
    }
    async with aiohttp.ClientSession() as session:
        return [
            (
                await session.post(f"{url}{LEDGER}/GetHealth", data=body, headers={"content-type": kind})
            ).headers["grpc-status"]
            for kind, bodies in calls.items()
            for body in bodies
        ]


def unread(place: str) -> socket.socket:
    """A client that opens a stream by gRPC-Web and never reads."""
    host, port = place.rsplit(":", 1)
    client = socket.create_connection((host, int(port)), TEST_TIMEOUT)
    head = (
        f"POST {LEDGER}/StreamCheckpoints HTTP/1.1\r\nhost: x\r\ncontent-type: application/grpc-web+proto\r\n"
    )
    client.sendall(head.encode() + b"content-length: 5\r\n\r\n" + bytes(5))
    return client


class Pages(LoopbackServer):
    """A web site of somebody else's that uses the gateway."""

    def _runner(self) -> web.BaseRunner:
        app = web.Application()
        app.router.add_static("/", Path(JS))
        return web.AppRunner(app)


@pytest.fixture
async def site() -> AsyncIterator[Pages]:
    async with Pages() as site:
        yield site


@pytest.mark.npm
@needs_npm("@connectrpc/connect-web")
@needs_chromium
async def test_common_clients_and_a_browser_get_responses_streams_and_refusals(site: Pages) -> None:
    async with quick_lab() as lab:
        nodes = await lab.start(2, "rebased-grpc")
        async with Gateway(nodes) as gateway, AsyncExitStack() as stack:
            await gateway.until_serving(*ids(nodes))
            for _ in range(10):
                stack.enter_context(await asyncio.to_thread(unread, gateway.listen))
            output = await output_of("grpc.mjs", gateway.url)
            connect = output["connect-web"]
            assert connect["server"].startswith("iota-node/")
            assert (connect["stream"], connect["unknown"]) == (5, UNIMPLEMENTED.value[0])
            assert connect["refused"][0] == grpc.StatusCode.NOT_FOUND.value[0]
            assert "not found" in connect["refused"][1]
            assert connect == output["connect-node"] == output["connect-node, gRPC-Web"]
            assert output["protobuf-ts, binary"] == output["protobuf-ts, text"]
            assert output["protobuf-ts, text"] == {"server": connect["server"], "unknown": "UNIMPLEMENTED"}
            assert output["grpc-js"] == {"server": True, "stream": True, "unknown": UNIMPLEMENTED.value[0]}
            assert await statuses(gateway.url) == ["3"] * 8
            async with chromium() as browser, tab(browser) as found:
                await found.page.goto(f"{site.url}/grpc-page.html?gateway={gateway.url}")
                await expect(found.page.locator("#output")).to_contain_text('"stream":5')
                await expect(found.page.locator("li").nth(3)).to_contain_text("testnet")

                for node in nodes:
                    await lab.fault(node.id, "refuse")
                await expect(found.page.locator("#ended")).to_contain_text("[unavailable]")
                seen = await found.page.locator("li").count()
                for node in nodes:
                    await lab.heal(node.id)
                await expect(found.page.locator("li").nth(seen + 3)).to_contain_text("testnet")
                checkpoints = [
                    int(text.split()[0]) for text in await found.page.locator("li").all_inner_texts()
                ]
                assert checkpoints == list(range(checkpoints[0], checkpoints[0] + len(checkpoints)))


@pytest.mark.parametrize("padding", [0, 7500])
async def test_unfinished_large_executions_leave_the_nodes_slots_to_others(padding: int) -> None:
    batch = field(1, bytes(40_000))
    start = b"\0" + len(batch).to_bytes(4) + batch[:20_000]
    head = {
        ":method": "POST",
        ":scheme": "http",
        ":authority": "x",
        ":path": EXECUTE,
        "content-type": "application/grpc",
    }
    async with (
        quick_lab() as lab,
        Gateway(await lab.start(1, "rebased-grpc")) as gateway,
        AsyncExitStack() as held,
    ):
        await gateway.until_serving(*await gateway.nodes())
        for _ in range(30):  # the node has 20 slots for executions
            connection = H2Connection()
            connection.initiate_connection()
            connection.send_headers(1, [*head.items(), ("x-padding", "a" * padding)])
            for offset in range(0, len(start), 10_000):
                connection.send_data(1, start[offset : offset + 10_000])
            client = await held.enter_async_context(Client(int(gateway.listen.rpartition(":")[2])))
            client.writer.write(connection.data_to_send())
            await client.reader.read(1)
        async with grpc.aio.insecure_channel(gateway.listen) as channel:
            for message in (field(1, bytes(100)), batch):
                assert len(repeated(await channel.unary_unary(EXECUTE)(message, timeout=10), 1)) == 1
