"""The guide, on machines as its readers have them: a bare Debian host, and one of their own from which they set it up."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from nodegate.host.provision.document import draft
from nodegate.host.provision.wheel import own_wheel
from support import until_sync
from support.hosts import hostimage, hostlab, hostprogram, netlab
from support.hosts.wayout import way_out
from support.manual import Page

GUIDE = Page.read("tools/provision.md")
IRI_GUIDE = GUIDE.replace(
    {
        """--json '{"jsonrpc":"2.0","id":1,"method":"iota_getChainIdentifier"}'""": """-H 'X-IOTA-API-Version: 1' -d '{"command": "getNodeInfo"}'""",
        "iota-node.service": "iri.service",
    }
)
"""The guide as an owner of IRI follows it."""
NEIGHBOURS = ("tcp://198.51.100.20:15600", "tcp://198.51.100.21:15600")
UNREACHABLE = 4
"""nodegate's exit code for a host whose connection broke off, as that of one that is short of disk and CPU may. The guide says
to run the same command again."""
ADDRESS, NAME = "192.0.2.11", "node1.example.org"
"""The host's in the guide."""
FIREWALLS = (
    "firewalld", "ufw", "docker.io", "busybox-static", "keepalived", "unattended-upgrades", "logrotate",
    "systemd-timesyncd", "curl", "ca-certificates",
)  # fmt: skip
LARGE = ("default-jre-headless", "certbot")
"""What both hosts have already, since it takes longer to install than all the rest together."""
OWN = ("pipx", "curl", "keepalived", "unattended-upgrades", *LARGE)
"""What the reader's machine has already, which becomes a host as well in the end."""
HOME = f"home/{hostimage.USER}"


@dataclass(frozen=True)
class Bed:
    """A bare host (Debian 13) that only root's key opens, the reader's own machine (Debian 12) beside it, and in `folder`
    the same documents for commands of the test itself."""

    net: netlab.Net
    host: hostlab.Debian
    own: hostlab.Debian
    folder: Path

    def typed(self, command: str, answers: str = "") -> subprocess.CompletedProcess[str]:
        """Run a line of the guide on the reader's machine, as it stands but for the host's address."""
        line = command.replace(ADDRESS, self.host.address)
        done = self.own.as_user(line, answers)
        print(f"$ {line}\n{done.stdout}{done.stderr}")
        return done

    def reached(self, command: str) -> subprocess.CompletedProcess[str]:
        """The same, typed again while the host cannot be reached."""
        return _reached(lambda: self.typed(command))

    def follow(self, heading: str, answers: str = "") -> None:
        """All commands of a section, each of which has to work."""
        for command in commands(heading):
            done = self.typed(command, answers)
            assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"

    def nodegate(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run nodegate in the folder, as an operator does."""
        return subprocess.run(
            [sys.executable, "-m", "nodegate", *arguments],
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=hostlab.INSTALLS,
        )

    def provision(self, *arguments: str, code: int = 0) -> dict[str, dict[str, Any]]:
        """Provision with --json; the report of each host."""
        done = _reached(lambda: self.nodegate("provision", *arguments, "--json"))
        assert done.returncode == code, f"{done.returncode}: {done.stdout}{done.stderr}"
        return {host["host"]: host for host in json.loads(done.stdout)["hosts"]}

    def document(self, name: str, *changes: tuple[str, str]) -> str:
        """A copy of the document with some things changed; its name."""
        text = (self.folder / "fleet.toml").read_text()
        for old, new in changes:
            assert old in text
            text = text.replace(old, new, 1)
        (self.folder / name).write_text(text)
        return name


def snapshot(host: hostlab.Debian, *places: str) -> str:
    """All files there with their content, the firewall as it runs, and where somebody listens."""
    rules = "nft list tables | sort | while read -r table; do nft list $table; done"
    files = f"find {' '.join(places)} -type f ! -name '*-' -exec sha256sum {{}} + | sort"
    return host.must("sh", "-c", f"{files}; {rules}; ss -Hltn | awk '{{print $4}}' | sort")


def _reached(run: Callable[[], subprocess.CompletedProcess[str]]) -> subprocess.CompletedProcess[str]:
    def done() -> subprocess.CompletedProcess[str] | None:
        ended = run()
        if ended.returncode != UNREACHABLE:
            return ended
        print(f"not reached: {ended.stdout}{ended.stderr}")
        return None

    return until_sync(done, every=1.0, what="the host can be reached")


def commands(heading: str) -> list[str]:
    """The commands in a section of the guide."""
    return IRI_GUIDE.section(heading).commands()


def documents() -> list[str]:
    """fleet.toml and nodegate.toml for IRI."""
    texts = draft(
        address=ADDRESS,
        first_user="root",
        user="admin",
        key="~/.ssh/id_ed25519",
        kind="iri",
        neighbours=NEIGHBOURS,
    )
    assert GUIDE.section("Other kinds of node").blocks("toml")[0] in texts["fleet.toml"]
    return list(texts.values())


@contextmanager
def bare_host(folder: Path) -> Iterator[Bed]:
    """Both machines, until the block ends; they fetch what they install by the test's way out."""
    with (
        netlab.network(3) as net,
        way_out(net.address) as way,
        hostlab.host(net.hosts[0], folder, sudo=False, suite=hostimage.NEXT, more=LARGE) as host,
        hostlab.host(net.hosts[1], folder, more=OWN) as own,
    ):
        keys = host.key.with_suffix(".pub")
        for each in (host, own):
            way.show(each.root)
            each.put("/root/.ssh/authorized_keys", keys.read_text(), 0o600)
        with (own.root / "etc/pip.conf").open("a") as file:
            file.write(
                "[install]\nno-compile = no\n"
            )  # pip's way to say yes; each module is compiled when it is used
        bob = folder / "bob"
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "bob", "-f", bob], check=True)
        with keys.open("a") as file:
            file.write(bob.with_suffix(".pub").read_text())
        bed = Bed(net, host, own, folder)
        _bring_files(bed)
        yield bed


def _bring_files(bed: Bed) -> None:
    """What the guide has its readers put beside the document, for both; and for the test the documents as well."""
    home = bed.own.root / HOME
    own_wheel(home, releases=home)
    hostprogram.jar(home / "iri.jar")
    (bed.folder / "iri.jar").write_bytes((home / "iri.jar").read_bytes())
    for source, name in ((bed.host.key, "id_ed25519"), (bed.host.key.with_suffix(".pub"), "id_ed25519.pub")):
        (home / ".ssh" / name).write_text(source.read_text())
        (home / ".ssh" / name).chmod(0o600)
    with (home / ".ssh/authorized_keys").open("a") as file:
        file.write(bed.host.key.with_suffix(".pub").read_text())
    bed.own.must("chown", "-R", f"{hostimage.USER}:", f"/{HOME}")
    fleet, gateway = documents()
    for old, new in ((ADDRESS, bed.host.address), ("~/.ssh/id_ed25519", str(bed.host.key))):
        assert old in fleet
        fleet = fleet.replace(old, new)
    fleet = fleet.replace("[ssh]\n", '[ssh]\nknown_hosts = "known_hosts"\n')
    (bed.folder / "fleet.toml").write_text(fleet + "\n[firewall]\nrollback = 40\n")
    (bed.folder / "nodegate.toml").write_text(gateway)
