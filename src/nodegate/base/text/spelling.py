"""Compares words regardless of case and separators, and recognises the words that mean "third party". Pure."""

from __future__ import annotations

import re
import unicodedata
from difflib import SequenceMatcher
from functools import lru_cache

_THIRD_PARTY = re.compile(r"(?:(?:third|3rd)part(?:y|ies)|volunteers?)(?:node)?")
_SEPARATOR_CATEGORIES = frozenset({"Pd", "Pc", "Cf"})
"""Dashes, underscores and invisible characters, such as the soft hyphen."""
_MIN_SIMILARITY = 0.8
"""The minimum difflib ratio for a typo. It admits two wrong letters in `third-party`, but not `owner` for
`ownership`."""

_BOOLEAN_WORDS = (
    "true/false t/f yes/no y/n on/off 1/0 1.0/0.0 +/- wahr/falsch ja/nein vrai/faux oui/non verdadero/falso sí/no "
    "verdadeiro/falso sim/não vero/falso waar/onwaar ja/nee истина/ложь"
)
TRUE_WORDS = frozenset(pair.partition("/")[0] for pair in _BOOLEAN_WORDS.split())
FALSE_WORDS = frozenset(pair.partition("/")[2] for pair in _BOOLEAN_WORDS.split())
"""The lower-case words that spreadsheets in several languages use for true (`TRUE_WORDS`) and for false
(`FALSE_WORDS`)."""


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
    """Whether `text` is `word` in any case and with any separators, or a typo of it. `word` must be `folded`
    already."""
    typed = folded(text[: 4 * len(word)])
    return abs(len(typed) - len(word)) <= 2 and SequenceMatcher(None, typed, word).ratio() >= _MIN_SIMILARITY


def words_of(text: str) -> list[str]:
    """Split `text` into lower-case words: `NotOurs (EU)` → `not`, `ours`, `eu`."""
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z0-9])", " ", unicodedata.normalize("NFKC", text))
    return re.findall(r"[^\W_]+", spaced.casefold())


def says_third_party(text: str) -> bool:
    return _THIRD_PARTY.fullmatch(folded(text)) is not None


def says_no(text: str) -> bool:
    """Whether `text` clearly means "no": it is empty, `no`, `false`, `0` or `none`. Other words for no, such as `N` or
    `Nee`, do not count. In the label that names a node's owner they may be a name, and that node must stay
    untrusted."""
    return folded(text) in {"", "no", "false", "0", "none"}
