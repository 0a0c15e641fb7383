"""PEM certificates and keys, tolerating comments, byte-order marks, indentation and any line endings.

OpenSSL silently skips a block whose first line does not start with its dashes. This module therefore extracts the
blocks and passes clean text to libraries.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from nodegate.base.files.memory import memory_file
from nodegate.base.files.text import UnusableFile, decoded, read_bytes

_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----.*?-----END \1-----", re.DOTALL)


def read_pem(path: Path) -> str:
    """Extract the PEM blocks of a file; empty if it has none. Raises UnusableFile."""
    raw = read_bytes(path)
    try:
        text, _ = decoded(raw, any_bytes=True)
    except UnusableFile:
        return ""  # a binary keystore
    blocks = (found[0].splitlines() for found in _BLOCK.finditer(text))
    return "".join(f"{line.strip()}\n" for block in blocks for line in block if line.strip())


def read_chain(*paths: Path) -> str:
    """Read a PEM chain and key from `paths`, leaf certificate first. Raises UnusableFile if a server could not use
    it."""
    text = "".join(map(read_pem, paths))
    for label, what in (("BEGIN CERTIFICATE-----", "certificate"), ("PRIVATE KEY-----", "private key")):
        if label not in text:
            raise UnusableFile(
                f"no {what} in it; it must hold the certificate chain and the private key, in PEM"
            )
    if "-----BEGIN ENCRYPTED" in text or "Proc-Type: 4,ENCRYPTED" in text:
        raise UnusableFile("its private key is encrypted, and HAProxy cannot ask for the password")
    for ordered in _chain_orders(text):
        try:
            with _as_file(ordered) as name:
                ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(name)
        except ssl.SSLError as error:
            if error.reason != "KEY_VALUES_MISMATCH":
                raise UnusableFile(
                    f"its certificate or its private key is damaged ({error.reason or error})"
                ) from error
        else:
            return ordered
    raise UnusableFile("its private key does not belong to its first certificate, nor to another one in it")


def _chain_orders(text: str) -> Iterator[str]:
    """Yield a PEM file's `text` with its certificates in different orders, to find one that starts with the leaf
    certificate.

    The original order comes first. Then each later certificate is moved to the front, followed by the ones before it in
    reverse order."""
    yield text
    blocks = [f"{found[0]}\n" for found in _BLOCK.finditer(text)]
    certificates = [block for block in blocks if block.startswith("-----BEGIN CERTIFICATE-----")]
    others = [block for block in blocks if block not in certificates]
    for index in range(1, len(certificates)):
        yield "".join([*certificates[index::-1], *certificates[index + 1 :], *others])


def check_plain(path: Path, reader: str = "HAProxy") -> None:
    """Raise UnusableFile if `reader`, which parses the file itself, would skip one of its blocks."""
    seen = re.findall(rb"^-----BEGIN ", read_bytes(path), re.MULTILINE)
    if len(seen) < read_pem(path).count("-----BEGIN "):
        raise UnusableFile(
            f"{reader} would not see all of it: save it as UTF-8 without a byte-order mark, and without blanks "
            "before -----BEGIN"
        )


def client_context(ca_file: Path | None, certificate: Path | None = None) -> ssl.SSLContext:
    """A TLS client context with a CA bundle (None: the system's) and optional certificate. Raises UnusableFile."""
    ca_data = None
    if ca_file is not None:
        ca_data = read_ca_bundle(ca_file)
    context = ssl.create_default_context(cadata=ca_data)
    # Python 3.13 rejects certificates without an Authority Key Identifier, which many private CAs issue.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if certificate is not None:
        with _as_file(read_chain(certificate)) as name:
            context.load_cert_chain(name)
    return context


@cache
def system_context() -> ssl.SSLContext:
    """A cached TLS client context that trusts the system's CAs. Reloading the settings clears the cache."""
    return client_context(None)


def read_ca_bundle(path: Path) -> str:
    """Read a CA bundle. Raises UnusableFile if it has no usable certificate."""
    text = read_pem(path)
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except (ssl.SSLError, ValueError) as error:
        raise UnusableFile(f"no usable certificate in it ({error})") from error
    return text


@contextmanager
def _as_file(text: str) -> Iterator[str]:
    """A path for libraries that only accept files. It is in memory, so that no private key is copied to disk."""
    with memory_file(text.encode()) as handle:
        yield f"/proc/self/fd/{handle}"
