"""Formats the messages that explain a node's health, limiting their length whatever the node sends. Also parses
software versions. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache

_MAX_CHARS = 80
_MAX_NUMBER = 10**18

MAX_CHAIN_CHARS = 100
"""Characters of a chain's identity that a health message shows before truncating it. Operators copy the identity from
the message into the settings, so it must normally be complete, and IRI's has 81 characters."""


def format_number(value: int) -> str:
    """Format an integer with thousands separators: `1204` → `1,204`.

    Absurdly large numbers are not spelled out, because Python refuses to convert more than 4,300 digits.
    """
    if value > _MAX_NUMBER:
        return "more than 10^18"
    if value < -_MAX_NUMBER:
        return "less than -10^18"
    return f"{value:,}"


def format_heights(count: int, unit: str) -> str:
    """Format a difference in height in the kind's unit: `1 block`, `1,204 slots`."""
    if count == 1:
        return f"1 {unit}"
    return f"{format_number(count)} {unit}s"


def format_seconds(value: float) -> str:
    """Format a short duration: `0.25` → `0.25 s`, `95.2` → `95 s`."""
    if abs(value) >= 10:
        return f"{value:,.0f} s"
    return f"{value:.2f}".rstrip("0").rstrip(".") + " s"


def format_age(seconds: float) -> str:
    """Format a long duration: `25 min`, `7 h`, `40 days`."""
    if seconds < 7200:
        return f"{seconds / 60:.0f} min"
    if seconds < 172_800:
        return f"{seconds / 3600:.0f} h"
    return f"{seconds / 86_400:,.0f} days"


def quoted(text: str, *, max_chars: int = _MAX_CHARS) -> str:
    """Quote and truncate a string from a node, escaping control characters."""
    if len(text) > max_chars:
        text = text[:max_chars] + "…"
    return repr(text)


def format_chain(chain: str, names: Mapping[str, str] | None = None) -> str:
    """Quote a chain's identity as valid TOML, and append its display name if known: `'10' (OP Mainnet)`."""
    text = quoted(chain, max_chars=MAX_CHAIN_CHARS)
    if names and chain in names:
        return f"{text} ({names[chain]})"
    return text


def short(text: str) -> str:
    """Truncate a string from a node to one short line, without quotes."""
    if len(text) <= _MAX_CHARS and text.isprintable():
        return text
    return plain(text[:_MAX_CHARS])


def plain(text: str) -> str:
    """Truncate one of our own messages, which may quote a node, to one line."""
    line = "".join(char if char.isprintable() else " " for char in text[: 4 * _MAX_CHARS])
    if len(text) > 4 * _MAX_CHARS:
        line += "…"
    return line


def listed(items: Iterable[str], *, limit: int = 5) -> str:
    lines = [plain(item) for item in items]
    text = ", ".join(lines[:limit])
    if len(lines) > limit:
        text += f" and {len(lines) - limit} more"
    return text


Version = tuple[tuple[int, ...], int]
_VERSION = re.compile(r"[vV]?([0-9]{1,9}(?:\.[0-9]{1,9}){0,7})(?![0-9.])(.{0,100})", re.DOTALL)
_PRERELEASE = re.compile(r"alpha|beta|rc|dev|pre|snapshot|nightly|unstable", re.IGNORECASE)


@lru_cache(maxsize=1024)
def parse_version(text: str) -> Version | None:
    """Parse a version into a comparable value; None if `text` is not a version.

    Parts compare numerically (1.10 > 1.9); trailing zeros (1.5 = 1.5.0) and a leading `v` are ignored. A suffix such
    as `-beta`, `-rc1` or `-SNAPSHOT` sorts before the release; any other (`-RELEASE`, `-stable`, `+commit`) equals it.
    """
    match = _VERSION.fullmatch(text.strip())
    if match is None:
        return None
    numbers = [int(part) for part in match.group(1).split(".")]
    while numbers and numbers[-1] == 0:
        numbers.pop()
    stage = -1 if _PRERELEASE.search(match.group(2)) else 0
    return tuple(numbers), stage
