from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from nodegate.haproxy.contract.decision import BatchCall
from nodegate.relay.http.server import HttpServer, Request
from nodegate.relay.requests.batches.splitting import group_by_cache
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES
from nodegate.relay.requests.sending.batch_parts import BatchWriter

Ask = Callable[[Callable[[BatchWriter], Awaitable[None]]], Awaitable[tuple[int, Any, str | None]]]


@pytest.fixture
async def ask(tmp_path: Path) -> AsyncIterator[Ask]:
    """What a client gets whose batch is answered so: status, document, and after how long to come back."""
    steps: list[Callable[[BatchWriter], Awaitable[None]]] = []

    async def serve(request: Request) -> None:
        answers = BatchWriter(request)
        await steps[-1](answers)
        await answers.end()

    async def ask(step: Callable[[BatchWriter], Awaitable[None]]) -> tuple[int, Any, str | None]:
        steps.append(step)
        async with client.post("http://gateway/") as response:
            return response.status, json.loads(await response.read()), response.headers.get("retry-after")

    server = HttpServer(serve)
    async with (
        await asyncio.get_running_loop().create_unix_server(server, tmp_path / "s"),
        aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(tmp_path / "s"))) as client,
    ):
        yield ask
        await server.shutdown(0)


async def test_a_batch_of_which_nothing_was_done_may_be_sent_again_after_the_longest_wait(ask: Ask) -> None:
    async def refuse(answers: BatchWriter) -> None:
        answers.add_rate_limited(b"1", "7")
        answers.add_rate_limited(b"2", "")

    status, document, wait = await ask(refuse)
    assert (status, document) == (429, [1, 2])
    assert wait is not None
    assert int(wait) == 7


@pytest.mark.parametrize("length", [1, CHUNK_BYTES])
async def test_responses_of_any_size_keep_the_order_of_the_calls(ask: Ask, length: int) -> None:
    long = "x" * length

    async def mixed(answers: BatchWriter) -> None:
        answers.add_rate_limited(b"1", "7")
        await answers.add(json.dumps(long).encode())
        answers.add_rate_limited(b"3", "7")

    assert await ask(mixed) == (200, [1, long, 3], None)


def call(number: int, *, cached_for: str = "0") -> BatchCall:
    return BatchCall(text=b"", group=0, serialized=f"ok{'9' * 31}{cached_for}\n{number}\n")


def test_cached_cacheable_and_other_calls_are_grouped_separately() -> None:
    calls = [call(1, cached_for="c"), call(2), call(3, cached_for="h"), call(4, cached_for="c"), call(5)]
    assert [each.group for each in group_by_cache(calls, "10010")] == [0, 2, 1, 0, 2]
