"""What provisioning sets up, on a network as providers have them: leases, announced routers, names, narrow ways."""

from __future__ import annotations

import ipaddress
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from jinja2 import Environment, FileSystemLoader

from nodegate.host.provision.document import draft
from nodegate.host.provision.inputs import read_inputs
from nodegate.host.provision.reading import read_fleet
from nodegate.host.provision.run import ROLE
from nodegate.host.provision.variables import host_variables
from support import until_sync
from support.cluster.consulpackage import consul_binary
from support.hosts import hostlab, netlab
from support.hosts.hostimage import base, overlay

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(1200)]

FLEET = """
[ssh]
user = "ops"
keys = ["ops.pub"]

[[hosts]]
name = "node1"
address = "192.0.2.11"

[node]
name = "gonode"
kind = "command"
command = ["/opt/gonode/consul", "agent", "-dev", "-config-file=/opt/gonode/agent.json"]

[firewall]
open = [{port = 22}]
"""
AGENT = '{"bind_addr": "{{ GetPrivateIP }}", "client_addr": "127.0.0.1", "disable_update_check": true}'
CLIENT = """
[Match]
Name=eth0
[Network]
DHCP=yes
IPv6AcceptRA=yes
KeepConfiguration=static
"""
PREFIX = "fd00:20::"
FAR4, FAR6, NARROW = "198.18.0.0/24", "fd00:21::/64", 1280
"""Networks behind the router, and the largest packet that its way there takes."""
LATE = """
import socket, sys
heard = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
heard.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
heard.settimeout(60)
heard.bind(("", 68))
print("ready", flush=True)
print(heard.recv(100).decode())
"""
ANSWER = """
import socket, sys
late = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
late.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # beside the server that is there
late.bind(("", 67))
late.sendto(b"a lease", (sys.argv[1], 68))
"""
WIDE = """
import socket, sys
for family, option, place in ((socket.AF_INET, (0, 10, 2), sys.argv[1]), (socket.AF_INET6, (41, 23, 2), sys.argv[2])):
    with socket.socket(family, socket.SOCK_DGRAM) as wide:
        wide.setsockopt(*option)  # never in pieces
        try:
            wide.sendto(b"x" * 1400, (place, 9))
        except OSError:
            pass  # the way is known to be narrow
"""


STAND_IN = """\
#!/usr/bin/python3
# Begins as the three programs do: with their options only, with their files, and with what each needs from the system.
import json, os, re, resource, socket, sys, time
name = os.path.basename(sys.argv[0])
valued = {"hornet": ["config"], "iota-node": ["config-path"],
          "geth": ["datadir", "http.addr", "http.port", "http.vhosts"]}[name]
joined = {"hornet": ["restAPI.bindAddress", "p2p.peers"]}.get(name, [])
given, words = {}, sys.argv[1:]
while words:
    option, _, value = words.pop(0).removeprefix("--").partition("=")
    if option in valued:
        value = words.pop(0)
    elif option not in joined and (name, option) != ("geth", "http"):
        sys.exit(f"unknown option {option}")
    given[option] = value
if name == "hornet":
    database = json.load(open(given["config"]))["db"]["path"]
    api = given["restAPI.bindAddress"]
    assert "," in given["p2p.peers"]
elif name == "iota-node":
    text = open(given["config-path"]).read()
    for key in ("genesis-file-location", "migration-tx-data-path"):
        open(re.search(key + ': "(.*)"', text)[1])
    assert re.search("external-address: /ip4/[0-9.]+/udp/8084", text), text
    database, api = (re.search(key + ': "(.*)"', text)[1] for key in ("db-path", "json-rpc-address"))
else:
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # where it cannot, it does not start
    database, api = given["datadir"] + "/geth/chaindata", given["http.addr"] + ":" + given["http.port"]
os.makedirs(database, exist_ok=True)
host, _, port = api.rpartition(":")
server = socket.create_server((host, int(port)))
print("ready at", api, flush=True)
time.sleep(1e6)
"""
PEERS = ("/dns/one.example/tcp/15600/p2p/12D3KooWA", "/dns/two.example/tcp/15600/p2p/12D3KooWB")
FILES = {
    "config.json": '{"db": {"path": "mainnet/database"}}',
    "fullnode.yaml": """\
db-path: "/opt/iota/db/authorities_db"
genesis:
  genesis-file-location: "/opt/iota/config/genesis.blob"
migration-tx-data-path: "/opt/iota/config/migration.blob"
json-rpc-address: "0.0.0.0:9000"
p2p-config:
  external-address: /dns/$HOSTNAME/udp/8084 # Important: update this to your external DNS address
""",
    "genesis.blob": "blob",
    "migration.blob": "blob",
}


