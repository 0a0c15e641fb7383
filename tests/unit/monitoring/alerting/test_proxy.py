"""Webhooks behind an outgoing proxy."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nodegate.errors import Unavailable
from nodegate.monitoring.alerting.channels import webhook
from nodegate.monitoring.alerting.channels.webhook import WebhookChannel, proxy_for
from nodegate.monitoring.outbox import TryLater
from nodegate.settings.alerts import ChannelSettings
from support import free_port

NAMES = {"localhost": "127.0.0.1", "chat.test": "10.0.0.5", "public.test": "192.0.2.1"}


@pytest.fixture(autouse=True)
def _own_network(monkeypatch: pytest.MonkeyPatch) -> None:
    def resolve(host: str, port: int | None, *_: int) -> Any:
        if host not in NAMES:
            raise socket.gaierror
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (NAMES[host], port))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


async def test_only_outside_receivers_get_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HTTPS_PROXY", "proxy.test:3128")
    monkeypatch.setenv("NO_PROXY", ".own.test, 198.51.100.0/24")
    for host in ("public.test", "unresolved.test", "[2001:db8::1]"):
        assert await proxy_for(f"https://{host}/") == "http://proxy.test:3128"
    for host in ("localhost", "[::1]", "192.168.1.2:8443", "chat.test", "a.own.test", "198.51.100.7"):
        assert await proxy_for(f"https://{host}/") is None
    assert await proxy_for("http://public.test/") is None


@pytest.mark.parametrize(
    ("scheme", "start"), [("http", b"POST http://hooks.test/secret "), ("https", b"CONNECT hooks.test:443 ")]
)
async def test_the_proxy_gets_its_login_and_its_refusal_is_reported(
    monkeypatch: pytest.MonkeyPatch, scheme: str, start: bytes
) -> None:
    heads = []

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        monkeypatch.setenv(f"{scheme}_proxy", f"http://me:secret@127.0.0.1:{port}")
        settings = ChannelSettings.model_validate({"kind": "webhook", "url": f"{scheme}://hooks.test/secret"})
        with pytest.raises(Unavailable, match=r"through the proxy.* 403") as caught:
            await WebhookChannel(settings).deliver({}, "1")
    assert "secret" not in str(caught.value)
    assert heads[0].startswith(start)
    assert b"Proxy-Authorization: Basic bWU6c2VjcmV0" in heads[0]


async def test_a_receiver_is_reached_directly_if_the_proxy_is_down(monkeypatch: pytest.MonkeyPatch) -> None:
    heads = []

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(await reader.readuntil(b"}"))
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()

    monkeypatch.setattr(webhook, "proxy_for", AsyncMock(return_value=f"http://127.0.0.1:{free_port()}"))
    async with await asyncio.start_server(accept, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        await WebhookChannel(ChannelSettings.model_validate({"kind": "webhook", "url": url})).deliver({}, "1")
    assert len(heads) == 1


@asynccontextmanager
async def responding(status: int, deliveries: list[str], **headers: str) -> AsyncIterator[str]:
    async def handle(request: web.BaseRequest) -> web.Response:
        deliveries.append(request.headers[webhook.DELIVERY])
        return web.Response(status=status, headers=headers)

    async with RawTestServer(handle) as server:
        yield f"http://127.0.0.1:{server.port}"


async def deliver(url: str, proxy: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webhook, "proxy_for", AsyncMock(return_value=proxy))
    await WebhookChannel(ChannelSettings.model_validate({"kind": "webhook", "url": url})).deliver({}, "1")


@pytest.mark.parametrize("status", [200, 302, 403, 407, 429, 502, 503])
async def test_a_plain_receiver_is_reached_directly_unless_the_proxy_has_accepted_the_alert(
    monkeypatch: pytest.MonkeyPatch, status: int
) -> None:
    proxied = []
    direct = []
    async with responding(status, proxied) as proxy, responding(204, direct) as url:
        await deliver(url, proxy, monkeypatch)
    assert (proxied, direct) == (["1"], [] if status == 200 else ["1"])


@pytest.mark.parametrize(
    ("proxy_headers", "delay", "direct_count"), [({"Retry-After": "7"}, 7, 0), ({}, 90, 1)]
)
async def test_a_receiver_that_asks_for_a_delay_gets_it(
    monkeypatch: pytest.MonkeyPatch, proxy_headers: dict[str, str], delay: int, direct_count: int
) -> None:
    direct = []
    async with (
        responding(429, [], **proxy_headers) as proxy,
        responding(429, direct, **{"Retry-After": "90"}) as url,
    ):
        with pytest.raises(TryLater) as caught:
            await deliver(url, proxy, monkeypatch)
    assert (caught.value.retry_after, len(direct)) == (delay, direct_count)
