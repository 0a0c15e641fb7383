"""Prints messages and JSON. Separate from `output`, so that the daemon can print without importing Rich."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel


def note(text: str) -> None:
    """Print a message to standard error, so that standard output stays parsable."""
    print(clean(text), file=sys.stderr)


def print_json(document: BaseModel | Mapping[str, Any]) -> None:
    """Print a JSON document: indented on a terminal, otherwise on one line."""
    indent = 2 if sys.stdout.isatty() else None
    print(json_text(document, indent=indent), flush=True)


def json_text(document: BaseModel | Mapping[str, Any], *, indent: int | None = None) -> str:
    """Format a document as readable JSON, escaping only non-printable characters."""
    if isinstance(document, Mapping):
        data = document
    else:
        data = document.model_dump(mode="json")
    text = json.dumps(data, ensure_ascii=False, indent=indent)
    hidden = {char for char in set(text) if not char.isprintable() and char != "\n"}
    if not hidden:
        return text
    return text.translate({ord(char): json.dumps(char)[1:-1] for char in hidden})


def clean(text: str) -> str:
    """Replace control characters: text from a node must not control the operator's terminal."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() or char == "\n" else "\N{REPLACEMENT CHARACTER}" for char in text
    )
