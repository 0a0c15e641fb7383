"""Distinguishes a GraphQL subscription from other operations, without parsing all of its document. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator

_BLOCK_QUOTE = '"""'

_TOKEN = re.compile(
    r"""
      " (?: \\. | [^"\\] )* (?: " | \\?\Z )       # a string
    | \# [^\r\n]*                               # a comment
    | \w+ | [{}()]
    """,
    re.VERBOSE | re.DOTALL,
)


def is_subscription(document: str) -> bool:
    """True if the document has a subscription, and no other type of operation.

    False for any document with a block string. Parsers disagree about where one ends, so it could hide another
    operation.
    """
    if _BLOCK_QUOTE in document:
        return False
    keywords = set(_definition_starts(document))
    return "subscription" in keywords and keywords <= {"subscription", "fragment"}


def _definition_starts(document: str) -> Iterator[str]:
    """Yield the first token of each top-level definition. A definition ends with the brace that closes its
    selections."""
    depth = 0
    is_start = True
    for token in _TOKEN.findall(document):
        if token.startswith("#"):
            continue
        if is_start:
            yield token
        depth += (token in {"{", "("}) - (token in {"}", ")"})
        is_start = token == "}" and depth <= 0  # noqa: S105 -- no password
