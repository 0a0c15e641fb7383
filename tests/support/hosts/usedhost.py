"""A booted server with a past, and its owner, who provisions it from another address of the test's network."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support import until_sync
from support.hosts import hostimage, hostlab, netlab
from support.hosts.wayout import way_out

PACKAGES = (
    "logrotate", "unattended-upgrades", "systemd-timesyncd", "ca-certificates", "libpq5", "curl", "socat",
    "python3-venv", "ufw", "fail2ban",
)  # fmt: skip
OLD = ("root", 22)
NEW = ("admin", 19522)
WEBSITE = 8080
TUNNEL_SERVER = "203.0.113.1"
TUNNEL_CLIENT = "203.0.113.2"
FLEET = """\
[ssh]
user = "admin"
first_user = "root"
key = "{key}"
keys = ["{key}.pub"]
known_hosts = "known_hosts"

[[hosts]]
name = "node1"
address = "{address}"
{answers}
{tables}
"""


@dataclass
class UsedHost:
    """`address` is the one at which the `owner` reaches SSH. `answers` and `tables` are lines of the fleet file."""

    host: hostlab.Debian
    owner: netlab.Host
    folder: Path
    address: str
    answers: str = ""
    tables: str = ""
    tunnel: tuple[subprocess.Popen[bytes], ...] = ()

    def sh(self, script: str) -> str:
        return self.host.must("sh", "-ec", script)

    def add_service(self, name: str, command: str, *settings: str) -> None:
        lines = (
            "[Service]",
            f"ExecStart={command}",
            *settings,
            "[Install]",
            "WantedBy=multi-user.target",
            "",
        )
        self.host.put(f"/etc/systemd/system/{name}.service", "\n".join(lines))
        self.sh(f"systemctl enable --now {name}")

    def start(self, *options: str) -> subprocess.Popen[str]:
        """Start `nodegate provision`."""
        fleet = FLEET.format(
            key=self.host.key, address=self.address, answers=self.answers, tables=self.tables
        )
        (self.folder / "fleet.toml").write_text(fleet)
        return subprocess.Popen(
            ["ip", "netns", "exec", self.owner.name, sys.executable, "-m", "nodegate", "provision", *options],
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def provision(self, *options: str, outcome: str = "changed") -> Any:
        out, errors = self.start("--json", *options).communicate(timeout=hostlab.INSTALLS)
        assert out, errors
        (report,) = json.loads(out)["hosts"]
        assert report["outcome"] == outcome, report["message"] or report["changes"]
        return report

    def refusal(self) -> str:
        """What a run prints that stops before its first change."""
        listing = "find /etc /opt /home /usr/local /var/lib/nodehost -printf '%p %C@\\n' || true"
        before = self.sh(listing)
        process = self.start()
        out, errors = process.communicate(timeout=hostlab.INSTALLS)
        print(out)
        assert process.returncode == 9, out + errors
        assert self.sh(listing) == before
        return out

    def answer(self, refusal: str, choice: str) -> None:
        """Copy the lines that a refusal offers for keep, adopt or give up."""
        offered = re.search(rf"(?m)^To {choice}.*\n((?:  .*\n)+)", refusal)
        assert offered, refusal
        lines = [*self.answers.splitlines(), *offered[1].splitlines()]
        self.answers = "\n".join({line.split()[0]: line for line in lines}.values())

    def logs_in(self, login: tuple[str, int]) -> bool:
        """Whether a new connection works, and may become root."""
        user, port = login
        options = ["-o", "ConnectTimeout=5", *self.host.ssh_options(port)]
        done = self.owner.run("ssh", "-n", *options, f"{user}@{self.address}", "sudo true")
        return done.returncode == 0

    def reboot(self, login: tuple[str, int]) -> None:
        self.host = self.host.reboot(login[1])
        if self.tunnel:
            self.connect_tunnel()

    def connect_tunnel(self) -> None:
        """A VPN over UDP, through which the owner then logs in. Each connection has a new source port."""
        for process in self.tunnel:
            process.kill()
            process.wait()
        server = self.host.net.spawn("socat", "UDP4-LISTEN:51820,reuseaddr", f"TUN:{TUNNEL_SERVER}/30,up")
        until_sync(lambda: ":51820" in self.sh("ss -Hlun"), what="the VPN's server")
        client = self.owner.spawn("socat", f"UDP4:{self.host.address}:51820", f"TUN:{TUNNEL_CLIENT}/30,up")
        until_sync(lambda: TUNNEL_CLIENT in self.owner.run("ip", "route").stdout, what="the VPN's client")
        self.tunnel = (server, client)
        self.address = TUNNEL_SERVER

    def until_reachable(self, port: int = WEBSITE) -> None:
        until_sync(lambda: self.host.answers(port), what=f"port {port}")


@contextmanager
def used_host(folder: Path) -> Iterator[UsedHost]:
    """Debian 13 with a website, which root's key opens. ufw and fail2ban are installed, but off."""
    with (
        netlab.network(2) as net,
        way_out(net.address) as way,
        hostlab.host(net.hosts[0], folder, suite=hostimage.NEXT, more=PACKAGES) as host,
    ):
        way.show(host.root)
        host.put("/root/.ssh/authorized_keys", host.key.with_suffix(".pub").read_text(), 0o600)
        host.inside("systemctl", "is-system-running", "--wait", timeout=hostlab.BOOT)
        site = UsedHost(host, net.hosts[1], folder, host.address)
        site.sh("systemctl disable --now fail2ban")
        site.add_service(
            "website", f"/usr/bin/socat TCP4-LISTEN:{WEBSITE},fork,reuseaddr EXEC:true", "KillSignal=KILL"
        )
        site.until_reachable()
        yield site
        print(site.sh("journalctl --boot --lines=60 --no-hostname"))  # pytest shows it after a failure
