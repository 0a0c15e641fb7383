"""What the guard's program tells the relay about a method's results. `core.policy.values` describes the keys. Pure."""

from __future__ import annotations

from msgspec import Struct

Argument = tuple[tuple[str, ...], ...]
"""The path to an argument. Each step lists its spellings: a position, or names. Empty if the method has no such argument."""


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
    """With `is_partial`, the executor looks for gaps. `new_texts` show that the node may be behind, and `old_texts` that
    it is pruned."""

    compare_heads: bool = False
    history: bool = False
    live: bool = False
    state_index: bool = False
    since: tuple[Argument, ...] = ()
    transaction_lookup: str = ""
    transaction_height: str = ""
    is_nonce: bool = False
    is_partial: bool = False
    options: tuple[Argument, ...] = ()
    new_texts: tuple[str, ...] = ()
    old_texts: tuple[str, ...] = ()
    index_texts: tuple[str, ...] = ()
    cursor: Argument = ()
    cursor_is_height: bool = False
    height_field: str = ""
    descending: Argument = ()
    last_page: str = ""
    is_current: bool = False
    is_dated: bool = False
    type_entries: TypeEntries | None = None
    fill: FillRule | None = None
