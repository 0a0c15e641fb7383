"""Which headers would carry an API key to a node."""

from __future__ import annotations

import base64
import re
from urllib.parse import unquote_to_bytes

from nodegate.policy.values import Policy, key_hash

MIN_SECRET_BYTES = 8
MAX_ENCODED_BYTES = 24
GENERATED_KEY_BYTES = 43

_STORED_KEY = re.compile(rb"ngk_[0-9a-z]{20}", re.IGNORECASE)
_WORD = re.compile(rb"[\w-]+")


def leaks_key(policy: Policy, value: bytes, secret: bytes | None) -> bool:
    """Whether the value of a header other than X-Api-Key and Authorization contains a key. `secret` is the request's own."""
    return any(_has_key(policy, text, secret) for text in (value, _decoded(value)))


def _decoded(text: bytes) -> bytes:
    once = unquote_to_bytes(text)
    return text if once == text else _decoded(once)


def _has_key(policy: Policy, text: bytes, secret: bytes | None) -> bool:
    hashes = {key.hash for key in policy.keys.values() if not key.disabled}
    words = [word for word in _WORD.findall(text) if len(word) == GENERATED_KEY_BYTES]
    if _STORED_KEY.search(text) or any(key_hash(word) in hashes for word in words):
        return True
    if secret is None or len(secret) < MIN_SECRET_BYTES or len(text) < len(secret):
        return False
    return any(form in text for form in (secret, *_base64_forms(secret)))


def _base64_forms(secret: bytes) -> list[bytes]:
    """The encoding of the key's first whole groups of three bytes, for each position in a group at which it may begin."""
    suffixes = [secret[skipped:][:MAX_ENCODED_BYTES] for skipped in range(3)]
    return [base64.b64encode(suffix[: len(suffix) // 3 * 3]) for suffix in suffixes]
