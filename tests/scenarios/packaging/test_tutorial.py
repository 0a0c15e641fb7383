"""Follows the tutorial, then the HTTPS and backup guides, on a fresh Debian 13 with systemd.

certbot is real, and Pebble stands in for Let's Encrypt. The nodes are geth if it is installed, and otherwise simulated.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
from pathlib import Path

import pytest

from support import TEST_TIMEOUT, until_sync
from support.gateway import Said
from support.hosts import hostimage, hostlab, netlab
from support.hosts.acme import AcmeServer
from support.hosts.provisionbed import LARGE
from support.hosts.wayout import way_out
from support.manual import Page
from support.nodes import geth
from support.packages.checkout import bring_checkout
from support.shell import HostShell

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(1800)]

TUTORIAL = Page.read("tutorial.md")
NODES = ("192.0.2.1", "192.0.2.2")
"""The tutorial's addresses, which the test adds to the loopback interface of the host's own network namespace."""
NAME = "rpc.example.org"
SECOND_NAME = "second.example.org"
CONFIG = "/etc/nodegate/nodegate.toml"
RESULT = '"result":"0x'
BOTH_UP = re.compile(r"(?s) up .* up ")


class Server(HostShell):
    """The reader's server."""

    def _succeeded(self, result: Said) -> bool:
        # `install` ends with the status, and exits with 1 if a busy machine has delayed the probes.
        return result.code == 0 or f"run, with {CONFIG}" in result.err

    def replace_gateway_table(self, table: str) -> None:
        """Edit the file in place, as sudoedit does."""
        text = re.sub(r"\[gateway\]\n(?:.+\n)*", table, self.host.must("cat", CONFIG), count=1)
        self.host.must("tee", CONFIG, text=text)

    def certificate(self) -> str:
        return ssl.get_server_certificate((self.host.address, 443), timeout=TEST_TIMEOUT)


async def test_tutorial_https_and_backup(tmp_path: Path) -> None:
    if missing := [name for name in ("pebble", "socat") if not shutil.which(name)]:
        pytest.skip(f"needs {missing}: see scripts/setup")
    with (
        netlab.network(2) as net,
        way_out(net.address) as way,
        hostlab.host(net.hosts[0], tmp_path, suite=hostimage.NEXT, more=LARGE) as host,
    ):
        way.show(host.root)
        bring_checkout(host)
        server = Server(host)
        await server.run(*TUTORIAL.section("Install nodegate").commands())
        acme = AcmeServer(net.hosts[1], tmp_path, names_at=host.address)
        acme.start()
        acme.be_asked_by(host)
        acme.be_trusted_by(host)
        host.must("sh", "-c", f"echo {host.address} {NAME} {SECOND_NAME} >> /etc/hosts")

        first_node, _ = start_nodes(host.net, tmp_path)
        await follow_tutorial(server, first_node)
        request = await follow_https_guide(server)
        await follow_backup_guide(server, request)


def start_nodes(net: netlab.Host, folder: Path) -> list[subprocess.Popen[bytes]]:
    """Start a process that serves JSON-RPC on port 8545 of each of `NODES`."""
    commands = geth_commands(net, folder) if geth.BINARY else lab_commands(net)
    processes = []
    for address, command in zip(NODES, commands, strict=True):
        assert net.run("ip", "address", "add", f"{address}/32", "dev", "lo").returncode == 0
        processes.append(net.spawn(*command, log=folder / f"{address}.log"))
    urls = [f"http://{address}:8545" for address in NODES]
    until_sync(
        lambda: all(net.run("curl", "--silent", "--noproxy", "*", url).returncode == 0 for url in urls),
        what="the nodes respond",
        every=0.5,
    )
    return processes


def geth_commands(net: netlab.Host, folder: Path) -> list[list[str]]:
    """The tutorial's command line, on copies of one development chain. Without a block, geth reports that it is syncing."""
    assert geth.BINARY is not None
    (documented,) = TUTORIAL.section("Enable JSON-RPC on the nodes").commands()
    development = (geth.BINARY, "--dev", "--ipcdisable", "--authrpc.port=0")
    mine = "eth.sendTransaction({from: eth.accounts[0], to: eth.accounts[0]}); while (!eth.blockNumber) admin.sleep(0.1)"
    assert net.run(*development, f"--datadir={folder / 'chain'}", "--exec", mine, "console").returncode == 0
    commands = []
    for address in NODES:
        data = shutil.copytree(folder / "chain", folder / address)
        _, *options = shlex.split(documented.replace(NODES[0], address))
        commands.append([*development, f"--datadir={data}", *options])
    return commands


