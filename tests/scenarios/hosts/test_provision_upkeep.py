"""A cluster after its first day, on booted Debian 13 hosts with real Consul: new secrets, and a removed host."""

from __future__ import annotations

import http.client
import json
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from support import until_sync
from support.cluster.consulpackage import consul_binary
from support.hosts import hostimage, hostlab, netlab
from support.hosts.wayout import way_out
from support.manual import Page
from support.nodes.rebased_pool import rpc

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(3600)]

MANUAL = Page.read("tools/cluster.md")
PROVISION = "nodegate provision fleet.toml"
FLEET = """\
hosts = [
    {{name = "gate1", address = "{0}", runs = ["gateway", "consul"]}},
    {{name = "server2", address = "{1}", runs = ["consul"]}},
    {{name = "server3", address = "{2}", runs = ["consul"]}},
    {{name = "edge", address = "{3}"}},
]
[ssh]
user = "admin"
first_user = "root"
key = "{key}"
keys = ["{key}.pub"]
known_hosts = "known"
[gateway]
config = "nodegate.toml"
[node]
kind = "geth"
program = "geth"
[consul]
servers = ["gate1", "server2", "server3"]
binary = "consul"
"""
GETH = """\
#!/bin/sh
/opt/nodegate/bin/nodegate lab nodes --kind=evm --count=1 --base-port=9545 &
exec socat TCP-LISTEN:8545,fork,reuseaddr TCP:127.0.0.1:9545
"""
NAT = "add table ip nat; add chain ip nat in {{ type nat hook prerouting priority -100; }}; add rule ip nat in ip daddr {} dnat to {}"
HANDSHAKE = """\
import socket, ssl, sys
open("/run/pair.pem", "w").write(sys.stdin.read())
context = ssl._create_unverified_context()
context.load_cert_chain("/run/pair.pem")
plain = socket.create_connection((sys.argv[1], 8300), timeout=3)
plain.send(b"\\3")  # announces TLS
try:
    context.wrap_socket(plain).recv(1)
except TimeoutError:
    print("accepted")
except (ssl.SSLError, ConnectionError):
    pass
"""
LAST_SEEN = "/var/lib/consul/server_metadata.json"


