"""Long bodies are read within bounds of memory and time, and sent again only where that does no harm."""

from __future__ import annotations

import asyncio
import base64
import json
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from nodegate.base.documents import parse
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.paths import GUARD, Paths
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.program import guard_entries
from nodegate.relay.http.client import Client
from nodegate.relay.http.server import HttpServer
from nodegate.relay.memory import budget, uploads
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.dispatch import Dispatcher
from support import remove_folder, until

GOOD, BAD = (
    b"HTTP/1.1 %s x\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}" % status
    for status in (b"200", b"502")
)


class Gateway:
    """HAProxy as the service sees it: a listener that gives `answers`, in this order, and keeps what came. Without any left it
    says nothing."""

    def __init__(self, folder: Path) -> None:
        self.paths = Paths(directory=folder)
        self.answers: list[bytes] = []
        self.decisions: list[Decision] = []
        self.bodies: list[bytes] = []
        self.left = 0
        self.budget = MemoryBudget()
        self.obey("")

    def obey(self, toml: str) -> None:
        """Write the policy as nodegate does."""
        policy = load_policy("evm", parse(f'kind = "evm"\n{toml}', file="own.toml")).policy
        file = self.paths.map_file(GUARD)
        file.parent.mkdir(exist_ok=True)
        file.write_text("".join(f"{key} {text}\n" for key, text in guard_entries(policy).items()))

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        fields = dict(
            line.lower().split(": ", 1)
            for line in head.split("\r\n")[1:-2]
            if "x-nodegate-decision" not in line
        )
        text = next(line.split(": ")[1] for line in head.split("\r\n") if "x-nodegate-decision" in line)
        self.decisions.append(Decision.parse(base64.b64decode(text).decode()))
        self.bodies.append(await reader.readexactly(int(fields["content-length"])))
        if self.answers:
            writer.write(self.answers.pop(0))
        elif not await reader.read():
            self.left += 1
        writer.close()


@asynccontextmanager
async def running() -> AsyncIterator[Gateway]:
    folder = Path(tempfile.mkdtemp(prefix="ng-"))
    gateway = Gateway(folder)
    session = Client(gateway.paths.calls_socket)
    bodies = Dispatcher(gateway.paths, session, gateway.budget)
    service = HttpServer(bodies.handle)
    loop = asyncio.get_running_loop()
    try:
        async with (
            await asyncio.start_unix_server(gateway.serve, gateway.paths.calls_socket),
            await loop.create_unix_server(service, str(gateway.paths.subscriptions_socket)),
        ):
            yield gateway
            await service.shutdown(0)
    finally:
        await bodies.close()
        session.close()
        await remove_folder(folder)


def call(method: str, *params: str) -> bytes:
    """A call that is longer than HAProxy's buffers."""
    return (
        json.dumps({"jsonrpc": "2.0", "id": 7, "method": method, "params": params}).encode() + b" " * 40_000
    )


READ = call("eth_getBalance", "0x" + "ab" * 20, "latest")
WRITE = call("eth_sendRawTransaction", "0x00")


