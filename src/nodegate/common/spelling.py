"""Compares words whatever their case and separators, and recognises those for a third party. Pure."""

from __future__ import annotations

import re
import unicodedata
from difflib import SequenceMatcher
from functools import lru_cache

_THIRD_PARTY = re.compile(r"(?:(?:third|3rd)part(?:y|ies)|volunteers?)(?:node)?")
_SEPARATOR_CATEGORIES = frozenset({"Pd", "Pc", "Cf"})
"""Dashes, underscores and invisible characters, such as the soft hyphen."""
_MIN_SIMILARITY = 0.8
"""Admits two wrong letters in `third-party`, but not `owner` for `ownership`."""


@lru_cache(maxsize=4096)
def folded(text: str) -> str:
    """Lower case without separators: `Third Party` → `thirdparty`."""
    letters = unicodedata.normalize("NFKC", text).casefold()
    return "".join(
        each
        for each in letters
        if not (each.isspace() or each in ".\u2212" or unicodedata.category(each) in _SEPARATOR_CATEGORIES)
    )


@lru_cache(maxsize=4096)
def resembles(text: str, word: str) -> bool:
    """True for the folded `word` in any spelling, and for a typo of it."""
    typed = folded(text[: 4 * len(word)])
    return abs(len(typed) - len(word)) <= 2 and SequenceMatcher(None, typed, word).ratio() >= _MIN_SIMILARITY


def says_third_party(text: str) -> bool:
    return _THIRD_PARTY.fullmatch(folded(text)) is not None


def says_no(text: str) -> bool:
    return folded(text) in {"", "no", "false", "0", "none"}
