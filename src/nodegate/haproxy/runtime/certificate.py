"""Certificate files: the system's CA bundle, the listener's certificate, and a self-signed placeholder."""

from __future__ import annotations

import re
import ssl
import subprocess
from datetime import UTC, datetime
from pathlib import Path

from nodegate.base.files.pem import read_chain
from nodegate.base.files.text import UnusableFile
from nodegate.errors import Unavailable
from nodegate.model import Instant


def system_ca_bundle() -> Path | None:
    """Return the path of the system's CA bundle, or None if there is none. HAProxy's own `@system-ca` cannot replace
    this: in the HAProxy bundled from PyPI, it points to a directory of the build machine."""
    # Python reports None if the default CA file does not exist.
    cafile: str | None = ssl.get_default_verify_paths().cafile
    if cafile is None:
        return None
    return Path(cafile)


def read_certificate(*files: Path, setting: str = "gateway.tls_certificate") -> str:
    """Read a PEM chain and its key. Raises BadDocument, naming the setting, if unreadable or incomplete."""
    try:
        return read_chain(*files)
    except UnusableFile as error:
        raise error.of(" + ".join(map(str, files)), setting) from error


PLACEHOLDER_HEADER = "# Nobody trusts this certificate. It stands in until there is one.\n"
"""The first line of the self-signed certificate that HAProxy serves until a real one is issued. Existing files are
recognised by this line, so it must not change."""


def make_placeholder() -> str:
    """Create a self-signed certificate with its key, so that HAProxy can start for the first ACME challenge. Raises
    Unavailable if `openssl` is missing or fails."""
    command = [
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-days",
        "3650",
        "-subj",
        "/CN=no certificate yet",
        "-keyout",
        "-",
        "-out",
        "-",
    ]
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=30)
    except (OSError, subprocess.SubprocessError) as error:
        raise Unavailable(
            "gateway.tls_certificate is missing, and openssl failed to create a placeholder certificate: "
            f"{error}"
        ) from error
    return PLACEHOLDER_HEADER + done.stdout


_PEM = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
_VALIDITY = re.compile(rb"(?:\x17\x0d|\x18\x0f)\d{12,14}Z(?:\x17\x0d|\x18\x0f)(\d{12,14})Z")
"""Matches notBefore and notAfter (RFC 5280, 4.1.2.5), the first two consecutive times in a DER certificate. A pattern
is used because Python's `ssl` module decodes only the certificate of a live connection."""


def certificate_expiry(text: str) -> Instant | None:
    """The earliest expiry in a PEM chain, None if it holds no certificate."""
    ends = []
    for pem in _PEM.findall(text):
        try:
            found = _VALIDITY.search(ssl.PEM_cert_to_DER_cert(pem))
            if found is None:
                return None
            digits = found[1].decode()
            if len(digits) == 12:  # a two-digit year means 1950 to 2049 (RFC 5280)
                century = "19" if digits[:2] >= "50" else "20"
                digits = century + digits
            moment = datetime.strptime(digits, "%Y%m%d%H%M%S").replace(tzinfo=UTC)
        except ValueError:
            return None
        ends.append(Instant(moment.timestamp()))
    return min(ends, default=None)
