"""A gateway and its commands on hosts that lack IPv4 or IPv6, or on which one of them is dead."""

from __future__ import annotations

import json
import re
import sys
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nodegate.base.net.addresses import host_port, is_ipv6
from nodegate.cli.shared.client import TIMEOUT
from nodegate.lab.lab import Lab
from support import until
from support.daemon.portal_rig import MailServer
from support.gateway import QUICK, quick_lab
from support.hosts.families import ADMIN, CLIENTS, SERVICES, DualStack, GatewayInHost, Mode, dual_stack

pytestmark = [pytest.mark.scenario, pytest.mark.system]

LIMITED = [mode for mode in Mode if mode is not Mode.DUAL_STACK]
DOCKERFILE = (Path(__file__).parents[3] / "Dockerfile").read_text()
BALANCE = {"jsonrpc": "2.0", "id": 1, "method": "eth_getBalance", "params": ["0x" + "ab" * 20, "latest"]}
SUBSCRIBE = {"jsonrpc": "2.0", "id": 1, "method": "eth_subscribe", "params": ["newHeads"]}
SERVED = "served"

ALERTS = """
[mail]
server = "{services}:{mail}"
security = "none"

[alerts.channels.mail]
kind = "email"
to = ["ops@example.org"]

[alerts.channels.hook]
kind = "webhook"
url = "http://{services}:{hook}/"
"""


@dataclass
class Site:
    """One host, and a lab beyond it."""

    net: DualStack
    lab: Lab

    async def node(self, kind: str = "evm") -> str:
        """The URL of a new node, by a name with both families."""
        (node,) = await self.lab.start(1, kind)
        return f"http://{SERVICES}:{await self.net.publish(node.url)}"

    async def gateway(self, **options: Any) -> GatewayInHost:
        toml = f'{QUICK}[[nodes]]\nid = "n"\nkind = "evm"\nurl = "{await self.node()}"\n'
        return GatewayInHost(self.net, self.net.hosts[0], toml=toml, **options)


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    async with dual_stack(tmp_path) as net, quick_lab() as lab:
        yield Site(net, lab)


async def call(address: str, source: str | None = None) -> str:
    """The outcome of a call to the gateway at `address`: `SERVED`, the refusing rule, or the error's name."""
    connector = aiohttp.TCPConnector(local_addr=(source, 0) if source else None)
    try:
        async with (
            aiohttp.ClientSession(connector=connector) as session,
            session.post(f"http://{host_port(address, CLIENTS)}", json=BALANCE) as response,
        ):
            return SERVED if "result" in await response.json() else response.headers["X-Nodegate-Rule"]
    except aiohttp.ClientConnectorError:
        return "no connection"


async def until_served(address: str) -> None:
    async def is_served() -> bool:
        return await call(address) == SERVED

    await until(is_served, what=f"calls to {address} are served", every=0.2)


@pytest.mark.parametrize("mode", LIMITED)
async def test_the_file_of_init_serves_and_the_commands_work(site: Site, mode: Mode) -> None:
    net = site.net
    net.limit(mode)
    (host,) = net.hosts
    first, second = await site.node(), await site.node()
    for url in (first, await site.node("rebased-grpc")):
        checked = await net.run(host, "check", url)
        assert checked.code == 0, checked

    webhooks = []

    async def accept(request: web.BaseRequest) -> web.Response:
        webhooks.append(await request.json())
        return web.Response()

    with MailServer() as mails:
        async with RawTestServer(accept) as hook, GatewayInHost(net, host) as gateway:
            written = await net.run(host, "init", str(gateway.config), "--force", "--node", first)
            assert written.code == 0, written
            ports = {
                "mail": await net.publish(f"//127.0.0.1:{mails.port}"),
                "hook": await net.publish(str(hook.make_url("/"))),
            }
            gateway.config.write_text(gateway.config.read_text() + ALERTS.format(services=SERVICES, **ports))
            gateway.options = ()
            await gateway.start(ready=False)
            await until_served(net.address_of(host))

            async with aiohttp.ClientSession() as session, session.ws_connect(gateway.url) as socket:
                await socket.send_json(SUBSCRIBE)
                assert "result" in await socket.receive_json()
                assert (await socket.receive_json())["method"] == "eth_subscription"

            await gateway.succeed("nodes", "add", second, "--wait")
            nodes = json.loads(await gateway.succeed("nodes", "list", "--json"))["nodes"]
            assert [is_ipv6(node["address"]) for node in nodes] == [not mode.has_ipv4] * 2
            await gateway.succeed("alerts", "test")
            assert mails.mails
            assert webhooks
            for command in ("reload", "status", "down"):
                await gateway.succeed(command)


