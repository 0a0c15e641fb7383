"""Decides whether two nodes' results agree, allowing for the known differences between correct nodes, which
the tables `differences` of a kind's `facts.toml` list.

The cache, audits, quorum reads, subscriptions and spot checks all use them. A field that one node lacks needs no entry:
that never proves a node wrong."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Set
from dataclasses import dataclass
from enum import IntEnum, auto
from functools import cache, lru_cache
from hashlib import sha256
from itertools import count, repeat
from typing import Any, NamedTuple

from msgspec import Struct

from nodegate.base.chains import facts_of
from nodegate.base.text.placeholders import dig

_DECIMAL = re.compile("-?[0-9]{1,40}")
_ADDRESS_PADDING = re.compile(r"(?<=\b0x)0+(?=[0-9a-f]+::)")

_RECORD_IDS = frozenset({"hash", "transactionHash", "digest"})
"""The fields that mark an object as a record: a block, checkpoint, transaction, receipt or log. Node software may add
fields of its own to a record."""

ESSENTIAL = frozenset(
    {"transactions", "withdrawals", "logs", "status", "address", "topics", "data", "input", "from", "to"}
    | {"value", "blockHash", "blockNumber", "contractAddress", "gasUsed", "result", "error", *_RECORD_IDS}
)
"""The fields that every node implementation includes in a block, transaction, receipt or log that has them."""


class Differences(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The ways in which correct nodes' results may differ.

    A field is named either as `NAME`, which matches at any depth, or as `LIST.NAME`, which matches only in the items of
    that list. The second form is allowed only for the `cosmetic` and `varying` fields.
    """

    cosmetic: frozenset[str] = frozenset()
    """Fields in which a difference does not matter to clients."""
    varying: frozenset[str] = frozenset()
    """Fields in which a difference matters to clients, but does not show that a node is wrong."""
    alternatives: frozenset[str] = frozenset()
    """Names of equivalent fields: a block, transaction or receipt may have any one of them in place of another."""
    unordered: frozenset[str] = frozenset()
    """The names of the lists in a result whose items may come in any order."""
    keyed: dict[str, str] = {}
    """Lists in which one correct node may have more items than another. Each list's name maps to the field that
    identifies its items."""
    never_pruned: frozenset[str] = frozenset()
    """The names of the lists in a result that pruning never empties. If any other list is empty, the node may have
    pruned its items."""
    empty_if_zero: dict[str, str] = {}
    """Maps a list's name to another field of its record. If that field is zero, the list is really empty, not
    pruned."""
    placeholders: dict[str, str] = {}
    """Maps a field's name to a pattern for the strings that nodes return there in place of missing data."""
    verbatim: frozenset[str] = frozenset()
    """Fields with contract-defined content, whose keys may coincide with fields that comparisons ignore. An exact
    comparison, as in a quorum read, therefore ignores no known difference inside them."""
    pruned_state: str | None = None
    """A pattern for the results that a node may return, without an error, for state that it has pruned."""
    more_pages: str | None = None
    """For a paginated list of blocks, the name of the boolean field that says whether more pages follow. It identifies
    the last page, which a pruned IOTA node may fill with other blocks' contents."""

    def is_unordered(self, name: str) -> bool:
        return name in self.unordered or name in self.keyed


