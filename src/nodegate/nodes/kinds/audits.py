"""What can be checked about a third party's node, by kind: the schema of `data/audits.toml`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from importlib import resources
from typing import Any

import msgspec
from msgspec import Struct

_ABBREVIATIONS = {
    # Some nodes read a hash with many leading zeros as a number, or as "latest".
    "<HASH>": "0x(?!0{48})[0-9a-fA-F]{64}",
    "<ADDRESS>": "0x[0-9a-fA-F]{40}",
    "<HEX>": "0x(?:0|[1-9a-f][0-9a-f]{0,11})",
    "<DECIMAL>": "(?:0|[1-9][0-9]{0,14})",
    "<BASE58>": "[1-9A-HJ-NP-Za-km-z]{32,44}",
}


class Lookup(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A call, or a GET request for `path`, and the path of the `field` that matters in its result."""

    method: str = ""
    params: tuple[Any, ...] = ()
    path: str = ""
    field: str = ""


class Source(Lookup, frozen=True, kw_only=True):
    """Another way to find an item. In `params`, `{NAME}` is the item's field, and `{params.N}` the client's argument.

    The result is the item, or its `field` lists the item or the item's `member`. With `height`, the block that this field
    of the item names must be final."""

    member: str = ""
    height: str = ""


class Marker(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The methods that create something with a random id in a node's memory, and delete it by that id."""

    create: str
    delete: str


class Page(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The result is a page of blocks, which an honest node fills with other blocks' contents if it has pruned one of them.
    Such a page is always the last."""

    height: str
    """The field with an item's height."""
    continues: str
    """The field that is true if more pages follow."""


class Rule(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    calls: tuple[str, ...]
    """Patterns for a REST path, or for a method and its arguments as compact JSON with sorted keys. The group `height` is
    a block's number: once that is final, the results must be equal whatever their anchors."""
    items: str | None = None
    """The path of a list whose items are checked one by one. By default, the result is the only item."""
    is_set: bool = False
    """The items' positions mean nothing."""
    subject: str = ""
    """The field that repeats what the client has asked for."""
    anchor: tuple[str, ...] = ()
    """The paths that determine an item, such as its block's hash. Without any, the arguments determine it."""
    fields: str = ""
    """Names the list of the fields that are compared, at any depth."""
    unknown: str | None = None
    """A pattern for the strings that stand for missing data."""
    reads_state: bool = False
    page: Page | None = None
    sources: tuple[Source, ...] = ()
    """They are tried in turn for an item that the witness has not returned."""

    def match(self, call: str) -> re.Match[str] | None:
        return next(filter(None, (_compiled(pattern).fullmatch(call) for pattern in self.calls)), None)


class KindAudits(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    rules: tuple[Rule, ...] = ()
    fields: dict[str, frozenset[str]] = {}
    block: Lookup | None = None
    """Finds a block's hash, which shows whether two nodes are on the same chain."""
    identity: Lookup | None = None
    """Finds the node's id in its peer-to-peer network."""
    marker: Marker | None = None
    """Recognises a node whose public API has no such id."""
    empty_if_zero: dict[str, str] = {}
    """An empty list may come from pruning. These lists are really empty if the other field of their object is zero."""
    unordered: frozenset[str] = frozenset()
    """Lists in no particular order."""
    ignored: dict[str, frozenset[str]] = {}
    """Fields in which correct nodes differ, by chain id."""


def audits_of(kind: str) -> KindAudits:
    return _by_kind().get(kind, KindAudits())


@cache
def _by_kind() -> Mapping[str, KindAudits]:
    content = (resources.files(__package__) / "data/audits.toml").read_bytes()
    return msgspec.toml.decode(content, type=dict[str, KindAudits])


@cache
def _compiled(pattern: str) -> re.Pattern[str]:
    for name, expansion in _ABBREVIATIONS.items():
        pattern = pattern.replace(name, expansion)
    return re.compile(pattern, re.ASCII)
