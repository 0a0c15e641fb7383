from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from aiohttp import web

from nodegate.errors import Unavailable
from nodegate.haproxy.runtime import exporter
from nodegate.haproxy.runtime.exporter import Exporter, with_node_ids
from nodegate.model import Server, ServerState
from nodegate.model.lanes import TRUSTED_SUFFIX
from support.dataplane.haproxy_double import HaproxyDouble


def a_server(name: str, host: str | None, pool: str = "main") -> Server:
    return Server(
        backend=f"pool_{pool}",
        name=name,
        address="192.0.2.1",
        port=1,
        weight=1,
        state=ServerState.READY,
        host=host,
    )


def test_metrics_name_nodes_by_id_whatever_their_servers_are_called() -> None:
    servers = [
        a_server("one", "n.example:1"),
        a_server("two", None),
        a_server("three", "n.example:1", "other"),
    ]
    text = (
        b"# TYPE haproxy_server_status gauge\n"
        b'haproxy_server_status{proxy="pool_main",server="n.example:1",state="UP"} 1\n'
        b'haproxy_server_weight{proxy="pool_other",server="n.example:1"} 7\n'
        b'haproxy_server_weight{proxy="pool_main",server="two"} 8\n'
        b'haproxy_server_weight{proxy="registration",server="page1"} 1\n'
    )
    lines = with_node_ids(text, servers).decode().splitlines()
    assert lines[1:] == [
        'haproxy_server_status{proxy="pool_main",server="one",state="UP"} 1',
        'haproxy_server_weight{proxy="pool_other",server="three"} 7',
        'haproxy_server_weight{proxy="pool_main",server="two"} 8',
        'haproxy_server_weight{proxy="registration",server="page1"} 1',
    ]
    assert with_node_ids(text, [a_server("two", None)]) == text


@asynccontextmanager
async def http(place: Path, answer: Callable[[web.BaseRequest], web.Response]) -> AsyncIterator[Exporter]:
    """An exporter that asks a server whose answers are these."""

    async def handle(request: web.BaseRequest) -> web.Response:
        return answer(request)

    runner = web.ServerRunner(web.Server(handle))
    await runner.setup()
    await web.UnixSite(runner, str(place)).start()
    try:
        yield Exporter(place)
    finally:
        await runner.cleanup()


async def test_single_servers_are_reported_only_while_there_are_few(
    haproxy: HaproxyDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exporter, "METRICS_BY_SERVER", 2)
    servers = [a_server(name, None) for name in "abc"]
    async with http(
        haproxy.paths.exporter_socket, lambda asked: web.Response(text=asked.query_string)
    ) as found:
        assert await found.metrics(servers[:2]) == b"scope=*"
        assert await found.metrics(servers) == b"scope=global&scope=frontend&scope=backend"


async def test_a_third_party_does_not_end_the_reports_of_single_servers(haproxy: HaproxyDouble) -> None:
    own = [a_server(f"n{number}", None) for number in range(exporter.METRICS_BY_SERVER)]
    servers = own + [replace(each, backend=each.backend + TRUSTED_SUFFIX) for each in own]
    async with http(
        haproxy.paths.exporter_socket, lambda asked: web.Response(text=asked.query_string)
    ) as found:
        assert await found.metrics(servers) == b"scope=*"
    assert exporter.missing_metrics_note(servers) is None
    note = exporter.missing_metrics_note([*servers, a_server("one-more", None)])
    assert note.endswith("have 1,001 servers, and the limit is 1,000")


async def test_an_exporter_that_returns_an_error_or_nothing_is_unavailable(
    haproxy: HaproxyDouble,
) -> None:
    async with http(haproxy.paths.exporter_socket, lambda _: web.Response(status=503)) as found:
        with pytest.raises(Unavailable, match="status 503"):
            await found.metrics([])
        assert await found.obeys("iri", "") is False
    with pytest.raises(Unavailable, match=r"does not respond: .*connect"):
        await found.metrics([])
    assert await found.obeys("iri", "v1") is False


async def test_a_policy_is_active_once_every_queried_thread_reports_its_version(
    haproxy: HaproxyDouble,
) -> None:
    answers = itertools.chain(["v2"] * exporter.VERSION_CHECKS, ["v2", "v1"])
    async with http(haproxy.paths.exporter_socket, lambda _: web.Response(text=next(answers))) as found:
        assert await found.obeys("iri", "v2") is True
        assert await found.obeys("iri", "v2") is False
