"""The parts of a compiled policy that tell the relay how to find missing data in a method's results.
`policy.values` describes the keys. Pure."""

from __future__ import annotations

from msgspec import Struct

Argument = tuple[tuple[str, ...], ...]
"""The path to an argument within a call's `params`. Each step lists the alternative keys at that level: an array index
for positional parameters, or names for named ones. Empty if the method has no such argument."""


class FillRule(Struct, frozen=True, kw_only=True):
    method: str
    id: str
    options: Argument
    fields: dict[str, str]


class TypeEntries(Struct, frozen=True, kw_only=True):
    field: str
    id: str
    type: str
    option: str
    never: tuple[str, ...]


class ResultRules(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The policy's rules for finding and filling gaps in one method's results."""

    compare_heads: bool = False
    history: bool = False
    live: bool = False
    state_index: bool = False
    blobs_segment: int | None = None
    """The index, from 0, of the URL path segment that names the block in a request for blobs."""
    since: tuple[Argument, ...] = ()
    transaction_lookup: str = ""
    transaction_height: str = ""
    awaited_ids: Argument = ()
    """The first argument with ids to look up, if the call waits for items that were just sent."""
    is_nonce: bool = False
    is_partial: bool = False
    """True if a successful result may lack parts, so that the relay must search it for gaps."""
    options: tuple[Argument, ...] = ()
    fields: tuple[tuple[Argument, str], ...] = ()
    """Pairs of an argument and the field that it requests for each item of the result."""
    new_texts: tuple[str, ...] = ()
    """Strings in a result which indicate that the node may be behind."""
    old_texts: tuple[str, ...] = ()
    """Strings in a result which indicate that the node has pruned some of the data."""
    index_texts: tuple[str, ...] = ()
    ids: Argument = ()
    cursor: Argument = ()
    cursor_is_height: bool = False
    height_field: str = ""
    descending: Argument = ()
    last_page: str = ""
    is_current: bool = False
    is_dated: bool = False
    type_entries: TypeEntries | None = None
    fill: FillRule | None = None
