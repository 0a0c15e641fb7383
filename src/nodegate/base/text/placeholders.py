"""Request templates and response paths, as kind files and policies write them. Pure."""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import quote

PLACEHOLDER = re.compile(r"\{(\w+)(?::(\w+))?\}")
HEX_HEIGHT = "{height:hex}"
HEIGHT_PLACEHOLDERS = frozenset({"{height}", "{height:decimal}", HEX_HEIGHT})
PREVIOUS = "{previous}"
NULL = "{null}"
"""JSON's null, which TOML cannot express."""

Inputs = Mapping[str, Any]
"""The values of placeholders, by name."""

_FORMS: Mapping[str | None, Callable[[Any], Any]] = {
    None: lambda value: value,
    "hex": lambda value: hex(int(value)),
    "decimal": str,
    "number": int,
    "base64": lambda digits: b64encode(bytes.fromhex(digits)).decode(),
}


def fill(template: Any, inputs: Inputs) -> Any:
    """Copy the JSON value `template`, with an input in place of each `{NAME}` or `{NAME:FORM}`, and None for `{null}`.

    A placeholder that is a whole string keeps its input's type. One without an input stays as it is. Raises ValueError
    or TypeError if an input cannot take the form."""
    if isinstance(template, list | tuple):
        return [fill(each, inputs) for each in template]
    if isinstance(template, Mapping):
        return {fill(name, inputs): fill(each, inputs) for name, each in template.items()}
    if not isinstance(template, str):
        return template
    if whole := PLACEHOLDER.fullmatch(template):
        return _value(whole, inputs)
    return PLACEHOLDER.sub(lambda found: str(_value(found, inputs)), template)


def fill_url(template: str, inputs: Inputs) -> str:
    """Replace the placeholders in a URL's path and query by their percent-encoded values."""
    return PLACEHOLDER.sub(
        lambda found: quote(str(_value(found, inputs)), safe="", errors="replace"), template
    )


def _value(placeholder: re.Match[str], inputs: Inputs) -> Any:
    name, form = placeholder.groups()
    if name in inputs and form in _FORMS:
        return _FORMS[form](inputs[name])
    return None if placeholder[0] == NULL else placeholder[0]


def placeholders_in(template: Any) -> set[str]:
    """Everything in the strings of a JSON value that looks like a placeholder."""
    if isinstance(template, Mapping):
        template = [*template, *template.values()]
    if isinstance(template, list | tuple):
        return {name for each in template for name in placeholders_in(each)}
    if isinstance(template, str):
        return {found[0] for found in PLACEHOLDER.finditer(template)}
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
