"""What kind of node answers where nobody said it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from contract.nodes import installed
from contract.registry_contract import FixedClock
from nodegate.chains.http import Http
from nodegate.kinds.detect import candidates
from nodegate.lab.lab import Lab
from nodegate.model import Failure, Reading
from nodegate.nodes.probe.detect import detect, kind_of
from nodegate.settings.sections import ProbeSettings
from support import TEST_TIMEOUT, free_port


async def test_the_first_node_that_responds_determines_the_kind() -> None:
    async with Lab() as lab:
        (node,) = await lab.start(1, "evm")
        dead = f"http://127.0.0.1:{free_port()}"
        assert await kind_of([dead, node.url], FixedClock()) == "evm"
        assert await kind_of([dead], FixedClock()) is None


async def test_no_kind_is_detected_for_a_generic_http_service(
    serve: Callable[..., Awaitable[Any]],
) -> None:
    async def ok(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok")
        await writer.drain()

    server = await serve(ok)
    assert await kind_of([server.url], FixedClock()) is None
    assert server.requests


def page(body: bytes) -> bytes:
    return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)


async def found_at(url: str) -> tuple[str, Reading | Failure]:
    node, observation = await detect(candidates(url), ProbeSettings(timeout=TEST_TIMEOUT), FixedClock())
    return node.kind, observation.outcome


async def test_an_http_service_is_one_and_a_page_for_people_is_not(serve: Any, sending: Any) -> None:
    service = await serve(sending(page(b'{"status": "ok"}')))
    assert await found_at(service.url) == ("http", Reading())
    website = await serve(sending(page(b" <!DOCTYPE html><html>")))
    kind, outcome = await found_at(website.url)
    assert (kind, isinstance(outcome, Failure) and outcome.text) == (
        "",
        "it responds with a web page, not as a node",
    )


async def test_a_kind_that_raises_on_a_response_is_not_detected(serve: Any, sending: Any) -> None:
    server = await serve(sending(page(b"{}")))
    failing = type("Failing", (Http,), {"kind": "failing", "read": lambda *_: 1 / 0})()
    with installed(failing):
        kind, outcome = await found_at(server.url)
    assert (kind, isinstance(outcome, Failure) and outcome.text) == (
        "",
        "it responds, but not as a node (failing: ZeroDivisionError: division by zero)",
    )


async def test_no_kind_is_detected_for_an_invalid_url() -> None:
    assert await kind_of(["two words"], FixedClock()) is None


@pytest.mark.parametrize(
    ("status", "body", "login", "expected"),
    [
        (
            401,
            b"missing token\n",
            "",
            "engine API, which is only for the consensus client; try the JSON-RPC port",
        ),
        (401, b"", "", "it needs credentials"),
        (401, b"", "user:hunter22@", "it rejects the credentials"),
        (403, b"invalid host specified", "", "invalid host specified"),
        (404, b"", "", "check the port and the path"),
    ],
)
async def test_a_status_that_all_probes_get_is_explained_once(
    serve: Any, sending: Any, status: int, body: bytes, login: str, expected: str
) -> None:
    server = await serve(sending(page(body).replace(b"200 OK", b"%d No" % status)))
    _, outcome = await found_at(server.url.replace("://", f"://{login}"))
    assert isinstance(outcome, Failure)
    assert expected in outcome.text
    assert len(outcome.text) < 160


async def test_an_iota_node_without_json_rpc_gets_a_hint_at_grpc() -> None:
    async def health(_: web.Request) -> web.Response:
        return web.Response(text="up")

    app = web.Application()
    app.router.add_get("/health", health)
    async with TestServer(app) as server:
        _, outcome = await found_at(f"http://127.0.0.1:{server.port}")
    assert isinstance(outcome, Failure)
    assert outcome.text.endswith("`enable-jsonrpc-api: false`; try its gRPC port, usually 50051")