def written(folder: Path, text: str = FLEET) -> tuple[dict[str, str], dict[str, Any]]:
    """Firewall and unit of the node, as the role's templates make them, and the role's variables."""
    (folder / "fleet.toml").write_text(text)
    (folder / "ops.pub").write_text(
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHv5R9AJkPn4yjO1cP9qvZGM3Pv1dWmxYQ0c8aFv9cQK ops\n"
    )
    source = read_fleet(folder / "fleet.toml")
    variables = host_variables(source, read_inputs(source, folder), source.fleet.hosts[0])
    templates = Environment(
        loader=FileSystemLoader(ROLE / "roles/nodehost/templates"),
        trim_blocks=True,
        keep_trailing_newline=True,
    )
    names = ("nftables.conf", "node.service")
    return {name: templates.get_template(f"{name}.j2").render(variables) for name in names}, variables


@contextmanager
def router(host: netlab.Host, folder: Path) -> Iterator[Path]:
    """dnsmasq in the host: leases for both families, router advertisements, names. Gives its log."""
    log = folder / "router.log"
    first = ipaddress.ip_interface(f"{host.address}/24").network.network_address
    for command in (
        f"ip -6 addr add {PREFIX}1/64 dev eth0 nodad",
        f"ip link add far type veth peer beyond && ip link set beyond up && ip link set far mtu {NARROW} up",
        f"ip route add {FAR4} dev far && ip -6 route add {FAR6} dev far",
        "echo 1 > /proc/sys/net/ipv4/ip_forward && echo 1 > /proc/sys/net/ipv6/conf/all/forwarding",
    ):
        done = host.run("sh", "-c", command)
        assert done.returncode == 0, done.stderr
    with overlay(folder / "router", base()) as root:
        host.spawn(
            "chroot",
            root,
            "dnsmasq",
            "--keep-in-foreground",
            "--log-facility=-",
            "--log-dhcp",
            "--conf-file=/dev/null",
            "--user=root",
            "--pid-file=",
            "--no-resolv",
            "--no-hosts",
            "--interface=eth0",
            "--bind-interfaces",
            "--enable-ra",
            f"--dhcp-range={first + 200},{first + 220},2m",
            f"--dhcp-range={PREFIX}100,{PREFIX}1ff,64,2m",
            f"--address=/time.example/{host.address}",
            log=log,
        )
        try:
            yield log
        finally:
            host.kill_all()


def test_a_provisioned_host_gets_leases_routes_names_and_path_mtus_and_answers_its_neighbours(
    tmp_path: Path,
) -> None:
    texts, _ = written(tmp_path)
    with (
        netlab.network(2) as net,
        router(net.hosts[1], tmp_path) as log,
        hostlab.host(net.hosts[0], tmp_path) as debian,
    ):
        debian.put("/etc/nftables.conf", texts["nftables.conf"])
        debian.must("nft", "-f", "/etc/nftables.conf")
        debian.put("/etc/systemd/network/eth0.network", CLIENT)
        debian.put("/etc/resolv.conf", f"nameserver {net.hosts[1].address}\n")
        debian.must("systemctl", "restart", "systemd-networkd")

        def addresses(family: str) -> str:
            return debian.must("ip", family, "-o", "addr", "show", "dev", "eth0", "scope", "global")

        until_sync(lambda: "dynamic" in addresses("-4"), what="a lease for IPv4")
        until_sync(
            lambda: f"{PREFIX}1" in addresses("-6"), what=f"a lease for IPv6: {log.read_text()[-2000:]}"
        )
        until_sync(
            lambda: "fe80" in debian.must("ip", "-6", "route", "show", "default"), what="the router is heard"
        )
        assert net.hosts[1].address in debian.must("getent", "hosts", "time.example")

        _hears_a_server_that_it_did_not_ask(debian, net.hosts[1])
        _answers_over_ipv6(debian, net.hosts[1])
        _learns_how_narrow_the_way_is(debian, net.hosts[1])


def _hears_a_server_that_it_did_not_ask(debian: hostlab.Debian, other: netlab.Host) -> None:
    debian.must("systemctl", "stop", "systemd-networkd")  # it has the port
    debian.put("/root/late.py", LATE)
    debian.must(
        "systemd-run",
        "--quiet",
        "--unit=late",
        "-p",
        "StandardOutput=file:/root/heard",
        "python3",
        "/root/late.py",
    )

    def heard() -> str:
        return debian.inside(
            "cat", "/root/heard"
        ).stdout  # the unit makes the file a moment after it is started

    until_sync(lambda: "ready" in heard(), what="somebody listens")
    sent = other.run("python3", "-c", ANSWER, debian.address)
    assert sent.returncode == 0, sent.stderr
    until_sync(lambda: "a lease" in heard(), what="the response arrives")


