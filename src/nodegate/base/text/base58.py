"""Base58 with Bitcoin's alphabet, in which IOTA writes its digests."""

from __future__ import annotations

from functools import lru_cache

ALPHABET = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"


@lru_cache(maxsize=4096)
def base58(raw: bytes) -> str:
    """Encode in base58, with a 1 for each leading zero byte."""
    number = int.from_bytes(raw)
    text = ""
    while number:
        number, digit = divmod(number, len(ALPHABET))
        text = ALPHABET[digit] + text
    return "1" * (len(raw) - len(raw.lstrip(b"\0"))) + text
