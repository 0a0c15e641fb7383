"""The secrets of a Consul cluster that provisioning builds. They stay in one private file beside the fleet file."""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Collection
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Literal
from uuid import uuid4

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID
from pydantic import BaseModel, Field, ValidationError, field_validator

from nodegate.base.files.private import read_private, write_private
from nodegate.errors import BadDocument, Fault

MANAGEMENT = "management"
"""The name of the token that may do everything. Only the servers get it."""

LIFETIME = timedelta(days=20 * 365)
"""The lifetime of the certificates. Nothing renews them, and an expired one would stop the cluster."""

_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_DAMAGED = "is damaged: restore it from your backup, or delete it and use --rotate-secrets"


class KeyPair(BaseModel):
    """A certificate and its private key, as PEM."""

    certificate: str
    key: str = Field(repr=False)

    @field_validator("certificate")
    @classmethod
    def _is_a_certificate(cls, text: str) -> str:
        x509.load_pem_x509_certificate(text.encode())
        return text

    def has_its_key(self) -> bool:
        with suppress(ValueError, TypeError, UnsupportedAlgorithm):  # TypeError: the key has a passphrase
            key = serialization.load_pem_private_key(self.key.encode(), None)
            return key.public_key() == x509.load_pem_x509_certificate(self.certificate.encode()).public_key()
        return False


class Token(BaseModel):
    """An ACL token. Only `secret` grants access; `accessor` names it."""

    accessor: str = Field(default_factory=lambda: str(uuid4()))
    secret: str = Field(default_factory=lambda: str(uuid4()), repr=False)


class Secrets(BaseModel):
    """The content of the secrets file."""

    format: Literal[1] = 1
    gossip_key: str = Field(repr=False)
    ca: KeyPair
    servers: dict[str, KeyPair] = {}
    """Each server's certificate and key, by host name."""
    tokens: dict[str, Token] = {}
    """The ACL tokens, by policy name."""
    next: Secrets | None = None
    """During a rotation, the secrets that replace these."""


def secrets_path(fleet_file: Path) -> Path:
    return fleet_file.with_suffix(".secrets.json")


def load_secrets(
    path: Path, *, datacenter: str, servers: Collection[str], tokens: Collection[str], rotates: bool = False
) -> Secrets:
    """Read Consul's secrets file, and generate any missing certificates for `servers` and any missing `tokens`.

    With `rotates`, a complete set of replacement secrets is generated in the result's `next`. Entries for other servers
    and tokens are dropped, so that a later host of the same name does not inherit them.

    Raises BadDocument for a damaged file, and Unavailable for an unreadable one."""

    def completed(known: Secrets | None) -> Secrets:
        if known is None:
            key = base64.b64encode(os.urandom(32)).decode()
            known = Secrets(gossip_key=key, ca=_issue("nodegate Consul CA"))
        return Secrets(
            gossip_key=known.gossip_key,
            ca=known.ca,
            servers={
                name: known.servers.get(name) or _issue(f"server.{datacenter}.consul", known.ca)
                for name in servers
            },
            tokens={name: known.tokens.get(name) or Token() for name in (MANAGEMENT, *tokens)},
        )

    stored = _read(path)
    if stored is not None and (key := _unusable(stored, servers, tokens)):
        raise BadDocument([Fault(file=str(path), line=None, key=key, message=_DAMAGED)])
    secrets = completed(stored)
    begun = stored.next if stored else None
    if rotates or begun:
        secrets.next = completed(begun)
    return secrets


def _unusable(secrets: Secrets, servers: Collection[str], tokens: Collection[str]) -> str | None:
    """The JSON path of a needed secret that is invalid, or None. The CA's key is needed only to issue a certificate."""
    for name in servers:
        if not secrets.servers.get(name, secrets.ca).has_its_key():
            return f"servers.{name}" if name in secrets.servers else "ca"
    for name, token in secrets.tokens.items():
        if name in tokens and not (_UUID.fullmatch(token.accessor) and _UUID.fullmatch(token.secret)):
            return f"tokens.{name}"
    return None


def store_secrets(path: Path, secrets: Secrets) -> None:
    """Write the file, unless it has these secrets already. Raises Unavailable."""
    if secrets != _read(path):
        write_private(path, secrets.model_dump_json(indent=2, exclude_none=True) + "\n")


def _read(path: Path) -> Secrets | None:
    if not os.path.lexists(path):
        return None
    try:
        return Secrets.model_validate_json(read_private(path, errors="replace") or "")
    except ValidationError as error:  # pydantic's message would quote the secrets
        key = ".".join(map(str, error.errors()[0]["loc"]))
        raise BadDocument([Fault(file=str(path), line=None, key=key, message=_DAMAGED)]) from None


def _issue(name: str, ca: KeyPair | None = None) -> KeyPair:
    """Issue a server certificate signed by `ca`, or a self-signed CA certificate if `ca` is None."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    issuer, signer = subject, key
    if ca is not None:
        issuer = x509.load_pem_x509_certificate(ca.certificate.encode()).subject
        loaded = serialization.load_pem_private_key(ca.key.encode(), None)
        assert isinstance(loaded, ec.EllipticCurvePrivateKey)
        signer = loaded
    start = datetime.now(UTC) - timedelta(days=1)  # a new host's clock may be wrong
    builder = x509.CertificateBuilder(
        issuer_name=issuer,
        subject_name=subject,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=start,
        not_valid_after=start + LIFETIME,
    )
    builder = builder.add_extension(x509.BasicConstraints(ca=ca is None, path_length=None), critical=True)
    if ca is not None:
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    pem = serialization.Encoding.PEM
    return KeyPair(
        certificate=builder.sign(signer, hashes.SHA256()).public_bytes(pem).decode(),
        key=key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode(),
    )
