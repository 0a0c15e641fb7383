"""Two provisioned hosts that share an address, with Consul's agent beside: keepalived and Consul as they run."""

from __future__ import annotations

import json
import re
import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from nodegate.render.consul import ConsulHost, render_consul
from support import until_sync
from support.hosts import hostlab
from support.hosts.provisionbed import HOME, Bed
from support.hosts.publicnode import SSH_PORT

USER = "carol"
MAPPED = 8443
"""Where clients reach the gateways, too."""
GOSSIP = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="
MASTER = "6f0e7d4c-2b1a-4c3d-9e8f-0a1b2c3d4e5f"
"""Consul's server denies everything to those without a token."""
PARTS = """
[keepalived]
addresses = ["{shared}/24"]
interface = "eth0"
advert = 1

[consul]
join = ["{server}"]
gossip_key = "gossip.key"
binary = "consul"
package = ""
"""
"""Both on one busy machine: with five adverts a second, one of them that is late would give the address to both for a moment."""
MAPPING = f"""
table ip mapping {{
  chain before {{
    type nat hook prerouting priority dstnat;
    tcp dport {MAPPED} redirect to :443
  }}
}}
"""
INSTALL = f"""
commands=$(dirname "$(readlink -f /{HOME}/.local/bin/nodegate)")
cp -a "$(dirname "$commands")" /opt/nodegate
sed -i '1s|.*|#!/opt/nodegate/bin/python|' /opt/nodegate/bin/nodegate
chown -R root: /opt/nodegate
"""
"""The reader's machine has nodegate already, where its gateway may not read it."""


@dataclass(frozen=True)
class Pair:
    """The hosts of the bed, once its documents are those of a pair, and Consul's server in a third one."""

    bed: Bed
    consul: Path

    @property
    def hosts(self) -> tuple[hostlab.Debian, hostlab.Debian]:
        return self.bed.host, self.bed.own

    def holders(self) -> list[str]:
        """Addresses of the hosts that hold the shared one."""
        return [host.address for host in self.hosts if self.bed.net.shared in host.net.addresses()]

    def members(self) -> dict[str, str]:
        """Member → state, as Consul's server sees them."""
        done = self.bed.net.hosts[2].run(self.consul, "members", f"-token={MASTER}")
        rows = [line.split() for line in done.stdout.splitlines()[1:]]
        return {row[0]: row[2] for row in rows if len(row) > 2}

    def audit(self) -> dict[str, dict[str, dict[str, Any]]]:
        """Address of a host → rule → result."""
        words = f"--sudo --ssh-port {SSH_PORT} -o IdentityFile={self.bed.host.key} -o UserKnownHostsFile=/dev/null"
        options = shlex.split(f"{words} -o StrictHostKeyChecking=no -o LogLevel=ERROR --config doctor.toml")
        names = {f"{USER}@{host.address}": host.address for host in self.hosts}
        found = json.loads(self.bed.nodegate("doctor", *names, *options, "--json").stdout)["hosts"]
        assert [host["error"] for host in found] == [None, None]
        return {names[host["host"]]: {item["rule"]: item for item in host["results"]} for host in found}

    def runs_as_provisioned(self) -> None:
        """The host that was ready first has the virtual IP: the one with higher priority does not take it back (nopreempt)."""
        until_sync(lambda: len(self.holders()) == 1, what="one host has the address")
        until_sync(
            lambda: self.members() == dict.fromkeys(("node1", "node2", "server"), "alive"),
            what="three members",
        )
        for host in self.hosts:
            host.must("nft", "-f", "-", text=MAPPING)
            for unit, user in (("keepalived", "root"), ("nodehost-consul", "consul"), ("iri", "iri")):
                pid = host.must("systemctl", "show", unit, "--property=MainPID", "--value").strip()
                assert host.must("stat", "--format=%U", f"/proc/{pid}").strip() == user
            assert GOSSIP not in host.must("journalctl", "--no-pager"), "secrets stay out of the journal"
        for results in self.audit().values():
            assert results["gateway-answers"]["reason"].endswith(f"port {MAPPED} responds with status 200")
            assert results["firewall-clients-open"]["state"] == "pass"
            assert results["vrrp-address"]["reason"] == f"{self.bed.net.shared}: one holder"
            for rule in ("vrrp-address", "vrrp-firewall", "vrrp-restart", "firewall-default-drop"):
                assert results[rule]["state"] == "pass", results[rule]

    def reports_split_brain_and_the_firewall_that_caused_it(self) -> None:
        """The next provisioning run repairs it."""
        # Two adverts meet in this split, too: a holder with less priority would give the address up.
        holder, other = self.hosts
        if self.holders() == [other.address]:
            other.must("systemctl", "restart", "keepalived")
        until_sync(lambda: self.holders() == [holder.address], what="the first host has the address")
        # Before all others: what the backup itself once sent makes the adverts established.
        other.must("nft", "insert", "rule", "inet", "nodehost", "input", "meta", "l4proto", "112", "drop")
        holder.must("rm", "/etc/systemd/system/keepalived.service.d/nodegate.conf")
        holder.must("systemctl", "daemon-reload")
        until_sync(lambda: len(self.holders()) == 2, what="both hold the address")
        found = self.audit()
        reason = (
            f"{self.bed.net.shared} is held by {', '.join(f'{USER}@{host.address}' for host in self.hosts)}"
        )
        assert {results["vrrp-address"]["reason"] for results in found.values()} == {reason}
        assert found[holder.address]["vrrp-firewall"]["state"] == "pass"
        assert found[other.address]["vrrp-firewall"]["state"] == "fail"
        assert found[holder.address]["vrrp-restart"]["reason"] == "keepalived has Restart=no"
        assert found[other.address]["vrrp-restart"]["state"] == "pass"
        repaired = self.bed.provision("fleet.toml")
        assert {host["outcome"] for host in repaired.values()} == {"changed"}, repaired
        until_sync(lambda: len(self.holders()) == 1, what="one holder again")

    def outlives_a_killed_keepalived(self) -> None:
        """Killed hard it leaves the address behind; its unit starts it again, and one host holds it."""
        (address,) = self.holders()
        (holder,) = (host for host in self.hosts if host.address == address)
        holder.must("systemctl", "kill", "--kill-whom=main", "--signal=KILL", "keepalived")
        restarts = ("systemctl", "show", "keepalived", "--property=NRestarts", "--value")
        until_sync(lambda: int(holder.must(*restarts)) >= 1, what="keepalived is started again")
        until_sync(lambda: len(self.holders()) == 1, what="one holder after that")


