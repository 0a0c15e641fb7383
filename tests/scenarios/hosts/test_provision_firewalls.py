"""`provision` and `doctor` on booted hosts that come with firewalld, ufw or Docker."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from support import until_sync
from support.hosts import hostlab, netlab
from support.hosts.provisionbed import FIREWALLS

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(1800)]
pytest.importorskip("ansible", reason="needs ansible-core: see scripts/setup")

SSH = 19522
API = 14265
PEER = 15600
OWNERS = 7000
UNLISTED = 7001
PORTS = (SSH, API, PEER, OWNERS, UNLISTED)
FLEET = """
[ssh]
user = "ops"
key = "{key}"
known_hosts = "known_hosts"

[[hosts]]
name = "node1"
address = "{address}"

[node]
name = "web"
kind = "command"
command = ["/usr/bin/python3", "-m", "http.server", "14265"]
api_from = ["{gateway}", "2001:db8::/64"]

[firewall]
tor_exits = "tor.txt"
rollback = {rollback}
"""
OWNER = {
    "firewalld": """
        firewall-cmd --permanent --add-port=7000/tcp --add-port=14265/tcp
        firewall-cmd --permanent --zone=drop --add-source={banned}
        firewall-cmd --reload""",
    "ufw": """
        systemctl disable --now firewalld
        ufw deny from {banned}; ufw allow 22/tcp; ufw allow 7000/tcp; ufw allow 14265/tcp
        ufw --force enable""",
}
"""What the host's owner has set up: a ban, a port of another service, and the node's API for everybody."""
NESTED_RUNC = """#!/usr/bin/python3
import json, os, pathlib, sys
words = sys.argv[1:]
if "create" in words:
    path = pathlib.Path(words[words.index("--bundle") + 1], "config.json")
    spec = json.loads(path.read_text())
    del spec["linux"]["cgroupsPath"], spec["linux"]["resources"]
    spec["mounts"] = [mount for mount in spec["mounts"] if mount["type"] != "cgroup"]
    path.write_text(json.dumps(spec))
    words.insert(words.index("create") + 1, "--no-new-keyring")
os.execvp("runc", ["runc", "--rootless=true", *words])
"""
"""The host is a container itself, so its containers do without control groups and keyrings of their own."""
PROBE = """
import json, sys
from nodegate.host.doctor.gather.outside import probe_target
print(json.dumps(probe_target({"target": sys.argv[1], "ports": list(map(int, sys.argv[2:]))})["ports"]))
"""


@dataclass
class Site:
    """A host, four clients on its network, and the operator's folder."""

    host: hostlab.Debian
    clients: dict[str, netlab.Host]
    folder: Path

    def nodegate(self, *arguments: str) -> Any:
        done = subprocess.run(
            [sys.executable, "-m", "nodegate", *arguments, "--json"],
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=900,
        )
        assert done.stdout, done.stderr
        return json.loads(done.stdout)["hosts"][0]

    def provision(self, *options: str, rollback: int = 120, more: str = "") -> Any:
        gateway = self.clients["gateway"].address
        text = FLEET.format(key=self.host.key, address=self.host.address, gateway=gateway, rollback=rollback)
        (self.folder / "fleet.toml").write_text(text + more)
        (self.folder / "tor.txt").write_text(f"{self.clients['tor'].address}\n2001:db8:1::9\n")
        return self.nodegate("provision", *options)

    def audit(self, port: int) -> dict[str, tuple[str, str]]:
        options = (
            f"IdentityFile={self.host.key}",
            "StrictHostKeyChecking=no",
            "UserKnownHostsFile=/dev/null",
        )
        words = [word for option in options for word in ("-o", option)]
        report = self.nodegate(
            "doctor", *words, "--sudo", "--ssh-port", str(port), f"ops@{self.host.address}"
        )
        assert report["error"] is None, report["error"]
        return {row["rule"]: (row["state"], row["reason"]) for row in report["results"]}

    def open_ports(self, client: str, *ports: int) -> set[int]:
        done = self.clients[client].run(sys.executable, "-c", PROBE, self.host.address, *map(str, ports))
        return {int(port) for port, state in json.loads(done.stdout).items() if state == "open"}

    def listen(self, *ports: int) -> None:
        for port in ports:
            self.host.must("systemd-run", "busybox", "httpd", "-f", "-p", str(port))
        for port in (*ports, API):
            until_sync(
                lambda port=port: self.host.must("ss", "-Hltn", f"sport = {port}"), what=f"port {port}"
            )  # type: ignore[misc]

    def settings(self) -> str:
        return self.host.must("grep", "-r", "", "/etc/firewalld", "/etc/ufw", "/etc/ssh/sshd_config.d")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with netlab.network(5) as net, hostlab.host(net.hosts[0], tmp_path, more=FIREWALLS) as host:
        host.inside("systemctl", "is-system-running", "--wait", timeout=hostlab.BOOT)
        yield Site(
            host, dict(zip(("gateway", "public", "tor", "banned"), net.hosts[1:], strict=True)), tmp_path
        )


