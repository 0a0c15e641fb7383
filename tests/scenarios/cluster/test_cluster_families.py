"""Each kind of cluster, and `nodegate join`, on hosts that lack IPv4, or on which one address family is dead."""

from __future__ import annotations

import asyncio
import re
from contextlib import AsyncExitStack
from pathlib import Path

import aiohttp
import pytest

from nodegate.base.net.addresses import host_port
from nodegate.haproxy.config.cluster.forwarding import CHECKS_BACKEND
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.socket import RuntimeSocket
from support import until
from support.cluster.consul import ConsulAgent
from support.cluster.kubernetes import ApiServer
from support.daemon.portal_rig import MailServer, submit
from support.gateway import QUICK, quick_lab
from support.hosts.families import CLIENTS, SERVICES, DualStack, GatewayInHost, Mode, dual_stack

pytestmark = [pytest.mark.scenario, pytest.mark.system]

OWNER = "you@example.org"
BALANCE = {"jsonrpc": "2.0", "id": 1, "method": "eth_getBalance", "params": ["0x" + "ab" * 20, "latest"]}
POOL = f'{QUICK}kind = "evm"\n'

CLUSTER = """
[registry]
{registry}

[cluster]
name = "{name}"
peers = "[::]:14268"
exchange = "[::]:14269"
secret_file = "secret"
"""

PORTAL = """
[mail]
server = "{services}:{mail}"
security = "none"

[portal]
listen = "[::]:9790"
approval = false
path = "/join"
public_url = "{page}"
networks = ["10.0.0.0/8", "2001:db8::/32"]
"""


async def registry_keys(kind: str, net: DualStack) -> str:
    """Start a registry's servers, and return the keys of `[registry]`, which reach it by name."""
    if kind == "consul":
        agent = net.stack.enter_context(ConsulAgent())
        return f'url = "consul://{SERVICES}:{await net.publish(agent.url)}"'
    cluster = net.stack.enter_context(ApiServer()).cluster()
    port = await net.publish(f"//127.0.0.1:{cluster.server.port}")
    return f'url = "{cluster.url}"\nkubeconfig = "{cluster.kubeconfig_for(f"{SERVICES}:{port}")}"'


async def status_at(gateway: GatewayInHost) -> int | None:
    try:
        async with aiohttp.ClientSession() as session, session.post(gateway.url, json=BALANCE) as response:
            return response.status
    except aiohttp.ClientError:
        return None


async def until_peered(gateway: GatewayInHost) -> None:
    """Wait until its HAProxy shares its tables with the other one, and can forward clients to it."""
    socket = RuntimeSocket(Paths(directory=gateway.state / "haproxy").runtime_socket)

    async def is_peered() -> bool:
        peers, checks = await socket.send(["show peers", f"show stat {CHECKS_BACKEND} 4 -1"])
        return bool(re.search(r"\(remote,active\).* last_status=ESTA", peers)) and ",UP," in checks

    await until(is_peered, what="the HAProxies are connected", every=0.3)


@pytest.mark.parametrize(
    ("kind", "mode"),
    [
        *(("consul", mode) for mode in Mode if mode is not Mode.IPV6_ONLY),
        *(("kubernetes", mode) for mode in (Mode.IPV6_ONLY, Mode.IPV6_SILENT)),
    ],
)
async def test_two_gateways_share_nodes_and_bans(tmp_path: Path, kind: str, mode: Mode) -> None:
    async with dual_stack(tmp_path, 2) as net, quick_lab() as lab, AsyncExitStack() as stack:
        net.limit(mode)
        registry = await registry_keys(kind, net)
        gateways = []
        for name, host in zip("ab", net.hosts, strict=True):
            toml = POOL + CLUSTER.format(registry=registry, name=name)
            toml += f'address = "{net.address_of(host)}"\n'
            gateways.append(await stack.enter_async_context(GatewayInHost(net, host, toml=toml)))
            (gateways[-1].home / "secret").write_text("which both have\n")
        await asyncio.gather(*(gateway.start() for gateway in gateways))
        a, b = gateways

        (node,) = await lab.start(1, "evm")
        await a.succeed("nodes", "add", f"http://{SERVICES}:{await net.publish(node.url)}", "--id", "n")
        for gateway in gateways:
            await gateway.until_serving("n")
            await until_peered(gateway)
            await gateway.until_status(
                lambda status: status["cluster"]["alive"] == 2 and not status["faults"], "has no faults"
            )
            assert await status_at(gateway) == 200
        assert host_port(net.address_of(b.host), CLIENTS) in await a.succeed("gateways")

        (client,) = (await a.api("GET", "/api/v1/clients"))["clients"]
        banned = await a.cli("clients", "ban", client["client"])
        assert banned.code == 0, banned
        assert "warning" not in banned.err

        async def is_banned() -> bool:
            return await status_at(b) != 200

        await until(is_banned, what="the other gateway has the ban")


@pytest.mark.parametrize("mode", list(Mode))
async def test_a_volunteer_joins_over_the_family_that_works(tmp_path: Path, mode: Mode) -> None:
    """With both families, the volunteer's router drops incoming IPv6 connections, as most do."""
    async with dual_stack(tmp_path, 2) as net, quick_lab() as lab:
        net.limit(mode)
        there, here = net.hosts
        if mode is Mode.DUAL_STACK:
            here.run("ip", "-6", "rule", "add", "sport", str(CLIENTS), "blackhole").check_returncode()
        mails = net.stack.enter_context(MailServer())
        page = f"http://{net.name_of(there)}:{CLIENTS}/join"
        mail_port = await net.publish(f"//127.0.0.1:{mails.port}")
        (node,) = await lab.start(1, "evm")
        own_node = (
            f'[[nodes]]\nid = "n"\nkind = "evm"\nurl = "http://{SERVICES}:{await net.publish(node.url)}"\n'
        )
        portal = PORTAL.format(services=SERVICES, mail=mail_port, page=page)
        async with (
            GatewayInHost(net, there, toml=POOL + portal) as pool,
            GatewayInHost(net, here, toml=POOL + own_node) as volunteer,
        ):
            await asyncio.gather(pool.start(), volunteer.start())
            await volunteer.until_serving("n")
            command = asyncio.create_task(volunteer.succeed("join", page, "--email", OWNER))
            mail = asyncio.create_task(mails.mail(OWNER, "Confirm"))
            await asyncio.wait((mail, command), return_when=asyncio.FIRST_COMPLETED)
            assert not command.done(), command.result()
            await submit(mail.result().link.replace(page, f"{pool.url}/join"))
            await command

            ((name, row),) = (await pool.nodes()).items()
            assert row["url"] == volunteer.url
            await pool.until_serving(name)
            assert await status_at(pool) == 200
            assert "Already a member" in (await volunteer.cli("join", page, "--email", OWNER)).err
            await volunteer.succeed("leave")