def become_a_pair(bed: Bed, consul: Path) -> Pair:
    """Change the bed's documents, so that the reader's machine becomes a second host; and start Consul's server."""
    server = bed.net.hosts[2]
    folder = bed.folder
    bed.document(
        "fleet.toml",
        ("[node]", f'[[hosts]]\nname = "node2"\naddress = "{bed.own.address}"\n\n[node]'),
        ('package = "nodegate[dashboard]"', 'program = "/opt/nodegate/bin/nodegate"'),
        ("\n[firewall]", PARTS.format(shared=bed.net.shared, server=server.address) + "\n[firewall]"),
    )
    settings = folder / "nodegate.toml"
    settings.write_text(re.sub(r"(?<=\[gateway\]\n)", 'health = "127.0.0.1:9781"\n', settings.read_text()))
    (folder / "doctor.toml").write_text(f"[expect]\nclient_port = {MAPPED}\n")
    (folder / "gossip.key").write_text(GOSSIP + "\n")
    (folder / "consul").symlink_to(consul)
    bed.own.must("sh", "-ec", INSTALL)

    (folder / "server").mkdir()
    host = ConsulHost(
        node="server",
        bind=server.address,
        join=(server.address,),
        key=GOSSIP,
        servers=1,
        data=str(folder / "data"),
        tls=None,
    )
    for file in render_consul(host):
        (folder / "server" / file.path).write_text(file.text)
    (folder / "server" / "token.hcl").write_text(f'acl {{ tokens {{ master = "{MASTER}" }} }}\n')
    server.spawn(consul, "agent", f"-config-dir={folder}/server", log=folder / "server.log")
    return Pair(bed, consul)
