"""The client against a server that says what the test wants, byte for byte, and against a real agent."""

from __future__ import annotations

import asyncio
import base64
import errno
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from nodegate.base.files.pem import client_context
from nodegate.errors import Malformed, NodegateError, NotFound, Refused, Unavailable
from nodegate.model import Seconds
from nodegate.store.consul.client import ConsulClient, NotSent, RateLimited, describe_error, error_for_status
from support import free_port, until
from support.cluster.consul import ConsulAgent, ConsulError, certificates, consul_binary
from support.cluster.consulservers import ConsulServers

Reply = tuple[int, str, dict[str, str]]


@dataclass
class Scripted:
    """An HTTP server that answers in turn, the last answer for ever. `hang` never answers."""

    replies: list[Reply]
    hang: bool = False
    asked: list[str] = field(default_factory=list)
    heads: list[str] = field(default_factory=list)
    url: str = ""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                head = (await reader.readuntil(b"\r\n\r\n")).decode()
                length = next(
                    (
                        int(line.split(":")[1])
                        for line in head.lower().split("\r\n")
                        if line.startswith("content-length")
                    ),
                    0,
                )
                await reader.readexactly(length)
                self.asked.append(" ".join(head.split()[:2]))
                self.heads.append(head)
                if self.hang:
                    await asyncio.Event().wait()
                status, body, headers = self.replies.pop(0) if len(self.replies) > 1 else self.replies[0]
                lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
                writer.write(
                    f"HTTP/1.1 {status} X\r\nContent-Length: {len(body)}\r\n{lines}\r\n{body}".encode()
                )
        except (asyncio.IncompleteReadError, ConnectionError):
            return
        finally:
            writer.close()


@asynccontextmanager
async def scripted(*replies: Reply, hang: bool = False) -> AsyncIterator[Scripted]:
    script = Scripted(list(replies), hang)
    server = await asyncio.start_server(script.serve, "127.0.0.1", 0)
    script.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        yield script
    finally:
        server.close()


@pytest.fixture
async def new() -> AsyncIterator[Callable[..., ConsulClient]]:
    made: list[ConsulClient] = []

    def make(*addresses: str, **options: Any) -> ConsulClient:
        made.append(ConsulClient(addresses, **{"timeout": Seconds(5.0), **options}))
        return made[-1]

    yield make
    for client in made:
        await client.close()


def ok(body: str = "[]", index: int = 7, **headers: str) -> Reply:
    return 200, body, {"X-Consul-Index": str(index), **headers}


LEADERLESS: Reply = (500, "No cluster leader", {})


async def test_a_reply_has_a_value_an_index_and_a_freshness(new: Callable[..., ConsulClient]) -> None:
    async with scripted(ok('{"a": 1}', 42)) as server:
        client = new(server.url)
        for _ in range(2):
            reply = await client.get("/v1/x", params={"q": "1"}, index=5, wait=Seconds(10.0))
            assert (reply.value, reply.index, reply.fresh) == ({"a": 1}, 42, True)
    assert server.asked == ["GET /v1/x?q=1&consistent=", "GET /v1/x?q=1&index=5&wait=10000ms"]


async def test_after_a_failure_and_where_the_index_fell_a_leader_is_to_be_certain(
    new: Callable[..., ConsulClient],
) -> None:
    async with scripted(ok(), ok(index=9), LEADERLESS, ok(index=9), ok(index=3), ok(index=12)) as server:
        client = new(server.url)
        for index in (None, None):
            await client.get("/v1/x", index=index)
        with pytest.raises(Unavailable):
            await client.get("/v1/x")
        await client.get("/v1/x")
        assert (await client.get("/v1/x", index=9)).index == 12
    assert [line.removeprefix("GET /v1/x") for line in server.asked] == [
        "?consistent=",
        "",
        "",
        "?consistent=",
        "?index=9&wait=60000ms",
        "?consistent=",
    ]


