"""Nodes from the addresses of a name."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import pytest

from nodegate.common.errors import Unavailable
from nodegate.common.settings import SourceSettings
from nodegate.nodes.sources import dns
from nodegate.nodes.sources.dns import DnsSource, SrvSource
from support.listings import NameServer, name_server


@pytest.fixture
def answers(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, ...]]:
    """What the resolver says next; nothing: there is no such name."""
    answers: list[tuple[str, ...]] = []

    async def resolve(_: str) -> tuple[str, ...]:
        if not answers:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return answers.pop(0)

    monkeypatch.setattr(dns, "resolve", resolve)
    monkeypatch.setattr(dns, "LOOKUP_INTERVAL", 0.0)
    return answers


def source(path: str = "", **options: object) -> DnsSource:
    return DnsSource(SourceSettings(url=f"dns://example.org:8545{path}", kind="evm", **options))


async def test_each_address_is_a_node_and_outlives_an_answer_without_it(
    answers: list[tuple[str, ...]],
) -> None:
    answers += [("192.0.2.2", "2001:db8::1"), ("192.0.2.1",)]
    async with aclosing(source("/rpc").lists()) as lists:
        two = [{"url": "http://192.0.2.2:8545/rpc"}, {"url": "http://[2001:db8::1]:8545/rpc"}]
        assert await anext(lists) == two
        assert await anext(lists) == [{"url": "http://192.0.2.1:8545/rpc"}, *two]
        with pytest.raises(Unavailable, match=r"example\.org does not resolve"):
            await anext(lists)


async def test_an_address_goes_when_no_answer_has_it_for_long(
    answers: list[tuple[str, ...]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dns, "LINGER_SECONDS", 0.0)
    answers += [("192.0.2.2",), ("192.0.2.1",)]
    async with aclosing(source().lists()) as lists:
        await anext(lists)
        assert await anext(lists) == [{"url": "http://192.0.2.1:8545"}]


@pytest.fixture
async def names() -> AsyncIterator[NameServer]:
    async with name_server() as names:
        yield names


def srv(names: NameServer, **options: object) -> SrvSource:
    settings = SourceSettings(url="dns+srv://rpc.example", server=f"127.0.0.1:{names.port}", **options)
    return SrvSource(settings)


async def test_each_srv_record_is_a_node_and_worse_priorities_are_further_tiers(names: NameServer) -> None:
    async with aclosing(srv(names).lists()) as lists:
        assert await anext(lists) == [
            {"id": "geth-0.example-8545", "url": "http://192.0.2.1:8545", "tier": 1, "weight": 100},
            {"id": "geth-1.example-8545", "url": "http://192.0.2.2:8545", "tier": 1, "weight": 100},
            {"id": "spare.example-9545", "url": "http://[2001:db8::3]:9545", "tier": 2, "weight": 20},
        ]
    async with aclosing(srv(names, tls=True).lists()) as lists:
        first = (await anext(lists))[0]
    assert (first["url"], first["address"]) == ("https://geth-0.example:8545", "192.0.2.1")


async def test_a_name_without_srv_records_is_no_empty_list(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dns, "LOOKUP_INTERVAL", 0.0)
    async with aclosing(srv(names).lists()) as lists:
        await anext(lists)
        names.records.clear()
        with pytest.raises(Unavailable, match=r"the name rpc\.example has no SRV records"):
            await anext(lists)


async def test_with_tls_nodes_are_asked_under_their_name(answers: list[tuple[str, ...]]) -> None:
    answers.append(("192.0.2.1",))
    async with aclosing(source(tls=True).lists()) as lists:
        (node,) = await anext(lists)
    assert node == {"id": "192.0.2.1-8545", "url": "https://example.org:8545", "address": "192.0.2.1"}


@pytest.mark.parametrize(
    ("kind", "url", "options", "words"),
    [
        (DnsSource, "dns://name:1", {"tls": "yes"}, "`tls` must be true or false"),
        (DnsSource, "dns://name", {}, "write dns://NAME:PORT"),
        (SrvSource, "dns+srv://name:1", {}, "the records have the ports"),
        (SrvSource, "dns+srv://name", {"server": "ns.example:53"}, "address and port of a name server"),
        (SrvSource, "dns+srv://name", {"server": "192.0.2.1:dns"}, "address and port of a name server"),
    ],
)
def test_settings_that_name_no_records_are_explained(
    kind: type[DnsSource], url: str, options: dict[str, Any], words: str
) -> None:
    with pytest.raises(ValueError, match=words):
        kind(SourceSettings(url=url, **options))
