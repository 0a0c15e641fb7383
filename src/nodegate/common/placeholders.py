"""Request templates and response paths, as kind files and policies write them. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

PLACEHOLDER = re.compile(r"\{[\w:]+\}")
HEX_HEIGHT = "{height:hex}"
HEIGHT_PLACEHOLDERS = frozenset({"{height}", "{height:decimal}", HEX_HEIGHT})
PREVIOUS = "{previous}"
NULL = "{null}"
"""JSON's null, which TOML cannot express."""


def fill(template: Any, height: int, previous: Any = None) -> Any:
    """Copy the JSON value `template`, and replace each string that is exactly a placeholder: `{height}` and its
    variants by `height`, `{previous}` by `previous`, and `{null}` by None. Within a longer string, such as a query, a
    placeholder is replaced by its text."""
    if isinstance(template, list | tuple):
        return [fill(each, height, previous) for each in template]
    if isinstance(template, Mapping):
        return {name: fill(each, height, previous) for name, each in template.items()}
    values = {
        "{height}": height,
        "{height:decimal}": str(height),
        HEX_HEIGHT: hex(height),
        PREVIOUS: previous,
        NULL: None,
    }
    if isinstance(template, str) and template not in values:
        return PLACEHOLDER.sub(lambda found: str(values.get(found[0], found[0])), template)
    return values.get(template, template)


def fill_url(template: str, height: int, previous: Any = None) -> str:
    """Replace the placeholders in a URL's path and query, such as `{height}` and `{previous}`, by their percent-encoded
    values."""
    return PLACEHOLDER.sub(
        lambda found: quote(str(fill(found[0], height, previous)), safe="", errors="replace"), template
    )


def placeholders_in(template: Any) -> set[str]:
    """Everything in the strings of a JSON value that looks like a placeholder."""
    if isinstance(template, Mapping):
        template = list(template.values())
    if isinstance(template, list | tuple):
        return {name for each in template for name in placeholders_in(each)}
    if isinstance(template, str):
        return set(PLACEHOLDER.findall(template))
    return set()


def dig(value: Any, path: str) -> Any:
    """The value at a path such as `blocks.0.hash`; None if there is none. The empty path is the value itself."""
    for name in path.split(".") if path else ():
        if isinstance(value, list) and name.isdecimal():
            if int(name) < len(value):
                value = value[int(name)]
            else:
                value = None
        else:
            value = value.get(name) if isinstance(value, dict) else None
    return value
