"""The relay holds no buffers that its memory budget does not count."""

from __future__ import annotations

import asyncio
import gc
import socket
import weakref
from collections.abc import Iterator, Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.relay.cache.compression import Compressed
from nodegate.relay.http.server import HttpServer, Request
from nodegate.relay.memory import budget as budget_module
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.caching.batches import CachedBatch
from support import until


class Tracked(dict[str, Compressed]):
    """Unlike a dict or bytes, it can have a weak reference."""


@pytest.fixture(autouse=True)
def _without_garbage_collection() -> Iterator[None]:
    """The relay collects rarely."""
    gc.disable()
    yield
    gc.enable()


async def test_a_handlers_buffers_are_freed_when_its_client_leaves() -> None:
    references: list[weakref.ref[Tracked]] = []

    async def handle(_: Request) -> None:
        buffer = Tracked()
        references.append(weakref.ref(buffer))
        await asyncio.Event().wait()

    server = HttpServer(handle)
    client, accepted = socket.socketpair()
    with client:
        await asyncio.get_running_loop().connect_accepted_socket(server, accepted)
        client.sendall(b"GET / HTTP/1.1\r\nHost: relay\r\n\r\n")
        await until(lambda: references, what="the handler runs")
    await until(lambda: references[0]() is None, what="the buffer is freed")
    await server.shutdown(0)


async def test_a_batch_holds_no_cache_entries_while_it_waits_for_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(budget_module, "WAIT_TIMEOUT", 3600.0)
    reads: list[weakref.ref[Tracked]] = []

    async def get(keys: Sequence[str]) -> Tracked:
        entries = Tracked({key: Compressed(key, bytes(1000)) for key in keys})
        reads.append(weakref.ref(entries))
        return entries

    budget = MemoryBudget(10_000)
    other = budget.reserve("client")
    assert other.try_grow(3500)
    sender: Any = SimpleNamespace(reservation=budget.reserve("client"))
    request: Any = SimpleNamespace(calls=[])
    access: Any = SimpleNamespace(cache=SimpleNamespace(get=get))
    batch = CachedBatch(sender, request, access, validator=None)

    loading = asyncio.create_task(batch._load(["a", "b"]))
    await until(lambda: reads, what="the cache is read")
    assert not loading.done()
    assert reads[0]() is None

    other.release()
    await loading
    assert reads[1]() is not None
    assert budget.used == 2000