async def begin(
    gateway: Gateway, length: int, target: bytes = b"/"
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Send the head of a request, as HAProxy does."""
    reader, writer = await asyncio.open_unix_connection(gateway.paths.subscriptions_socket)
    writer.write(
        b"POST %s HTTP/1.1\r\nhost: x\r\nconnection: close\r\nx-nodegate-client: 192.0.2.1\r\nx-nodegate-client-network: 192.0.2.1\r\n"
        b"x-nodegate-route: main/0/evm\r\nx-nodegate-heights: -1|0|0|0|0\r\ncontent-length: %d\r\n\r\n"
        % (target, length)
    )
    return reader, writer


async def ask(gateway: Gateway, body: bytes, target: bytes = b"/") -> bytes:
    """What a request gets, up to the end of the connection."""
    reader, writer = await begin(gateway, len(body), target)
    writer.write(body)
    answer = await reader.read()
    writer.close()
    return answer


async def test_a_read_or_transaction_goes_to_another_node_when_the_first_one_fails_unless_resend_is_off() -> (
    None
):
    async with running() as gateway:
        gateway.answers = [BAD, GOOD, BAD, GOOD, BAD]
        assert (await ask(gateway, READ)).startswith(b"HTTP/1.1 200 ")
        assert (await ask(gateway, WRITE)).startswith(b"HTTP/1.1 200 ")
        gateway.obey("[methods.eth_sendRawTransaction]\nresend = false\n")
        assert (await ask(gateway, WRITE)).startswith(b"HTTP/1.1 502 ")
        assert gateway.bodies == [READ, READ, WRITE, WRITE, WRITE]
        assert [decision.call.cost > 0 for decision in gateway.decisions] == [True, False, True, False, True]


@pytest.mark.parametrize("rule", [b"queue", b"no-node"])
async def test_a_refusal_that_applies_to_all_nodes_is_returned_without_a_retry(rule: bytes) -> None:
    async with running() as gateway:
        gateway.answers = [
            b"HTTP/1.1 503 x\r\nX-Nodegate-Rule: %s\r\ncontent-length: 2\r\n\r\n{}" % rule,
            GOOD,
        ]
        assert (await ask(gateway, READ)).startswith(b"HTTP/1.1 503 ")


async def test_a_changed_policy_holds_for_the_next_request() -> None:
    async with running() as gateway:
        gateway.answers = [GOOD, GOOD]
        await ask(gateway, READ)
        gateway.obey("[methods.eth_getBalance]\ndeny = true\n")
        await ask(gateway, READ)
        assert [bool(decision.allowed) for decision in gateway.decisions] == [True, False]
        assert gateway.bodies == [READ, b""]


async def test_a_call_ends_when_its_client_leaves() -> None:
    async with running() as gateway:
        _, writer = await begin(gateway, len(READ))
        writer.write(READ)
        await until(lambda: gateway.bodies, what="the call is in flight")
        writer.close()
        await until(lambda: gateway.left == 1, what="it has ended")


@pytest.mark.parametrize("target", [b"http://x/", b"HTTPS://x:80"])
async def test_an_absolute_target_is_validated_by_its_path(target: bytes) -> None:
    async with running() as gateway:
        gateway.answers = [GOOD, GOOD]
        await ask(gateway, READ, target)
        await ask(gateway, READ, b"http://x/a/../")
        assert [bool(decision.allowed) for decision in gateway.decisions] == [True, False]


async def test_an_upload_that_drips_is_refused_however_fast_it_began(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "UPLOAD_TIMEOUT", 0.2)
    async with running() as gateway:
        gateway.answers = [GOOD]
        _, writer = await begin(gateway, 2_000_000)
        writer.write(b" " * 1_900_000)  # two minutes' worth

        def drip() -> list[Decision]:
            writer.write(b" ")
            return gateway.decisions

        await until(drip, what="it is refused")
        writer.close()
        assert "|body-late|408|" in gateway.decisions[0].serialize()


async def test_an_upload_reserves_what_has_arrived_not_what_is_announced() -> None:
    async with running() as gateway:
        _, writer = await begin(gateway, 2_000_000)
        writer.write(b" " * 100_000)
        await until(lambda: gateway.budget.used > 100_000)
        assert gateway.budget.used < 200_000
        writer.close()
        await until(lambda: not gateway.budget.used)


async def test_bodies_wait_for_memory_and_are_refused_when_there_is_none(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running() as gateway:
        gateway.answers = [GOOD, GOOD]
        with gateway.budget.reserve("192.0.2.1") as share:
            assert share.try_grow(64 * 2**20)
            waiting = asyncio.create_task(ask(gateway, READ))
            await until(lambda: gateway.budget._waiters)
            monkeypatch.setattr(budget, "WAIT_TIMEOUT", 0.01)
            await ask(gateway, READ)
            assert "|body-room|503|" in gateway.decisions[0].serialize()
        await waiting
        assert gateway.bodies == [b"", READ]


async def test_without_a_policy_the_connection_is_closed_so_that_haproxy_responds() -> None:
    async with running() as gateway:
        gateway.paths.map_file(GUARD).write_text("")
        assert await ask(gateway, READ) == b""
