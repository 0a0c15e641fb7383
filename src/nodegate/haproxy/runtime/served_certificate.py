"""The listeners' certificates: HAProxy's copies of the operator's files, replaced at run time when those change."""

from __future__ import annotations

import asyncio
import logging

from nodegate.base.files.private import DiskFull
from nodegate.base.files.text import is_missing
from nodegate.errors import BadDocument, Refused
from nodegate.haproxy.contract.paths import Paths, certificate_name
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime.certificate import PLACEHOLDER_HEADER, make_placeholder, read_certificate
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.store import read_text, write_text
from nodegate.settings.sections import GatewaySettings

log = logging.getLogger("nodegate.dataplane")


class ServedCertificate:
    """One TLS certificate that HAProxy serves to clients. `number` is its index in `gateway.all_certificates`."""

    def __init__(self, gateway: GatewaySettings, number: int, paths: Paths) -> None:
        self._files = gateway.all_certificates[number].files
        self._setting = f"gateway.certificates[{number - 1}]" if number else "gateway.tls_certificate"
        self._from_acme = number == 0 and gateway.acme is not None
        self._copy = paths.directory / certificate_name(number)

    def copy(self) -> None:
        """Copy the operator's certificate to where HAProxy reads it at startup. Blocks.

        If the files are invalid, the last good copy stays in use; without one, BadDocument is raised. Raises
        Unavailable if ACME has not issued the certificate yet, and a self-signed placeholder cannot be created."""
        if self._awaits_acme():
            if self._last_good() is None:
                write_text(self._copy, make_placeholder())
            log.warning(
                "%s does not exist yet: clients will not trust the gateway until `nodegate certificate get` has obtained it",
                self._files[0],
            )
            return
        try:
            write_text(self._copy, self._read())
        except (BadDocument, DiskFull) as error:
            if self._last_good() is None:
                raise
            log.error("%s; the last good certificate stays in use", error)

    async def refresh(self, runtime: RuntimeSocket) -> bool:
        """Load the operator's certificate files into the running HAProxy, and return True if they had changed. Raises
        BadDocument or Refused if they are invalid; the old certificate stays in use, also for the next start."""
        if await asyncio.to_thread(self._awaits_acme):
            return False
        pem = await asyncio.to_thread(self._read)
        name = self._copy.name
        if pem == await asyncio.to_thread(read_text, self._copy):
            return False
        try:
            for reply in await runtime.send(
                (*wire.set_certificate(name, pem), wire.commit_certificate(name))
            ):
                wire.check_reply(reply)
        except Refused as error:
            await runtime.send([wire.abort_certificate(name)])
            raise Refused(f"HAProxy rejected {self._files[0]} ({self._setting}): {error}") from error
        await asyncio.to_thread(write_text, self._copy, pem)
        return True

    def _read(self) -> str:
        return read_certificate(*self._files, setting=self._setting)

    def _last_good(self) -> str | None:
        """Return HAProxy's copy of the certificate and key as PEM, or None if it is missing or incomplete."""
        pem = read_text(self._copy) or ""
        return pem if pem.count("-----BEGIN ") == pem.count("-----END ") > 1 else None

    def _awaits_acme(self) -> bool:
        """Whether this certificate is to come from an ACME server, and has never been issued yet."""
        if not self._from_acme or not is_missing(self._files[0]):
            return False
        served = self._last_good()
        return served is None or served.startswith(PLACEHOLDER_HEADER)