def lab_commands(net: netlab.Host) -> list[list[str]]:
    """Port forwarders to simulated nodes, which listen only on 127.0.0.1."""
    net.spawn(sys.executable, "-m", "nodegate", "lab", "nodes", "--kind=evm", "--count=2", "--base-port=9545")
    return [
        ["socat", f"TCP-LISTEN:8545,bind={address},fork,reuseaddr", f"TCP:127.0.0.1:{port}"]
        for port, address in enumerate(NODES, start=9545)
    ]


async def follow_tutorial(server: Server, first_node: subprocess.Popen[bytes]) -> None:
    *start, list_nodes = TUTORIAL.section("Start the gateway").commands()
    await server.run(*start)
    await server.until_output(list_nodes, BOTH_UP, may_fail=True)

    request, dangerous = TUTORIAL.section("Send a request").commands()
    assert re.search(rf"(?s)x-nodegate-node: node-.*{RESULT}", await server.run(request))
    assert json.loads(await server.run(dangerous))["error"]["code"] == -32601

    *configure, https_request = TUTORIAL.section("Turn on HTTPS").commands()
    os.killpg(first_node.pid, signal.SIGKILL)
    assert RESULT in await server.run(f"{request} -H 'Cache-Control: no-cache'")
    await server.until_output(
        *TUTORIAL.section("Test failover").commands(), re.compile(rf"{NODES[0]}-8545 .* down "), may_fail=True
    )
    first_node.wait()
    server.host.net.spawn(*first_node.args[4:])  # without `ip netns exec NAME`
    await server.until_output(list_nodes, BOTH_UP, may_fail=True)

    server.replace_gateway_table(*TUTORIAL.blocks("toml"))
    await server.run(*configure)
    await server.until_output(https_request, RESULT, may_fail=True)


async def follow_https_guide(server: Server) -> str:
    """Start again from a service without HTTPS. Returns the command that verifies the result."""
    server.host.must("rm", "/etc/nodegate/certificate.pem")
    await server.run(
        "sudo certbot delete --non-interactive --cert-name " + NAME,
        "sudo nodegate install nodegate.toml --force",
    )
    page = Page.read("guides/https.md").replace({NAME: SECOND_NAME})
    steps = page.section("Get a certificate")
    *configure, request = steps.commands()
    server.replace_gateway_table(*steps.blocks("toml"))
    await server.run(*configure)
    await server.until_output(request, RESULT, may_fail=True)
    assert RESULT in await server.run(request.replace("https:", "http:"))

    issued = server.certificate()
    await server.run(*page.section("Renewal").commands())
    until_sync(lambda: server.certificate() != issued, what="the renewed certificate is served", every=0.5)
    assert server.host.must("stat", "--format=%U %a", "/etc/nodegate/certificate.pem") == "nodegate 600\n"

    (install_own,) = page.section("Use your own certificate").commands()
    archive = f"/etc/letsencrypt/archive/{SECOND_NAME}"
    await server.run(re.sub(r"(\w+)\.pem", rf"{archive}/\g<1>1.pem", install_own))
    until_sync(lambda: server.certificate() == issued, what="the installed certificate is served", every=0.5)
    return request


async def follow_backup_guide(server: Server, request: str) -> None:
    page = Page.read("guides/backup.md")
    secret = (await server.run("sudo nodegate keys add acme")).strip()
    revoked_secret = (await server.run("sudo nodegate keys add former")).strip()
    await server.run(*page.section("Back up").commands())
    await server.run("sudo nodegate keys revoke former", "sudo rm /etc/nodegate/certificate.pem")
    server.replace_gateway_table("")

    *restore, list_nodes = page.section("Restore").commands()
    await server.run(*restore)
    await server.until_output(list_nodes, BOTH_UP, may_fail=True)
    await server.until_output(
        request.replace(f"{SECOND_NAME}/", f"{SECOND_NAME}/{secret}"), RESULT, may_fail=True
    )
    await server.until_output(
        request.replace(f"{SECOND_NAME}/", f"{SECOND_NAME}/{revoked_secret}"),
        "has been revoked",
        may_fail=True,
    )
