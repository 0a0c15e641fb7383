"""Lenient access to nodes' JSON documents, for comparisons between nodes. Pure.

Data that a node does not return is left out, because an error does not show that the node's data is wrong."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from nodegate.errors import Malformed
from nodegate.kinds.fields import optional_hash, optional_quantity, parse
from nodegate.model import Answer, BlockRef, BlockReport, Question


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


def final_blocks(found: Iterable[tuple[Any, Any]]) -> BlockReport:
    """Build a node's block report from (height, hash) pairs, skipping invalid ones. The highest block is reported as
    finalized."""
    pairs = ((optional_quantity(height), optional_hash(each)) for height, each in found)
    hashes = {height: each for height, each in pairs if height is not None and each is not None}
    if not hashes:
        return BlockReport(hashes={})
    latest = BlockRef(height=max(hashes), hash=hashes[max(hashes)])
    return BlockReport(hashes=hashes, safe=latest, finalized=latest)
