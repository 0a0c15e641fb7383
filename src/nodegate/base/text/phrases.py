"""Finds a policy's phrases in a node's response, by the rules of the guard's `failover/phrases.zig`. Pure."""

from __future__ import annotations

import re
from functools import lru_cache

_WORDING = re.compile(r'[A-Za-z][^"]* ')
_TOKENS = re.compile(r'(?<=[0-9A-Za-z])((?:(?!-[0-9])[^0-9A-Za-z"*])+)(?=-?[0-9A-Za-z])|[:,] ?|.')
_SPELLINGS = {"*": '[^"]*', ":": r":\s*", ",": r",\s*"}


def phrase_regex(phrase: str) -> str:
    """Return a regular expression for a phrase in a JSON document. `*` in the phrase matches anything but a quote.

    Any punctuation may separate the words of a phrase that has several. Spaces may follow colons and commas, because a
    proxy in front of a node may reformat the JSON."""
    is_wording = _WORDING.search(phrase)
    return "".join(
        '[^0-9A-Za-z"]+'
        if token[1] and is_wording
        else "".join(_SPELLINGS.get(char) or re.escape(char) for char in re.sub("([:,]) ", r"\1", token[0]))
        for token in _TOKENS.finditer(phrase)
    )


@lru_cache(maxsize=256)
def phrase_pattern(phrase: str) -> re.Pattern[bytes]:
    """Compile `phrase_regex`. A phrase of several words matches in upper or lower case."""
    return re.compile(phrase_regex(phrase).encode(), re.IGNORECASE if _WORDING.search(phrase) else 0)
