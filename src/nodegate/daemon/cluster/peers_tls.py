"""The default certificate of HAProxy's peers port, derived from the cluster secret.

Every gateway derives the same self-signed certificate, presents it, and trusts no other. So there is nothing to
distribute."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from nodegate.base.files.private import read_private, write_private
from nodegate.base.files.reserve import Purpose
from nodegate.base.net.self_signed import self_signed_pem
from nodegate.errors import NodegateError, Unavailable

RETRY_INTERVAL = 1.0
CHECK_INTERVAL = 10.0
"""Seconds between checks whether the secret has changed."""


def derive_pem(secret: bytes) -> bytes:
    """Derive the self-signed certificate and private key of HAProxy's peers port from the cluster secret, as PEM. All
    releases must derive the same bytes. Pure."""
    return self_signed_pem(hmac.digest(secret, b"HAProxy peers", "sha256"), "nodegate peers")


@dataclass(eq=False)
class PeersCertificate:
    """Writes the certificate of HAProxy's peers port, which is derived from the cluster secret, to a file.

    The attribute `file` is None while the secret is unknown. The file's name contains the certificate's fingerprint, so
    that a new secret changes HAProxy's configuration. The callback `changed` runs for each new file."""

    directory: Path
    secret: Callable[[], Awaitable[bytes]]
    changed: Callable[[], None]
    file: Path | None = None
    fingerprint: str = ""
    fault: str | None = None

    async def update(self, secret: bytes | None = None) -> None:
        """Derive the certificate from `secret`, by default the current one. A failure keeps the previous
        certificate."""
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
