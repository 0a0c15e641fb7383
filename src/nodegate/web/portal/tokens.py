"""Signed tokens for links in mails, sessions and forms. Pure: the time is passed in.

A token is valid for one purpose and one registration until it expires. Its content is not secret: it can be read, but not
changed or forged. It names the registration, never the e-mail address, because proxies log URLs.
"""

from __future__ import annotations

import hashlib
import hmac
from dataclasses import dataclass
from enum import StrEnum

from itsdangerous import BadData, URLSafeSerializer

from nodegate.errors import Refused
from nodegate.model import Instant, Seconds

MAX_TOKEN_CHARS = 500
MIN_KEY_CHARS = 32


class Purpose(StrEnum):
    CONFIRM = "confirm"  # the mail address is proven, the node may join
    OWNER = "owner"  # opens the owner's page
    SESSION = "session"  # the session cookie of the owner's page
    FORM = "form"  # CSRF token of a form


@dataclass(frozen=True, slots=True, kw_only=True)
class Token:
    """A token's content. `subject` is a registration's id (for a form: the browser's cookie); `nonce` makes it unique."""

    purpose: Purpose
    subject: str
    nonce: str
    expires: Instant

    def expired(self, now: Instant) -> bool:
        return now >= self.expires


class Signer:
    """Signs and verifies tokens with one key."""

    def __init__(self, key: str) -> None:
        if len(key) < MIN_KEY_CHARS:
            raise ValueError("the portal's key needs at least 32 characters")
        self._key = key

    def sign(self, purpose: Purpose, subject: str, nonce: str, *, now: Instant, life: Seconds) -> str:
        """Sign a token that expires `life` seconds from `now`."""
        return self._serializer(purpose).dumps([subject, nonce, round(now + life)])

    def read(self, purpose: Purpose, text: str) -> Token:
        """The token, even if expired. Raises Refused if it was changed, or signed with another key or purpose."""
        serializer = self._serializer(purpose)
        try:
            if len(text) > MAX_TOKEN_CHARS or not text.isascii():
                raise BadData("not one of ours")
            subject, nonce, expires = serializer.loads(text)
            # Base64 can encode the same bytes in several ways; only one of them is accepted.
            if serializer.dumps([subject, nonce, expires]) != text:
                raise BadData("another spelling")
        except (BadData, ValueError, TypeError) as error:
            raise Refused("this link is invalid, or was altered") from error
        return Token(purpose=purpose, subject=subject, nonce=nonce, expires=Instant(float(expires)))

    def pseudonym(self, owner: str) -> str:
        """A stable pseudonym for an owner's e-mail address. It is keyed, so that nobody can test a guess."""
        digest = hmac.digest(self._key.encode(), f"pseudonym {owner}".encode(), "sha256")
        return f"owner-{digest.hex()[:12]}"

    def _serializer(self, purpose: Purpose) -> URLSafeSerializer:
        return URLSafeSerializer(
            self._key,
            salt=f"nodegate.portal.{purpose.value}",
            signer_kwargs={"key_derivation": "hmac", "digest_method": hashlib.sha256},
        )
