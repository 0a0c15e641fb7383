"""Reads the items of a JSON-RPC result, such as a page's transactions, without parsing their contents. Pure."""

from __future__ import annotations

import msgspec
from msgspec import Raw

from nodegate.haproxy.contract.result_rules import TypeEntries

Item = dict[str, Raw]

_WRAPPER = "data"
"""The JSON field in which a result may wrap its payload, twice for a paginated one: `{"data": [{"data": {...}}]}`."""

_OBJECTS = msgspec.json.Decoder(Item | list[Item])


def fields_of(text: bytes | Raw) -> Item:
    """The fields of a JSON object; empty for anything else."""
    objects = _objects(text)
    return objects[0] if len(objects) == 1 else {}


def result_items(response: bytes) -> list[Item]:
    """The objects in a result, which may be a single one, a list or a page."""
    return _unwrapped(_unwrapped(_objects(fields_of(response).get("result", b""))))


def types_without_entry(entries: TypeEntries, response: bytes) -> dict[bytes, str]:
    """Find the objects in a response whose type metadata, such as IOTA's display, is empty. Return {object id: type
    name}, with "" if the response does not name the type."""
    return {
        bytes(item.get(entries.id, b"")): bytes(item.get(entries.type, b""))
        .decode(errors="replace")
        .strip('"')
        for item in result_items(response)
        if entries.field in item
        and all(bytes(each) == b"null" for each in fields_of(item[entries.field]).values())
    }


def _unwrapped(items: list[Item]) -> list[Item]:
    return [inner for item in items for inner in (_objects(item[_WRAPPER]) if _WRAPPER in item else [item])]


def _objects(text: bytes | Raw) -> list[Item]:
    try:
        value = _OBJECTS.decode(text)
    except (ValueError, RecursionError):
        return []
    return value if isinstance(value, list) else [value]
