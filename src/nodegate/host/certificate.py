"""The gateway's TLS certificate: ACME requests through certbot, and installation."""

from __future__ import annotations

import hashlib
import os
import pwd
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509

from nodegate.base.files import read, rewrite, write
from nodegate.base.files.pem import read_chain
from nodegate.base.files.private import write_private
from nodegate.base.files.text import UnusableFile
from nodegate.base.net.families import loopback
from nodegate.errors import BadDocument, Refused, Unavailable, Unsafe
from nodegate.haproxy.config.frontend.acme import ACME_CLIENT_PORT
from nodegate.haproxy.runtime.certificate import certificate_expiry
from nodegate.host.commands import run
from nodegate.host.copies import keep_copy
from nodegate.host.doctor.gather.base import Unknown, show
from nodegate.host.provision.role.roles.nodehost.files.facts import lineages_of
from nodegate.host.survey import text_of
from nodegate.model import Instant
from nodegate.settings.load import load_settings

CERTBOT = Path("/etc/letsencrypt/live")
"""certbot's directory with the latest certificate per name."""
SEARCH_TIMEOUT = 60.0
_SETTINGS_FOLDERS = ("etc", "opt", "srv", "usr/local")
"""Top-level directories to search for other programs' references to a certificate."""
_HOOK = re.compile(r"(?m)^(?:renew|deploy)_hook *=.*-m nodegate certificate install .*\n?")
"""Matches the deploy hook in certbot's renewal configuration that installs a renewed certificate for a gateway."""
_PRIVATE_KEY = re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?PRIVATE KEY-----\n", re.DOTALL)


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayPaths:
    """The gateway's nodegate.toml and its state directory, whose owner must be able to read the certificate."""

    config: Path
    state: Path

    def files(self, *, acme: bool = False) -> tuple[Path, ...]:
        """Return the paths of `gateway.tls_certificate` and of any `tls_key`.

        Raises BadDocument if `tls_certificate` is unset. With `acme`, `gateway.acme` must be set too."""
        gateway = load_settings(self.config, {}, try_files=False, allow_removed=True).gateway
        if gateway.tls_certificate is None:
            message = 'is not set: name the certificate file, such as "certificate.pem"'
            raise BadDocument.at(str(self.config), message, key="gateway.tls_certificate")
        if acme and gateway.acme is None:
            message = 'is not set: the ACME server connects to port 80, so write "[::]:80"'
            raise BadDocument.at(str(self.config), message, key="gateway.acme")
        return gateway.all_certificates[0].files


def request(
    names: Sequence[str], paths: GatewayPaths, *, email: str | None, server: str | None, quiet: bool = False
) -> Instant | None:
    """Obtain a certificate for `names` with certbot, set up renewal, and return the expiry time. Renewals of the
    gateway's certificates for other names are no longer installed.

    `server` is the ACME directory URL (None: Let's Encrypt). certbot writes directly to the terminal; if
    `quiet`, its output only becomes the message of an error.
    Raises BadDocument for missing settings, Refused unless run as root, and Unavailable if certbot fails.
    """
    paths.files(acme=True)
    if os.geteuid() != 0:
        raise Refused("certbot needs root: try with sudo")
    lineage = _lineage(names[0])
    gateway = ["--config", str(paths.config.absolute()), "--state", str(paths.state.absolute())]
    install_again = [sys.executable, "-m", "nodegate", "certificate", "install", *gateway]
    command = [
        "certbot",
        "certonly",
        "--non-interactive",
        "--agree-tos",
        "--keep-until-expiring",
        "--renew-with-new-domains",
        "--standalone",
        f"--http-01-address={loopback()}",
        f"--http-01-port={ACME_CLIENT_PORT}",
        f"--cert-name={lineage}",
        *(f"--domain={name}" for name in names),
        f"--email={email}" if email else "--register-unsafely-without-email",
        *([f"--server={server}"] if server else []),
        f"--deploy-hook={shlex.join(install_again)} $RENEWED_LINEAGE/fullchain.pem $RENEWED_LINEAGE/privkey.pem",
    ]
    try:
        process = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=quiet, text=True, check=False
        )
    except FileNotFoundError as error:
        raise Unavailable("certbot is not installed: apt install certbot") from error
    if process.returncode != 0:
        raise Unavailable(
            process.stdout + process.stderr if quiet else "certbot got no certificate; see its output above"
        )
    # Install the certificate here too. certbot runs its deploy hook only if it issues a new one, and it may instead
    # have kept a valid certificate that was never installed.
    folder = CERTBOT / lineage
    expiry = install([folder / "fullchain.pem", folder / "privkey.pem"], paths)
    for other in set(lineages_without([name.lower() for name in names], paths.config)) - {lineage}:
        detach(other)
    return expiry