@pytest.mark.parametrize("firewall", OWNER)
def test_the_owners_firewall_is_configured_rolled_back_and_survives_a_reboot(
    site: Site, firewall: str
) -> None:
    site.host.must("systemctl", "disable", "--now", "docker.socket", "docker", "containerd")
    site.host.must("sh", "-ec", OWNER[firewall].format(banned=site.clients["banned"].address))
    _a_blocked_ssh_port_is_rolled_back(site)

    report = site.provision(more="open = [{port = 7001}]")
    assert report["outcome"] == "changed", report["message"]
    site.listen(UNLISTED)
    assert site.open_ports("public", UNLISTED) == {UNLISTED}
    assert site.provision()["outcome"] == "changed"
    assert site.open_ports("public", UNLISTED) == set()

    site.host = site.host.reboot(SSH)
    assert site.host.ssh("sudo", "whoami", port=SSH).stdout == "root\n"
    site.listen(PEER, OWNERS, UNLISTED)
    assert {client: site.open_ports(client, *PORTS) for client in site.clients} == {
        "gateway": {SSH, API, PEER, OWNERS},
        "public": {SSH, PEER, OWNERS},
        "tor": {SSH},
        "banned": set(),
    }
    assert site.provision()["changes"] == []
    results = site.audit(SSH)
    print(*(f"{state:8}{rule:24}{reason}" for rule, (state, reason) in results.items()), sep="\n")
    assert {state for rule, (state, _) in results.items() if rule.startswith(("firewall", "ssh"))} == {"pass"}
    assert results["firewall-persistent"][1] == f"{firewall} at boot"
    assert not any(rule.startswith("vrrp") for rule in results), "keepalived is installed, but unused"

    site.host.must("systemctl", "enable", "nftables")
    assert site.audit(SSH)["firewall-persistent"][0] == "fail"
    assert f"nftables starts at boot beside {firewall}" in site.provision("--check")["message"]


def _a_blocked_ssh_port_is_rolled_back(site: Site) -> None:
    blocks = f"table inet provider {{ chain input {{ type filter hook input priority -10; tcp dport {SSH} drop; }}; }}"
    site.host.must("nft", blocks)
    before = site.settings()
    report = site.provision(rollback=30)
    assert report["message"].startswith("SSH and firewall were put back as they were."), report
    assert site.settings() == before
    assert site.host.ssh("true").returncode == 0
    site.host.must("nft", "delete table inet provider")


def test_each_port_that_docker_publishes_past_the_firewall_is_reported(site: Site) -> None:
    host = site.host
    host.must("systemctl", "disable", "--now", "firewalld")
    host.put("/usr/local/bin/nested-runc", NESTED_RUNC, 0o755)
    host.put(
        "/etc/docker/daemon.json",
        '{"storage-driver": "vfs", "runtimes": {"nested": {"path": "nested-runc"}}}',
    )
    host.must(
        "sh", "-c", "systemctl reset-failed; systemctl restart docker || journalctl -u docker -n 30 >&2"
    )
    assert site.provision()["outcome"] == "changed"
    host.must("sh", "-c", "tar -C /bin -c busybox | docker import - web")
    published = ("3000:80", "3001:80", "5353:53/udp", "127.0.0.1:9780:80")
    options = [word for each in published for word in ("-p", each)]
    host.must("docker", "run", "-d", "--runtime=nested", *options, "web", "/busybox", "httpd", "-f")
    until_sync(lambda: site.open_ports("public", 3000, 3001, 9780) == {3000, 3001}, what="the container")
    results = site.audit(SSH)
    assert results["firewall-published"] == (
        "fail",
        "published past the firewall: 3000/tcp, 3001/tcp, 5353/udp",
    )
    assert results["firewall-admin-closed"][0] == "pass"
    assert results["firewall-persistent"] == ("pass", "nftables at boot"), (
        "ufw's unit is enabled, but ufw is off"
    )

    host.must(
        "iptables",
        "-I",
        "DOCKER-USER",
        "-p",
        "tcp",
        "-m",
        "conntrack",
        "--ctorigdstport",
        "3001",
        "-j",
        "DROP",
    )
    host.must("systemctl", "disable", "nftables")
    results = site.audit(SSH)
    assert results["firewall-published"][1].endswith(": 3000/tcp, 5353/udp")
    assert results["firewall-persistent"] == ("fail", "no firewall's unit is enabled")