@pytest.mark.parametrize("mode", [Mode.IPV6_SILENT, Mode.IPV4_SILENT])
async def test_a_command_reaches_a_remote_gateway_by_name_within_its_timeout(
    tmp_path: Path, mode: Mode
) -> None:
    async with dual_stack(tmp_path, 2) as net:
        net.limit(mode)
        here, there = net.hosts
        async with GatewayInHost(net, there) as gateway:
            await gateway.start()
            token = (gateway.state / "token").read_text().strip()
            began = time.monotonic()
            said = await net.run(
                here, "nodes", "list", f"--admin={net.name_of(there)}:{ADMIN}", f"--token={token}"
            )
            assert said.code == 0, said
            assert time.monotonic() - began < TIMEOUT


async def test_a_node_changes_its_family_when_that_in_use_dies(site: Site) -> None:
    net = site.net
    async with await site.gateway() as gateway:
        await gateway.start()
        await gateway.until_serving("n")
        assert is_ipv6((await gateway.nodes())["n"]["address"])
        net.limit(Mode.IPV6_SILENT)
        await gateway.until_node("n", lambda row: row["address"] == net.net.address, "is reached over IPv4")
        await until_served(net.hosts[0].address)
        assert " is down" not in gateway.log


async def test_limits_and_bans_follow_each_clients_own_address_on_one_listener(site: Site) -> None:
    net = site.net
    (host,) = net.hosts
    greedy, housemate, neighbour = "2001:db8:0:1::1", "2001:db8:0:1::2", "2001:db8:0:2::1"
    for address in (greedy, housemate, neighbour):
        net.add_client(address)
    ipv6 = net.ipv6_of(host)
    policy = 'kind = "evm"\n[client]\nlocal = []\n[methods.eth_getBalance]\nrate = {per_1m = 5}\n'
    async with await site.gateway(policy=policy) as gateway:
        await gateway.start()
        await gateway.until_serving("n")

        async def is_limited() -> bool:
            return await call(ipv6, greedy) == "rate"

        await until(is_limited, what="the limit is reached", every=0)
        assert "rate" in [await call(ipv6, housemate) for _ in range(3)]
        assert [await call(ipv6, neighbour), await call(host.address)] == [SERVED, SERVED]

        await gateway.succeed("clients", "ban", net.net.address)
        assert await call(host.address) != SERVED
        assert await call(ipv6, neighbour) == SERVED
        await gateway.succeed("clients", "unban", net.net.address)
        await gateway.succeed("clients", "ban", neighbour)
        assert await call(ipv6, neighbour) != SERVED
        assert await call(host.address) == SERVED
        log = gateway.state / "access.log"
        await until(lambda: f'"{net.net.address}"' in log.read_text(), what="the IPv4 client is logged")
        assert "::ffff:" not in log.read_text()


async def test_init_serves_both_families_where_the_kernel_separates_them(site: Site) -> None:
    net = site.net
    (host,) = net.hosts
    net.set_ipv6(host, "bindv6only")
    async with GatewayInHost(net, host) as gateway:
        await net.run(host, "init", str(gateway.config), "--force", "--node", await site.node())
        gateway.options = ()
        await gateway.start(ready=False)
        await until_served(host.address)
        await until_served(net.ipv6_of(host))


@pytest.mark.parametrize("mode", [Mode.DUAL_STACK, Mode.IPV6_ONLY, Mode.NO_IPV4_LOOPBACK, Mode.IPV6_DISABLED])
async def test_the_images_command_opens_ipv6_only_without_ipv4(site: Site, mode: Mode) -> None:
    health_check, (_, *options) = map(json.loads, re.findall(r"(?m)^(?:HEALTHCHECK )?CMD (.*)", DOCKERFILE))
    net = site.net
    net.limit(mode)
    (host,) = net.hosts
    async with await site.gateway() as gateway:
        gateway.options = tuple(options)
        await gateway.start()
        await until_served(net.address_of(host))
        checked = await net.run_program(host, sys.executable, *health_check[1:])
        assert checked.code == 0, checked
        if mode is Mode.DUAL_STACK:
            assert await call(net.ipv6_of(host)) == "no connection"
            gateway.reach_at(net.ipv6_of(host))
            assert await gateway.readyz() is None
