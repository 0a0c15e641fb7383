"""`[mail]`: the SMTP server for the portal and for alerts."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, Literal
from unicodedata import category, normalize

from pydantic import AfterValidator, Field

from nodegate.base.net.addresses import ascii_host
from nodegate.settings.checks import Address, Section

# The syntax of e-mail addresses. The local part follows HTML forms (WHATWG, valid e-mail address), plus letters of any
# script (RFC 6531). The domain is a host name. Quoted local parts and address literals are rejected on purpose, to
# accept only addresses that modern servers deliver to.
_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_MAILBOX = re.compile(rf"(?i:[a-z0-9.!#$%&'*+/=?^_`{{|}}~-]{{1,64}}@(?:{_LABEL}\.)*{_LABEL})")
MAX_MAILBOX_BYTES = 254
"""The length limit of an e-mail address. RFC 5321 allows 256 bytes, including the angle brackets."""


def checked_mailbox(text: str) -> str:
    """Validate an e-mail address and lower-case its domain. Raises ValueError with a message for its owner."""
    local, at, domain = text.rpartition("@")
    if not at or not local or not domain:
        raise ValueError("write an e-mail address, such as you@example.org")
    domain = ascii_host(domain)
    local = normalize("NFC", local) if all(map(_is_letter, local)) else "@"
    plain = "".join(char if char.isascii() else "x" for char in local)
    text = f"{local}@{domain.lower()}"
    # `=?` starts an encoded word: header parsers, including mail servers, would see a different address.
    if (
        len(text.encode()) > MAX_MAILBOX_BYTES
        or _MAILBOX.fullmatch(f"{plain}@{domain}") is None
        or "=?" in local
    ):
        raise ValueError("this e-mail address has invalid characters, or is too long")
    return text


def _is_letter(char: str) -> bool:
    """Whether `char` is ASCII, or a letter, mark or digit of any script. Non-ASCII characters that normalise to ASCII
    are rejected, because they would let two different e-mail addresses look the same."""
    return char.isascii() or (category(char)[0] in "LMN" and not normalize("NFKC", char).isascii())


Mailbox = Annotated[str, AfterValidator(checked_mailbox)]


class MailSettings(Section):
    """The SMTP server for [alerts](guides/alerts.md) and the [registration page](guides/community-pool.md#2-open-the-registration-page)."""

    server: Address | None = None
    """SMTP server as `HOST:PORT`. The usual port is 587 with STARTTLS and 465 with TLS. If unset, no email is sent."""
    security: Literal["starttls", "tls", "none"] = "starttls"
    """Encryption of the connection. Use `none` only for a server on this machine or in a private network."""
    tls_ca: Path | None = None
    """CA bundle (PEM) that verifies the server's certificate. If unset, the system's bundle is used."""
    sender: Mailbox = "nodegate@localhost"
    """Address in the `From` header."""
    username: str | None = None
    """SMTP user name. If unset, nodegate does not log in."""
    password_file: Path | None = None
    """File with the SMTP password. If unset, the password is read from the environment variable
    `NODEGATE_MAIL_PASSWORD`."""
    timeout: float = Field(20.0, gt=0, le=300)
    """Seconds that each SMTP step may take."""