def _answers_over_ipv6(debian: hostlab.Debian, other: netlab.Host) -> None:
    own = (
        debian.must("ip", "-6", "-o", "addr", "show", "dev", "eth0", "scope", "link")
        .split()[3]
        .partition("/")[0]
    )
    script = f"import socket; print(socket.create_connection(('{own}%eth0', 22), 30).recv(4))"
    other.run("ip", "-6", "neigh", "flush", "dev", "eth0")
    assert "SSH-" in other.run("python3", "-c", script).stdout


def _learns_how_narrow_the_way_is(debian: hostlab.Debian, other: netlab.Host) -> None:
    far4 = FAR4.replace(".0/24", ".5")
    far6 = FAR6.replace("/64", "5")
    debian.must("ip", "route", "replace", FAR4, "via", other.address)

    def known() -> bool:
        debian.must("python3", "-c", WIDE, far4, far6)
        return all(f"mtu {NARROW}" in debian.must("ip", "route", "get", place) for place in (far4, far6))

    until_sync(known, what="the path MTU is learned in both families", every=0.5)


def test_nodes_find_in_their_units_what_they_need(tmp_path: Path) -> None:
    program = consul_binary()  # a program in Go that looks for the machine's private address
    texts, _ = written(tmp_path)
    with netlab.network(1) as net, hostlab.host(net.hosts[0], tmp_path) as debian:
        debian.put("/opt/gonode/agent.json", AGENT)
        shutil.copy(program, debian.root / "opt/gonode/consul")
        debian.must("useradd", "--system", "--home-dir", "/var/lib/gonode", "--create-home", "gonode")
        debian.must("install", "-d", "-o", "gonode", "/var/log/gonode")
        for name in ("gonode", "gonode-neighbours"):
            debian.put(f"/etc/default/{name}", "")
        debian.put("/etc/systemd/system/gonode.service", texts["node.service"])
        debian.must("systemctl", "daemon-reload")
        debian.must("systemctl", "start", "gonode")
        ask = ("/opt/gonode/consul", "members")

        def listed() -> str:
            done: subprocess.CompletedProcess[str] = debian.inside(*ask)
            return done.stdout if done.returncode == 0 else ""

        said = until_sync(listed, what="the node responds")
        assert debian.address in said
        for kind, api in (("hornet", 14265), ("rebased", 9000), ("geth", 8545)):
            _starts_with_its_files_and_options(debian, tmp_path, kind, api)


def _starts_with_its_files_and_options(debian: hostlab.Debian, folder: Path, kind: str, api: int) -> None:
    for name in ("hornet", "iota-node", "geth"):
        (folder / name).write_text(STAND_IN)
    for name, text in FILES.items():
        (folder / name).write_text(text)
    drafted = draft(
        address=debian.address,
        first_user="root",
        user="ops",
        key="ops",
        kind=kind,
        neighbours=PEERS if kind == "hornet" else (),
    )
    document = drafted["fleet.toml"].partition("[gateway]")[0].replace('key = "ops"\n', "")
    texts, variables = written(folder, document)
    node = variables["nodehost_node"]
    _install(debian, variables)
    debian.put(f"/etc/default/{node['name']}", "")
    debian.put(f"/etc/default/{node['name']}-neighbours", "")
    debian.put(f"/etc/systemd/system/{node['unit']}", texts["node.service"])
    debian.must("systemctl", "daemon-reload")
    debian.must("systemctl", "start", node["unit"])
    log = ("journalctl", "--unit", node["unit"], "--output=cat")
    until_sync(lambda: f"ready at 127.0.0.1:{api}" in debian.must(*log), what=f"{kind}: {debian.must(*log)}")


def _install(debian: hostlab.Debian, variables: dict[str, Any]) -> None:
    """What the role's modules do with users, directories and files."""
    for user in variables["nodehost_users"]:
        debian.must("useradd", "--system", "--home-dir", user["home"], user["name"])
    for item in variables["nodehost_directories"]:
        debian.must("install", "-d", f"-m{item['mode']}", "-o", item["owner"], item["path"])
    for item in variables["nodehost_uploads"]:
        debian.put(item["path"], Path(item["src"]).read_text(), int(item["mode"], 8))
        debian.must("chown", item["owner"], item["path"])
    for item in variables["nodehost_part_files"]:
        debian.put(item["path"], item["content"], int(item["mode"], 8))
        debian.must("chown", item["owner"], item["path"])
