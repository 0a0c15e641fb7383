"""The gateway's certificate: requested from an ACME server with certbot, and put where the gateway reads it."""

from __future__ import annotations

import os
import pwd
import shlex
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from nodegate.common.errors import BadDocument, Refused, Unavailable
from nodegate.common.model import Instant
from nodegate.common.settings import load_settings
from nodegate.common.systemfile import write
from nodegate.common.systemfile.pem import read_chain
from nodegate.common.systemfile.private import write_private
from nodegate.common.systemfile.text import Unusable
from nodegate.haproxy.config.frontend.acme import ACME_CLIENT
from nodegate.haproxy.runtime.certificate import certificate_ends
from nodegate.tools.host.doctor.gather.base import Unknown, show

CERTBOT = Path("/etc/letsencrypt/live")
"""Where certbot keeps the newest certificate of each name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """The gateway's nodegate.toml, which names the certificate's file, and the state directory, whose owner reads it."""

    config: Path
    state: Path

    def file(self, *, acme: bool = False) -> Path:
        """What `gateway.tls_certificate` names. Raises BadDocument when it, or with `acme` `gateway.acme`, is not set."""
        gateway = load_settings(self.config, {}, try_files=False).gateway
        if gateway.tls_certificate is None:
            words = 'is not set: name the file that the certificate is to be in, such as "certificate.pem"'
            raise BadDocument.at(str(self.config), words, key="gateway.tls_certificate")
        if acme and gateway.acme is None:
            words = 'is not set: the ACME server asks for this host at port 80, so write "*:80"'
            raise BadDocument.at(str(self.config), words, key="gateway.acme")
        return gateway.tls_certificate


def request(names: Sequence[str], place: Place, *, email: str | None, server: str | None) -> Instant | None:
    """Have certbot get a certificate for the host's `names`, and renew it from now on; returns when it ends.

    `server` is the URL of the ACME server's directory (None: Let's Encrypt). certbot speaks to the terminal itself.
    Raises BadDocument for missing settings, Refused for other users than root, Unavailable without a certificate.
    """
    place.file(acme=True)
    if os.geteuid() != 0:
        raise Refused("certbot needs root: try with sudo")
    host, port = ACME_CLIENT
    install_again = [
        sys.executable, "-m", "nodegate", "certificate", "install",
        "--config", str(place.config.absolute()), "--state", str(place.state.absolute()),
    ]  # fmt: skip
    command = [
        "certbot", "certonly", "--non-interactive", "--agree-tos", "--keep-until-expiring", "--renew-with-new-domains",
        "--standalone", f"--http-01-address={host}", f"--http-01-port={port}",
        f"--cert-name={names[0]}", *(f"--domain={name}" for name in names),
        f"--email={email}" if email else "--register-unsafely-without-email",
        *([f"--server={server}"] if server else []),
        f"--deploy-hook={shlex.join(install_again)} $RENEWED_LINEAGE/fullchain.pem $RENEWED_LINEAGE/privkey.pem",
    ]  # fmt: skip
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, check=False)
    except FileNotFoundError as error:
        raise Unavailable("certbot is not installed: apt install certbot") from error
    if done.returncode != 0:
        raise Unavailable("certbot got no certificate; it says above why")
    # certbot calls its hook only for a new certificate, and may have kept one that the gateway never got.
    folder = CERTBOT / names[0]
    return install([folder / "fullchain.pem", folder / "privkey.pem"], place)


def install(files: Sequence[Path], place: Place) -> Instant | None:
    """Put the certificate chain and the private key that `files` hold together where the gateway reads them; returns
    when the certificate ends. Raises BadDocument for what the gateway could not serve with: the old one stays."""
    target = place.file()
    try:
        text = read_chain(*files)
    except Unusable as error:
        raise error.of(" + ".join(map(str, files))) from error
    reader = _reader(place)
    if reader is None and target.exists():
        write(target, text)  # with the owner and mode that it has
    else:
        config = place.config.stat()
        write_private(target, text, owner=reader or (config.st_uid, config.st_gid))
    return certificate_ends(text)


def _reader(place: Place) -> tuple[int, int] | None:
    """User and group of the gateway; None where nothing tells. Root's own state directory does not: it is taken whenever
    nobody names one."""
    if place.state.exists() and (owner := place.state.stat()).st_uid != 0:
        return owner.st_uid, owner.st_gid
    with suppress(Unknown, KeyError):  # no systemd, or no such service
        service = pwd.getpwnam(show("nodegate.service", "User")["User"])
        return service.pw_uid, service.pw_gid
    return None
