"""How the API of a cluster is reached."""

from __future__ import annotations

import asyncio
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import pytest
import yaml
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer
from aiohttp.typedefs import Handler

from nodegate.base.net.backoff import Throttled
from nodegate.errors import Refused, Unavailable
from nodegate.store.kubernetes import api
from support import free_port
from support.certificates import Authority


def test_a_pod_trusts_cas_that_python_3_13_rejects_as_too_old(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def strict(**options: str | None) -> ssl.SSLContext:
        context = usual(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    usual = ssl.create_default_context
    monkeypatch.setattr(ssl, "create_default_context", strict)
    monkeypatch.setattr(api, "SERVICE_ACCOUNT_DIR", tmp_path)
    (tmp_path / "ca.crt").write_text(Authority().pem)
    found = api.find_access("", "", {"KUBERNETES_SERVICE_HOST": "fd00::1"})
    assert found.server == "https://[fd00::1]:443"
    assert isinstance(found.tls, ssl.SSLContext)
    assert not found.tls.verify_flags & ssl.VERIFY_X509_STRICT


def kubeconfig(folder: Path, user: dict[str, object], **cluster: object) -> str:
    """A file with two contexts; `second` has that user and cluster."""
    first = {"name": "first", "context": {"cluster": "first", "user": "first"}}
    second = {"name": "second", "context": {"cluster": "second", "user": "second"}}
    document = {
        "current-context": "first",
        "contexts": [first, second],
        "clusters": [
            {"name": "first", "cluster": {"server": "https://192.0.2.1/"}},
            {"name": "second", "cluster": {"server": "https://192.0.2.2", **cluster}},
        ],
        "users": [{"name": "first", "user": {"token": "one"}}, {"name": "second", "user": user}],
    }
    (folder / "config").write_text(yaml.safe_dump(document))
    return str(folder / "config")


def test_a_kubeconfig_is_read_by_its_context_with_a_token_that_is_renewed(tmp_path: Path) -> None:
    file = kubeconfig(tmp_path, {"tokenFile": "token"})
    first = api.find_access("", "", {"KUBECONFIG": file})
    assert (first.server, first.headers()) == ("https://192.0.2.1", {"Authorization": "Bearer one"})
    second = api.find_access(file, "second", {"KUBERNETES_SERVICE_HOST": "192.0.2.9"})
    with pytest.raises(Unavailable, match="token: cannot be read: No such file"):
        second.headers()
    for token in ("old", "new"):
        (tmp_path / "token").write_text(f"{token}\n")
        assert second.headers() == {"Authorization": f"Bearer {token}"}


def test_certificates_may_stand_in_the_kubeconfig_or_beside_it(tmp_path: Path) -> None:
    authority = Authority()
    (tmp_path / "ca.pem").write_text(authority.pem)
    pem = authority.issue("gateway").encode()
    key = pem[pem.index(b"-----BEGIN PRIVATE") :]
    inside = {"client-certificate-data": b64encode(pem).decode(), "client-key-data": b64encode(key).decode()}
    (tmp_path / "own.pem").write_bytes(pem)
    for user in (inside, {"client-certificate": "own.pem", "client-key": "own.pem"}):
        file = kubeconfig(tmp_path, dict(user), **{"certificate-authority": "ca.pem"})
        tls = api.find_access(file, "second", {}).tls
        assert isinstance(tls, ssl.SSLContext)
        assert len(tls.get_ca_certs()) == 1


@pytest.mark.parametrize(
    ("context", "user", "words"),
    [
        ("third", {}, "is not a valid kubeconfig: .*it has no context 'third'"),
        ("second", {"exec": {"command": "aws"}}, "context 'second' gets its token from another program"),
        ("second", {"client-certificate": "x.pem", "client-key": "x.pem"}, "No such file"),
        ("second", {"client-certificate-data": "AA=="}, "is not a valid kubeconfig"),
    ],
)
def test_a_kubeconfig_that_cannot_be_used_is_explained(
    tmp_path: Path, context: str, user: dict[str, object], words: str
) -> None:
    with pytest.raises(Unavailable, match=words):
        api.find_access(kubeconfig(tmp_path, user), context, {})


@asynccontextmanager
async def served_by(handler: Handler) -> AsyncIterator[api.Api]:
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handler)
    async with TestServer(app) as server, ClientSession() as client:
        yield api.Api(client, api.Access(f"http://127.0.0.1:{server.port}", False))


@pytest.mark.parametrize("changed", ["token", "server"])
async def test_a_failure_has_the_kubeconfig_read_again(tmp_path: Path, changed: str) -> None:
    async def handler(request: web.Request) -> web.Response:
        return web.json_response({}, status=200 if request.headers["Authorization"] == "Bearer new" else 401)

    app = web.Application()
    app.router.add_get("/", handler)
    async with TestServer(app) as server:
        url = f"http://127.0.0.1:{server.port}"
        old_url = f"http://127.0.0.1:{free_port()}" if changed == "server" else url
        file = kubeconfig(tmp_path, {"token": "old"}, server=old_url)
        async with api.connect(file, "second") as connection:
            kubeconfig(tmp_path, {"token": "new"}, server=url)
            with pytest.raises((Refused, Unavailable)):
                await connection.request("GET", "/")
            assert await connection.request("GET", "/") == {}


def too_many_requests(retry_after: str) -> web.Response:
    return web.Response(status=429, text="Too many requests", headers={"Retry-After": retry_after})


async def test_a_throttled_write_and_watch_are_sent_again_after_retry_after() -> None:
    arrivals: dict[str, list[float]] = {"PATCH": [], "GET": []}

    async def handle(request: web.Request) -> web.Response:
        arrivals[request.method].append(asyncio.get_running_loop().time())
        if len(arrivals[request.method]) == 1:
            return too_many_requests("1")
        return web.Response(body=await request.read() or b"event\n")

    async with served_by(handle) as client, aclosing(client.events("/secrets", {}, 5)) as events:
        results = await asyncio.gather(client.patch("/secrets/a", {"data": 1}), anext(events))
    assert list(results) == [{"data": 1}, [b"event"]]
    for first, second in arrivals.values():
        assert second - first >= 1


async def test_a_long_retry_after_fails_requests_for_that_object_without_sending_them() -> None:
    paths = []

    async def handle(request: web.Request) -> web.Response:
        paths.append(request.path)
        return too_many_requests("32") if request.path == "/a" else web.json_response({})

    async with served_by(handle) as client:
        for _ in range(2):
            with pytest.raises(Throttled, match="429"):
                await client.request("GET", "/a")
        assert await client.request("GET", "/b") == {}
    assert paths == ["/a", "/b"]


async def test_parallel_requests_are_rejected_at_most_once_by_a_server_that_takes_one_at_a_time() -> None:
    seat = asyncio.Lock()
    rejected = []

    async def handle(request: web.Request) -> web.Response:
        if seat.locked():
            rejected.append(request.path)
            return too_many_requests("1")
        async with seat:
            await asyncio.sleep(0.02)
        return web.json_response(request.path)

    paths = [f"/{number}" for number in range(30)]
    async with served_by(handle) as client:
        assert await asyncio.gather(*(client.request("GET", path) for path in paths)) == paths
    assert rejected
    assert len(rejected) == len(set(rejected))