@pytest.mark.parametrize(
    ("reply", "error", "words"),
    [
        ((500, "No cluster leader", {}), Unavailable, "No cluster leader"),
        ((500, "rpc error making call: EOF", {}), Unavailable, "EOF"),
        ((503, "", {}), Unavailable, "503"),
        ((429, "Your IP is issuing too many concurrent connections", {}), Unavailable, "too many"),
        ((403, "Permission denied", {}), Refused, 'key_prefix "nodegate/"'),
        ((403, "ACL not found", {}), Refused, "ACL not found"),
        ((401, "ACL support disabled", {}), Refused, "ACL support disabled"),
        ((404, "", {}), NotFound, "404"),
        ((400, "Bad request", {}), Refused, "Bad request"),
        ((500, "Scripts are disabled on this agent from remote calls", {}), Refused, "Scripts"),
        ((200, "<html>", {}), Malformed, "not JSON"),
        ((301, "", {"Location": "/elsewhere"}), Refused, "301"),
    ],
)
async def test_failures_raise_nodegate_errors_with_clear_messages_and_no_token(
    new: Callable[..., ConsulClient], reply: Reply, error: type[NodegateError], words: str
) -> None:
    async with scripted(reply) as server:
        client = new(server.url, token="a-secret")
        with pytest.raises(error) as raised:
            await client.get("/v1/kv/nodegate/x")
    assert words in str(raised.value)
    assert "a-secret" not in f"{raised.value} {client!r}"


async def test_the_token_goes_with_every_request_and_a_changed_one_counts(
    new: Callable[..., ConsulClient],
) -> None:
    tokens = iter(["one", "two"])
    async with scripted(ok()) as server:
        client = new(server.url, token=lambda: next(tokens))
        await client.get("/v1/x")
        await client.put("/v1/y", {"a": 1})
    assert ["one" in server.heads[0], "two" in server.heads[1]] == [True, True]


async def test_reads_move_to_the_next_address_and_stay_there(new: Callable[..., ConsulClient]) -> None:
    async with scripted(LEADERLESS) as ill, scripted(ok("[1]")) as well:
        client = new(f"http://127.0.0.1:{free_port()}", ill.url, well.url)
        assert (await client.get("/v1/x", index=5)).value == [1]
        assert (await client.get("/v1/x")).value == [1]
        assert client.current == well.url
    assert ill.asked == ["GET /v1/x?consistent="]
    assert well.asked == ["GET /v1/x?consistent=", "GET /v1/x"]  # without the index: it was another server's


async def test_the_error_names_all_addresses_when_none_responds(new: Callable[..., ConsulClient]) -> None:
    urls = [f"http://127.0.0.1:{free_port()}" for _ in range(2)]
    with pytest.raises(Unavailable) as raised:
        await new(*urls).get("/v1/x")
    assert all(f"{url}: connection refused" in str(raised.value) for url in urls)


async def test_a_stale_read_is_used_only_if_it_is_allowed_and_a_consistent_one_fails(
    new: Callable[..., ConsulClient],
) -> None:
    async with scripted(LEADERLESS, LEADERLESS, ok("[1]")) as server:
        client = new(server.url)
        with pytest.raises(Unavailable):
            await client.get("/v1/x")
        reply = await client.get("/v1/x", stale=True)
        assert (reply.value, reply.fresh) == ([1], False)
    assert server.asked[-1] == "GET /v1/x?stale="


@pytest.mark.parametrize(
    "busy",
    [
        (429, "rate limit exceeded, try again later or against a different server", {}),
        (
            503,
            "rate limit exceeded for operation that can only be performed by the leader, try again later",
            {},
        ),
    ],
)
async def test_a_rate_limited_request_is_retried_after_a_pause(
    new: Callable[..., ConsulClient], monkeypatch: pytest.MonkeyPatch, busy: Reply
) -> None:
    monkeypatch.setattr("nodegate.store.consul.client.RETRY_DELAYS", (Seconds(0.2), Seconds(0.3)))
    async with scripted(ok(), busy, busy, ok("[1]"), busy, ok("true"), busy) as server:
        client = new(server.url)
        clock = asyncio.get_running_loop()
        await client.get("/v1/x")
        began = clock.time()
        assert (await client.get("/v1/x", stale=True)).value == [1]
        assert clock.time() - began >= 0.5
        assert await client.put("/v1/y", b"1") is True
        with pytest.raises(Unavailable, match="is rate-limiting requests"):
            await client.get("/v1/x", stale=True)
    assert server.asked == [
        "GET /v1/x?consistent=",
        *["GET /v1/x"] * 3,
        *["PUT /v1/y"] * 2,
        *["GET /v1/x"] * 3,
    ]


