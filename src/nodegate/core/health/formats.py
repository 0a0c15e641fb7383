"""Numbers, versions and foreign text as words for reasons, and versions as something that can be compared: bounded, whatever a node sends. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache

_LONGEST = 80
_LARGEST = 10**18


def number(value: int) -> str:
    """`1204` → `1,204`; absurdly large numbers are not spelled out (Python refuses beyond 4,300 digits)."""
    if abs(value) > _LARGEST:
        return "more than 10^18" if value > 0 else "less than -10^18"
    return f"{value:,}"


def seconds(value: float) -> str:
    """`0.25` → `0.25 s`, `95.2` → `95 s`."""
    return f"{value:,.0f} s" if abs(value) >= 10 else f"{value:.2f}".rstrip("0").rstrip(".") + " s"


def quoted(text: str, *, max_chars: int = _LONGEST) -> str:
    """Text that a node sent, in quotes, cut, with control characters made visible."""
    return repr(text if len(text) <= max_chars else text[:max_chars] + "…")


def short(text: str) -> str:
    """Text that a node sent, without quotes: one line, cut."""
    return text if len(text) <= _LONGEST and text.isprintable() else plain(text[:_LONGEST])


def plain(text: str) -> str:
    """Text of our own making that may quote a node: one line, cut."""
    line = "".join(char if char.isprintable() else " " for char in text[: 4 * _LONGEST])
    return line if len(text) <= 4 * _LONGEST else line + "…"


def listed(items: Iterable[str], *, most: int = 5) -> str:
    """Up to `most` items, and how many more there are."""
    every = [plain(item) for item in items]
    more = len(every) - most
    return ", ".join(every[:most]) + (f" and {more} more" if more > 0 else "")


Version = tuple[tuple[int, ...], int]
_VERSION = re.compile(r"[vV]?([0-9]{1,9}(?:\.[0-9]{1,9}){0,7})(?![0-9.])(.{0,100})", re.DOTALL)
_BEFORE_RELEASE = re.compile(r"alpha|beta|rc|dev|pre|snapshot|nightly|unstable", re.IGNORECASE)


@lru_cache(maxsize=1024)
def parse_version(text: str) -> Version | None:
    """A version as something that can be compared, None when `text` is none.

    The numeric parts count as numbers (1.10 > 1.9), trailing zeros do not (1.5 = 1.5.0), a leading `v` is
    skipped. A suffix such as `-beta`, `-rc1` or `-SNAPSHOT` comes before the release of the same number;
    any other (`-RELEASE`, `-stable`, `+commit`) means the release itself.
    """
    match = _VERSION.fullmatch(text.strip())
    if match is None:
        return None
    numbers = [int(part) for part in match.group(1).split(".")]
    while numbers and numbers[-1] == 0:
        numbers.pop()
    return tuple(numbers), -1 if _BEFORE_RELEASE.search(match.group(2)) else 0