@dataclass(frozen=True)
class Cluster:
    """Three servers, of which the first is a gateway, and `edge` with a gateway and the only node."""

    folder: Path
    servers: list[hostlab.Debian]
    edge: hostlab.Debian

    @property
    def file(self) -> Path:
        return self.folder / "fleet.secrets.json"

    def secrets(self) -> Any:
        return json.loads(self.file.read_text())

    def edit(self, old: str, new: str) -> None:
        fleet = self.folder / "fleet.toml"
        assert old in fleet.read_text()
        fleet.write_text(fleet.read_text().replace(old, new))

    def typed(self, command: str, *, code: int = 0, interrupt_at: str | None = None) -> str:
        """Run a command on the workstation, and return its output with single blanks."""
        print(f"$ {command}", flush=True)
        lines = []
        with subprocess.Popen(
            [sys.executable, "-m", *shlex.split(command)],
            cwd=self.folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            assert process.stdout is not None
            for line in process.stdout:
                print(line.rstrip(), flush=True)
                lines.append(line)
                if interrupt_at and line.startswith(interrupt_at):
                    process.send_signal(signal.SIGINT)
        assert process.returncode == code
        said = " ".join("".join(lines).split())
        assert not re.search(r"\w{8}(-\w{4}){3}-\w{12}|[\w+/]{43}=|PRIVATE KEY", said)
        return said

    def ask(self, path: str) -> Any:
        status, body = api(self.servers[1], path, self.secrets()["tokens"]["management"]["secret"])
        assert status == 200, body
        return json.loads(body)

    def live_gateways(self) -> set[str]:
        return {each["Service"]["Meta"]["name"] for each in self.ask("health/service/nodegate?passing")}

    def consul_starts(self) -> list[str]:
        show = ("systemctl", "show", "nodehost-consul", "--property=ActiveEnterTimestampMonotonic")
        return [host.must(*show) for host in self.servers]

    def accepted(self, secrets: Any, hosts: list[hostlab.Debian]) -> set[str]:
        """The kinds of these secrets that any of the hosts accepts."""
        found = set()
        pair = "".join(secrets["servers"]["gate1"].values())
        for host in hosts:
            if any(
                api(host, "acl/token/self", each["secret"])[0] != 403 for each in secrets["tokens"].values()
            ):
                found.add("token")
            if secrets["gossip_key"] in host.must("cat", "/var/lib/consul/serf/local.keyring"):
                found.add("gossip key")
            if host in self.servers and host.must("python3", "-c", HANDSHAKE, host.address, text=pair):
                found.add("certificate")
        return found


def api(host: hostlab.Debian, path: str, token: str) -> tuple[int, str]:
    options = ("--silent", "--header", "@-", "--write-out", "\n%{http_code}")
    said = host.must("curl", *options, f"http://127.0.0.1:8500/v1/{path}", text=f"X-Consul-Token: {token}")
    body, _, status = said.rpartition("\n")
    return int(status), body


def failure(host: hostlab.Debian, number: int = 0) -> str:
    """Why a call that no cache can serve has failed; empty if it has a result."""
    call = json.dumps(rpc("eth_getBalance", f"0x{number:040x}", "latest"))
    connection = http.client.HTTPConnection(host.address, 14267, timeout=20)
    try:
        connection.request("POST", "/", call, {"Content-Type": "application/json"})
        body = connection.getresponse().read().decode()
    except OSError as error:
        return repr(error)
    finally:
        connection.close()
    return "" if '"result"' in body else f"response {body!r}"


@contextmanager
def no_call_fails(gateways: list[hostlab.Debian]) -> Iterator[None]:
    outcomes: list[str] = []
    ended = threading.Event()

    def call() -> None:
        while not ended.wait(0.25):
            outcomes.extend(failure(host, len(outcomes)) for host in gateways)

    client = threading.Thread(target=call)
    client.start()
    try:
        yield
    finally:
        ended.set()
        client.join()
    failures = list(filter(None, outcomes))
    print(f"{len(failures)} of {len(outcomes)} calls failed")
    assert failures == []
    assert len(outcomes) > 100


def test_a_cluster_gets_new_secrets_and_loses_a_host(tmp_path: Path) -> None:
    with ExitStack() as stack:
        net = stack.enter_context(netlab.network(4))
        way = stack.enter_context(way_out(net.address))
        packages = ("ca-certificates", "curl", "socat")
        hosts = [
            stack.enter_context(hostlab.host(each, tmp_path, sudo=False, suite=hostimage.NEXT, more=packages))
            for each in net.hosts
        ]
        key = hosts[0].key
        for host in hosts:
            way.show(host.root)
            host.put("/root/.ssh/authorized_keys", key.with_suffix(".pub").read_text(), 0o600)
            host.must("sh", "-c", "hostname debian && echo 127.0.1.1 debian >> /etc/hosts")
        # The workstation reaches the third server at an address that is on none of its interfaces.
        assert hosts[2].net.run("nft", NAT.format(net.shared, hosts[2].address)).returncode == 0
        route = ["ip", "route", "add", net.shared, "via", hosts[2].address, "dev", net.interface]
        subprocess.run(route, check=True)
        addresses = [hosts[0].address, hosts[1].address, net.shared, hosts[3].address]
        (tmp_path / "fleet.toml").write_text(FLEET.format(*addresses, key=key))
        (tmp_path / "nodegate.toml").write_text('[gateway]\nlisten = ["[::]:14267"]\n')
        (tmp_path / "geth").write_text(GETH)
        shutil.copy(consul_binary(), tmp_path / "consul")
        cluster = Cluster(tmp_path, hosts[:3], hosts[3])

        nat_needs_own(cluster, net.shared)
        gateways_have_the_names_of_their_entries(cluster)
        a_rotation_revokes_the_old_secrets_while_the_gateways_serve(cluster)
        a_gateways_failure_still_reaches_the_others(cluster)
        an_edited_token_of_a_gateway_replaces_the_old_one(cluster)
        a_gateways_failure_still_reaches_the_others(cluster)
        an_edited_management_token_is_refused(cluster)
        a_host_is_removed(cluster)
        a_consul_that_keeps_exiting_is_reported(cluster)
        a_lost_file_is_replaced_despite_an_interruption(cluster)


def nat_needs_own(cluster: Cluster, public: str) -> None:
    assert "`own`" in cluster.typed(PROVISION, code=9)
    assert not any((host.root / "var/lib/nodehost").exists() for host in (*cluster.servers, cluster.edge))
    cluster.edit(f'"{public}"', f'"{public}", own = "{cluster.servers[2].address}"')


def gateways_have_the_names_of_their_entries(cluster: Cluster) -> None:
    cluster.typed(PROVISION)
    until_sync(lambda: cluster.live_gateways() == {"gate1", "edge"}, within=120, every=2)
    until_sync(lambda: not failure(cluster.servers[0]) and not failure(cluster.edge), within=120, every=2)


def a_rotation_revokes_the_old_secrets_while_the_gateways_serve(cluster: Cluster) -> None:
    hosts = [*cluster.servers, cluster.edge]
    old = cluster.secrets()
    assert cluster.accepted(old, hosts) == {"token", "gossip key", "certificate"}
    cluster.servers[1].put(LAST_SEEN, '{"last_seen_unix": 1}')
    (command,) = MANUAL.section("Rotate the secrets").commands()
    with no_call_fails([cluster.servers[0], cluster.edge]):
        said = cluster.typed(command)
    assert re.findall(r"(\w+): Run Consul", said) == ["gate1", "server2", "server3", "edge"] * 3
    assert cluster.accepted(old, hosts) == set()
    assert cluster.accepted(cluster.secrets(), hosts) == {"token", "gossip key", "certificate"}
    assert cluster.servers[1].inside("test", "-e", LAST_SEEN).returncode == 1
    assert cluster.typed(PROVISION).count(" same 0") == len(hosts)


def a_gateways_failure_still_reaches_the_others(cluster: Cluster) -> None:
    """Its agent would not report a check that was registered with a revoked token."""
    cluster.edge.must("systemctl", "kill", "--signal=STOP", "nodegate.service")
    until_sync(lambda: cluster.live_gateways() == {"gate1"}, within=60, every=1)
    cluster.edge.must("systemctl", "kill", "--signal=CONT", "nodegate.service")
    until_sync(lambda: cluster.live_gateways() == {"gate1", "edge"}, within=60, every=1)


def an_edited_token_of_a_gateway_replaces_the_old_one(cluster: Cluster) -> None:
    edited, starts = cluster.secrets(), cluster.consul_starts()
    old = edited["tokens"].pop("gateway-edge")["secret"]
    cluster.file.write_text(json.dumps(edited))
    with no_call_fails([cluster.servers[0], cluster.edge]):
        assert "register nodegate-edge with the new token" in cluster.typed(PROVISION)
    assert api(cluster.servers[0], "acl/token/self", old)[0] == 403
    assert cluster.consul_starts() == starts
    until_sync(lambda: cluster.live_gateways() == {"gate1", "edge"}, within=60, every=1)
    # The gateway restores this key when it registers its checks again, which it does after the run.
    services = "catalog/service/nodegate"
    until_sync(lambda: all("started" in each["ServiceMeta"] for each in cluster.ask(services)), within=60)


def an_edited_management_token_is_refused(cluster: Cluster) -> None:
    text, starts = cluster.file.read_text(), cluster.consul_starts()
    edited = cluster.secrets()
    del edited["tokens"]["management"]
    cluster.file.write_text(json.dumps(edited))
    assert "--rotate-secrets" in cluster.typed(PROVISION, code=9)
    assert (cluster.secrets(), cluster.consul_starts()) == (edited, starts)
    cluster.file.write_text(text)


def a_host_is_removed(cluster: Cluster) -> None:
    tokens = [each["secret"] for name, each in cluster.secrets()["tokens"].items() if name.endswith("-edge")]
    starts = cluster.consul_starts()
    cluster.edge.net.cut()
    cluster.edge.power.close()
    cluster.edit(f'    {{name = "edge", address = "{cluster.edge.address}"}},\n', "")
    (command,) = MANUAL.section("Remove a host").commands()
    cluster.typed(command)
    assert [api(cluster.servers[0], "acl/token/self", each)[0] for each in tokens] == [403] * 3
    assert {each["Node"] for each in cluster.ask("catalog/nodes")} == {"gate1", "server2", "server3"}
    assert not any(cluster.edge.address in host.must("nft", "list", "ruleset") for host in cluster.servers)
    assert cluster.consul_starts() == starts


def a_consul_that_keeps_exiting_is_reported(cluster: Cluster) -> None:
    """The tests' Consul is too old for `modern`."""
    starts = cluster.consul_starts()
    cluster.edit("[consul]\n", "[consul]\nmodern = true\n")
    begun = time.monotonic()
    said = cluster.typed(PROVISION, code=1)
    assert time.monotonic() - begun < 120
    assert "does not stay up" in said
    assert "invalid config key" in said
    assert cluster.consul_starts()[1:] == starts[1:]
    cluster.edit("modern = true\n", "")
    cluster.typed(PROVISION)


def a_lost_file_is_replaced_despite_an_interruption(cluster: Cluster) -> None:
    old = cluster.secrets()
    cluster.file.unlink()
    assert "--rotate-secrets" in cluster.typed(PROVISION, code=9)
    assert not cluster.file.exists()
    (command,) = MANUAL.section("If the secrets' file is lost").commands()
    cluster.typed(command, code=130, interrupt_at="server2: Write files: /etc/consul.d/tokens.json")
    assert "is not finished" in cluster.typed(PROVISION, code=9)
    cluster.typed(command)
    assert cluster.accepted(old, cluster.servers) == set()
    until_sync(lambda: cluster.live_gateways() == {"gate1"}, within=60, every=1)
