"""Keys with compare-and-set, on a real agent."""

from __future__ import annotations

import asyncio
import re
import uuid
from collections.abc import AsyncIterator, Callable, Iterator

import pytest
from aiohttp import ClientSession, web

from nodegate.errors import Conflict, Malformed, NotFound, Refused, Unavailable
from nodegate.store.consul.client import ConsulClient
from nodegate.store.consul.keys import MAX_ATTEMPTS, KeyValues
from support import until
from support.cluster.consul import ConsulAgent, consul_binary
from support.cluster.consulservers import ConsulServers


@pytest.fixture(scope="module")
def agent() -> Iterator[ConsulAgent]:
    consul_binary()
    with ConsulAgent(acl=str(uuid.uuid4())) as agent:
        yield agent


@pytest.fixture
async def keys(agent: ConsulAgent) -> AsyncIterator[KeyValues]:
    async with ConsulClient((agent.url,), agent.acl) as client:
        yield KeyValues(client)


@pytest.fixture
def prefix() -> str:
    return f"test/{uuid.uuid4().hex}/"


async def test_a_key_is_created_once_changed_by_version_and_deleted_by_version(
    keys: KeyValues, prefix: str
) -> None:
    key = f"{prefix}a b/ü"
    first = await keys.put(key, b"\x00\xff", version=0)
    found = await keys.get(key)
    assert found is not None
    assert (found.value, found.version, found.key) == (b"\x00\xff", first, key)
    second = await keys.put(key, b"2", version=first)
    for lost in (0, first, second + 1, -1):
        with pytest.raises(Conflict):
            await keys.put(key, b"3", version=lost)
    with pytest.raises(Conflict):
        await keys.delete(key, version=first)
    await keys.delete(key, version=second)
    assert await keys.get(key) is None
    with pytest.raises(NotFound):
        await keys.delete(key, version=second)


async def test_exactly_one_of_several_concurrent_writers_wins(keys: KeyValues, prefix: str) -> None:
    results = await asyncio.gather(
        *(keys.put(f"{prefix}k", b"%d" % number, version=0) for number in range(6)), return_exceptions=True
    )
    assert sorted(type(result).__name__ for result in results) == ["Conflict"] * 5 + ["int"]


PLAIN = re.compile(r"[a-zA-Z0-9,_./\-?&=]+")


class Forgetful:
    """A proxy in front of an agent that forwards everything, and loses the responses to writes: `losses` are the ways in which
    the next ones get lost, `reached` says whether the agent got them."""

    def __init__(self, agent: ConsulAgent) -> None:
        self.agent = agent
        self.losses: list[tuple[str, bool]] = []
        self.writes = 0
        self.plain_keys = False
        """Take no special characters in the path of a key, as Consul 1.21.5."""

    async def answer(self, request: web.Request) -> web.Response:
        if self.plain_keys and request.path.startswith("/v1/kv/") and not PLAIN.fullmatch(request.path):
            return web.Response(
                status=500, text=f"invalid key name, keys should respect the {PLAIN.pattern!r} format"
            )
        body = await request.read()
        is_write = request.method == "PUT" and b'"get"' not in body
        how, reached = self.losses.pop(0) if self.losses and is_write else ("", True)
        self.writes += is_write
        status = 500
        answer = b""
        headers = {}
        if reached:
            url = f"{self.agent.url}{request.path_qs}"
            token = {"X-Consul-Token": self.agent.acl or ""}
            async with (
                ClientSession() as session,
                session.request(request.method, url, data=body, headers=token) as response,
            ):
                status = response.status
                answer = await response.read()
                headers = {"X-Consul-Index": response.headers.get("X-Consul-Index", "0")}
        if how == "closed":
            assert request.transport is not None
            request.transport.abort()
        if how == "leadership":
            return web.Response(status=500, text="leadership lost while committing log")
        return web.Response(status=status, body=answer, headers=headers)


@pytest.fixture
async def forgetful(agent: ConsulAgent) -> AsyncIterator[tuple[Forgetful, KeyValues]]:
    between = Forgetful(agent)
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", between.answer)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    host, port = runner.addresses[0][:2]
    async with ConsulClient((f"http://{host}:{port}",)) as client:
        yield between, KeyValues(client)
    await runner.cleanup()


@pytest.mark.parametrize("reached", [True, False], ids=["happened", "did not happen"])
@pytest.mark.parametrize("how", ["leadership", "closed"])
async def test_a_write_whose_response_was_lost_is_looked_up_and_applied_once(
    forgetful: tuple[Forgetful, KeyValues], prefix: str, how: str, reached: bool
) -> None:
    between, keys = forgetful
    key = f"{prefix}k"
    between.losses = [(how, reached)]
    first = await keys.put(key, b"1", version=0)
    found = await keys.get(key)
    assert found is not None
    assert (found.value, found.version) == (b"1", first)
    between.losses = [(how, reached)]
    second = await keys.put(key, b"1", version=first)  # an equal value, and yet a write of its own
    assert second > first
    between.losses = [(how, reached)]
    with pytest.raises(Conflict):
        await keys.put(key, b"1", version=first)
    between.losses = [(how, reached)]
    await keys.delete(key, version=second)
    assert await keys.get(key) is None


