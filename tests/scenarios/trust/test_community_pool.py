"""Follows docs/guides/community-pool.md with three gateways on a real Consul, without systemd, TLS and an SMTP login."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import aiohttp
import pytest
from aiohttp.test_utils import RawTestServer

from nodegate.cli.demo.mailbox import Mailbox, open_mailbox
from nodegate.cli.demo.public_pool import register
from nodegate.lab.process import LabNode
from support import free_port, until
from support.cluster.consul import ConsulAgent
from support.gateway import Gateway, quick_lab
from support.manual import Page
from support.nodes.volunteer import CLIENT, Volunteer
from support.shell import Operator

pytestmark = pytest.mark.scenario

GUIDE = Page.read("guides/community-pool.md")
PROBES = "[probe]\ninterval = 0.5\ntimeout = 5.0\n"


@pytest.fixture
async def gateways() -> AsyncIterator[list[Gateway]]:
    async with AsyncExitStack() as stack:
        consul = stack.enter_context(ConsulAgent())
        found = []
        for name in ("gw-1", "gw-2", "gw-3"):
            own_values = {
                "consul://127.0.0.1:8500": consul.url,
                'address = "192.0.2.11"': f'address = "127.0.0.1"\nname = "{name}"',
                "192.0.2.11:14268": f"127.0.0.1:{free_port()}",
            }
            (toml,) = GUIDE.section("Start three gateways").replace(own_values).blocks("toml")
            found.append(await stack.enter_async_context(Gateway(toml=PROBES + toml, start=False)))
        await asyncio.gather(*(gateway.start() for gateway in found))
        yield found


async def open_page(operator: Operator, mailbox: Mailbox) -> None:
    step = GUIDE.section("Open the registration page").replace(
        {
            "smtp.example.org:587": mailbox.address,
            'username = "pool"\npassword_file = "mail-password"': 'security = "none"',
            "127.0.0.1:9790": f"127.0.0.1:{free_port()}",
            "https://pool.example.org": operator.gateway.url,
            # The test's volunteer is on the loopback, and must get some of a few clients.
            "[portal]": '[portal]\nnetworks = ["127.0.0.0/8"]\nfirst_weight = 1.0',
        }
    )
    operator.configure(*step.blocks("toml"))
    reload, curl = step.commands()
    await operator.run(reload)
    assert "<form" in await operator.until_success(curl)


async def admit(operator: Operator, gateways: list[Gateway]) -> str:
    """Returns the id of the approved node."""
    *_, waiting, approve, curl = GUIDE.section("Admit volunteers").commands()
    (registration,) = re.findall(r"\b[0-9a-f]{16}\b", await operator.run(waiting))
    await operator.run(approve.replace("5f0c1d2e3a4b5c6d", registration))
    (row,) = (await operator.gateway.api("GET", "/api/v1/registrations"))["registrations"]
    for gateway in gateways:
        await gateway.until_serving("own-1", "own-2", row["node"])
        await operator.until_output(curl.replace("https://rpc.example.org", gateway.url), '"result"')
    return str(row["node"])


async def lie_until_suspended(volunteer: Volunteer, name: str, gateway: Gateway) -> None:
    height = (await gateway.nodes())["own-1"]["height"] - 5
    call = {"jsonrpc": "2.0", "id": 1, "method": "iota_getCheckpoint", "params": [str(height)]}
    headers = {**CLIENT, "Content-Type": "application/json", "Cache-Control": "no-cache"}
    volunteer.falsify = lambda text: re.sub(r'("timestampMs":\D*)', r"\g<1>7", text)
    async with gateway.load(
        bodies=(json.dumps(call).encode(),), headers=headers, connections=60, expect=b"result"
    ):
        await gateway.until_node(name, lambda row: row["suspended"], "is suspended")


async def test_a_volunteer_serves_on_three_gateways_until_any_of_them_catches_a_lie(
    gateways: list[Gateway],
) -> None:
    operator = Operator(gateways[0])
    async with quick_lab() as lab, open_mailbox() as mailbox, aiohttp.ClientSession() as session:
        one, two, hidden = [await lab.add(kind="rebased") for _ in range(3)]
        own_nodes = {"http://192.0.2.21:9000": one.url, "http://192.0.2.22:9000": two.url}
        *add, members = GUIDE.section("Start three gateways").replace(own_nodes).commands()
        await operator.run(*add)
        await operator.until_output(members, re.compile("gw-1.*gw-2.*gw-3", re.DOTALL), may_fail=True)
        await open_page(operator, mailbox)

        volunteer = Volunteer("volunteer", "rebased", hidden.url, session)
        async with RawTestServer(volunteer.handle) as server:
            node = LabNode(id=volunteer.id, url=f"http://127.0.0.1:{server.port}", kind=volunteer.kind)
            await register(f"{operator.gateway.url}/join", node, mailbox)
            name = await admit(operator, gateways)

            await lie_until_suspended(volunteer, name, gateways[2])
            for gateway in gateways:
                await gateway.until_node(
                    name, lambda row: row["suspended"] and not row["serving"], "is suspended"
                )
            show, serve, ban = GUIDE.section("Decide whom to trust").replace({"NODE": name}).commands()
            assert "result.timestampMs" in await operator.run(show)

            async def serves_again() -> object:
                await operator.run(serve)  # repeated, because the audit of an earlier lie may end late
                return (await gateways[1].nodes())[name]["serving"]

            await until(serves_again, what="the suspension is lifted", every=1.0)
            await operator.run(ban.replace("OWNER", (await gateways[0].nodes())[name]["owner"]))

            async def is_removed() -> bool:
                return name not in await gateways[2].nodes()

            await until(is_removed, what="the banned owner's node is removed")
