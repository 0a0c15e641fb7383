"""The default certificate of HAProxy's peers port, derived from the cluster secret.

Every gateway derives the same self-signed certificate, presents it, and trusts no other. So there is nothing to distribute."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from nodegate.common.errors import NodegateError, Unavailable
from nodegate.common.systemfile.private import read_private, write_private
from nodegate.common.systemfile.reserve import Purpose

RETRY_INTERVAL = 1.0
CHECK_INTERVAL = 10.0
"""Seconds between checks whether the secret has changed."""


def derive_pem(secret: bytes) -> bytes:
    """The certificate and its key. Gateways of different versions must derive the same bytes. Pure."""
    # 7 MB that a gateway without a cluster does not need.
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    key = Ed25519PrivateKey.from_private_bytes(hmac.digest(secret, b"HAProxy peers", "sha256"))
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "nodegate peers")])
    certificate = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=1,
        not_valid_before=datetime(1970, 1, 1, tzinfo=UTC),
        not_valid_after=datetime(9999, 12, 31, tzinfo=UTC),
    ).sign(key, None)
    return certificate.public_bytes(Encoding.PEM) + key.private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()
    )


@dataclass(eq=False)
class PeersCertificate:
    """The certificate's `file` in `directory`, None while the secret is unknown. Its name contains the `fingerprint`, so
    that a new secret changes HAProxy's configuration; `changed` is called then."""

    directory: Path
    secret: Callable[[], Awaitable[bytes]]
    changed: Callable[[], None]
    file: Path | None = None
    fingerprint: str = ""
    fault: str | None = None

    async def update(self, secret: bytes | None = None) -> None:
        """Derive the certificate from `secret`, by default the current one. A failure keeps the previous certificate."""
        try:
            pem = derive_pem(secret or await self.secret())
            fingerprint = hashlib.sha256(pem).hexdigest()[:12]
            file = self.directory / f"peers-{fingerprint}.pem"
            await asyncio.to_thread(_write, file, pem.decode())
        except NodegateError as error:
            if self.file is None:
                self.fault = f"HAProxy shares no bans and counters without the cluster's secret: {error}"
            return
        if file != self.file:
            self.file = file
            self.fingerprint = fingerprint
            self.fault = None
            self.changed()

    async def follow(self) -> None:
        while True:
            await self.update()
            await asyncio.sleep(CHECK_INTERVAL if self.file else RETRY_INTERVAL)


def _write(file: Path, pem: str) -> None:
    try:
        file.parent.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise Unavailable(f"{file.parent}: {error.strerror}") from error
    if read_private(file, errors="replace") != pem:
        write_private(file, pem, reserve=Purpose.SERVING)
