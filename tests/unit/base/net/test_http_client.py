"""Single HTTP requests: credentials, timeouts, limits, proxies and error messages."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from base64 import b64encode
from collections.abc import AsyncIterator

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from yarl import URL

from nodegate.base.net.http_client import CannotConnect, RequestFailed, blocking, fetch, proxy_for
from support import TEST_TIMEOUT, free_port


async def respond(request: web.BaseRequest) -> web.StreamResponse:
    if request.path == "/moved":
        return web.Response(status=302, headers={"Location": "/"})
    if request.path == "/":
        return web.Response(text=request.headers.get("Authorization", ""))
    response = web.StreamResponse()
    await response.prepare(request)
    for _ in range(12):
        await response.write(b"x")
        await asyncio.sleep(0.1)
    return response


@pytest.fixture
async def host() -> AsyncIterator[str]:
    async with RawTestServer(respond) as server:
        yield f"127.0.0.1:{server.port}"


async def test_a_login_in_the_url_is_sent_in_utf_8_in_place_of_a_token(host: str) -> None:
    token = {"Authorization": "Bearer x"}
    response = await fetch("GET", f"http://j%C3%BC:p%40@{host}/", headers=token, timeout=TEST_TIMEOUT)
    assert response.body == b"Basic " + b64encode("jü:p@".encode())


async def test_neither_a_redirect_nor_a_proxy_is_followed(host: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_port()}")
    monkeypatch.setenv("no_proxy", "")
    assert (await fetch("GET", f"http://{host}/moved", timeout=TEST_TIMEOUT)).status == 302


async def test_a_slow_response_ends_at_the_limit_but_not_at_the_timeout(host: str) -> None:
    assert len((await fetch("GET", f"http://{host}/slow", timeout=1)).body) == 12
    assert 2 < len((await fetch("GET", f"http://{host}/slow", timeout=TEST_TIMEOUT, limit=2)).body) < 12


async def test_a_blocking_call_works_inside_an_event_loop_and_says_why_it_failed() -> None:
    with pytest.raises(CannotConnect, match=r"^Connection refused$"):
        blocking(fetch("GET", f"http://127.0.0.1:{free_port()}/secret", timeout=TEST_TIMEOUT))


def test_a_silent_server_times_out_and_ctrl_c_ends_the_wait() -> None:
    async def interrupted(url: str) -> None:
        asyncio.get_running_loop().call_later(0.1, signal.raise_signal, signal.SIGINT)
        await fetch("GET", url, timeout=TEST_TIMEOUT)

    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}/secret"
        with pytest.raises(TimeoutError, match=r"^timed out$"):
            blocking(fetch("GET", url, timeout=0.1))
        before = signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            with pytest.raises(KeyboardInterrupt):
                blocking(interrupted(url))
        finally:
            signal.signal(signal.SIGINT, before)


@pytest.mark.parametrize("url", ["http://[::1/", "ftp://127.0.0.1/", "http://127.0.0.1:99999/", "nothing"])
def test_an_invalid_url_is_named_as_such(url: str) -> None:
    with pytest.raises(RequestFailed, match="the URL is not valid"):
        blocking(fetch("GET", url, timeout=TEST_TIMEOUT))


def test_proxies_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    environ = {"HTTPS_PROXY": "proxy:3128", "ALL_PROXY": "https://other", "NO_PROXY": ".example.org,::1"}
    monkeypatch.setattr(os, "environ", environ)
    urls = ("https://example.net", "http://example.net", "https://a.example.org", "http://[::1]:8")
    assert [proxy_for(URL(url)) for url in urls] == ["http://proxy:3128", "https://other", None, None]
    environ["HTTPS_PROXY"] = "socks5://proxy"
    with pytest.raises(RequestFailed, match="socks5 proxies are not supported"):
        proxy_for(URL("https://example.net"))


@pytest.mark.parametrize(
    ("body", "content_type"),
    [
        ({}, ""),
        ({"data": {}, "json": None}, ""),
        ({"data": {"a": "b"}}, "application/x-www-form-urlencoded"),
        ({"json": {}}, "application/json"),
    ],
)
async def test_only_a_request_with_a_body_has_a_content_type(body: dict, content_type: str) -> None:
    async def respond(request: web.BaseRequest) -> web.Response:
        return web.Response(text=request.headers.get("Content-Type", ""))

    async with RawTestServer(respond) as server:
        assert (await fetch("POST", server.make_url("/"), timeout=30, **body)).text == content_type