def own_lineages(config: Path) -> list[str]:
    """The certbot lineages (certificate names) whose deploy hook installs them for the gateway with this `config`."""
    option = shlex.join(["--config", str(config.absolute()), "--state"])
    files = sorted(CERTBOT.with_name("renewal").glob("*.conf"))
    return [file.stem for file in files if any(option in hook for hook in _HOOK.findall(text_of(file)))]


def served_lineages(paths: GatewayPaths) -> list[str]:
    """The names of this gateway's certbot certificates that cover exactly the host names that it serves now."""
    served = _names_in(paths.files()[0])
    return [each for each in own_lineages(paths.config) if _names_in(CERTBOT / each / "cert.pem") == served]


def lineages_without(names: Sequence[str], config: Path) -> list[str]:
    """The gateway's certbot lineages that lack one of `names`. Their renewal would break HTTPS for that name."""
    return [each for each in own_lineages(config) if not _names_in(CERTBOT / each / "cert.pem") >= set(names)]


def detach(lineage: str) -> None:
    """Remove nodegate's deploy hook from a certbot lineage, so that its renewals are no longer installed."""
    settings = CERTBOT.with_name("renewal") / f"{lineage}.conf"
    rewrite(settings, _HOOK.sub("", read(settings)))


def retire(lineage: str) -> None:
    """Remove nodegate's deploy hook from a lineage, and delete the lineage unless another program seems to use it.

    Raises Unavailable."""
    detach(lineage)
    if not _is_used(lineage) and shutil.which("certbot") is not None:
        run("certbot", "delete", "--non-interactive", f"--cert-name={lineage}")


def _is_used(lineage: str) -> bool:
    """True if a symlink, a file or a certbot hook refers to the certificate, or if the search times out."""
    folders = [str(CERTBOT.with_name(name) / lineage) for name in ("live", "archive")]
    root = CERTBOT.parents[2]
    places = [str(root / name) for name in _SETTINGS_FOLDERS]
    is_link = [word for folder in folders for word in ("-o", "-lname", f"*{folder}*")][1:]
    patterns = [f"--regexp={folder}" for folder in folders]
    searches = (
        ["find", *places, "-xdev", "-path", str(CERTBOT.parent), "-prune", "-o", "(", *is_link, ")", "-print", "-quit"],
        ["grep", "-rIlsF", f"--exclude-dir={CERTBOT.parent.name}", *patterns, *places],
        ["grep", "-rIlsF", lineage, str(CERTBOT.with_name("renewal-hooks"))],
    )  # fmt: skip
    try:
        return any(
            subprocess.run(search, capture_output=True, timeout=SEARCH_TIMEOUT, check=False).stdout
            for search in searches
        )
    except subprocess.TimeoutExpired:
        return True


def is_superseded(renewed: Path, paths: GatewayPaths) -> bool:
    """True if the certificate that certbot has renewed in the directory `renewed` must not be installed.

    That is the case if it lacks a host name that the gateway serves with another certbot certificate. A host set up by
    nodegate 0.8.0 or older may still renew the certificate of a former domain."""
    lineages = own_lineages(paths.config)
    served = _names_in(paths.files()[0])
    if renewed.name not in lineages or _names_in(renewed / "cert.pem") >= served:
        return False
    return bool(served_lineages(paths))


def installed_files(file: Path) -> list[Path]:
    """Return the certificate `file` and the file with its checksum, if nodegate installed it; else an empty list."""
    with suppress(OSError):
        if _digest(file.read_bytes()) == _receipt(file).read_bytes():
            return [file, _receipt(file)]
    return []


