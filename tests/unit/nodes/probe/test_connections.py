"""Connections are kept between exchanges, within limits, and their end is never the node's failure."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from nodegate.kinds import adapter_of
from nodegate.model import Answer, Failure, Node, Question
from nodegate.nodes.probe import connections
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.target import Target
from support import TEST_TIMEOUT, until
from support.nodes.rebased_pool import still_lab

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi"


def responding(times: int):
    """A server's behaviour: it closes a connection at the request that follows this many responses."""

    async def behave(reader, writer) -> None:
        for _ in range(times):
            writer.write(OK)
            await reader.readuntil(b"\r\n\r\n")

    return behave


async def ask(exchanger: Exchanger, server, *, verify: bool = False) -> Answer | Failure:
    target = Target.of(Node(id="n", url=server.url, kind="http", tls_verify=verify))
    return (await exchanger.send(target, Question(), Deadline.within(TEST_TIMEOUT))).outcome


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize(("responses", "max_age", "opened"), [(9, 999, 1), (2, 999, 3), (9, 0, 6)])
async def test_a_connection_is_used_until_it_is_closed_or_old(
    serve, certificate, has_tls, responses, max_age, opened
) -> None:
    server = await serve(responding(responses), tls=certificate.server_context() if has_tls else None)
    async with Exchanger(max_bytes=100, max_age=max_age) as exchanger:
        for _ in range(6):
            assert (await ask(exchanger, server)).body == b"hi"
    assert server.connections == opened


async def test_only_one_of_a_nodes_connections_is_renewed(serve, monkeypatch) -> None:
    server = await serve(responding(9))
    async with Exchanger(max_bytes=100, max_age=60) as exchanger:
        for now, opened in ((0, 3), (61, 4), (120, 4), (122, 5)):
            monkeypatch.setattr(connections, "perf_counter", lambda now=now: now)
            await asyncio.gather(*(ask(exchanger, server) for _ in range(3)))
            assert server.connections == opened


@pytest.mark.parametrize("kind", ["rebased", "rebased-grpc"])
async def test_an_unused_connection_is_closed(monkeypatch, kind: str) -> None:
    monkeypatch.setattr(connections, "IDLE_TIMEOUT", 0.01)
    async with still_lab() as lab, Exchanger(max_bytes=2**20) as exchanger:
        (server,) = await lab.start(1, kind)
        node = Node(id="n", url=server.url, kind=kind)
        (request,) = adapter_of(kind).ask(node, ())
        await exchanger.send(Target.of(node), request, Deadline.within(TEST_TIMEOUT))
        await until(lambda: server.accepted and not server.open)


async def test_an_unverified_connection_is_not_used_for_a_node_that_must_be_verified(
    serve, certificate
) -> None:
    server = await serve(responding(9), tls=certificate.server_context())
    async with Exchanger(max_bytes=100) as exchanger:
        assert isinstance(await ask(exchanger, server), Answer)
        assert isinstance(await ask(exchanger, server, verify=True), Failure)


async def test_only_a_share_of_the_open_files_is_kept(serve, monkeypatch) -> None:
    monkeypatch.setattr(connections.resource, "getrlimit", lambda _: (16, 16))
    servers = [await serve(responding(9)) for _ in range(4)]
    async with Exchanger(max_bytes=100) as exchanger:
        for server in servers * 3:
            assert isinstance(await ask(exchanger, server), Answer)
    assert [each.connections for each in servers] == [1, 1, 3, 3]


@pytest.mark.parametrize("has_tls", [False, True])
async def test_an_unrequested_response_ends_its_connection(serve, certificate, has_tls) -> None:
    idle = asyncio.Event()
    closed = asyncio.Event()

    async def behave(reader, writer) -> None:
        writer.write(OK)
        await idle.wait()
        idle.clear()
        writer.write(OK.replace(b"hi", b"no"))
        with suppress(OSError):
            await reader.read()
        closed.set()

    server = await serve(behave, tls=certificate.server_context() if has_tls else None)
    async with Exchanger(max_bytes=100) as exchanger:
        await ask(exchanger, server)
        idle.set()
        await asyncio.wait_for(closed.wait(), TEST_TIMEOUT)
        assert (await ask(exchanger, server)).body == b"hi"


def test_handshakes_postpone_a_deadline_only_by_its_grace() -> None:
    deadline = Deadline(at=3, seconds=3, grace=3)
    for expected in (5, 6, 6):
        deadline.excuse(2)
        assert deadline.at == expected