async def test_no_request_is_sent_before_a_long_retry_after_has_passed(
    new: Callable[..., ConsulClient],
) -> None:
    async with scripted((429, "rate limit exceeded", {"Retry-After": "50"}), ok("[1]")) as server:
        client = new(server.url)
        for _ in range(2):
            with pytest.raises(RateLimited):
                await client.get("/v1/x")
        assert (await client.get("/v1/y")).value == [1]
    assert [request.partition("?")[0] for request in server.asked] == ["GET /v1/x", "GET /v1/y"]


async def test_a_write_is_sent_again_only_when_it_cannot_have_happened(
    new: Callable[..., ConsulClient],
) -> None:
    async with scripted(LEADERLESS) as ill, scripted(ok("true")) as well:
        assert await new(f"http://127.0.0.1:{free_port()}", ill.url, well.url).put("/v1/kv/a", b"1") is True
    async with scripted(ok(), hang=True) as hanging, scripted(ok("true")) as other:
        with pytest.raises(Unavailable, match="no response"):
            await new(hanging.url, other.url, timeout=Seconds(0.3)).put("/v1/kv/a", b"1")
    assert other.asked == []


async def test_an_agent_local_request_does_not_fail_over_to_another_agent(
    new: Callable[..., ConsulClient],
) -> None:
    async with scripted(ok("null")) as other:
        with pytest.raises(Unavailable):
            await new(f"http://127.0.0.1:{free_port()}", other.url).put("/v1/agent/check/pass/a", local=True)
    assert other.asked == []


async def test_the_data_centre_is_named_but_to_the_agent(new: Callable[..., ConsulClient]) -> None:
    async with scripted(ok("{}")) as server:
        client = new(server.url, datacenter="dc2")
        await client.get("/v1/catalog/services")
        await client.get("/v1/agent/self")
    assert server.asked == ["GET /v1/catalog/services?dc=dc2&consistent=", "GET /v1/agent/self"]


async def test_a_closed_client_says_that_it_is_closed(new: Callable[..., ConsulClient]) -> None:
    client = new("http://127.0.0.1:1")
    await client.close()
    await client.close()
    with pytest.raises(Unavailable, match="stopping"):
        await client.get("/v1/x")


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ConsulAgent, Path]]:
    consul_binary()
    files = certificates(tmp_path_factory.mktemp("pki"))
    with ConsulAgent(tls=files) as agent:
        yield agent, files.ca


async def test_tls_is_verified_against_the_given_ca(
    new: Callable[..., ConsulClient], secure: tuple[ConsulAgent, Path]
) -> None:
    agent, authority = secure
    client = new(agent.https, tls=client_context(authority))
    assert "consul" in (await client.get("/v1/catalog/services")).value
    with pytest.raises(Unavailable, match="certificate"):
        await new(agent.https).get("/v1/catalog/services")


async def test_a_blocking_read_wakes_for_a_change_and_otherwise_ends_by_itself(
    new: Callable[..., ConsulClient], secure: tuple[ConsulAgent, Path]
) -> None:
    agent, _ = secure
    client = new(agent.url)
    index = (await client.get("/v1/kv/blocking", params={"recurse": ""}, missing_ok=True)).index
    assert index >= 1

    async def asked(wait: float) -> object:
        return (
            await client.get(
                "/v1/kv/blocking", params={"recurse": ""}, index=index, wait=Seconds(wait), missing_ok=True
            )
        ).value

    assert await asked(0.2) is None
    waiting: Awaitable[object] = asyncio.create_task(asked(60.0))
    await client.put("/v1/kv/blocking/a", b"1")
    assert await waiting