def remove(file: Path) -> None:
    """Delete the gateway's certificate file, if `install` wrote it."""
    for path in installed_files(file):
        path.unlink()


def covers(file: Path, name: str) -> bool:
    """True if the file has an unexpired certificate for the host name `name`."""
    return name in _names_in(file) and _first_in(file).not_valid_after_utc > datetime.now(UTC)


def _names_in(file: Path) -> set[str]:
    """The host names of the file's certificate; none if it has none."""
    with suppress(OSError, ValueError, x509.ExtensionNotFound):
        names = _first_in(file).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return set(names.get_values_for_type(x509.DNSName))
    return set()


def _first_in(file: Path) -> x509.Certificate:
    return x509.load_pem_x509_certificates(file.read_bytes())[0]


def _lineage(name: str) -> str:
    """Choose certbot's lineage name for the domain `name`.

    Another program's lineage is never reused, because that would replace its domains and its deploy hook."""
    renewals = CERTBOT.with_name("renewal")
    usual, separate = lineages_of(name)
    if (renewals / f"{separate}.conf").exists():
        return separate
    renewal = renewals / f"{usual}.conf"
    if renewal.exists() and not _HOOK.search(text_of(renewal)):
        return separate
    return usual


def install(files: Sequence[Path], paths: GatewayPaths) -> Instant | None:
    """Install the certificate chain and private key from `files`, and return the expiry time.
    Raises BadDocument if the gateway could not use them, and Unsafe if they would replace certbot's links.
    The old certificate then stays."""
    targets = paths.files()
    try:
        text = read_chain(*files)
    except UnusableFile as error:
        raise error.of(" + ".join(map(str, files))) from error
    reader = _gateway_owner(paths)
    for target in targets:
        if reader and target.is_symlink() and target.is_relative_to(CERTBOT):
            raise Unsafe(
                f"{target} is certbot's, and replacing it would end the renewals: "
                f'name a file for the gateway alone in {paths.config}, such as "certificate.pem"'
            )
    parts = [text]
    if len(targets) > 1:
        parts = [_PRIVATE_KEY.sub("", text), "".join(_PRIVATE_KEY.findall(text))]
    # Write the key before the certificate, because the gateway starts to use both once the certificate file exists.
    for target, part in reversed(list(zip(targets, parts, strict=True))):
        if reader is None and target.exists():
            _keep_foreign(target.resolve(), part, _receipt(target))
            write(target, part)  # keeps owner and mode
        else:
            _keep_foreign(target, part, _receipt(target))
            config = paths.config.stat()
            write_private(target, part, owner=reader or (config.st_uid, config.st_gid))
        # Record a checksum that marks the file as nodegate's. If this fails, the next renewal only makes an extra
        # backup.
        with suppress(Unavailable):
            write_private(_receipt(target), _digest(part.encode()))
    return certificate_expiry(text)


def _keep_foreign(target: Path, text: str, receipt: Path) -> None:
    """Back up the operator's own file at `target` before `text` replaces it.

    A file that matches the checksum in `receipt` is nodegate's and gets no backup, so renewals leave no old keys."""
    if not os.path.lexists(target):
        return
    with suppress(OSError):
        content = target.read_bytes()
        if not target.is_symlink() and (content == text.encode() or _digest(content) == receipt.read_bytes()):
            return
    keep_copy(target)


def _receipt(target: Path) -> Path:
    """The file with the digest of what was last installed at `target`."""
    return target.with_name(f".{target.name}.sha256")


def _digest(content: bytes) -> bytes:
    return hashlib.sha256(content).hexdigest().encode()


def _gateway_owner(paths: GatewayPaths) -> tuple[int, int] | None:
    """The uid and gid under which the gateway runs, or None if unknown.

    They are those of the state directory's owner. If that is root, the directory may be an unused default, so the user
    of nodegate.service is taken instead."""
    if paths.state.exists() and (owner := paths.state.stat()).st_uid != 0:
        return owner.st_uid, owner.st_gid
    with suppress(Unknown, KeyError):  # no systemd, or no such service
        service = pwd.getpwnam(show("nodegate.service", "User")["User"])
        return service.pw_uid, service.pw_gid
    return None
