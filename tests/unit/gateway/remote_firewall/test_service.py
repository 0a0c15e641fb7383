"""The two routes that nodes know, over a firewall in memory."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx
import pytest

from nodegate.common.settings import Settings
from nodegate.gateway.remote_firewall.service import RemoteFirewall, create_app
from nodegate.haproxy.runtime.tables import Ban
from support.daemon.daemon_double import T0, DaemonDouble, an_iri


@asynccontextmanager
async def connected(daemon: DaemonDouble, source: str) -> AsyncIterator[httpx.AsyncClient]:
    """A client at `source`, for which the gateway is 10.0.0.1."""
    app = create_app(RemoteFirewall(daemon.context()))
    transport = httpx.ASGITransport(app, client=(source, 50_000))
    async with httpx.AsyncClient(transport=transport, base_url="http://10.0.0.1:9781") as client:
        yield client


@pytest.fixture
def daemon() -> DaemonDouble:
    """A gateway with the node `n1`."""
    limits = {"max_blocks": 2, "max_ttl": 3600}
    daemon = DaemonDouble(settings=Settings.model_validate({"remote_firewall": limits}))
    daemon.add(an_iri("n1", url="http://10.0.0.5:9000"))
    return daemon


@pytest.fixture
async def node(daemon: DaemonDouble) -> AsyncIterator[httpx.AsyncClient]:
    async with connected(daemon, "10.0.0.5") as client:
        yield client


def block(*clients: str, ttl: int = 60) -> dict[str, object]:
    """What a node sends."""
    return {"addresses": [{"source_address": each, "destination_port": 9000, "ttl": ttl} for each in clients]}


async def test_a_client_that_a_node_blocks_is_banned_in_its_name_for_as_long_as_it_says(
    daemon: DaemonDouble, node: httpx.AsyncClient
) -> None:
    answer = await node.post("/block_addresses", json=block("203.0.113.5", "2001:db8::5"))
    assert (answer.status_code, answer.json()) == (
        201,
        {"blocked": ["203.0.113.5", "2001:db8::"], "spared": []},
    )
    bans = daemon.firewall.counts.bans
    assert [(ban.client, ban.until - T0, ban.node, ban.automatic) for ban in bans] == [
        ("203.0.113.5", 60, "n1", False),
        ("2001:db8::", 60, "n1", False),
    ]
    daemon.clock.forward(10)
    listed = (await node.get("/list_addresses")).json()["addresses"]
    assert listed[0] == {"source_address": "203.0.113.5", "destination_port": 14267, "ttl": 50}


async def test_a_node_never_shortens_a_ban(daemon: DaemonDouble, node: httpx.AsyncClient) -> None:
    await daemon.firewall.ban("203.0.113.5", 600)
    await node.post("/block_addresses", json=block("203.0.113.5", ttl=60))
    await node.post("/block_addresses", json=block("203.0.113.6", ttl=0))
    (ban,) = daemon.firewall.counts.bans
    assert (ban.until, ban.node) == (T0 + 600, None)
    await node.post("/block_addresses", json=block("203.0.113.5", ttl=2**64 - 1))
    (ban,) = daemon.firewall.counts.bans
    assert (ban.until, ban.node) == (T0 + 3600, None), (
        "it stays the operator's, so it still applies to API keys"
    )


async def test_a_node_that_tries_to_block_the_gateway_is_logged_once_and_blocks_nobody(
    daemon: DaemonDouble, node: httpx.AsyncClient, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING):
        for _ in range(3):
            answer = await node.post("/block_addresses", json=block("10.0.0.1"))
            # A refusal would make the node itself block the gateway.
            assert (answer.status_code, answer.json()["blocked"]) == (201, [])
    assert daemon.firewall.counts.bans == ()
    assert [record.getMessage() for record in caplog.records] == [
        "n1 wants to block 10.0.0.1, but it is a gateway; let the node find clients by `x-forwarded-for: 1`"
    ]


async def test_no_node_can_block_everybody(daemon: DaemonDouble, node: httpx.AsyncClient) -> None:
    for client in ("203.0.113.5", "203.0.113.6"):
        assert (await node.post("/block_addresses", json=block(client))).status_code == 201
    third = await node.post("/block_addresses", json=block("203.0.113.7"))
    assert (third.status_code, "max_blocks" in third.text) == (403, True)
    assert (await node.post("/block_addresses", json=block("203.0.113.6", ttl=90))).status_code == 201
    await daemon.firewall.unban("203.0.113.5")
    assert (await node.post("/block_addresses", json=block("203.0.113.7"))).status_code == 201


async def test_nor_by_many_requests_at_once(
    daemon: DaemonDouble, node: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    ban = daemon.firewall.ban

    async def slow(client: str, seconds: float, *, node: str | None = None) -> Ban:
        await asyncio.sleep(0)
        return await ban(client, seconds, node=node)

    monkeypatch.setattr(daemon.firewall, "ban", slow)
    posts = [node.post("/block_addresses", json=block(f"203.0.113.{number}")) for number in range(5)]
    assert sorted([answer.status_code for answer in await asyncio.gather(*posts)]) == [
        201,
        201,
        403,
        403,
        403,
    ]


async def test_unknown_senders_can_neither_block_clients_nor_list_the_blocked_ones(
    daemon: DaemonDouble,
) -> None:
    async with connected(daemon, "203.0.113.9") as outsider:
        refused = await outsider.post("/block_addresses", json=block("203.0.113.5"))
        assert (refused.status_code, "remote_firewall.networks" in refused.text) == (403, True)
        assert (await outsider.get("/list_addresses")).status_code == 403
    assert daemon.firewall.counts.bans == ()


@pytest.mark.parametrize(
    ("body", "status", "words"),
    [
        (
            json.dumps(block("203.0.113.5", "everybody")),
            422,
            "addresses[1].source_address: 'everybody' is not",
        ),
        (json.dumps(block("203.0.113.5", "0.0.0.0/0")), 422, "addresses[1].source_address"),
        (json.dumps(block("203.0.113.5", "::/0")), 422, "addresses[1].source_address"),
        (json.dumps(block("203.0.113.5", ttl=-1)), 422, "addresses[0].ttl"),
        ('{"addresses": [], "addresses": []}', 422, "twice"),
        ("{", 422, "not valid JSON"),
        ("{}", 422, "addresses"),
        (json.dumps(block("203.0.113.5")) + " " * 70_000, 413, "over 65536 bytes"),
    ],
)
async def test_an_invalid_list_of_clients_blocks_none_of_them(
    daemon: DaemonDouble, node: httpx.AsyncClient, body: str, status: int, words: str
) -> None:
    answer = await node.post("/block_addresses", content=body, headers={"Content-Type": "application/json"})
    assert answer.status_code == status
    assert words in answer.json()["error"]["message"]
    assert daemon.firewall.counts.bans == ()


async def test_a_node_gets_503_when_bans_are_unavailable(
    daemon: DaemonDouble, node: httpx.AsyncClient
) -> None:
    daemon.firewall.lost = "HAProxy does not answer"
    assert (await node.post("/block_addresses", json=block("203.0.113.5"))).status_code == 503
