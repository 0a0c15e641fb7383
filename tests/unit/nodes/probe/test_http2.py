"""Probes over HTTP/2, against servers that keep the connection open, as nodes do."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import h2.config
import h2.connection
import h2.events
import pytest

from nodegate.model import Answer, Failure, FailureKind, Node, Question
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.target import Target
from support import TEST_TIMEOUT

MOST = 10_000
QUESTION = Question(path="/service/Method", headers={"te": "trailers"}, body=b"asked", http2=True)
Respond = Callable[[h2.connection.H2Connection], None]
Behave = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def speaking(respond: Respond, heard: list[Any]) -> Behave:
    """A server's behaviour: it takes the request, answers, and waits for the client to go."""

    async def behave(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        server = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=False, header_encoding="utf-8")
        )
        server.initiate_connection()
        server.receive_data(b"PRI * HTTP/2.0\r\n\r\n")  # which the server of the tests has read as a request
        while not any(isinstance(event, h2.events.StreamEnded) for event in heard):
            heard.extend(server.receive_data(await reader.read(65_536)))
        respond(server)
        writer.write(server.data_to_send())
        await reader.read()

    return behave


def answers(body: bytes, *, whole: bool = True) -> Respond:
    def respond(server: h2.connection.H2Connection) -> None:
        server.send_headers(1, {":status": "200", "content-type": "application/grpc"}.items())
        server.send_data(1, body)
        if whole:
            server.send_headers(1, [("grpc-status", "0")], end_stream=True)

    return respond


async def outcome(url: str) -> Answer | Failure:
    async with Exchanger(max_bytes=MOST) as exchanger:
        target = Target.of(Node(id="n", url=url, kind="http"), None)
        return (await exchanger.send(target, QUESTION, Deadline.within(TEST_TIMEOUT))).outcome


async def test_a_response_counts_once_it_is_complete_with_its_trailers(serve: Any) -> None:
    heard: list[Any] = []
    server = await serve(speaking(answers(b"x" * MOST), heard))
    answer = await outcome(f"{server.url}/base")
    assert isinstance(answer, Answer)
    assert (answer.status, answer.body, answer.headers["grpc-status"]) == (200, b"x" * MOST, "0")
    (request,) = (dict(event.headers) for event in heard if isinstance(event, h2.events.RequestReceived))
    assert (request[":path"], request[":authority"]) == ("/base/service/Method", f"127.0.0.1:{server.port}")
    assert (request[":method"], request["te"]) == ("POST", "trailers")


@pytest.mark.parametrize(
    ("respond", "kind", "words"),
    [
        (answers(b"x" * (MOST + 1), whole=False), FailureKind.TOO_LARGE, "more than 10000 bytes"),
        (lambda server: server.reset_stream(1), FailureKind.CLOSED, "ended the request"),
        (lambda server: server.close_connection(), FailureKind.CLOSED, "ended the request"),
    ],
)
async def test_an_oversized_or_truncated_response_fails_at_once(
    serve: Any, respond: Respond, kind: FailureKind, words: str
) -> None:
    failure = await outcome((await serve(speaking(respond, []))).url)
    assert isinstance(failure, Failure)
    assert (failure.kind, words in failure.text) == (kind, True)


@pytest.mark.parametrize(
    ("data", "kind"),
    [
        (b"", FailureKind.CLOSED),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", FailureKind.MALFORMED),
        (b"\0" * 60, FailureKind.MALFORMED),
    ],
)
async def test_a_server_without_http2_is_a_failure(
    serve: Any, sending: Any, data: bytes, kind: FailureKind
) -> None:
    failure = await outcome((await serve(sending(data))).url)
    assert isinstance(failure, Failure)
    assert failure.kind is kind
