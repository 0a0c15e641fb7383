"""Lenient access to nodes' JSON documents."""

from __future__ import annotations

from typing import Any

from nodegate.errors import Malformed
from nodegate.kinds.fields import parse
from nodegate.model import Answer, Question


def dig(value: Any, *names: str) -> Any:
    """The value at this path of field names; None if there is none."""
    for name in names:
        if not isinstance(value, dict):
            return None
        value = value.get(name)
    return value


def document_of(response: Answer) -> Any:
    """The JSON body of a successful response, else None."""
    if response.status != 200:
        return None
    try:
        return parse(response.body)
    except Malformed:
        return None


def get(path: str) -> Question:
    return Question(method="GET", path=path, headers={"Accept": "application/json"}, parallel=True)
