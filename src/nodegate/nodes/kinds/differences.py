"""How correct nodes differ: the schema of `data/differences.toml`, and the notations of one value."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache, lru_cache
from importlib import resources
from typing import Any

import msgspec
from msgspec import Struct

_DECIMAL = re.compile("-?[0-9]{1,40}")
_ADDRESS_PADDING = re.compile(r"(?<=\b0x)0+(?=[0-9a-f]+::)")


class Differences(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """In `cosmetic` and `varying`, `LIST.NAME` is a field of the items of that list, and `NAME` a field anywhere."""

    cosmetic: frozenset[str] = frozenset()
    """Fields in which a difference does not matter to clients."""
    varying: frozenset[str] = frozenset()
    """Fields in which a difference matters to clients, but does not show that a node is wrong."""
    alternatives: frozenset[str] = frozenset()
    """A record may have any one of these fields in place of another."""
    unordered: frozenset[str] = frozenset()
    """Lists in no particular order."""
    keyed: dict[str, str] = {}
    """Lists of which a node may have more items than another, each with the field that identifies an item."""
    never_pruned: frozenset[str] = frozenset()
    """Lists that are really empty if a node says so. Others may be empty because of pruning."""
    empty_if_zero: dict[str, str] = {}
    """Lists that are really empty if this other field of their record is zero."""
    placeholders: dict[str, str] = {}
    """By field, a pattern for the strings that stand for missing data."""
    pruned_state: str | None = None
    """A pattern for the results that may stand for pruned state."""
    more_pages: str | None = None
    """The field of a page of blocks that is true if more follow. Only then are the blocks' contents surely their own."""

    def is_cosmetic(self, parent: str, name: str) -> bool:
        return name in self.cosmetic or f"{parent}.{name}" in self.cosmetic

    def proves_nothing(self, parent: str, name: str) -> bool:
        """Whether correct nodes may differ in this field of an object in the field `parent`."""
        return name in self.varying or f"{parent}.{name}" in self.varying or self.is_cosmetic(parent, name)


class _Entry(Differences, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Without `chains`, it applies to all chains of its kind."""

    what: str
    sources: tuple[str, ...]
    chains: frozenset[str] = frozenset()


@lru_cache(maxsize=256)
def differences_of(kind: str, chain: str = "") -> Differences:
    """All entries for this chain, merged."""
    merged: dict[str, Any] = {}
    for entry in _entries().get(kind, ()):
        if entry.chains and chain not in entry.chains:
            continue
        for key in Differences.__struct_fields__:
            if value := getattr(entry, key):
                merged[key] = merged[key] | value if key in merged else value
    return Differences(**merged)


@cache
def _entries() -> Mapping[str, tuple[_Entry, ...]]:
    content = (resources.files(__package__) / "data/differences.toml").read_bytes()
    return msgspec.toml.decode(content, type=dict[str, tuple[_Entry, ...]])


def normal(value: Any) -> Any:
    """The value in one notation: node software differs in case, in padding, and in how it writes numbers."""
    if isinstance(value, dict):
        return {name: normal(each) for name, each in value.items()}
    if isinstance(value, list):
        return [normal(each) for each in value]
    if isinstance(value, str) and "::" in value:  # a Move type
        return _ADDRESS_PADDING.sub("", value)
    if isinstance(value, str) and _DECIMAL.fullmatch(value):
        value = int(value)
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, int):
        value = hex(value)
    if isinstance(value, str) and value.startswith(("0x", "0X")):
        return "0x" + value[2:].lower().lstrip("0")
    return value