class _Entry(Differences, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One table `differences`. It applies to all chains and methods of its kind, unless it lists some."""

    what: str
    sources: tuple[str, ...]
    chains: frozenset[str] = frozenset()
    methods: frozenset[str] = frozenset()


@lru_cache(maxsize=256)
def differences_of(kind: str, chain: str = "", method: str = "") -> Differences:
    """Return the known ways in which correct nodes of this kind may differ in their results, for a chain and method."""
    merged: dict[str, Any] = {}
    for entry in _entries(kind):
        if (entry.chains and chain not in entry.chains) or (entry.methods and method not in entry.methods):
            continue
        for key in Differences.__struct_fields__:
            if value := getattr(entry, key):
                merged[key] = merged[key] | value if key in merged else value
    return Differences(**merged)


@cache
def _entries(kind: str) -> tuple[_Entry, ...]:
    return facts_of(kind, "differences", tuple[_Entry, ...], ())


class Level(IntEnum):
    """The tolerance of a comparison. Each level ignores what the previous one does, and more."""

    EXACT = auto()
    """Ignores only JSON formatting, null fields, fields that do not matter to clients, and the order of unordered
    lists."""
    EQUIVALENT = auto()
    """Like EXACT, but also ignores the case of hex digits, and optional fields that only one node includes in a block,
    transaction, receipt or log."""
    CONSISTENT = auto()
    """Like EQUIVALENT, but also ignores fields known to vary between correct nodes, any field that only one result has,
    and different notations of the same value."""
    PLAUSIBLE = auto()
    """Like CONSISTENT, but also ignores what pruning may explain: empty lists, placeholder strings, null, and missing
    items in lists whose length may differ between nodes."""


_EXACT, _EQUIVALENT, _CONSISTENT, _PLAUSIBLE = Level  # faster to look up than an enum's attributes


class CheckStatus(IntEnum):
    """How far a second node's result supports the first node's, ordered from the best case to the worst."""

    CONFIRMED = 0
    PARTLY_CONFIRMED = 1
    """The results agree, but the second lacks some of the compared fields."""
    UNVERIFIABLE = 2
    """The second node's result neither confirms nor disproves the first. This is suspicious: the second node should be
    able to confirm a correct result."""
    CONTRADICTED = 3


class Finding(NamedTuple):
    """The outcome of one comparison. If the results differ, `path` locates the difference, and `values` are the two
    values there."""

    status: CheckStatus
    path: str = ""
    values: tuple[Any, Any] = (None, None)


_EQUAL = Finding(CheckStatus.CONFIRMED)


@dataclass(frozen=True, slots=True)
class Comparison:
    """Compares nodes' JSON results, tolerating the known `differences` between correct nodes as far as `level` permits.

    `compare` checks two results against each other. `normal_form` reduces one result, so that equal results can be
    counted in a vote. That is stricter: a field that only one node returns always makes a difference. Both methods
    raise RecursionError for too deeply nested values.
    """

    level: Level
    differences: Differences
    fields: Set[str] | None = None
    """The only fields to compare; None means all. `normal_form` drops other fields at any depth. `compare` skips them
    only in objects that have a hash or digest, such as blocks and receipts."""

    def normal_form(self, value: Any, name: str = "") -> Any:
        """Return a copy of a JSON value without the details that this comparison tolerates, such as null fields. `name`
        is the field that holds the value."""
        if name in self.differences.verbatim and self.level is _EXACT:
            return Comparison(_EXACT, Differences()).normal_form(value)
        form: Any
        # A comprehension would add a stack frame, and so halve the depth that a result may have.
        if isinstance(value, dict):
            form = {}
            ignored = self.ignored(name)
            for key, each in value.items():
                if each is None or key in ignored or (self.fields is not None and key not in self.fields):
                    continue
                if self.level is _EXACT and isinstance(each, str):
                    form[key] = each  # the most common case, inlined to save a call
                elif (part := self.normal_form(each, key)) is not None:
                    form[key] = part
                elif each == [] and self.list_in(value, key) is not None:
                    form[key] = []
        elif isinstance(value, list):
            form = list(map(self.normal_form, value, repeat(name)))
            if self.level is _EXACT and self.differences.is_unordered(name):
                form = sorted(map(digest_of, form))
        else:
            return value if self.level is _EXACT else self._scalar_form(value, name)
        return None if not form and self.level is _PLAUSIBLE else form

    def _scalar_form(self, value: Any, name: str) -> Any:
        if self.level is _CONSISTENT:
            return _in_one_notation(value)
        if not isinstance(value, str):
            return value
        if self.level is _EQUIVALENT:
            return value.lower() if value.startswith(("0x", "0X")) and "::" not in value else value
        # This is the most lenient level. It only drops placeholders, and leaves other values as the node wrote them,
        # because audit reports quote them.
        placeholder = self.differences.placeholders.get(name)
        return None if placeholder and re.fullmatch(placeholder, value) else value

    def ignored(self, parent: str) -> Set[str]:
        """Return the names of the fields that this comparison skips in a JSON object. `parent` is the field that holds
        the object, or the list that it is in."""
        known = self.differences
        by_parent = _by_parent(known.cosmetic, known.varying if self.level >= _CONSISTENT else ())
        return by_parent.get(parent, by_parent[""])

    def list_in(self, record: Any, name: str) -> list[Any] | None:
        """Return the list in a JSON object's field `name`, such as a block's transactions. Return None if the list is
        missing, or is empty and may have been pruned."""
        if not isinstance(record, dict) or not isinstance(items := record.get(name), list):
            return None
        if items or name in self.differences.never_pruned:
            return items
        return items if normal(record.get(self.differences.empty_if_zero.get(name))) == normal(0) else None

    def agree(self, first: Any, second: Any) -> bool:
        return self.compare(first, second).status < CheckStatus.UNVERIFIABLE

    def compare(self, first: Any, second: Any, path: str = "result", name: str = "") -> Finding:
        """Compare two JSON values recursively, and return the most serious difference.

        `path` locates the values for messages, and `name` is the field that holds them. At the level PLAUSIBLE, pass
        both values through `normal_form` first.
        """
        if self.level is _PLAUSIBLE and (first is None or second is None):
            return _EQUAL if first is None else Finding(CheckStatus.PARTLY_CONFIRMED, path)
        parts: Iterable[tuple[int | str, Any, Any]]
        if isinstance(first, dict) and isinstance(second, dict):
            parts = ((key, first.get(key), second.get(key)) for key in self._names(first, second, name))
        elif isinstance(first, list) and isinstance(second, list):
            if (counterparts := self._counterparts(first, second, name)) is None:
                return Finding(CheckStatus.CONTRADICTED, path, (first, second))
            parts = zip(count(), first, counterparts)
        elif isinstance(first, dict | list) or isinstance(second, dict | list):
            # A different JSON type proves no lie, because versions of node software may represent one value
            # differently.
            return Finding(CheckStatus.UNVERIFIABLE, path, (first, second))
        else:
            form = normal if self.level is _PLAUSIBLE else self.normal_form
            is_equal = form(first) == form(second)
            return _EQUAL if is_equal else Finding(CheckStatus.CONTRADICTED, path, (first, second))
        worst = _EQUAL
        for key, mine, theirs in parts:
            if mine == theirs:
                continue
            finding = self.compare(mine, theirs, f"{path}.{key}", key if isinstance(key, str) else name)
            if finding.status is CheckStatus.CONTRADICTED:
                return finding
            if finding.status > worst.status:
                worst = finding
        return worst

    def _names(self, first: dict[str, Any], second: dict[str, Any], parent: str) -> Iterable[str]:
        """Return the fields in which two objects must agree."""
        if self.level is _PLAUSIBLE:
            return first
        names = {*first, *second}
        common = {name for name, value in first.items() if value is not None and second.get(name) is not None}
        is_record = not names.isdisjoint(_RECORD_IDS)
        if is_record and self.fields is not None:
            names &= self.fields
        if self.level is _CONSISTENT:
            names &= common
        elif self.level is _EQUIVALENT and is_record:
            names &= common | ESSENTIAL
            alternatives = self.differences.alternatives
            if any(map(first.get, alternatives)) and any(map(second.get, alternatives)):
                names -= alternatives - common
        return names - self.ignored(parent)

    def _counterparts(self, first: list[Any], second: list[Any], name: str) -> list[Any] | None:
        """Return the items of `second`, ordered so that each is at the position of its match in `first`. Return None if
        the lists should have the same length, but do not.

        For unordered lists, matching stops at the first item without a match. An unmatched item of `second` is put at
        that position, so that the caller finds a difference there.
        """
        if self.level is _PLAUSIBLE and (key := self.differences.keyed.get(name)):
            by_key = {key_of(each, key): each for each in second}
            return [by_key.get(key_of(each, key)) for each in first]
        if len(first) != len(second):
            return None
        if not self.differences.is_unordered(name):
            return second
        left = list(second)
        ordered: list[Any] = []
        for item in first:
            fitting = (each for each in left if self.agree(item, each))
            counterpart = item if item in left else next(fitting, None)
            if counterpart is None:
                return [*ordered, next((each for each in left if each not in first), left[0])]
            left.remove(counterpart)
            ordered.append(counterpart)
        return ordered


normal = Comparison(Level.CONSISTENT, Differences()).normal_form
"""Converts a value to a canonical notation, without regard to any kind's known differences."""


def _in_one_notation(value: Any) -> Any:
    """Convert a scalar to a canonical notation. Node software differs in case, in padding, and in how it writes
    numbers."""
    if isinstance(value, str) and "::" in value:  # a Move type, which is case-sensitive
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


@cache
def _by_parent(*tables: Iterable[str]) -> dict[str, Set[str]]:
    """Parse field names of the form `NAME` or `LIST.NAME`, and return the names that apply in each list. A bare `NAME`
    applies in every list, and is also stored under the key ""."""
    entries = [entry.rpartition(".") for table in tables for entry in table]
    parents = {"", *(parent for parent, _, _ in entries)}
    return {each: {name for parent, _, name in entries if parent in {"", each}} for each in parents}


def compact(value: Any) -> str:
    return json.dumps(value, sort_keys=True, separators=(",", ":"), check_circular=False)


def digest_of(form: Any) -> str:
    return sha256(compact(form).encode()).hexdigest()


def key_of(item: Any, path: str) -> str:
    return compact(normal(dig(item, path)))