def _has(agent: ConsulAgent, key: str) -> bool:
    try:
        return bool(agent.get(f"/v1/kv/{key}?stale"))
    except ConsulError:
        return False


@pytest.mark.scenario
async def test_a_server_that_is_replaying_its_log_is_not_read_until_it_has_finished(
    new: Callable[..., ConsulClient],
) -> None:
    consul_binary()
    last = 3000
    with ConsulAgent(durable=True) as agent:
        client = new(agent.url)
        for number in range(last + 1):
            await client.put("/v1/kv/counted", str(number))
        agent.kill()
        with pytest.raises(Unavailable):
            await client.get("/v1/kv/counted")
        agent.launch()
        seen: list[str] = []

        async def answered() -> bool:
            with suppress(Unavailable):
                reply = await client.get("/v1/kv/counted", missing_ok=True)
                seen.append(base64.b64decode(reply.value[0]["Value"]).decode() if reply.value else "nothing")
            return bool(seen)

        await until(answered, every=0.001, what="Consul answers")
    assert seen == [str(last)]


@pytest.mark.scenario
async def test_without_a_quorum_stale_reads_go_on_and_writes_say_why_not(
    new: Callable[..., ConsulClient],
) -> None:
    consul_binary()
    with ConsulServers() as servers:
        client = new(*servers.urls)
        await client.put("/v1/kv/a", b"1")
        for agent in servers.agents:
            await until(lambda agent=agent: _has(agent, "a"), what="every server has the key")
        dead = servers.leader()
        dead.kill()
        next(agent for agent in servers.agents if agent.alive).kill()

        async def leaderless() -> bool:
            try:
                await client.put("/v1/kv/a", b"2")
            except Unavailable:
                return True
            return False

        await until(leaderless, what="there is no leader")
        reply = await client.get("/v1/kv/a", stale=True)
        assert reply.value[0]["Key"] == "a"
        with pytest.raises(Unavailable):
            await client.get("/v1/kv/a")
        dead.start(ready=False)

        async def written() -> bool:
            try:
                await client.put("/v1/kv/a", b"3")
            except Unavailable:
                return False
            return True

        await until(written, what="there is a leader again")


@pytest.mark.parametrize(
    ("status", "text", "kind", "words"),
    [
        (404, "", NotFound, "status 404"),
        (400, "Missing key", Refused, "Missing key"),
        (499, "odd", Refused, "odd"),
        (500, "odd", Unavailable, "odd"),
        (500, "Invalid check", Refused, "Invalid check"),
        (500, "No cluster leader", NotSent, "No cluster leader"),
        (502, "x", Unavailable, "status 502, x"),
        (503, "rate limit exceeded", RateLimited, "is rate-limiting requests"),
        (401, "who?", Refused, "who?"),
        (403, "no", Refused, 'the token needs key_prefix "nodegate/" { policy = "write" }'),
    ],
)
def test_the_status_determines_the_type_of_the_error(
    status: int, text: str, kind: type[Exception], words: str
) -> None:
    error = error_for_status("http://c", "PUT", "/v1/kv/nodegate/x", status, text)
    assert type(error) is kind
    assert str(error).startswith("Consul at http://c")
    assert words in str(error)


def test_a_right_that_is_not_known_is_not_named() -> None:
    assert str(error_for_status("c", "GET", "/v1/txn", 403, "no")).endswith("; the token does not allow it")
    assert 'policy = "read"' in str(error_for_status("c", "GET", "/v1/catalog/nodes", 403, "no"))


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (TimeoutError(), "timed out"),
        (aiohttp.ServerDisconnectedError("gone"), "gone"),
        (ValueError(), "ValueError"),
        (OSError(errno.EIO, "Odd"), "[Errno 5] Odd"),
    ],
)
def test_connection_errors_are_described_clearly(error: Exception, reason: str) -> None:
    assert describe_error(error) == reason
