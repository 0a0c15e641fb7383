"""Spelling suggestions for mistyped names, URLs and addresses. Pure."""

from __future__ import annotations

import difflib
import re
from collections import Counter
from collections.abc import Iterable

_SCHEME = re.compile(r"([a-z]{3,7})[:;.]{0,2}[/\\]+", re.IGNORECASE)

_MIN_SIMILARITY = 0.61
"""Minimum difflib ratio; a three-letter word with one wrong letter still passes."""


def did_you_mean(typed: str, known: Iterable[str]) -> str:
    """`; did you mean 'NAME'?` for the closest of `known`, ignoring case; empty if none is close. Names with other
    numbers are not suggested: `eu-3` is not a typo for `eu-1`."""
    spelt: dict[str, list[str]] = {}
    for name in known:
        if _has_numbers_of(typed, name):
            spelt.setdefault(name.lower(), []).append(name)
    if not (close := difflib.get_close_matches(typed.lower(), spelt, n=1, cutoff=_MIN_SIMILARITY)):
        return ""
    (meant,) = difflib.get_close_matches(typed, spelt[close[0]], n=1, cutoff=0.0)
    return f"; did you mean {meant!r}?"


def _has_numbers_of(typed: str, name: str) -> bool:
    """True if the digits are the same, apart from their order and one missing or extra digit."""
    one, other = (Counter(re.findall(r"[0-9]", text)) for text in (typed, name))
    return not one or ((one - other) + (other - one)).total() <= 1


def suggest_url(typed: str) -> str | None:
    """Fix a mistyped scheme: `http://HOST` for `http:/HOST` or `htp://HOST`. None if it is correct or absent."""
    found = _SCHEME.match(typed)
    close = []
    if found:
        close = difflib.get_close_matches(found[1].lower(), ("http", "https"), n=1)
    if not found or not close:
        return None
    fixed = f"{close[0]}://{typed[found.end() :]}"
    if fixed.lower() == typed.lower():
        return None
    return fixed


def suggest_address(typed: str, usual: str) -> str:
    """Complete a bare host, a bare port or a URL to HOST:PORT, with the missing part from `usual`."""
    address = typed.rpartition("://")[2].rstrip("/")
    host, _, port = usual.rpartition(":")
    if re.fullmatch(r":?[0-9]+", address):
        return f"{host}:{address.removeprefix(':')}"
    if re.search(r":[0-9]+$", address):
        return address
    return f"{address}:{port}"
