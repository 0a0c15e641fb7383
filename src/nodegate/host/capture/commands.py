"""Request naming: the IRI command or the JSON-RPC methods, otherwise the HTTP method and path. Pure."""

from __future__ import annotations

import json
import re

MAX_BODY = 65536
"""Bytes of a request body buffered to find its command."""
MAX_EXCERPT = 200
"""Characters of a body that are shown."""
MAX_CALLS = 1000
"""Maximum calls of a batch that are counted."""

_NAMED = re.compile(rb'"(command|method)"\s*:\s*"([^"\\\x00-\x20]{1,64})"')
_OLD_REFERENCE = re.compile(rb'"reference"\s*:\s*"')
_VARIABLE = re.compile(
    r"(?<=/)(?:0x)?(?=[^/]*\d)[0-9A-Za-z_-]{16,}(?=/|$)|(?<=/)\d+(?=/|$)|(?<=/)[A-Z9]{27,}(?=/|$)"
)
MAX_PATH_SEGMENTS = 6
MAX_PATH_LENGTH = 80


def commands_of(method: str, target: bytes, body: bytes) -> tuple[str, ...]:
    """Name the request: at least one name, and one per call of a batch.

    Malformed, truncated and non-JSON bodies are searched with a regular expression. The fallback is the HTTP method
    and path, with numbers and hashes replaced by `{id}`.
    """
    if body and b'"' in body:
        if body.count(b"{") == 1:
            names = _flat(body)
        else:
            names = _deep(body)
        if names:
            return names
    return (f"{method} {_path(target)}",)


def has_reference(body: bytes) -> bool:
    """True if the body has a `reference` field, like the tip selection call that stalled IRI nodes in January 2018."""
    return _OLD_REFERENCE.search(body) is not None


def excerpt(body: bytes) -> str:
    """The beginning of a body, on one line, without control characters."""
    text = " ".join(body[: MAX_EXCERPT * 4].decode("utf-8", "replace").split())
    text = _printable(text)
    if len(text) > MAX_EXCERPT or len(body) > MAX_EXCERPT * 4:
        return f"{text[: MAX_EXCERPT - 1]}…"
    return text


def _flat(body: bytes) -> tuple[str, ...]:
    """Find the command's name without parsing the JSON. In a body without nested objects, the first match is right."""
    found = _NAMED.search(body)
    if found is None:
        return ()
    return (_clean(found[2]),)


def _deep(body: bytes) -> tuple[str, ...]:
    try:
        document = json.loads(body)
    except (ValueError, RecursionError):
        return _flat(body)
    calls = document if isinstance(document, list) else [document]
    names = [call.get("command", call.get("method")) for call in calls[:MAX_CALLS] if isinstance(call, dict)]
    return tuple(
        _clean(name.encode("utf-8", "replace")[:64]) for name in names if name and isinstance(name, str)
    )


def _printable(text: str) -> str:
    """Replace control characters, so that packet contents cannot manipulate the terminal."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else "\N{REPLACEMENT CHARACTER}" for char in text)


def _clean(name: bytes) -> str:
    return _printable(name.decode("utf-8", "replace"))


def _path(target: bytes) -> str:
    text = target[:512].partition(b"?")[0].decode("utf-8", "replace")
    text = "/".join(_VARIABLE.sub("{id}", text).split("/")[:MAX_PATH_SEGMENTS])[:MAX_PATH_LENGTH]
    return _printable(text) or "/"