async def test_a_write_that_is_always_lost_fails_after_a_bounded_number_of_attempts(
    forgetful: tuple[Forgetful, KeyValues], prefix: str
) -> None:
    between, keys = forgetful
    between.losses = [("leadership", False)] * 10
    with pytest.raises(Unavailable, match="leadership lost"):
        await keys.put(f"{prefix}k", b"1", version=0)
    assert between.writes == MAX_ATTEMPTS
    assert await keys.get(f"{prefix}k") is None


@pytest.mark.parametrize("name", ["2001:db8::7", "2001:db8::%2F64", "a b", "ü"])
async def test_a_key_with_special_characters_works_where_consul_refuses_them_in_a_path(
    forgetful: tuple[Forgetful, KeyValues], prefix: str, name: str
) -> None:
    between, keys = forgetful
    between.plain_keys = True
    assert await keys.get(f"{prefix}{name}") is None
    version = await keys.put(f"{prefix}{name}", b"1", version=0)
    found = await keys.get(f"{prefix}{name}")
    assert found is not None
    assert (found.key, found.value, found.version) == (f"{prefix}{name}", b"1", version)
    assert (await keys.below(prefix)).entries == {found.key: found}
    await keys.delete(found.key, version=version)
    assert await keys.get(found.key) is None


@pytest.mark.scenario
async def test_writes_go_on_while_leaders_die_and_none_loses_against_itself() -> None:
    consul_binary()
    with ConsulServers() as servers:
        async with ConsulClient(tuple(servers.urls)) as client:
            keys = KeyValues(client)
            written = {}
            unknown = 0

            async def write(writer: int) -> None:
                nonlocal unknown
                while len(written) < enough:
                    key = f"elections/{writer}-{uuid.uuid4().hex}"
                    try:
                        written[key] = await keys.put(key, b"x", version=0)
                    except Unavailable:
                        unknown += 1
                        await asyncio.sleep(0.1)

            def more_than(count: int) -> Callable[[], bool]:
                return lambda: len(written) > count

            enough = 10**9
            writers = [asyncio.create_task(write(number)) for number in range(8)]
            for _ in range(2):
                await until(more_than(len(written) + 50), what="writes go on")
                dead = await asyncio.to_thread(servers.leader)
                dead.kill()
                await until(more_than(len(written) + 50), what="there is another leader")
                await asyncio.to_thread(dead.start)
            enough = 0
            await asyncio.gather(*writers)  # a Conflict would be raised here
            there = (await keys.below("elections/")).entries
            assert {key: there[key].version for key in written} == written


async def test_a_prefix_can_be_watched_before_it_has_any_key(keys: KeyValues, prefix: str) -> None:
    empty = await keys.below(prefix)
    assert (dict(empty.entries), empty.index >= 1, empty.fresh) == ({}, True, True)
    waiting = asyncio.create_task(keys.below(prefix, index=empty.index))
    await keys.put(f"{prefix}a", b"1")
    found = await waiting
    while not found.entries:  # a prefix without keys has the index of all keys
        found = await keys.below(prefix, index=found.index)
    assert [entry.value for entry in found.entries.values()] == [b"1"]


async def test_a_token_without_the_right_is_refused_a_write_and_shown_nothing(
    agent: ConsulAgent, prefix: str
) -> None:
    token = agent.new_token(f"blind-{uuid.uuid4().hex}", 'node_prefix "" { policy = "read" }')
    async with ConsulClient((agent.url,), token) as client:
        keys = KeyValues(client)
        with pytest.raises(Refused, match="key_prefix"):
            await keys.put(f"{prefix}a", b"1", version=0)
        assert (await keys.below(prefix)).entries == {}
        async with ConsulClient((agent.url,), agent.acl) as other:
            await KeyValues(other).put(f"{prefix}a", b"1", version=0)
        with pytest.raises(Refused, match="key_prefix read"):
            await keys.get(f"{prefix}a")


async def test_a_key_that_is_not_as_consul_writes_it_is_malformed() -> None:
    from nodegate.store.consul.keys import _parse_entries

    for value in ([{"Key": "a"}], [{"Key": "a", "Value": "%%", "ModifyIndex": 1}], [1], {"a": 1}):
        with pytest.raises(Malformed):
            _parse_entries(value)
