"""One name for two gateways: gdnsd sends each client to the nearest one, and to the other one when that has died."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from mmdb_writer import MMDBWriter
from netaddr import IPSet

from nodegate.lab.lab import Lab
from support import free_port, until, until_sync
from support.cluster.consul import ConsulAgent, consul_binary
from support.gateway import QUICK, Gateway, run

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.skipif(
        shutil.which("gdnsd") is None or shutil.which("dig") is None,
        reason="needs the Debian packages gdnsd and bind9-dnsutils",
    ),
]

HOST = "api.example.org"
BERLIN = "203.0.113.0/24"
BOSTON = "198.51.100.0/24"
OFFICE = "10.2.0.0/16"
UNKNOWN = "192.0.2.0/24"
FRANKFURT = "127.0.0.2"
VIRGINIA = "127.0.0.3"


def places(path: Path) -> Path:
    """A database that knows two cities."""
    writer = MMDBWriter(ip_version=6, ipv4_compatible=True, database_type="GeoLite2-City")
    for network, latitude, longitude in ((BERLIN, 52.5, 13.4), (BOSTON, 42.4, -71.1)):
        writer.insert_network(IPSet([network]), {"location": {"latitude": latitude, "longitude": longitude}})
    writer.to_db_file(str(path))
    return path


@asynccontextmanager
async def gdnsd(home: Path) -> AsyncIterator[None]:
    """The server with its configuration in `home`, which keeps its files there, too."""
    config = home / "config"
    own = f"options => {{ run_dir => {home}/run, state_dir => {home}/state,"
    config.write_text(config.read_text().replace("options => {", own))
    with (home / "log").open("w") as log:
        process = await asyncio.create_subprocess_exec("gdnsd", "-c", home, "start", stderr=log)
    try:
        yield
    finally:
        process.terminate()
        await process.wait()
        print((home / "log").read_text())


async def test_clients_get_the_nearest_gateway_that_serves(tmp_path: Path) -> None:
    port = free_port()
    health = free_port()

    async def dig(network: str) -> str:
        process = await asyncio.create_subprocess_exec(
            "dig",
            "+short",
            "+time=3",
            "+tries=1",
            f"+subnet={network}",
            "-p",
            str(port),
            "@127.0.0.1",
            HOST,
            stdout=asyncio.subprocess.PIPE,
        )
        said, _ = await process.communicate()
        return said.decode().strip() if process.returncode == 0 else ""  # it prints its errors there, too

    def gateway(lab: Lab, address: str) -> Gateway:
        return Gateway(lab.nodes, toml=f'[gateway]\nhealth = "{address}:{health}"\n{QUICK}')

    async with Lab() as lab:
        await lab.start(1)
        async with gateway(lab, FRANKFURT) as near, gateway(lab, VIRGINIA) as far:
            await near.until_serving(lab.nodes[0].id)
            await far.until_serving(lab.nodes[0].id)
            rendered = await run(
                "render",
                "dns",
                "--host",
                HOST,
                "--nameserver",
                "ns1.example.org",
                "--gateway",
                f"frankfurt={FRANKFURT}@50.1,8.7",
                "--gateway",
                f"virginia={VIRGINIA}@39.0,-77.5",
                "--network",
                f"{OFFICE}=virginia",
                "--database",
                str(places(tmp_path / "places.mmdb")),
                "--health-port",
                str(health),
                "--listen",
                f"127.0.0.1:{port}",
                "--output",
                str(tmp_path),
            )
            assert rendered.code == 0, rendered.err
            nearest = {BERLIN: FRANKFURT, BOSTON: VIRGINIA, OFFICE: VIRGINIA, UNKNOWN: FRANKFURT}
            async with gdnsd(tmp_path):

                async def led() -> bool:
                    return {network: await dig(network) for network in nearest} == nearest

                # A gateway that was slow in gdnsd's first check is listed after a few successful ones.
                await until(led, what="each client gets the nearest gateway")
                await near.down()

                async def moved() -> bool:
                    return await dig(BERLIN) == VIRGINIA

                await until(moved, what="clients of the dead gateway get the other one")
                assert await until(lambda: dig(BOSTON), what="gdnsd answers") == VIRGINIA


def test_consul_names_the_gateways_of_another_datacenter_when_there_are_none_here() -> None:
    """By the query that the manual has."""
    page = Path(__file__).parents[3] / "docs" / "guides/geodns.md"
    query = json.loads(page.read_text().partition("--data '")[2].partition("'")[0])
    consul_binary()
    with ConsulAgent(config={"datacenter": "eu"}) as eu, ConsulAgent(config={"datacenter": "us"}) as us:
        us.put(f"/v1/agent/join/127.0.0.1:{eu.ports.serf_wan}?wan=1")
        us.register("nodegate", Address=VIRGINIA, Port=14267)
        eu.call("POST", "/v1/query", query)

        def named() -> str:
            asked = ("dig", "+short", "-p", str(eu.ports.dns), "@127.0.0.1", "gateway.query.consul")
            return subprocess.run(asked, capture_output=True, text=True, check=False).stdout.strip()

        until_sync(lambda: named() == VIRGINIA, what="the other datacenter's gateway is named")
        eu.register("nodegate", Address=FRANKFURT, Port=14267)
        until_sync(lambda: named() == FRANKFURT, what="the own one is named")
