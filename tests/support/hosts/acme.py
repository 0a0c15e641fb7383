"""A real ACME server, Debian's pebble, in a host of `netlab`: Let's Encrypt for the hosts beside it.

    acme = AcmeServer(net.hosts[2], folder, names_at=debian.address)
    acme.start()
    acme.be_asked_by(debian)        # certbot's own default is another server from now on
    acme.be_trusted_by(other)       # programs there trust its certificates

It finds every name at one address, and comes to port 80 there.
"""

from __future__ import annotations

import json
import shutil
import ssl
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from support import until_sync
from support.certificates import Authority
from support.hosts.hostlab import Debian
from support.hosts.netlab import Host

NAME = "acme.example.org"
PORT = 14000
ROOTS = 15000
TRUSTED = "/usr/local/share/ca-certificates"

needs_pebble = pytest.mark.skipif(shutil.which("pebble") is None, reason="needs pebble: see scripts/setup")


@dataclass(frozen=True)
class AcmeServer:
    """Its files are in `folder`."""

    host: Host
    folder: Path
    names_at: str

    def start(self) -> None:
        """Returns when it answers."""
        authority = Authority()
        (self.folder / "authority.pem").write_text(authority.pem)
        own = self.folder / "server.pem"
        own.write_text(authority.issue(NAME))
        names = ("-dns01", "127.0.0.1:8053", "-defaultIPv4", self.names_at, "-defaultIPv6", "")
        others = ("-http01", "", "-https01", "", "-tlsalpn01", "", "-management", "127.0.0.1:8055")
        self.host.spawn("pebble-challtestsrv", *names, *others, log=self.folder / "names.log")
        settings = {
            "listenAddress": f"{self.host.address}:{PORT}",
            "managementListenAddress": f"127.0.0.1:{ROOTS}",
            "certificate": str(own),
            "privateKey": str(own),
            "httpPort": 80,
            "tlsPort": 443,
            "ocspResponderURL": "",
        }
        (self.folder / "pebble.json").write_text(json.dumps({"pebble": settings}))
        self.host.spawn(
            "pebble",
            "-config",
            self.folder / "pebble.json",
            "-dnsserver",
            "127.0.0.1:8053",
            log=self.folder / "pebble.log",
            environ={"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"},
        )
        until_sync(lambda: self._root().returncode == 0, what="the ACME server answers", every=0.1)

    def resolve_to(self, address: str) -> None:
        """Find every name at another address from now on."""
        request = ("--data", json.dumps({"ip": address}), "http://127.0.0.1:8055/set-default-ipv4")
        assert self.host.run("curl", "--silent", "--fail", "--noproxy", "*", *request).returncode == 0

    def be_asked_by(self, debian: Debian) -> None:
        """certbot's own settings name this server, also if it is installed later."""
        debian.must("mkdir", "-p", "/etc/letsencrypt")
        debian.must("sh", "-c", f"echo {self.host.address} {NAME} >> /etc/hosts")
        _trust(debian, "acme", (self.folder / "authority.pem").read_text())
        debian.must("sh", "-c", f"echo server = https://{NAME}:{PORT}/dir >> /etc/letsencrypt/cli.ini")

    def be_trusted_by(self, debian: Debian) -> None:
        """As every machine trusts Let's Encrypt."""
        _trust(debian, "issuer", self._root().stdout)

    def trust(self) -> ssl.SSLContext:
        """A client's context that trusts only this server's certificates."""
        return ssl.create_default_context(cadata=self._root().stdout)

    def _root(self) -> subprocess.CompletedProcess[str]:
        known = ("--cacert", self.folder / "authority.pem", "--resolve", f"{NAME}:{ROOTS}:127.0.0.1")
        return self.host.run("curl", "--silent", "--fail", *known, f"https://{NAME}:{ROOTS}/roots/0")


def _trust(debian: Debian, name: str, pem: str) -> None:
    debian.put(f"{TRUSTED}/{name}.crt", pem)
    debian.must("update-ca-certificates")
