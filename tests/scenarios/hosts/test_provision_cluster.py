"""Three gateways from one fleet file, on booted Debian 13 hosts with real Consul, certbot and Pebble."""

from __future__ import annotations

import http.client
import json
import re
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from support import until_sync
from support.cluster.consulpackage import consul_binary
from support.hosts import hostimage, hostlab, netlab
from support.hosts.acme import AcmeServer, needs_pebble
from support.hosts.wayout import way_out
from support.manual import Page
from support.nodes.rebased_pool import rpc

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(3600), needs_pebble]

GUIDE = Page.read("guides/high-availability.md").section("Three gateways from one file")
DOMAIN = "rpc.example.org"
NODE = """
[node]
kind = "geth"
program = "geth"
"""
GETH = """\
#!/bin/sh
/opt/nodegate/bin/nodegate lab nodes --kind=evm --count=1 --base-port=9545 &
exec socat TCP-LISTEN:8545,fork,reuseaddr TCP:127.0.0.1:9545
"""
"""A simulated node on geth's port. Simulated nodes listen only on loopback."""


@dataclass(frozen=True)
class Workstation:
    folder: Path
    acme: AcmeServer

    def edit(self, old: str, new: str) -> None:
        fleet = self.folder / "fleet.toml"
        assert old in fleet.read_text()
        fleet.write_text(fleet.read_text().replace(old, new))

    def provision(self, *, code: int = 0) -> str:
        done = subprocess.run(
            [sys.executable, "-m", "nodegate", "provision", "fleet.toml"],
            cwd=self.folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
            timeout=hostlab.INSTALLS,
        )
        print(f"$ nodegate provision fleet.toml\n{done.stdout}")
        assert done.returncode == code
        with suppress(FileNotFoundError):
            secrets = json.loads((self.folder / "fleet.secrets.json").read_text())
            hidden = [
                secrets["gossip_key"],
                "PRIVATE KEY",
                *(each["secret"] for each in secrets["tokens"].values()),
            ]
            assert not any(each in done.stdout for each in hidden)
        return done.stdout

    def serves(self, host: hostlab.Debian) -> bool:
        """Whether a client that DNS has sent to this host gets a result."""
        connection = http.client.HTTPConnection(DOMAIN)
        with suppress(OSError), socket.create_connection((host.address, 443), timeout=10) as plain:
            connection.sock = self.acme.trust().wrap_socket(plain, server_hostname=DOMAIN)
            with connection.sock:
                connection.request(
                    "POST", "/", json.dumps(rpc("eth_gasPrice")), {"Content-Type": "application/json"}
                )
                return b'"result"' in connection.getresponse().read()
        return False


def node_ids(host: hostlab.Debian) -> str:
    return host.inside("nodegate", "nodes", "list").stdout


def has_all_nodes_and_serves(station: Workstation, host: hostlab.Debian) -> bool:
    """Each simulated node has its own chain, so only one of them is up."""
    return len(re.findall(r"(?m)^gate\d ", node_ids(host))) == 3 and station.serves(host)


def consul_start(host: hostlab.Debian) -> int:
    return int(
        host.must(
            "systemctl", "show", "nodehost-consul", "--value", "--property=ActiveEnterTimestampMonotonic"
        )
    )


def test_a_cluster_is_built_changed_and_repaired(tmp_path: Path) -> None:
    with ExitStack() as stack:
        net = stack.enter_context(netlab.network(5))
        way = stack.enter_context(way_out(net.address))
        hosts = [
            stack.enter_context(
                hostlab.host(
                    each,
                    tmp_path,
                    sudo=False,
                    suite=hostimage.NEXT,
                    more=("ca-certificates", "curl", "socat"),
                )
            )
            for each in net.hosts[:4]
        ]
        first, second, third, spare = hosts
        # Every challenge arrives at the first gateway, also those for the others' certificates.
        acme = AcmeServer(net.hosts[4], tmp_path, names_at=first.address)
        acme.start()
        for host in hosts:
            way.show(host.root)
            acme.be_asked_by(host)
            host.put("/root/.ssh/authorized_keys", first.key.with_suffix(".pub").read_text(), 0o600)
        station = Workstation(tmp_path, acme)
        (fleet,) = GUIDE.blocks("toml")
        assert len(fleet.splitlines()) <= 40
        (tmp_path / "fleet.toml").write_text(fleet)
        shutil.copy(consul_binary(), tmp_path / "consul")
        for number, host in enumerate(hosts[:3], start=11):
            station.edit(f"192.0.2.{number}", host.address)
        station.edit(
            'keys = ["~/.ssh/id_ed25519.pub"]',
            f'key = "{first.key}"\nkeys = ["{first.key}.pub"]\nknown_hosts = "known"',
        )
        station.edit("modern = true", "modern = false")

        station.provision()
        assert len(re.findall(r"gate\d +same +0", station.provision())) == 3
        anonymous = first.must(
            "curl", "--silent", "--request", "PUT", "--data", "x", "http://127.0.0.1:8500/v1/kv/nodegate/x"
        )
        assert "Permission denied" in anonymous
        assert not first.answers(8300)
        print(first.inside("nodegate", "gateways").stdout)

        nodes_register_and_servers_restart_in_turn(station, hosts[:3])
        third.power.close()
        the_others_serve_and_accept_a_node(station, first, second, "added")
        the_lost_server_is_replaced(station, [first, second], lost=third, new=spare)

        (tmp_path / "fleet.secrets.json").rename(tmp_path / "elsewhere.json")
        assert "is that of another Consul cluster" in " ".join(station.provision(code=4).split())


def nodes_register_and_servers_restart_in_turn(station: Workstation, hosts: list[hostlab.Debian]) -> None:
    (station.folder / "geth").write_text(GETH)
    station.edit("[consul]", f"{NODE}\n[consul]")
    before = [consul_start(host) for host in hosts]
    said = station.provision()
    assert all(consul_start(host) > start for host, start in zip(hosts, before, strict=True))
    order = re.findall(r"(?m)^(gate\d): (?!log in)", said)
    assert order == sorted(order)
    for host in hosts:
        until_sync(partial(has_all_nodes_and_serves, station, host), within=120, every=2)
    print(node_ids(hosts[0]))


def the_others_serve_and_accept_a_node(
    station: Workstation, first: hostlab.Debian, second: hostlab.Debian, name: str
) -> None:
    add = ("nodegate", "nodes", "add", f"http://127.0.0.1:9545/{name}", "--kind", "evm", "--id", name)
    until_sync(lambda: first.inside(*add).returncode == 0, within=60, every=2, what="a node is accepted")
    until_sync(lambda: name in node_ids(second), within=60, every=2)
    until_sync(lambda: station.serves(first) and station.serves(second), within=60, every=2)


def the_lost_server_is_replaced(
    station: Workstation, running: list[hostlab.Debian], *, lost: hostlab.Debian, new: hostlab.Debian
) -> None:
    before = [consul_start(host) for host in running]
    station.edit("[consul]", '[consul]\nprogram = "/usr/local/bin/consul"')
    assert "would lose its majority" in " ".join(station.provision(code=4).split())
    station.edit('\nprogram = "/usr/local/bin/consul"', "")

    station.edit("gate3", "gate4")
    station.edit(f'"{lost.address}"', f'"{new.address}"')
    assert "revoke the token nodehost-gateway-gate3" in station.provision()
    assert [consul_start(host) for host in running] == before
    until_sync(lambda: station.serves(new), within=120, every=2)
    running[0].power.close()
    the_others_serve_and_accept_a_node(station, new, running[1], "another")
