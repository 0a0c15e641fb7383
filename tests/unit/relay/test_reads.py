"""Which server gets a call of the relay's own."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from aiohttp import web

from nodegate.haproxy.contract.headers import ANSWERED, NODE, SERVER
from nodegate.relay.members import Members
from nodegate.relay.reads import NodeClient
from support import TEST_TIMEOUT


@dataclass
class Haproxy:
    """Each server returns its name. Calls for one that is `missing`, or for none, go to "other"."""

    reads: NodeClient
    missing: set[str] = field(default_factory=set)

    def publish(self, names: str, backups: str = "") -> None:
        members = Members(servers={name: name for name in names}, backups=frozenset(backups))
        self.reads.members = lambda: members

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        wanted = request.headers.get(SERVER, "other")
        server = "other" if wanted in self.missing else wanted
        return web.json_response({"result": server}, headers={NODE: server, ANSWERED: f"1 {server}"})

    async def turns(self, count: int) -> list[str]:
        return [(await self.reads.call("m", [], turn))[1] for turn in range(count)]

    async def survey(self, nodes: int, without: int | None = None) -> list[str]:
        return sorted(await self.reads.survey("m", [], nodes=nodes, timeout=TEST_TIMEOUT, without=without))


@pytest.fixture
async def haproxy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Haproxy]:
    monkeypatch.chdir(tmp_path)  # keeps the socket's path short
    haproxy = Haproxy(NodeClient("main", Path("reads")))
    loop = asyncio.get_running_loop()
    async with await loop.create_unix_server(web.Server(haproxy.handle), "reads"), haproxy.reads.session:
        yield haproxy


async def test_turns_reach_each_server_and_a_standby_only_without_others(haproxy: Haproxy) -> None:
    haproxy.publish("abcs", backups="s")
    assert await haproxy.turns(4) == list("abca")
    haproxy.publish("s", backups="s")
    assert await haproxy.turns(2) == list("ss")


async def test_a_turn_accepts_a_failover_but_a_name_does_not(haproxy: Haproxy) -> None:
    assert await haproxy.turns(1) == ["other"]  # nothing is published yet
    haproxy.publish("ab")
    haproxy.missing = {"a"}
    assert await haproxy.turns(2) == ["other", "b"]
    for once in (False, True):
        assert await haproxy.reads.send(b"{}", "a", once=once) == ("", b"")


async def test_a_survey_counts_each_node_once(haproxy: Haproxy) -> None:
    haproxy.publish("abc")
    assert await haproxy.survey(5) == list("abc")
    assert await haproxy.survey(5, without=1) == list("ac")
    haproxy.missing = {"a", "b"}
    assert await haproxy.survey(5) == ["c", "other"]
    haproxy.publish("a")
    assert await haproxy.survey(1, without=0) == []
