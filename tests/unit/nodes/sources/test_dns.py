"""Nodes from the addresses of a name."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import pytest

from nodegate.errors import Unavailable
from nodegate.nodes.sources import dns
from nodegate.nodes.sources.dns import DnsSource, SrvSource
from nodegate.settings.registry import SourceSettings
from support.cluster.listings import NameServer, name_server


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


async def test_each_address_is_a_node_and_survives_a_response_without_it(
    answers: list[tuple[str, ...]],
) -> None:
    answers += [("192.0.2.2", "2001:db8::1"), ("192.0.2.1",)]
    async with aclosing(source("/rpc").lists()) as lists:
        two = [{"url": "http://192.0.2.2:8545/rpc"}, {"url": "http://[2001:db8::1]:8545/rpc"}]
        assert await anext(lists) == two
        assert await anext(lists) == [{"url": "http://192.0.2.1:8545/rpc"}, *two]
        with pytest.raises(Unavailable, match=r"example\.org does not resolve"):
            await anext(lists)


async def test_an_address_is_removed_when_it_is_absent_for_long(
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
            {"id": "spare.example-9545", "url": "http://[2001:db8::3]:9545", "tier": 2, "weight": 100},
        ]
    async with aclosing(srv(names, tls=True).lists()) as lists:
        first = (await anext(lists))[0]
    assert (first["url"], first["address"]) == ("https://geth-0.example:8545", "192.0.2.1")


async def test_weights_count_within_a_priority_and_none_becomes_zero(names: NameServer) -> None:
    names.records["rpc.example.", "SRV"] = [
        "1 60 1 geth-0.example.",
        "1 0 1 geth-1.example.",
        "2 0 1 spare.example.",
    ]
    async with aclosing(srv(names).lists()) as lists:
        assert [(node["tier"], node["weight"]) for node in await anext(lists)] == [(1, 100), (1, 1), (2, 100)]


async def test_a_target_without_an_address_hides_no_other(names: NameServer) -> None:
    del names.records["geth-0.example.", "A"]
    async with aclosing(srv(names).lists()) as lists:
        gone, *others = await anext(lists)
    assert str(gone["fault"]).startswith("the name geth-0.example has no address")
    assert [node["url"] for node in others] == ["http://192.0.2.2:8545", "http://[2001:db8::3]:9545"]


async def test_a_dual_stack_target_falls_back_to_the_address_that_accepts_connections(
    names: NameServer,
) -> None:
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        names.records = {
            ("rpc.example.", "SRV"): [f"1 1 {port} both.example."],
            ("both.example.", "A"): ["127.0.0.1"],
            ("both.example.", "AAAA"): ["::1"],
        }
        async with aclosing(srv(names).lists()) as lists:
            assert [node["url"] for node in await anext(lists)] == [f"http://127.0.0.1:{port}"]


async def test_a_failed_lookup_does_not_end_the_grace_period(answers: list[tuple[str, ...]]) -> None:
    answers.append(("192.0.2.1", "192.0.2.2"))
    dns_source = source()
    async with aclosing(dns_source.lists()) as lists:
        both = await anext(lists)
        with pytest.raises(Unavailable):
            await anext(lists)
    answers.append(("192.0.2.1",))
    async with aclosing(dns_source.lists()) as lists:
        assert await anext(lists) == both


async def test_a_name_without_srv_records_is_an_error_and_not_an_empty_list(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dns, "LOOKUP_INTERVAL", 0.0)
    async with aclosing(srv(names).lists()) as lists:
        await anext(lists)
        names.records.clear()
        with pytest.raises(Unavailable, match=r"the name rpc\.example has no SRV records"):
            await anext(lists)


async def test_with_tls_nodes_are_addressed_by_their_host_name(answers: list[tuple[str, ...]]) -> None:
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
